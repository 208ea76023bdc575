//! Invariants of elections and their records.

use super::{Checked, Finding, require};
use crate::collections::cow_set::CowSet;
use crate::election::{ELECTION_BYTES_MAX, ELECTIONS_MAX, RECORDS_MAX, TOTAL_BYTES_MAX, record_bytes};
use crate::state::State;

pub(super) fn elections_are_consistent(state: &Checked<'_>) -> Finding {
    let elections = state.elections();
    let (mut bound, mut total) = (CowSet::default(), 0);
    for (name, election) in state.each(&elections.by_name) {
        let lease_term = election.lease.as_ref().map(|lease| lease.term);
        require(lease_term <= Some(election.term) && election.term <= elections.last_term, || {
            format!("a term of election {name} was never minted")
        })?;
        let allocation = election.holder().and_then(|holder| holder.allocation);
        require(allocation.is_none_or(|id| state.allocations.contains_key(&id)), || {
            format!("the holder of election {name} is bound to an allocation that has ended")
        })?;
        let only_waits = lease_term.is_some() && election.holder().is_none() && election.records.is_empty();
        require(!election.is_deleted || only_waits, || format!("deleted election {name} is in use"))?;
        let mut bytes = 0;
        for (key, record) in state.each(&election.records) {
            bytes += record_bytes(key, &record.value);
            require((1..=election.last_version).contains(&record.version), || {
                format!("the version of record {key} of election {name} was never minted")
            })?;
        }
        require(bytes == election.bytes, || format!("the bytes of election {name} are miscounted"))?;
        require(bytes <= ELECTION_BYTES_MAX && election.records.len() <= RECORDS_MAX, || {
            format!("election {name} is above its limits")
        })?;
        total += bytes;
        bound.extend(
            election.lease.as_ref().and_then(|lease| Some((lease.granted.allocation?, name.clone()))),
        );
    }
    require(bound == elections.bound, || "the list of bound leases differs from the leases".to_owned())?;
    require(total == elections.bytes, || "the bytes of all elections are miscounted".to_owned())?;
    require(total <= TOTAL_BYTES_MAX && elections.by_name.len() <= ELECTIONS_MAX, || {
        "the elections are above their limits".to_owned()
    })
}

pub(super) fn one_holder_per_term(previous: &State, state: &Checked<'_>) -> Finding {
    let (before, after) = (previous.elections(), state.elections());
    require(before.last_term <= after.last_term, || "the last term fell".to_owned())?;
    for (name, election) in state.each(&after.by_name) {
        let Some(known) = before.by_name.get(name).filter(|known| known.term == election.term) else {
            require(election.term > before.last_term, || format!("election {name} went to an old term"))?;
            continue;
        };
        let is_kept = match (known.holder(), election.holder()) {
            (Some(earlier), Some(later)) => later.covers(earlier),
            (earlier, later) => earlier == later,
        };
        require(is_kept, || format!("the holder of election {name} changed within term {}", known.term))?;
    }
    Ok(())
}
