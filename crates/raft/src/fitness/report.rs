//! What a member tells the others about itself and about their ports. The encoding is positional.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The result of a repeated check. A result counts only after it has lasted, so a fault that begins or ends
/// on all servers together never shows as failing on one and passing on another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    #[default]
    Passing,
    Unsure,
    Failing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Port {
    Api,
    Peer,
}

/// Why the probe of a port has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum ProbeError {
    #[error("no connection: {0}")]
    Connect(String),
    #[error("no answer: {0}")]
    Answer(String),
}

impl ProbeError {
    /// The member has accepted the connection, and is slow.
    pub(super) fn timed_out() -> Self {
        Self::Answer("timed out".to_owned())
    }
}

/// How one member finds a port of another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortCheck {
    pub(super) check: Check,
    /// Set if the last probe has failed.
    pub(super) error: Option<ProbeError>,
}

/// A `transfer-leadership` that a follower could not forward to the leader's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RelayedTransfer {
    pub(super) term: u64,
    pub(super) to: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The machine's wall clock when the report was sent.
    pub(super) wall_ms: Option<u64>,
    pub(super) clock: Check,
    pub(super) clock_error_ms: i64,
    pub(super) disk: Check,
    pub(super) store: Check,
    /// The ports of the other members, by node id.
    pub(super) ports: BTreeMap<(u64, Port), PortCheck>,
    pub(super) is_leader: bool,
    /// Whether this member has recently handed over because its API did not answer.
    pub(super) was_unresponsive: bool,
    pub(super) transfer: Option<RelayedTransfer>,
}

/// The key in `ports` for a member's links to a majority. No member has this id.
pub(super) const MAJORITY: u64 = u64::MAX;

impl Report {
    /// Whether the member reaches a majority of the voters quickly.
    pub(super) fn link(&self) -> Check {
        self.ports.get(&(MAJORITY, Port::Peer)).map_or(Check::Passing, |seen| seen.check)
    }

    pub(super) fn set_link(&mut self, check: Check) {
        self.ports.insert((MAJORITY, Port::Peer), PortCheck { check, error: None });
    }

    /// An overloaded member reports a late answer from its own API. Connections to it may time out too, and
    /// the others could not tell that from a firewall. This form needs no new field.
    pub(super) fn set_overloaded(&mut self, own_id: u64, is_overloaded: bool) {
        if is_overloaded {
            let late = PortCheck { check: Check::Passing, error: Some(ProbeError::timed_out()) };
            self.ports.insert((own_id, Port::Api), late);
        } else {
            self.ports.remove(&(own_id, Port::Api));
        }
    }
}

/// Equal results in a row that change a check.
const RESULTS_TO_SETTLE: u8 = 4;

/// Turns single results into a [`Check`].
#[derive(Debug, Default)]
pub(super) struct Debouncer {
    failures: u8,
    passes_missing: u8,
}

impl Debouncer {
    pub(super) fn record(&mut self, has_passed: bool) -> Check {
        if has_passed {
            self.failures = 0;
            self.passes_missing = self.passes_missing.saturating_sub(1);
        } else {
            self.failures = self.failures.saturating_add(1);
            self.passes_missing = RESULTS_TO_SETTLE;
        }

        match (self.failures, self.passes_missing) {
            (RESULTS_TO_SETTLE.., _) => Check::Failing,
            (_, 0) => Check::Passing,
            _ => Check::Unsure,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Check::{Failing, Passing, Unsure};
    use super::*;

    #[test]
    fn a_check_is_unsure_from_the_first_change_until_the_change_has_lasted() {
        let mut debouncer = Debouncer::default();
        assert_eq!(debouncer.record(true), Passing);
        assert_eq!([false; 4].map(|result| debouncer.record(result)), [Unsure, Unsure, Unsure, Failing]);
        assert_eq!([true; 4].map(|result| debouncer.record(result)), [Unsure, Unsure, Unsure, Passing]);
        assert!((0..20).all(|turn| debouncer.record(turn % 4 == 3) == Unsure));
    }
}
