//! `/v1/elections/{name}/records`: records that only the holder of the election may write.

use axum::extract::State;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::framework::elections::{PutRecord, Record, RecordRead, RecordWritten, Records};
use slotkeeper_api::units::DurationText;
use slotkeeper_state::election::{
    ElectionName, FencedRecord, NAME_BYTES_MAX, RecordKey, Term, VALUE_BYTES_MAX,
};
use slotkeeper_state::{ElectionAction, ElectionReply, Reply, Revision};

use super::elections::{checked_wait, submit, take_wait, wait_until};
use crate::App;
use crate::access::ownership::may_read_record;
use crate::access::{Actor, shares};
use crate::app::{Written, unexpected};
use crate::request::extract::{JsonBody, Key, NoBody, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_records: Read, Election;
    get_record: Read, Election;
    put_record: Leader, Election;
    delete_record: Leader, Election;
}

/// Bytes of a value that weigh as much as one item of a page. A page then holds about 1 MB.
pub(crate) const BYTES_PER_ITEM: usize = 100;

/// Lists the records of an election. One that does not exist has none.
///
/// With `after` and `wait` a long poll: it answers when any record or the term has changed after that
/// revision.
#[utoipa::path(get, path = "/v1/elections/{name}/records", tag = "Elections", params(
        ("prefix" = Option<String>, Query, description = "Only keys that begin with this"),
        ("after" = Option<u64>, Query, description = "The `revision` of the last answer"),
        ("wait" = Option<String>, Query, description = "How long to wait for a change, at most `60s`; default `0s`"),
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Records)))]
pub(crate) async fn list_records(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Records>, Refusal> {
    let name: ElectionName = path.get("name")?;
    let prefix = query.take::<String>("prefix")?.unwrap_or_default();
    if prefix.len() > NAME_BYTES_MAX {
        return Err(Refusal::invalid("prefix", format!("at most {NAME_BYTES_MAX} bytes")));
    }
    let page = PageOf::<RecordKey>::take(&mut query)?;
    watch(&app, &actor, &name, query).await?;
    let state = app.state();
    let election = state.elections().get(&name);
    let matching = (election.into_iter().flat_map(|election| election.records.range(page.range())))
        .skip_while(|(key, _)| key.as_str() < prefix.as_str())
        .take_while(|(key, _)| key.as_str().starts_with(&prefix))
        .filter(|(key, _)| may_read_record(&state, &actor, &name, key).is_ok());
    let page =
        page.fill(matching, |key, record| Some((render(key, record), record.value.len() / BYTES_PER_ITEM)));
    let body = Records { items: page.items, next_cursor: page.next_cursor, revision: state.revision() };
    Ok(Answer::read(state.revision(), body))
}

/// One record; 404 `unknown_record` if it is absent.
///
/// `after` and `wait` work as they do for the list.
#[utoipa::path(get, path = "/v1/elections/{name}/records/{key}", tag = "Elections", params(
        ("after" = Option<u64>, Query, description = "The `revision` of the last answer"),
        ("wait" = Option<String>, Query, description = "How long to wait for a change, at most `60s`; default `0s`")),
    responses((status = 200, body = RecordRead)))]
pub(crate) async fn get_record(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<RecordRead>, Refusal> {
    let (name, key): (ElectionName, RecordKey) = (path.get("name")?, path.get("key")?);
    watch(&app, &actor, &name, query).await?;
    let state = app.state();
    may_read_record(&state, &actor, &name, &key)?;
    let revision = state.revision();
    let Some(record) = state.elections().get(&name).and_then(|election| election.records.get(&key)) else {
        let detail = format!("election `{name}` has no record `{key}`");
        return Err(Refusal::new(ProblemCode::UnknownRecord, detail).at(revision));
    };
    Ok(Answer::read(revision, RecordRead { record: render(&key, record), revision }))
}

/// Writes a record.
///
/// 409 `stale_term` unless `term` holds the election; 409 `version_mismatch` unless the record has
/// `if_version`.
#[utoipa::path(put, path = "/v1/elections/{name}/records/{key}", tag = "Elections", request_body = PutRecord,
    responses((status = 200, body = RecordWritten)))]
pub(crate) async fn put_record(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(request_key): Key,
    JsonBody(request): JsonBody<PutRecord>,
) -> Result<Answer<RecordWritten>, Refusal> {
    let (name, key): (ElectionName, RecordKey) = (path.get("name")?, path.get("key")?);
    let PutRecord { term, value, if_version, .. } = request;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Refusal::invalid(
            "value",
            format!("at most {VALUE_BYTES_MAX} bytes, not {}", value.len()),
        ));
    }
    let _share = shares::take_record(&app, &actor, &name, &key, &value)?;
    let action =
        ElectionAction::Write { term: Term(term), key: key.clone(), value: Some(value.into()), if_version };
    answer(&key, &submit(&app, request_key, &name, action).await?)
}

/// Deletes a record, if it exists. Refused as a write is.
#[utoipa::path(delete, path = "/v1/elections/{name}/records/{key}", tag = "Elections", params(
        ("term" = u64, Query, description = "The term in which the caller holds the election"),
        ("if_version" = Option<u64>, Query, description = "Delete only if the record has this version")),
    responses((status = 200, body = RecordWritten)))]
pub(crate) async fn delete_record(
    State(app): State<App>,
    path: PathParameters,
    Key(request_key): Key,
    mut query: QueryParameters,
    _body: NoBody,
) -> Result<Answer<RecordWritten>, Refusal> {
    let (name, key): (ElectionName, RecordKey) = (path.get("name")?, path.get("key")?);
    let term = query.take("term")?.map(Term);
    let term = term.ok_or_else(|| Refusal::invalid("term", "this query parameter is required"))?;
    let if_version = query.take("if_version")?;
    query.finish()?;
    let action = ElectionAction::Write { term, key: key.clone(), value: None, if_version };
    answer(&key, &submit(&app, request_key, &name, action).await?)
}

/// Takes `after` and `wait`, the last parameters of `query`, and waits as they ask.
async fn watch(
    app: &App,
    actor: &Actor,
    name: &ElectionName,
    mut query: QueryParameters,
) -> Result<(), Refusal> {
    let after = query.take("after")?.map(Revision);
    let wait = checked_wait(query.take_with("wait", DurationText::parse)?)?;
    query.finish()?;
    if let Some(after) = after {
        let _share = take_wait(app, actor, wait)?;
        wait_until(app, name, wait, |elections| elections.changed_in(name) > after).await;
    }
    Ok(())
}

fn answer(key: &RecordKey, written: &Written) -> Result<Answer<RecordWritten>, Refusal> {
    let Reply::Election(ElectionReply::Written { version }) = written.reply else {
        return Err(unexpected(&written.reply));
    };
    let body = RecordWritten { key: key.to_string(), version, revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}

fn render(key: &RecordKey, record: &FencedRecord) -> Record {
    Record { key: key.to_string(), value: record.value.to_string(), version: record.version }
}
