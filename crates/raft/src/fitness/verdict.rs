//! Decides from the members' reports which faults each member has, and which voter would lead better.

use std::collections::BTreeMap;

use super::report::{Check, Port, ProbeError, Report};

/// Why a server is unfit to lead, from the least to the most severe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Link,
    Clock,
    PeerPort,
    Store,
    Disk,
    Api,
}

/// Lists of faults are in this order, so that the lesser of two lists belongs to the fitter server.
const WORST_FIRST: [Fault; 6] =
    [Fault::Api, Fault::Disk, Fault::Store, Fault::PeerPort, Fault::Clock, Fault::Link];

/// The reports that count at one moment.
#[derive(Debug)]
pub(crate) struct Assessment {
    pub(super) voters: Vec<u64>,
    pub(super) reports: BTreeMap<u64, Report>,
}

impl Assessment {
    pub(super) fn certain_faults(&self, node_id: u64) -> Vec<Fault> {
        WORST_FIRST.into_iter().filter(|fault| self.check(node_id, *fault) == Check::Failing).collect()
    }

    pub(crate) fn possible_faults(&self, node_id: u64) -> Vec<Fault> {
        WORST_FIRST.into_iter().filter(|fault| self.check(node_id, *fault) != Check::Passing).collect()
    }

    /// The voters that are certainly fitter than a leader with `faults`, the fittest first. Each comes with
    /// the worst fault that a handover to it would cure.
    pub(super) fn fitter_than(&self, faults: &[Fault]) -> Vec<(u64, Fault)> {
        let mut voters: Vec<_> = self.voters.iter().map(|id| (self.possible_faults(*id), *id)).collect();
        voters.sort();

        let fitter = voters.into_iter().filter(|(possible, _)| possible.as_slice() < faults);
        fitter
            .filter_map(|(possible, id)| Some((id, *faults.iter().find(|fault| !possible.contains(fault))?)))
            .collect()
    }

    /// Whether the member's API fails only after a connection is made, as under overload.
    pub(super) fn is_unresponsive(&self, node_id: u64) -> bool {
        self.errors(node_id, Port::Api).any(|error| matches!(error, ProbeError::Answer(_)))
    }

    /// Whether the member answers too late, or says that it is overloaded.
    pub(super) fn seems_overloaded(&self, node_id: u64) -> bool {
        self.errors(node_id, Port::Api).any(|error| *error == ProbeError::timed_out())
    }

    /// The cause and its remedy, for the operator.
    pub(super) fn describe(&self, node_id: u64, fault: Fault) -> String {
        let unreachable = |port: Port, name: &str| {
            let error = self.errors(node_id, port).next().map(ToString::to_string).unwrap_or_default();
            format!(
                "a majority of the servers cannot reach its {name} ({error}); check its firewall and its log"
            )
        };

        match fault {
            Fault::Api | Fault::PeerPort if self.seems_overloaded(node_id) => {
                "it answers the other servers too late, and is probably overloaded; give it more processor time"
                    .to_owned()
            }
            Fault::Api => unreachable(Port::Api, "API port"),
            Fault::PeerPort => unreachable(Port::Peer, "peer port"),
            Fault::Link => "its links to a majority of the servers are slow; check its network".to_owned(),
            Fault::Disk => "its disk is full; free some space".to_owned(),
            Fault::Store => {
                "it cannot use the store that the others use; check its mount and its option `store`"
                    .to_owned()
            }
            Fault::Clock => {
                let error_ms = self.reports.get(&node_id).map_or(0, |report| report.clock_error_ms);
                let seconds = error_ms.unsigned_abs().saturating_add(500) / 1_000;
                let direction = if error_ms > 0 { "ahead of" } else { "behind" };
                format!(
                    "its clock is {seconds} s {direction} the clocks of the others; check its time service"
                )
            }
        }
    }

    fn check(&self, node_id: u64, fault: Fault) -> Check {
        let Some(report) = self.reports.get(&node_id) else { return Check::Unsure };
        match fault {
            Fault::Api => self.check_port(node_id, Port::Api),
            Fault::PeerPort => self.check_port(node_id, Port::Peer),
            Fault::Disk => report.disk,
            Fault::Clock => report.clock,
            Fault::Link => report.link(),
            // A single server that seems to have the store may only have an empty mount point.
            Fault::Store if self.majority_says(&|other| other.store == Check::Passing) => report.store,
            Fault::Store => Check::Passing,
        }
    }

    /// A member counts as reaching its own ports.
    fn check_port(&self, node_id: u64, port: Port) -> Check {
        let seen_by =
            |report: &Report| report.ports.get(&(node_id, port)).map_or(Check::Passing, |seen| seen.check);
        [Check::Passing, Check::Failing]
            .into_iter()
            .find(|check| self.majority_says(&|report| seen_by(report) == *check))
            .unwrap_or(Check::Unsure)
    }

    fn errors(&self, node_id: u64, port: Port) -> impl Iterator<Item = &ProbeError> {
        self.reports.values().filter_map(move |report| report.ports.get(&(node_id, port))?.error.as_ref())
    }

    fn majority_says(&self, says: &dyn Fn(&Report) -> bool) -> bool {
        let agreeing = self.voters.iter().filter(|id| self.reports.get(id).is_some_and(says));
        agreeing.count() > self.voters.len() / 2
    }
}

#[cfg(test)]
mod tests {
    use super::super::report::PortCheck;
    use super::*;

    impl Assessment {
        fn healthy(size: u64) -> Self {
            Self {
                voters: (1..=size).collect(),
                reports: (1..=size).map(|id| (id, Report::default())).collect(),
            }
        }

        /// All members notice the fault.
        fn set(&mut self, node_id: u64, fault: Fault, check: Check) {
            for (id, report) in &mut self.reports {
                let seen = PortCheck { check, error: None };
                match (fault, *id == node_id) {
                    (Fault::Api, false) => drop(report.ports.insert((node_id, Port::Api), seen)),
                    (Fault::PeerPort, false) => drop(report.ports.insert((node_id, Port::Peer), seen)),
                    (Fault::Disk, true) => report.disk = check,
                    (Fault::Store, true) => report.store = check,
                    (Fault::Clock, true) => report.clock = check,
                    (Fault::Link, true) => report.set_link(check),
                    _ => {}
                }
            }
        }

        fn successor_of(&self, leader: u64) -> Option<(u64, Fault)> {
            self.fitter_than(&self.certain_faults(leader)).first().copied()
        }
    }

    #[test]
    fn each_fault_moves_leadership_to_a_voter_that_certainly_lacks_it() {
        for fault in WORST_FIRST {
            let mut cluster = Assessment::healthy(5);
            cluster.set(1, fault, Check::Unsure);
            assert_eq!(cluster.successor_of(1), None, "{fault:?}");
            cluster.set(1, fault, Check::Failing);
            cluster.set(2, fault, Check::Unsure);
            assert_eq!(cluster.successor_of(1), Some((3, fault)));
        }
    }

    #[test]
    fn a_shared_fault_moves_nothing_and_does_not_hide_another_fault() {
        for shared in WORST_FIRST {
            for own in WORST_FIRST {
                let mut cluster = Assessment::healthy(3);
                (1..=3).for_each(|id| cluster.set(id, shared, Check::Failing));
                cluster.set(1, own, Check::Failing);
                assert_eq!(cluster.successor_of(1), (own != shared).then_some((2, own)), "{shared:?}");
            }
        }
    }

    #[test]
    fn one_follower_and_a_learner_cannot_depose_the_leader() {
        for fault in [Fault::Api, Fault::PeerPort, Fault::Store] {
            let mut cluster = Assessment::healthy(4);
            cluster.voters.pop();
            cluster.set(1, fault, Check::Failing);
            cluster.reports.remove(&3);
            assert_eq!(cluster.successor_of(1), None, "{fault:?}");
        }
    }

    #[test]
    fn no_combination_of_faults_causes_a_second_handover() {
        for combination in (0..1_u32 << 18).step_by(53) {
            let mut cluster = Assessment::healthy(3);
            for bit in (0..18).filter(|bit| combination >> bit & 1 == 1) {
                cluster.set(bit as u64 / 6 + 1, WORST_FIRST[bit % 6], Check::Failing);
            }
            let leader = cluster.successor_of(1).map_or(1, |(id, _)| id);
            assert_eq!(cluster.successor_of(leader), None, "{cluster:?}");
        }
    }
}
