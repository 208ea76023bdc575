//! The records of the log.

use serde::{Deserialize, Serialize};

use crate::codec::{FeatureLevel, level_2};
use crate::formats::Wrapper;
use crate::{ClusterId, Command, IdempotencyKey, LogicalTime, Revision, SessionNumber};

/// One entry of the log.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Record {
    /// A node begins a leadership session; rounds of every older session are refused from here on.
    Begin(SessionStart),
    /// A round that applies whatever came before it. Only old logs hold it.
    Round(Round),
    /// A round that applies only to the state of this revision, on which it was decided. Rounds are
    /// pipelined, and the log may drop one. The later rounds are then refused with `StaleSession`.
    RoundAfter(Revision, Round),
    /// The first session of a new cluster, whose members all support this level. In any later session it is a
    /// `Begin`.
    Found(#[serde(with = "level_2::variant")] FeatureLevel, SessionStart),
}

impl Record {
    /// Its round, unless it begins a session.
    pub fn round(&self) -> Option<&Round> {
        match self {
            Self::Round(round) | Self::RoundAfter(_, round) => Some(round),
            Self::Begin(_) | Self::Found(..) => None,
        }
    }
}

/// The beginning of a leadership session. Its number is the revision at which it is applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SessionStart {
    /// The cluster; taken by the first record, checked by all others.
    pub cluster: ClusterId,
    /// The node that leads.
    pub node_id: u64,
    /// Its wall clock, which counts in the first record only; later ones repeat the time of the state.
    pub at: LogicalTime,
}

/// What the leader has decided at once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Round {
    /// The session that decided it. If the state has another one, all steps are refused with `StaleSession`.
    pub session: SessionNumber,
    /// When the leader decided, on the state's clock (`leader/state_clock.rs`); `apply` clamps it.
    pub at: LogicalTime,
    /// They are applied in order.
    pub steps: Vec<Step>,
}

/// A command and the key under which its answer is remembered. `formats/commands.rs` encodes it.
#[derive(Debug, Clone)]
pub struct Step {
    /// The client's key, if it gave one.
    pub key: Option<RequestKey>,
    pub command: Command,
    /// The form in which a log below level 8 holds the command, if that is another one.
    pub(crate) stored_as: Option<Box<Wrapper>>,
}

impl Step {
    pub fn new(key: Option<RequestKey>, command: Command) -> Self {
        Self { key, command, stored_as: None }
    }
}

impl From<Command> for Step {
    fn from(command: Command) -> Self {
        Self::new(None, command)
    }
}

impl PartialEq for Step {
    fn eq(&self, other: &Self) -> bool {
        (&self.key, &self.command) == (&other.key, &other.command)
    }
}

/// An idempotency key and what it was used for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestKey {
    /// The client's key.
    pub key: IdempotencyKey,
    /// Hash of method, path and body as the client sent them: the same key with another one is a mistake.
    pub fingerprint: [u8; 16],
}
