//! Decides when a `Client` pipelines its allocations and releases.
//!
//! - A connection carries several calls only after an answer has confirmed that it ends at a leader's fast
//!   path. A proxy or a follower gets one request, like from any other client.
//! - Answers come in order. So pipelining pauses after a late answer, and after a refusal, because the
//!   leader delays repeated ones.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use slotkeeper_api::access::tokens::Secret;
use slotkeeper_base::sync::locked;
use tokio::time::Instant;

use super::connections::Connections;
use super::pipelined::{Head, PipelinedConnection, PipelinedRequest};
use crate::error::Failure;

/// Calls at a time on one connection. They fit the 16 KiB that a server reads ahead.
const CALLS_MAX: usize = 32;
const PAUSE: Duration = Duration::from_secs(1);
/// A firewall may have forgotten a connection that was idle for longer.
const IDLE_MAX: Duration = Duration::from_secs(10);
/// An answer is late after this time, plus twice the time that the connection's first answer took.
const LATE_AFTER: Duration = Duration::from_millis(250);

/// The pipelined connections of a client and its clones, by server.
#[derive(Debug, Default)]
pub(crate) struct Pipelines(Mutex<BTreeMap<String, Pool>>);

#[derive(Debug)]
struct Pool {
    /// Each with the time of its last use. A call holds a clone of the `Arc`.
    open: Vec<(Arc<Pipeline>, Instant)>,
    /// The earliest time for another connection.
    opens_at: Instant,
}

#[derive(Debug)]
struct Pipeline {
    connection: PipelinedConnection,
    late_after: Duration,
}

pub(crate) struct Call<'a> {
    pub(crate) server: &'a str,
    pub(crate) request: PipelinedRequest<'a>,
    pub(crate) timeout: Duration,
}

type Answer = Result<(Head, Vec<u8>), Failure>;

impl Pipelines {
    /// Returns `None` if nothing was sent. After an error, the request may have been executed.
    pub(crate) async fn send(
        &self,
        call: &Call<'_>,
        token: impl FnOnce() -> Option<Secret>,
        connections: &Connections,
    ) -> Option<Answer> {
        let answer = match self.with_room(call.server) {
            Some(pipeline) => {
                let bytes = pipeline.connection.bytes_of(call.request, token().as_ref(), true);
                // The other half of the time is for sending the request again.
                pipeline.connection.send(bytes, pipeline.late_after.min(call.timeout / 2)).await
            }
            None if connections.are_busy() && self.take_turn_to_open(call.server) => {
                // Boxed, so that other calls need no memory for this future.
                Box::pin(self.send_first(call, token(), connections)).await?
            }
            None => return None,
        };

        if !is_confirmed(&answer) {
            self.pause(call.server);
        }
        Some(answer)
    }

    async fn send_first(
        &self,
        call: &Call<'_>,
        token: Option<Secret>,
        connections: &Connections,
    ) -> Option<Answer> {
        let connection = connections.open_pipelined(call.server, call.timeout).await?;
        let began = Instant::now();
        let answer =
            connection.send(connection.bytes_of(call.request, token.as_ref(), true), call.timeout / 2).await;

        if is_confirmed(&answer)
            && let Some(pool) = self.pools().get_mut(call.server)
        {
            let pipeline = Pipeline { connection, late_after: LATE_AFTER + began.elapsed() * 2 };
            pool.open.push((Arc::new(pipeline), Instant::now()));
            pool.opens_at = began;
        }
        Some(answer)
    }

    /// Gives up the connections to `server`. The calls on them go on.
    pub(crate) fn pause(&self, server: &str) {
        self.pools().insert(server.to_owned(), Pool { open: Vec::new(), opens_at: Instant::now() + PAUSE });
    }

    fn with_room(&self, server: &str) -> Option<Arc<Pipeline>> {
        let now = Instant::now();
        let mut pools = self.pools();
        let open = &mut pools.get_mut(server)?.open;
        open.retain(|(pipeline, used_at)| !pipeline.connection.has_ended() && now < *used_at + IDLE_MAX);

        let (pipeline, used_at) =
            open.iter_mut().find(|(pipeline, _)| Arc::strong_count(pipeline) <= CALLS_MAX)?;
        *used_at = now;
        Some(Arc::clone(pipeline))
    }

    /// One call at a time opens a connection. If it fails or is cancelled, the next follows after a pause.
    fn take_turn_to_open(&self, server: &str) -> bool {
        let now = Instant::now();
        let mut pools = self.pools();
        let pool = pools.entry(server.to_owned()).or_insert(Pool { open: Vec::new(), opens_at: now });
        if now < pool.opens_at {
            return false;
        }

        pool.opens_at = now + PAUSE;
        true
    }

    fn pools(&self) -> MutexGuard<'_, BTreeMap<String, Pool>> {
        locked(&self.0)
    }
}

fn is_confirmed(answer: &Answer) -> bool {
    answer.as_ref().is_ok_and(|(head, _)| head.confirms_pipelining)
}
