//! Sequential specification of a part's election with its records, and the real-time check of its leases.
//!
//! The model has no clock, so a term may end at any moment; the first answer that shows it fixes that moment.
//! Terms only grow, each has one holder, and only the current holder's term writes. `ended_early` checks that
//! no term ended while a lease for it lasted.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::operation::{Action, Operation, Outcome};
use super::search::Model;

/// The shortest real duration of a lease millisecond: `wrong-clock` can make a server's clock 10% fast.
const LEASE_NS_PER_MS: u64 = 900_000;

/// What was asked of the election. A candidate is the number of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Call {
    /// The client campaigns, or renews its lease.
    Campaign { lease_ms: u64 },
    /// Ends this term.
    Resign { term: u64 },
    /// A linearizable read of the election.
    Read,
    /// Puts a record, or deletes it if there is no value.
    Write { term: u64, key: u8, value: Option<u64>, if_version: Option<u64> },
    /// A linearizable read of all records.
    ReadRecords,
}

/// What the election answered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Told {
    /// The term and its holder.
    Standing { term: u64, holder: Option<u16> },
    /// The record's new version; 0 after a deletion.
    Written { version: u64 },
    /// The writer's term does not hold the election.
    StaleTerm,
    /// The record has another version.
    VersionMismatch,
    /// All records, in the order of their keys.
    Records(Vec<Record>),
}

/// One record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Record {
    pub key: u8,
    pub value: u64,
    pub version: u64,
}

/// The state of one election.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct ElectionState {
    /// The last term that an answer showed.
    term: u64,
    holder: Option<u16>,
    /// An answer showed that this term has ended, and none has shown a later one.
    is_over: bool,
    records: BTreeMap<u8, Record>,
    last_version: u64,
}

impl ElectionState {
    fn observe(&mut self, term: u64, holder: Option<u16>) -> Option<()> {
        if term > self.term {
            (self.term, self.holder, self.is_over) = (term, holder, false);
        }
        (term == self.term && holder == self.holder && !self.is_over).then_some(())
    }

    fn end(&mut self, term: u64) {
        self.is_over |= self.is_held_in(term);
    }

    fn is_held_in(&self, term: u64) -> bool {
        term == self.term && self.holder.is_some() && !self.is_over
    }

    fn write(&mut self, term: u64, key: u8, value: Option<u64>, if_version: Option<u64>) -> Told {
        if !self.is_held_in(term) {
            return Told::StaleTerm;
        }
        if if_version
            .is_some_and(|wanted| wanted != self.records.get(&key).map_or(0, |record| record.version))
        {
            return Told::VersionMismatch;
        }
        let Some(value) = value else {
            self.records.remove(&key);
            return Told::Written { version: 0 };
        };
        self.last_version += 1;
        self.records.insert(key, Record { key, value, version: self.last_version });
        Told::Written { version: self.last_version }
    }
}

/// The model of one election.
pub struct Election;

impl Model for Election {
    type State = ElectionState;

    fn initial(&self) -> ElectionState {
        ElectionState::default()
    }

    fn step(&self, state: &ElectionState, operation: &Operation) -> Option<ElectionState> {
        let Action::Election { call } = &operation.action else { return None };
        let told = match &operation.outcome {
            Outcome::Election { told } => Some(told),
            Outcome::Unknown => None,
            _ => return None,
        };
        let mut next = state.clone();
        match (call, told) {
            // A candidate loses only to another one.
            (Call::Campaign { .. }, Some(Told::Standing { holder: None, .. })) => return None,
            (Call::Campaign { .. } | Call::Read, Some(Told::Standing { term, holder })) => {
                next.observe(*term, *holder)?;
            }
            (Call::Resign { term: resigned }, Some(Told::Standing { term, holder })) => {
                next.end(*resigned);
                next.observe(*term, *holder)?;
            }
            (Call::Resign { .. }, None) => {}
            (Call::Write { term, .. }, Some(Told::StaleTerm)) => next.end(*term),
            (Call::Write { term, key, value, if_version }, told) => {
                let expected = next.write(*term, *key, *value, *if_version);
                told.is_none_or(|told| *told == expected).then_some(())?;
            }
            (Call::ReadRecords, Some(Told::Records(records))) => {
                state.records.values().eq(records).then_some(())?;
            }
            _ => return None,
        }
        Some(next)
    }
}

/// The first term of one election that was seen to be over while its holder could still rely on a lease.
pub fn ended_early(operations: &[Operation]) -> Option<String> {
    let (mut promised_ns, mut resigned_ns) = (BTreeMap::<u64, u64>::new(), BTreeMap::<u64, u64>::new());
    // A term, and when an answer showed that all terms below it are over.
    let mut shown: Vec<(u64, u64)> = Vec::new();
    for operation in operations {
        let Action::Election { call } = &operation.action else { continue };
        if let Call::Resign { term } = call {
            let first = resigned_ns.entry(*term).or_insert(u64::MAX);
            *first = operation.began_ns.min(*first);
        }
        let (Outcome::Election { told }, Some(ended_ns)) = (&operation.outcome, operation.ended_ns) else {
            continue;
        };
        match (call, told) {
            (Call::Write { term, .. }, Told::StaleTerm) => shown.push((term.saturating_add(1), ended_ns)),
            (_, Told::Standing { term, .. }) => shown.push((*term, ended_ns)),
            _ => {}
        }
        if let (Call::Campaign { lease_ms }, Told::Standing { term, holder }) = (call, told)
            && *holder == Some(operation.client)
        {
            let last = promised_ns.entry(*term).or_default();
            *last = operation.began_ns.saturating_add(lease_ms.saturating_mul(LEASE_NS_PER_MS)).max(*last);
        }
    }
    shown.sort_unstable();
    let mut over_ns = u64::MAX;
    promised_ns.iter().rev().find_map(|(term, promised_ns)| {
        while let Some((_, ended_ns)) = shown.pop_if(|(later, _)| *later > *term) {
            over_ns = over_ns.min(ended_ns);
        }
        let until_ns = *resigned_ns.get(term).unwrap_or(promised_ns).min(promised_ns);
        (over_ns < until_ns)
            .then(|| format!("term {term} was over at {over_ns} ns, its lease lasted until {until_ns} ns"))
    })
}
