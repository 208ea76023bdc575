//! The event stream, with automatic resumption on another server.
//!
//! - The stream returns each event once and in order, whichever servers it came from.
//! - A stream that ends, breaks or stays silent is reopened after the last id that it passed.
//! - `revision_compacted` is returned only after every server was asked, because their histories differ.

use std::time::Duration;

use bytes::BytesMut;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::monitoring::events::{
    EVENT_STREAM_MEDIA_TYPE, Event, EventId, EventStart, KEEP_ALIVE_MS, PROGRESS_PREFIX,
};
use slotkeeper_base::backoff::Backoff;

use crate::error::{ClientError, Failure};
use crate::transport::attempt::{AttemptOutcome, RetryableFailure, Streaming};
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};
use crate::transport::servers::ServerIndex;

/// A server that sends nothing for this long has missed two keep-alive comments.
const SILENCE_MAX: Duration = Duration::from_millis(2 * KEEP_ALIVE_MS + 2_000);
/// The longest line that is read.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Which events a stream returns. The default is all events from now on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventFilter {
    /// Where the stream starts.
    pub after: EventStart,
    /// The stream ends after this revision.
    pub until: Option<u64>,
    /// Only events of these jobs, unless it is empty.
    pub jobs: Vec<String>,
    /// Only events of these kinds, unless it is empty.
    pub kinds: Vec<String>,
}

impl EventFilter {
    /// All events after `revision`.
    pub fn after_revision(revision: u64) -> Self {
        Self { after: EventStart::After(EventId::end_of(revision)), ..Self::default() }
    }

    fn request(&self) -> Result<Request, ClientError> {
        let list = |values: &[String]| (!values.is_empty()).then(|| values.join(","));
        let target = Target::new(&["v1", "events"])?
            .query("after", &self.after.to_string())
            .query_if("until", self.until.map(|until| until.to_string()).as_deref())
            .query_if("job", list(&self.jobs).as_deref())
            .query_if("kind", list(&self.kinds).as_deref());
        Ok(Request::new(Method::Get, target))
    }
}

impl Client {
    /// A stream of the events that pass `filter`. It connects at the first call of [`EventStream::next`].
    pub fn events(&self, filter: EventFilter) -> EventStream {
        let server = self.servers().preferred();
        EventStream { client: self.clone(), filter, server, connection: None }
    }
}

/// A stream of events; see [`Client::events`].
#[derive(Debug)]
pub struct EventStream {
    client: Client,
    /// `after` moves with the stream.
    filter: EventFilter,
    server: ServerIndex,
    connection: Option<Connection>,
}

impl EventStream {
    /// The next event, or `None` after the filter's `until`. Cancelling the call loses no event.
    ///
    /// # Errors
    /// - [`ClientError::Unavailable`] if no server serves the stream within the client's deadline. Another
    ///   call continues at the same place.
    /// - [`ClientError::Refused`] for an invalid filter, and with `revision_compacted` if the next event is
    ///   gone.
    pub async fn next(&mut self) -> Result<Option<Event>, ClientError> {
        while !self.is_finished() {
            let Some(connection) = &mut self.connection else {
                self.connect().await?;
                continue;
            };
            match connection.next_item().await {
                Ok(Item::Passed(id)) => self.filter.after = EventStart::After(id),
                Ok(Item::Event(event)) => {
                    self.filter.after = EventStart::After(event.id);
                    return Ok(Some(*event));
                }
                Err(failure) => {
                    self.connection = None;
                    self.move_on();
                    if matches!(failure, Failure::Foreign { .. }) {
                        return Err(ClientError::Unreadable(failure));
                    }
                    // Bounds the rate of reconnections to a server that ends every stream at once.
                    tokio::time::sleep(self.client.options().backoff_start).await;
                }
            }
        }
        Ok(None)
    }

    fn is_finished(&self) -> bool {
        match (self.filter.after, self.filter.until) {
            (EventStart::After(id), Some(until)) => id.revision.0 > until || id == EventId::end_of(until),
            _ => false,
        }
    }

    fn move_on(&mut self) {
        self.server = self.client.servers().after(self.server);
    }

    /// Asks the servers in turn until one opens the stream and says where it starts.
    async fn connect(&mut self) -> Result<(), ClientError> {
        let (client, request) = (self.client.clone(), self.filter.request()?);
        let (options, count) = (client.options(), client.servers().count());
        let ends_at = client.now() + options.deadline;
        let mut backoff = Backoff::new(options.backoff_start, options.backoff_max);
        let mut tries = 0;
        loop {
            let (mut compacted, mut last) = (None, None);
            for _ in 0..count {
                tries += 1;
                match self.open(&request).await {
                    Ok(()) => return Ok(()),
                    Err(AttemptOutcome::Retry(retryable)) => last = Some(retryable.failure),
                    Err(AttemptOutcome::Refused { problem, .. })
                        if problem.code == ProblemCode::RevisionCompacted =>
                    {
                        compacted = Some(problem);
                    }
                    Err(AttemptOutcome::Refused { problem, .. }) => {
                        return Err(ClientError::Refused(problem));
                    }
                    Err(AttemptOutcome::Unreadable(failure)) => return Err(ClientError::Unreadable(failure)),
                    Err(AttemptOutcome::Answered { status, .. }) => return Err(self.no_stream(status)),
                    Err(AttemptOutcome::Redirect { .. }) => return Err(self.no_stream(307)),
                }
                self.move_on();
            }
            let pause = backoff.pause(client.random(), None);
            let is_late = client.now() + pause >= ends_at;
            match (compacted, last) {
                // A server that did not answer may still have the events.
                (Some(problem), last) if last.is_none() || is_late => {
                    return Err(ClientError::Refused(problem));
                }
                (_, Some(last)) if is_late => return Err(ClientError::Unavailable { tries, last }),
                _ => tokio::time::sleep(pause).await,
            }
        }
    }

    #[expect(clippy::result_large_err, reason = "a stream is opened once for many reads")]
    async fn open(&mut self, request: &Request) -> Result<(), AttemptOutcome> {
        let (server, limit) = (self.address(), self.client.options().try_timeout);
        let body =
            self.client.transport().open_stream(&server, request, EVENT_STREAM_MEDIA_TYPE, limit).await?;
        let mut connection = Connection { body, server, unread: BytesMut::new() };
        let failure = match connection.next_item().await {
            Ok(Item::Passed(start)) => {
                (self.filter.after, self.connection) = (EventStart::After(start), Some(connection));
                return Ok(());
            }
            Ok(Item::Event(_)) => connection.foreign("the stream does not say where it starts"),
            Err(failure) => failure,
        };
        Err(AttemptOutcome::Retry(RetryableFailure {
            failure,
            retry_after: None,
            may_have_executed: false,
            server_failed: true,
        }))
    }

    fn address(&self) -> String {
        self.client.servers().address(self.server).to_owned()
    }

    fn no_stream(&self, status: u16) -> ClientError {
        let problem = "it is not an event stream".to_owned();
        ClientError::Unreadable(Failure::Foreign { server: self.address(), status, problem })
    }
}

enum Item {
    Event(Box<Event>),
    /// The server has sent all matching events up to this id.
    Passed(EventId),
}

/// One open response.
#[derive(Debug)]
struct Connection {
    body: Streaming,
    server: String,
    unread: BytesMut,
}

impl Connection {
    /// Reads up to the next `data` line or progress comment. The `id` and `event` lines only repeat the data.
    async fn next_item(&mut self) -> Result<Item, Failure> {
        loop {
            let line = self.next_line().await?;
            if let Some(data) = line.strip_prefix(b"data:") {
                return serde_json::from_slice(data).map(Item::Event).map_err(|error| self.foreign(error));
            }
            if let Some(id) = line.strip_prefix(PROGRESS_PREFIX.as_bytes()) {
                let id = String::from_utf8_lossy(id).trim().parse::<EventId>();
                return id.map(Item::Passed).map_err(|error| self.foreign(error));
            }
        }
    }

    async fn next_line(&mut self) -> Result<BytesMut, Failure> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                return Ok(self.unread.split_to(end + 1));
            }
            if self.unread.len() > LINE_BYTES_MAX {
                return Err(self.foreign(format!("a line has more than {LINE_BYTES_MAX} bytes")));
            }
            let chunk = self.body.next_chunk(&self.server, SILENCE_MAX).await?;
            self.unread.extend_from_slice(&chunk);
        }
    }

    fn foreign(&self, problem: impl ToString) -> Failure {
        Failure::Foreign { server: self.server.clone(), status: 200, problem: problem.to_string() }
    }
}

/// The items of a stream that arrives in two chunks, up to its first failure, for `chaos/fuzz/`.
#[cfg(fuzzing)]
pub async fn event_stream_items(first: &[u8], second: &[u8]) -> Vec<(EventId, Option<Event>)> {
    let mut connection = Connection {
        body: Streaming::from_body(second),
        server: String::new(),
        unread: BytesMut::from(first),
    };
    let mut items = Vec::new();
    while let Ok(item) = connection.next_item().await {
        items.push(match item {
            Item::Event(event) => (event.id, Some(*event)),
            Item::Passed(id) => (id, None),
        });
    }
    items
}
