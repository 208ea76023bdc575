//! `/v1/events`: the event stream, as server-sent events from this replica's history.
//!
//! - A stream reads the history only when its connection takes more bytes, so it buffers at most one page.
//! - A stream never skips an event. It ends when the history has evicted its next one.
//! - A stream also ends when the replica stops or loses contact with the quorum, so that the client moves on,
//!   and when its token is revoked.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::Write as _;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse, Response};
use futures::StreamExt as _;
use serde_json::{Value, json};
use slotkeeper_api::monitoring::events::{
    EVENT_STREAM_MEDIA_TYPE, Event, EventId, EventStart, KEEP_ALIVE_MS, PROGRESS_PREFIX,
};
use slotkeeper_api::problem::PROBLEM_MEDIA_TYPE;
use slotkeeper_api::{Problem, ProblemCode, render};
use slotkeeper_base::logging;
use slotkeeper_raft::replica::{Compacted, EventOffset, EventPage, RecordedEvent};
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::token::Access;
use slotkeeper_state::{ElectionChange, ElectionEvent, Event as Change, JobId, LogicalTime, Revision};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout};

use crate::App;
use crate::access::Actor;
use crate::access::names::UnknownJobs;
use crate::access::shares::{SharedLimit, Taken};
use crate::middleware::consistency::{freshness, wait_for_recovery, wait_for_revision};
use crate::request::extract::QueryParameters;
use crate::response::error::{self, Refusal};
use crate::response::events::{KINDS, kind_and_job, members};
use crate::routes::routes;

routes! {
    get_events: Here, Listing;
}

/// Open streams on one replica.
pub(crate) const STREAMS_MAX: usize = 1_024;
/// How long the event of an election waits for the correction of its date.
const CORRECTION_WAIT: Duration = Duration::from_secs(1);
/// Values of one filter.
const FILTER_VALUES_MAX: usize = 100;
/// How often an idle stream checks the replica's contact with the quorum.
const CONTACT_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Even an idle leader writes a record every 30 s. A replica that applies none for this long follows a leader
/// without a quorum.
const STANDSTILL_MAX: Duration = Duration::from_secs(60);
/// The pause of a stream that has caught up. It keeps a busy cluster from waking every stream forevery round.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// The pause grows with the number of a tenant's streams, so that many take little time from other tenants.
const PAUSE_PER_STREAM: Duration = Duration::from_micros(250);

/// Streams the changes of the cluster's state as server-sent events.
#[utoipa::path(get, path = "/v1/events", tag = "Events", params(
        ("after" = Option<String>, Query, pattern = r"^(now|earliest|[0-9]+(\.[0-9]+)?)$",
            description = "Start after this revision or event id, at the `earliest` kept event, or `now` (default)"),
        ("until" = Option<u64>, Query, description = "End the stream after this revision"),
        ("job" = Option<String>, Query, description = "Only events of these jobs; at most 100, separated by commas"),
        ("kind" = Option<String>, Query, description = "Only events of these kinds, separated by commas"),
        ("Last-Event-ID" = Option<String>, Header, description = "Resume after this event id; overrides `after`")),
    responses(
        (status = 200, content_type = "text/event-stream", body = Event,
            description = "Server-sent events: `id` is the event id, `event` the kind, and `data` this object"),
        (status = "default", content_type = PROBLEM_MEDIA_TYPE, body = Problem, description = "A problem")))]
pub(crate) async fn get_events(
    State(app): State<App>,
    actor: Actor,
    (uri, headers): (Uri, HeaderMap),
    query: QueryParameters,
) -> Response {
    let is_event_source = is_event_source(&headers);
    let response = open(app, actor, uri, headers, query).await.into_response();
    if !is_event_source || !matches!(response.status().as_u16(), 429 | 503 | 504) {
        return response;
    }
    // An `EventSource` gives up for good on any status but 200, and reconnects after a stream that ends.
    // The stream has no blank line, which could clear the last event id.
    let headers = [(header::CONTENT_TYPE, EVENT_STREAM_MEDIA_TYPE), (header::CACHE_CONTROL, "no-store")];
    (headers, format!(": {}\nretry: 1000\n", response.status())).into_response()
}

/// Whether the request has the two headers that the HTML standard gives an `EventSource`.
fn is_event_source(headers: &HeaderMap) -> bool {
    headers.get(header::ACCEPT).is_some_and(|value| value == EVENT_STREAM_MEDIA_TYPE)
        && headers.get(header::CACHE_CONTROL).is_some_and(|value| value == "no-cache")
}

async fn open(
    app: App,
    actor: Actor,
    uri: Uri,
    headers: HeaderMap,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let after = query.take::<EventStart>("after")?;
    let start = last_event_id(&headers)?.map(EventStart::After).or(after).unwrap_or_default();
    let until = query.take::<u64>("until")?.unwrap_or(u64::MAX);
    let filter = Filter::take(&mut query)?;
    query.finish()?;
    let min_revision = freshness(&uri)?.min_revision;
    let share = SharedLimit { what: "event streams", max: STREAMS_MAX }.open(&app, &actor)?;
    let permit = app.event_streams.clone().try_acquire_owned().map_err(|_| {
        let detail = format!("this replica serves its limit of {STREAMS_MAX} event streams");
        Problem::new(ProblemCode::Overloaded, detail).with_retry_after_ms(1_000)
    })?;
    wait_for_contact(&app).await?;
    wait_for_recovery(&app).await?;
    wait_for_revision(&app, min_revision).await?;
    let offset = start_offset(&app, start).await?;
    let until = EventOffset::end_of(Revision(until));
    let deletions = if actor.is_tenant() { deletions_after(&app, offset).await } else { Deletions::new() };
    let stream = Stream {
        app,
        actor,
        filter,
        deletions,
        offset,
        advanced_at: Instant::now(),
        until,
        _permit: permit,
        share,
    };
    let first = futures::stream::iter([stream.progress()]);
    let rest = futures::stream::unfold(stream, async |mut stream| Some((stream.next_chunk().await?, stream)));
    let chunks = first.chain(rest).map(Ok::<_, Infallible>);
    let headers = [
        (header::CONTENT_TYPE.as_str(), EVENT_STREAM_MEDIA_TYPE),
        (header::CACHE_CONTROL.as_str(), "no-store"),
        // Turns off the response buffering of nginx.
        ("x-accel-buffering", "no"),
    ];
    Ok((headers, Body::from_stream(chunks)).into_response())
}

fn last_event_id(headers: &HeaderMap) -> Result<Option<EventId>, Refusal> {
    let value = headers.get("last-event-id").filter(|value| !value.is_empty());
    let id = value.map(|value| String::from_utf8_lossy(value.as_bytes()).parse::<EventId>());
    id.transpose().map_err(|error| Refusal::invalid("Last-Event-ID", error.to_string()))
}

/// Waits out an election, and refuses if the replica stays cut off.
async fn wait_for_contact(app: &App) -> Result<(), Refusal> {
    let deadline = Instant::now() + app.options.leader_wait;
    while !app.services.cluster.hears_leader() {
        if Instant::now() >= deadline {
            return Err(Refusal::no_leader("this replica has no contact with a quorum"));
        }
        sleep(BATCH_INTERVAL).await;
    }
    if app.stopping.is_cancelled() { Err(error::shutting_down()) } else { Ok(()) }
}

async fn start_offset(app: &App, start: EventStart) -> Result<EventOffset, Refusal> {
    let replica = &app.services.replica;
    let id = match start {
        EventStart::Now => return Ok(EventOffset::end_of(replica.revision())),
        EventStart::Earliest => return Ok(replica.event_floor()),
        EventStart::After(id) => id,
        other => unreachable!("the server does not know the start {other}"),
    };
    // The client may come from a replica that is further ahead.
    wait_for_revision(app, Some(id.revision)).await?;
    let offset = EventOffset { revision: id.revision, position: id.position.unwrap_or(u32::MAX) };
    let floor = replica.event_floor();
    if offset < floor {
        let detail = format!(
            "the stream can not start after {id}: this replica has only the events after {}",
            id_of(floor)
        );
        return Err(Refusal::new(ProblemCode::RevisionCompacted, detail));
    }
    Ok(offset)
}

/// The last deletion of each election. Its name is free afterwards, so earlier events may be another queue's.
type Deletions = BTreeMap<ElectionName, EventOffset>;

async fn deletions_after(app: &App, mut offset: EventOffset) -> Deletions {
    let newest = EventOffset::end_of(app.services.replica.revision());
    let mut deletions = Deletions::new();
    while offset < newest
        && let Ok(page) = app.services.replica.events_after(offset)
        && page.next > offset
    {
        for (at, recorded) in page.blocks.iter().flat_map(|block| block.events()) {
            if let Change::Election(ElectionEvent { name, change: ElectionChange::Deleted, .. }) =
                &recorded.event
            {
                deletions.insert(name.clone(), at);
            }
        }
        offset = page.next;
        tokio::task::yield_now().await;
    }
    deletions
}

fn id_of(offset: EventOffset) -> EventId {
    EventId {
        revision: offset.revision,
        position: Some(offset.position).filter(|position| *position != u32::MAX),
    }
}

/// Which events a stream sends. An empty list passes all.
struct Filter {
    jobs: Vec<JobId>,
    kinds: Vec<&'static str>,
}

impl Filter {
    fn take(query: &mut QueryParameters) -> Result<Self, Refusal> {
        let jobs = list(query, "job", |text| JobId::new(text).map_err(|error| error.to_string()))?;
        let kinds = list(query, "kind", |text| {
            let known = KINDS.iter().copied().find(|kind| *kind == text);
            known.ok_or_else(|| {
                format!("`{text:.64}` is not a kind of event; the kinds are {}", KINDS.join(", "))
            })
        })?;
        Ok(Self { jobs, kinds })
    }

    fn passes(&self, kind: &str, job: Option<&JobId>) -> bool {
        (self.kinds.is_empty() || self.kinds.contains(&kind))
            && (self.jobs.is_empty() || job.is_some_and(|job| self.jobs.contains(job)))
    }
}

/// The values of a parameter that may be repeated and may hold a list with commas.
fn list<T>(
    query: &mut QueryParameters,
    name: &str,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Refusal> {
    let given = query.take_all(name);
    let values: Vec<&str> = given.iter().flat_map(|list| list.split(',')).collect();
    if values.len() > FILTER_VALUES_MAX {
        return Err(Refusal::invalid(name, format!("a filter has at most {FILTER_VALUES_MAX} values")));
    }
    values
        .into_iter()
        .map(|text| parse(text.trim()).map_err(|problem| Refusal::invalid(name, problem)))
        .collect()
}

/// One open stream.
struct Stream {
    app: App,
    actor: Actor,
    filter: Filter,
    deletions: Deletions,
    /// Everything up to here is sent or filtered out.
    offset: EventOffset,
    advanced_at: Instant,
    until: EventOffset,
    _permit: OwnedSemaphorePermit,
    share: Taken,
}

impl Stream {
    /// The next events or a keep-alive comment; `None` ends the stream.
    async fn next_chunk(&mut self) -> Option<String> {
        let keep_alive_at = Instant::now() + Duration::from_millis(KEEP_ALIVE_MS);
        while self.offset < self.until && self.can_serve() {
            let newest = EventOffset::end_of(self.app.services.replica.revision());
            let page = match self.app.services.replica.events_after(self.offset) {
                Ok(page) => page,
                Err(Compacted { floor }) => {
                    logging::debug!(at = %id_of(self.offset), floor = %id_of(floor), "an event stream fell behind");
                    return None;
                }
            };
            self.wait_for_date_correction(&page).await;
            let mut chunk = self.render(&page);
            // A busy cluster always has a further page, so an empty one is not the only sign.
            let is_caught_up = page.blocks.is_empty() || self.offset >= newest;
            if self.offset == self.until || Instant::now() >= keep_alive_at {
                chunk.push_str(&self.progress());
            }
            if !chunk.is_empty() {
                return Some(chunk);
            }
            if self.advanced_at.elapsed() > STANDSTILL_MAX {
                return None;
            }
            if is_caught_up {
                self.wait_for_next_revision().await;
            } else {
                tokio::task::yield_now().await;
            }
        }
        None
    }

    fn can_serve(&self) -> bool {
        !self.app.stopping.is_cancelled()
            && self.app.services.cluster.hears_leader()
            && self.actor.is_valid(&self.app)
    }

    /// A tenant gets the events of what it owns when they are sent.
    fn may_show(&self, change: &Change, job: Option<&JobId>, offset: EventOffset, time: LogicalTime) -> bool {
        match (change, job) {
            (Change::Token(_), _) => *self.actor.access() == Access::Admin,
            _ if !self.actor.is_tenant() => true,
            (_, Some(job)) => self.actor.sees_past_of(&self.app.state(), job, time),
            (Change::QueuePut { name } | Change::QueueDeleted { name }, _) => {
                self.actor.sees_queue(&self.app.state(), name)
            }
            (Change::Election(event), _) => {
                self.deletions.get(&event.name).is_none_or(|deleted| *deleted < offset)
                    && self.actor.sees_election(&self.app.state(), &event.name)
            }
            _ => false,
        }
    }

    /// After an outage, the record that follows an election corrects the election's date. An idle cluster has
    /// an old date too, and sends no such record, so the wait is short.
    async fn wait_for_date_correction(&self, page: &EventPage) {
        let newest = {
            let state = self.app.state();
            let is_election = state.revision().0 == state.session().0;
            let wall_ms = self.app.services.clock.wall_ms();
            let is_date_off = state.dates().corrected_offset_ms(state.now(), wall_ms).is_some();
            if !is_election || !is_date_off {
                return;
            }
            state.revision()
        };

        if !page.blocks.is_empty() && page.next.revision == newest && newest <= self.until.revision {
            let _ = timeout(CORRECTION_WAIT, self.app.services.replica.wait_for(newest.next())).await;
        }
    }

    async fn wait_for_next_revision(&self) {
        let streams = u32::try_from(self.share.held_by_tenant()).unwrap_or(u32::MAX);
        let pause = (PAUSE_PER_STREAM * streams).clamp(BATCH_INTERVAL, CONTACT_CHECK_INTERVAL);
        sleep(pause).await;
        let next = self.app.services.replica.wait_for(self.offset.revision.next());
        self.app.stopping.run_until_cancelled(timeout(CONTACT_CHECK_INTERVAL - pause, next)).await;
    }

    /// Renders the events of `page` that the stream sends, and moves past the page.
    fn render(&mut self, page: &EventPage) -> String {
        let mut chunk = String::new();
        let dates = self.app.state().dates().clone();
        for block in &page.blocks {
            let unseen = block.events().filter(|(offset, _)| self.offset < *offset && *offset <= self.until);
            for (offset, recorded) in unseen {
                render::DATES.sync_scope(dates.clone(), || {
                    self.render_event(&mut chunk, offset, block.time, recorded)
                });
            }
        }
        if page.next > self.offset {
            (self.offset, self.advanced_at) = (page.next.min(self.until), Instant::now());
        }
        chunk
    }

    fn render_event(
        &self,
        chunk: &mut String,
        offset: EventOffset,
        time: LogicalTime,
        recorded: &RecordedEvent,
    ) {
        let (kind, job) = kind_and_job(recorded);
        if !self.filter.passes(kind, job) || !self.may_show(&recorded.event, job, offset, time) {
            return;
        }

        let mut data = members(recorded);
        if let Some(Value::String(detail)) = data.get_mut("reason_detail") {
            self.actor.hide_names(&self.app.state(), detail, UnknownJobs::Hide);
        }

        let id = id_of(offset);
        (data["id"], data["revision"], data["time"]) =
            (json!(id), json!(id.revision), json!(render::timestamp(time)));
        write!(chunk, "id: {id}\nevent: {kind}\ndata: {data}\n\n")
            .expect("writing to a string does not fail");
    }

    /// The comment that lets a client resume although its filter has passed no event lately.
    /// An `EventSource` ignores comments, and takes an `id` without data for the same.
    fn progress(&self) -> String {
        format!("{PROGRESS_PREFIX}{0}\nid: {0}\n\n", id_of(self.offset))
    }
}
