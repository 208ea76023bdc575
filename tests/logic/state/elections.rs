//! Builders, stored examples and random commands for elections.

use slotkeeper_state::election::{Candidacy, Election, ElectionName, Term};
use slotkeeper_state::*;
use uuid::Uuid;

pub fn name() -> ElectionName {
    "election".parse().unwrap()
}

pub fn command(action: ElectionAction) -> Command {
    Command::Election(ElectionCommand { name: name(), action })
}

pub fn candidacy(candidate: &str, allocation: Option<AllocationId>) -> Candidacy {
    Candidacy { candidate: candidate.into(), lease_ms: 5_000, allocation }
}

pub fn write(term: Term, key: &str, value: Option<&str>, if_version: Option<u64>) -> ElectionAction {
    ElectionAction::Write { term, key: key.parse().unwrap(), value: value.map(Into::into), if_version }
}

/// The command that three random numbers choose in `state`.
pub fn random(state: &State, who: u8, what: u8, amount: u8) -> Command {
    let lease = state.elections().all().get(&name()).and_then(|election| election.lease.as_ref());
    let term = lease.map_or(Term(1), |lease| lease.term);
    let term = if amount < 40 { Term(term.0 - 1) } else { term };
    let is_held = state.elections().get(&name()).and_then(Election::holder).is_some();
    command(match what % 16 {
        0 => ElectionAction::Delete,
        1 => ElectionAction::Resign(term),
        2 => ElectionAction::Expire { term, judged_in: state.session() },
        3..12 if is_held || amount < 40 => {
            let if_version = (amount > 180).then_some(u64::from(amount % 3));
            write(term, &format!("key-{}", who % 2), (who > 60).then_some("value"), if_version)
        }
        _ => {
            let allocation = state.allocations().keys().nth(usize::from(amount % 3)).copied();
            let candidacy = candidacy(&format!("candidate-{}", who % 2), allocation);
            ElectionAction::Campaign(Candidacy { lease_ms: 100 + u64::from(amount), ..candidacy })
        }
    })
}

fn allocation() -> AllocationId {
    AllocationId(Uuid::from_u128(9))
}

pub fn actions() -> Vec<ElectionAction> {
    vec![
        ElectionAction::Campaign(candidacy("jm-1", Some(allocation()))),
        ElectionAction::Resign(Term(3)),
        ElectionAction::Expire { term: Term(3), judged_in: SessionNumber(7) },
        write(Term(3), "key", Some("value"), Some(2)),
        ElectionAction::Delete,
    ]
}

pub fn replies() -> Vec<ElectionReply> {
    vec![
        ElectionReply::Standing { term: Term(3), holder: Some(Box::new(candidacy("jm-1", None))) },
        ElectionReply::Written { version: 2 },
    ]
}

pub fn rejections() -> Vec<ElectionRejection> {
    vec![
        ElectionRejection::StaleTerm { given: Term(3), current: Term(4) },
        ElectionRejection::VersionMismatch { given: 1, current: 2 },
        ElectionRejection::AllocationEnded(allocation()),
    ]
}

pub fn changes() -> Vec<ElectionChange> {
    vec![
        ElectionChange::Won("jm-1".into()),
        ElectionChange::LeaseChanged,
        ElectionChange::LeaseRevoked,
        ElectionChange::LeaseEnded(LeaseEnd::Resigned),
        ElectionChange::LeaseEnded(LeaseEnd::Expired),
        ElectionChange::LeaseEnded(LeaseEnd::ProcessExited),
        ElectionChange::RecordPut("key".parse().unwrap()),
        ElectionChange::RecordDeleted("key".parse().unwrap()),
        ElectionChange::Deleted,
    ]
}

pub fn event() -> Event {
    Event::Election(ElectionEvent { name: name(), term: Term(3), change: ElectionChange::LeaseChanged })
}
