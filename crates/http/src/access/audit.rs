//! The audit log: one line of JSON for each write, with its actor and its outcome.
//!
//! A line holds no body, query or header, so it holds no secret. A thread writes the lines in batches, and a
//! request never waits for it.

use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use file_rotate::compression::Compression;
use file_rotate::suffix::AppendCount;
use file_rotate::{ContentLimit, FileRotate};
use serde::Serialize;
use slotkeeper_api::render::tokens::role_of;
use slotkeeper_api::units::Timestamp;
use slotkeeper_base::sync::locked;
use slotkeeper_state::election::{ElectionName, Term};
use slotkeeper_state::token::TokenHash;
use slotkeeper_state::{JobId, Name};
use slotkeeper_telemetry::Counter;

use super::rules::Rule;
use super::{Actor, Credentials, bearer};
use crate::App;
use crate::request::trace::TraceId;

const WRITE_EVERY: Duration = Duration::from_millis(20);
/// Limit of the unwritten lines. Further lines are dropped and counted.
const WAITING_BYTES_MAX: usize = 32 << 20;
const FILE_BYTES: usize = 32 << 20;
const FILES_KEPT: usize = 3;
const PATH_CHARS_MAX: usize = 400;

/// The writes that agents and jobs repeat while nothing changes.
const ROUTINE: &[&str] = &[
    "/v1/jobs/{job_id}/heartbeat",
    "/v1/sso/device",
    "/v1/sso/device/token",
    "/v1/task-managers/{id}/answers/{number}",
    "/v1/task-managers/{id}/heartbeat",
    "/v1/task-managers/{id}/kept-jobs",
    "/v1/task-managers/{id}/pulls/{allocation_id}",
    "/v1/task-managers/{id}/streams/{stream_id}",
    "/v1/task-managers/{id}/usage",
];
/// Routine too, unless the election's term changes.
const CAMPAIGN: &str = "/v1/elections/{name}/campaign";

/// What is known of a request.
pub(super) struct Entry {
    method: &'static str,
    path: String,
    trace: Option<TraceId>,
    /// A request that changes nothing gets a line only if it is denied.
    only_if_denied: bool,
    /// The election of a campaign, and its term before.
    campaign: Option<(ElectionName, Term)>,
    /// The token of a request that was not let in.
    presented: Option<TokenHash>,
    /// Whether a 404 hides the job of another tenant.
    hides_job: bool,
    /// The person who acts, or whose work does.
    pub(super) user: Option<Name>,
    status: Option<u16>,
    revision: Option<u64>,
}

impl Entry {
    /// `None` if the request never gets a line.
    pub(super) fn for_request(app: &App, request: &Credentials<'_>) -> Option<Self> {
        // A backup is the one read that carries the whole state away.
        if request.is_read() && request.rule != Rule::Admin {
            return None;
        }

        // A token that is given in the place of its id must not be written down.
        let takes_id =
            request.route.starts_with("/v1/tokens/") || request.route.starts_with("/v1/invitations/");
        let may_hold_token = takes_id && request.subject.len() > 16;
        let path = if may_hold_token || request.route == "none" { request.route } else { request.path };

        let election =
            if request.route == CAMPAIGN { request.subject.parse::<ElectionName>().ok() } else { None };
        Some(Self {
            method: request.method,
            path: path[..path.floor_char_boundary(PATH_CHARS_MAX)].to_owned(),
            trace: request.trace,
            only_if_denied: request.rule == Rule::Plan || ROUTINE.contains(&request.route),
            campaign: election.map(|name| (name.clone(), app.state().elections().term(&name))),
            presented: None,
            hides_job: false,
            user: invited_person(app, request),
            status: None,
            revision: None,
        })
    }

    /// Notes that the request was not let in.
    pub(super) fn kept_out(&mut self, app: &App, request: &Credentials<'_>) {
        self.presented = request.authorization.and_then(bearer);
        self.hides_job = request.route.starts_with("/v1/jobs/")
            && JobId::new(request.subject).is_ok_and(|job| app.state().jobs().contains_key(&job));
    }

    fn is_routine(&self, app: &App) -> bool {
        self.only_if_denied
            || self
                .campaign
                .as_ref()
                .is_some_and(|(name, before)| app.state().elections().term(name) == *before)
    }

    pub(super) fn ended(self, status: u16, revision: Option<u64>) -> Self {
        Self { status: Some(status), revision, ..self }
    }
}

/// A login has no token yet.
fn invited_person(app: &App, request: &Credentials<'_>) -> Option<Name> {
    if !request.route.ends_with("/accept") {
        return None;
    }
    Some(app.state().invitations().get(&request.subject.parse().ok()?)?.person()?.0.clone())
}

#[derive(Serialize)]
struct Line<'a> {
    time: Timestamp,
    node_id: u64,
    actor: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
    token_id: Option<&'a str>,
    role: Option<&'static str>,
    method: &'static str,
    path: &'a str,
    outcome: &'static str,
    status: Option<u16>,
    revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    trace_id: Option<String>,
}

struct Shared {
    waiting: Mutex<Vec<u8>>,
    sink: Mutex<Box<dyn Write + Send>>,
    lost: Counter,
}

/// The writer of audit lines. Its thread ends with it.
pub struct AuditLog(Arc<Shared>);

impl AuditLog {
    /// Appends to a rotated file that only this user can read, or to standard output if `path` is `-`.
    pub fn open(path: &Path, lost: Counter) -> io::Result<Self> {
        let sink: Box<dyn Write + Send> = if path == Path::new("-") {
            Box::new(io::stdout())
        } else {
            let mut options = std::fs::OpenOptions::new();
            options.read(true).create(true).append(true).mode(0o600);
            // The library ignores a file that it cannot open.
            if !options.open(path)?.metadata()?.is_file() {
                return Err(io::Error::other("it is not a regular file; `-` is standard output"));
            }
            let path = std::path::absolute(path)?;
            let limit = ContentLimit::BytesSurpassed(FILE_BYTES);
            Box::new(FileRotate::new(
                path,
                AppendCount::new(FILES_KEPT),
                limit,
                Compression::None,
                Some(options),
            ))
        };

        // The thread holds a weak reference, so it ends when the log is dropped.
        let shared = Arc::new(Shared { waiting: Mutex::default(), sink: Mutex::new(sink), lost });
        let weak = Arc::downgrade(&shared);
        std::thread::Builder::new().name("audit".to_owned()).spawn(move || {
            while weak.upgrade().map(|shared| shared.flush()).is_some() {
                std::thread::sleep(WRITE_EVERY);
            }
        })?;
        Ok(Self(shared))
    }

    /// Writes what waits. Blocks.
    pub(crate) fn flush(&self) {
        self.0.flush();
    }

    pub(super) fn write(&self, app: &App, entry: Entry, actor: Option<&Actor>) {
        let outcome = match entry.status {
            Some(101 | 200..=299) => "done",
            Some(401 | 403) => "denied",
            Some(404) if entry.hides_job => "denied",
            None | Some(500 | 504) => "unknown",
            Some(_) => "refused",
        };
        if outcome != "denied" && entry.is_routine(app) {
            return;
        }

        // The state still has an expired token. Of a revoked one, only the id is known.
        let stored = entry.presented.and_then(|hash| app.state().tokens().find(&hash).cloned());
        let token = actor.and_then(|actor| actor.0.as_deref()).or(stored.as_deref());
        let token_id = token.map(|token| token.hash).or(entry.presented).map(|hash| hash.id().to_string());
        let line = Line {
            time: Timestamp { unix_ms: app.services.clock.wall_ms() },
            node_id: app.node_id(),
            actor: token.map_or("anonymous", |token| token.name.as_str()),
            user: entry.user.as_ref().map(Name::as_str),
            token_id: token_id.as_deref(),
            role: token.map(|token| role_of(&token.access).as_str()),
            method: entry.method,
            path: &entry.path,
            outcome,
            status: entry.status,
            revision: entry.revision,
            trace_id: entry.trace.map(|trace| trace.to_string()),
        };

        let mut waiting = locked(&self.0.waiting);
        if waiting.len() > WAITING_BYTES_MAX {
            self.0.lost.inc();
            return;
        }
        serde_json::to_writer(&mut *waiting, &line).expect("a line is plain data");
        waiting.push(b'\n');
    }
}

impl Shared {
    fn flush(&self) {
        let mut sink = locked(&self.sink);
        let lines = std::mem::take(&mut *locked(&self.waiting));
        if !lines.is_empty() && sink.write_all(&lines).and_then(|()| sink.flush()).is_err() {
            self.lost.inc_by(lines.split_inclusive(|byte| *byte == b'\n').count() as u64);
        }
    }
}
