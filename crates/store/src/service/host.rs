//! What the store's service needs from its server, and the errors that it returns.

use std::sync::Arc;

use futures::future::BoxFuture;
use slotkeeper_api::convert::InvalidField;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::clock::Clock;
use slotkeeper_raft::replica::Replica;
use slotkeeper_state::{ClusterId, Job, JobId, QueueName, StoreRecord};

use crate::StoreError;

/// The server that runs the service.
pub trait Host: Send + Sync {
    fn replica(&self) -> &Replica;
    /// The job of the present request, also if it is in the history.
    fn job(&self, id: &JobId) -> Option<Arc<Job>>;

    fn clock(&self) -> &dyn Clock;
    fn member_count(&self) -> usize;
    fn cluster_and_term(&self) -> (Option<ClusterId>, u64);
    fn is_leader(&self) -> bool;
    fn knows_leader(&self) -> bool;
    /// Confirms with a majority that this server still leads.
    fn read_barrier(&self) -> BoxFuture<'_, Result<(), ServiceError>>;
    /// Enters the cluster's store into the log.
    fn set_store(&self, record: Option<Arc<StoreRecord>>) -> BoxFuture<'_, Result<(), StoreError>>;
    /// Whether each tenant gets only a share of the store.
    fn enforces_shares(&self) -> bool;
    /// Raises the alarm that `queue` has used up its share of `what`.
    fn note_used_share(&self, what: &'static str, queue: &QueueName);
}

/// Why the service has not done a request.
#[derive(Debug)]
pub enum ServiceError {
    Refused(Box<Problem>),
    /// The leader can do it. The text says why this server cannot.
    NotLeader(String),
    /// The server is shutting down.
    Stopped,
}

impl ServiceError {
    pub(super) fn new(code: ProblemCode, detail: impl Into<String>) -> Self {
        Problem::new(code, detail).into()
    }

    pub(super) fn invalid(field: &str, problem: impl Into<String>) -> Self {
        Problem::from(InvalidField::new(field, problem)).into()
    }
}

impl From<Problem> for ServiceError {
    fn from(problem: Problem) -> Self {
        Self::Refused(Box::new(problem))
    }
}
