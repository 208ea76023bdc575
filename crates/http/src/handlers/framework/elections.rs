//! `/v1/elections`: campaigns, resignations, and reading, watching and deleting elections.

use std::time::Duration;

use axum::extract::State;
use slotkeeper_api::Page;
use slotkeeper_api::capacity::task_managers::LONG_POLL_WAIT_MS_MAX;
use slotkeeper_api::framework::elections::{Campaign, Election, ElectionDeleted, Resign};
use slotkeeper_api::units::DurationText;
use slotkeeper_leader::Intent;
use slotkeeper_state::election::{Candidacy, ElectionName, Elections, Term};
use slotkeeper_state::{
    Command, ElectionAction, ElectionCommand, ElectionReply, Reply, RequestKey, Revision,
};

use crate::App;
use crate::access::Actor;
use crate::access::shares::{SharedLimit, Taken};
use crate::app::{Written, unexpected};
use crate::handlers::long_polls::Topic;
use crate::request::extract::{JsonBody, Key, NoBody, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_elections: Read, Listing;
    get_election: Read, Election;
    campaign: Leader, Election;
    resign: Leader, Election;
    delete_election: Leader, Election;
}

/// Lists elections.
#[utoipa::path(get, path = "/v1/elections", tag = "Elections", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<Election>)))]
pub(crate) async fn list_elections(
    State(app): State<App>,
    actor: Actor,
    mut query: QueryParameters,
) -> Result<Answer<Page<Election>>, Refusal> {
    let page = PageOf::<ElectionName>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let visible =
        state.elections().all().range(page.range()).filter(|(name, _)| actor.sees_election(&state, name));
    let body = page.fill(visible, |name, election| {
        (!election.is_deleted).then(|| (render(name, election.term, election.holder(), state.revision()), 0))
    });
    Ok(Answer::read(state.revision(), body))
}

/// One election. One that does not exist has term 0 and no leader.
///
/// With `term` and `wait` a long poll: it answers when the term differs, or when the wait is over.
#[utoipa::path(get, path = "/v1/elections/{name}", tag = "Elections", params(
        ("term" = Option<u64>, Query, description = "The term that the caller has seen"),
        ("wait" = Option<String>, Query, description = "How long to wait for another term, at most `60s`; default `0s`")),
    responses((status = 200, body = Election)))]
pub(crate) async fn get_election(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    mut query: QueryParameters,
) -> Result<Answer<Election>, Refusal> {
    let name: ElectionName = path.get("name")?;
    let seen = query.take::<u64>("term")?.map(Term);
    let wait = checked_wait(query.take_with("wait", DurationText::parse)?)?;
    query.finish()?;
    if let Some(seen) = seen {
        let _share = take_wait(&app, &actor, wait)?;
        wait_until(&app, &name, wait, |elections| elections.term(&name) != seen).await;
    }
    let state = app.state();
    let holder = state.elections().get(&name).and_then(|election| election.holder());
    Ok(Answer::read(state.revision(), render(&name, state.elections().term(&name), holder, state.revision())))
}

/// Asks to hold an election, or renews the holder's lease.
///
/// The caller holds the election if `leader` is its candidate, until `lease_ms` after it sent this request. A
/// candidate that loses also gets 200. An idempotency key is ignored: a stored answer would promise a lease
/// that may have ended.
#[utoipa::path(post, path = "/v1/elections/{name}/campaign", tag = "Elections", request_body = Campaign,
    responses((status = 200, body = Election)))]
pub(crate) async fn campaign(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    JsonBody(request): JsonBody<Campaign>,
) -> Result<Answer<Election>, Refusal> {
    let name: ElectionName = path.get("name")?;
    let wait = checked_wait(request.wait)?;
    let _share = take_wait(&app, &actor, wait)?;
    let candidacy = Candidacy {
        candidate: request.candidate.into(),
        lease_ms: request.lease.ms,
        allocation: request.allocation_id,
    };
    let campaign = app.services.leader.campaign(&name, &candidacy, wait_over(&app, wait));
    let standing = campaign.await.map_err(|error| {
        let refusal = Refusal::from(error);
        if wait.is_zero() { refusal } else { refusal.after_wait() }
    })?;
    Ok(Answer::read(
        standing.revision,
        render(&name, standing.term, standing.holder.as_ref(), standing.revision),
    ))
}

/// Ends the lease of a term, so that another candidate can win at once. Does nothing if that lease has ended.
#[utoipa::path(post, path = "/v1/elections/{name}/resign", tag = "Elections", request_body = Resign,
    responses((status = 200, body = Election)))]
pub(crate) async fn resign(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<Resign>,
) -> Result<Answer<Election>, Refusal> {
    let name: ElectionName = path.get("name")?;
    let written = submit(&app, key, &name, ElectionAction::Resign(Term(request.term))).await?;
    let Reply::Election(ElectionReply::Standing { term, holder }) = &written.reply else {
        return Err(unexpected(&written.reply));
    };
    let body = render(&name, *term, holder.as_deref(), written.revision);
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// Deletes an election with all its records.
///
/// Another candidate can win it again only after the last holder has resigned or its lease has run out.
#[utoipa::path(delete, path = "/v1/elections/{name}", tag = "Elections",
    responses((status = 200, body = ElectionDeleted)))]
pub(crate) async fn delete_election(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<ElectionDeleted>, Refusal> {
    let name: ElectionName = path.get("name")?;
    let written = submit(&app, key, &name, ElectionAction::Delete).await?;
    let body = ElectionDeleted { name: name.to_string(), revision: written.revision };
    Ok(Answer::written(written.revision, written.replayed, body))
}

fn render(name: &ElectionName, term: Term, holder: Option<&Candidacy>, revision: Revision) -> Election {
    Election {
        name: name.to_string(),
        leader: holder.map(|holder| holder.candidate.to_string()),
        term: term.0,
        lease_ms: holder.map_or(0, |holder| holder.lease_ms),
        allocation_id: holder.and_then(|holder| holder.allocation),
        revision,
    }
}

pub(crate) async fn submit(
    app: &App,
    key: Option<RequestKey>,
    name: &ElectionName,
    action: ElectionAction,
) -> Result<Written, Refusal> {
    app.submit(key, Intent::Command(Command::Election(ElectionCommand { name: name.clone(), action }))).await
}

pub(crate) fn checked_wait(wait: Option<DurationText>) -> Result<Duration, Refusal> {
    match wait.map_or(0, |wait| wait.ms) {
        ms @ ..=LONG_POLL_WAIT_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err(Refusal::invalid("wait", "at most 60s")),
    }
}

/// A wait keeps its connection busy. Half of the connections stay for agents and for other requests.
pub(crate) fn take_wait(app: &App, actor: &Actor, wait: Duration) -> Result<Option<Taken>, Refusal> {
    let limit = SharedLimit { what: "waits for elections", max: app.options.connections_max / 2 };
    (!wait.is_zero()).then(|| limit.open(app, actor)).transpose()
}

/// Resolves after `wait`, or when the server stops.
async fn wait_over(app: &App, wait: Duration) {
    if !wait.is_zero() {
        app.stopping.run_until_cancelled(tokio::time::sleep(wait)).await;
    }
}

/// Waits until a change of the election makes `is_met` true, for at most `wait`.
pub(crate) async fn wait_until(
    app: &App,
    name: &ElectionName,
    wait: Duration,
    is_met: impl Fn(&Elections) -> bool,
) {
    let poll = app.long_polls.register_for(Topic::Election(name.clone()));
    let mut over = std::pin::pin!(wait_over(app, wait));
    loop {
        let mut touched = std::pin::pin!(poll.touched());
        touched.as_mut().enable();
        if is_met(app.state().elections()) {
            return;
        }
        tokio::select! {
            () = touched => {}
            () = &mut over => return,
        }
    }
}
