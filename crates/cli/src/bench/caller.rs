//! One benchmark client, on a dedicated or shared connection to the leader.
//!
//! A call is one request and is never retried. Every failure has a code: the API's, or `unreachable`,
//! `timeout`, `broken` or `unreadable`.

use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use slotkeeper_client::{Failure, PipelinedAnswer, PipelinedConnection, PipelinedRequest};
use tokio::sync::Mutex;

use super::leader::LeaderView;

/// How long a connection may take to open.
const CONNECT_LIMIT: Duration = Duration::from_secs(1);
/// The pause after a failure of the network, so that a dead leader is not asked in a tight loop.
pub(super) const FAILURE_PAUSE: Duration = Duration::from_millis(5);

/// A failed request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Miss {
    pub(super) code: String,
    /// How long the next request should wait.
    pub(super) pause: Duration,
}

/// What is read of a problem.
#[derive(Debug, Deserialize)]
struct ProblemFacts {
    code: String,
    #[serde(default)]
    retry_after_ms: Option<u64>,
}

/// A connection to the leader, opened anew when it breaks or the leader moves.
#[derive(Debug)]
pub(super) struct Connection {
    leader: LeaderView,
    open: Mutex<Open>,
}

#[derive(Debug)]
struct Open {
    leader: LeaderView,
    lane: Option<PipelinedConnection>,
}

impl Connection {
    /// A connection that the first request opens.
    pub(super) fn to(leader: &LeaderView) -> Arc<Self> {
        let open = Mutex::new(Open { leader: leader.clone(), lane: None });
        Arc::new(Self { leader: leader.clone(), open })
    }

    async fn lane(&self) -> Result<PipelinedConnection, Failure> {
        let mut open = self.open.lock().await;
        if open.leader.has_moved() || open.lane.as_ref().is_some_and(PipelinedConnection::has_ended) {
            open.lane = None;
        }
        if let Some(lane) = &open.lane {
            return Ok(lane.clone());
        }
        let address = open.leader.address();
        let lane = PipelinedConnection::open_with(&address, &self.leader.credentials, CONNECT_LIMIT).await?;
        Ok(open.lane.insert(lane).clone())
    }

    /// Discards `lane`, so that the next request opens a new connection.
    async fn give_up(&self, lane: &PipelinedConnection) {
        self.open.lock().await.lane.take_if(|known| known.is(lane));
    }
}

/// A client.
#[derive(Debug)]
pub(super) struct Caller {
    connection: Arc<Connection>,
    limit: Duration,
    /// The body of the last answer.
    body: Vec<u8>,
}

impl Caller {
    /// A client on `connection`, which others may share.
    pub(super) fn new(connection: Arc<Connection>, limit: Duration) -> Self {
        Self { connection, limit, body: Vec::new() }
    }

    /// Opens the connection, if that is not done.
    ///
    /// # Errors
    /// `unreachable`.
    pub(super) async fn connect(&self) -> Result<PipelinedConnection, Miss> {
        self.connection.lane().await.map_err(|failure| self.failed(&failure))
    }

    /// Sends `request` once and gives the body of a successful answer.
    ///
    /// # Errors
    /// Any other response, or a network failure.
    pub(super) async fn call(&mut self, request: PipelinedRequest<'_>) -> Result<&[u8], Miss> {
        let lane = self.connect().await?;
        match lane.exchange(request, self.limit).await {
            Ok(PipelinedAnswer { status: 200..=299, body }) => {
                self.body = body;
                Ok(&self.body)
            }
            Ok(refusal) => Err(self.refused(&refusal)),
            Err(failure) => {
                self.connection.give_up(&lane).await;
                Err(self.failed(&failure))
            }
        }
    }

    fn failed(&self, failure: &Failure) -> Miss {
        self.connection.leader.look();
        let code = match failure {
            Failure::Connect { .. } => "unreachable",
            Failure::Timeout { .. } => "timeout",
            _ => "broken",
        };
        Miss { code: code.to_owned(), pause: FAILURE_PAUSE }
    }

    fn refused(&self, refusal: &PipelinedAnswer) -> Miss {
        if matches!(refusal.status, 307 | 503 | 504) {
            self.connection.leader.look();
        }
        match serde_json::from_slice::<ProblemFacts>(&refusal.body) {
            Ok(problem) => {
                let pause = problem.retry_after_ms.map_or(Duration::ZERO, Duration::from_millis);
                Miss { code: problem.code, pause }
            }
            Err(_) => Miss { code: "unreadable".to_owned(), pause: FAILURE_PAUSE },
        }
    }
}
