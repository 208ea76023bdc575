//! What the clients of a nemesis run ask of their part's election, and how they read its answers.

use rand::RngExt;
use rand::rngs::StdRng;
use serde_json::Value;

use crate::http::Answer;
use crate::linear::election::{Call, Record, Told};

/// Short, so that leases run out during faults and between a client's calls.
const LEASE_MS: u64 = 500;
const KEYS: u8 = 3;

/// What one client knows of the election.
#[derive(Default)]
pub struct Candidate {
    /// The last term that it won. It keeps writing with it, as a paused process would.
    term: Option<u64>,
    /// The last version that it wrote.
    version: u64,
}

impl Candidate {
    pub fn draw(&self, random: &mut StdRng) -> Call {
        match (random.random_range(0..100), self.term) {
            (0..10, _) => Call::Read,
            (10..25, _) => Call::ReadRecords,
            (25..32, Some(term)) => Call::Resign { term },
            (32..70, Some(term)) => Call::Write {
                term,
                key: random.random_range(0..KEYS),
                value: random.random_ratio(4, 5).then(|| random.random()),
                if_version: [None, Some(0), Some(self.version)][random.random_range(0..3)],
            },
            _ => Call::Campaign { lease_ms: LEASE_MS },
        }
    }

    pub fn note(&mut self, client: u16, told: &Told) {
        match told {
            Told::Standing { term, holder } if *holder == Some(client) => self.term = Some(*term),
            Told::Written { version } => self.version = *version,
            _ => {}
        }
    }
}

/// The path of a part's election.
pub fn path(part: u16) -> String {
    format!("/v1/elections/election-{part}")
}

/// What the answer says; `None` if the contract does not allow it.
pub fn told(call: &Call, answer: &Answer) -> Option<Told> {
    let body = &answer.body;
    if !answer.is_done() {
        return match (call, answer.code()) {
            (Call::Write { .. }, "stale_term") => Some(Told::StaleTerm),
            (Call::Write { .. }, "version_mismatch") => Some(Told::VersionMismatch),
            _ => None,
        };
    }
    Some(match call {
        Call::Campaign { .. } | Call::Resign { .. } | Call::Read => {
            let holder = if body["leader"].is_null() { None } else { Some(number(&body["leader"])?) };
            Told::Standing { term: body["term"].as_u64()?, holder }
        }
        Call::Write { .. } => Told::Written { version: body["version"].as_u64()? },
        Call::ReadRecords => {
            Told::Records(body["items"].as_array()?.iter().map(record).collect::<Option<_>>()?)
        }
    })
}

fn record(item: &Value) -> Option<Record> {
    Some(Record {
        key: number(&item["key"])?,
        value: number(&item["value"])?,
        version: item["version"].as_u64()?,
    })
}

fn number<T: std::str::FromStr>(text: &Value) -> Option<T> {
    text.as_str()?.parse().ok()
}
