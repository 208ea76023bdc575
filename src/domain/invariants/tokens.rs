//! The invariant of tokens.

use super::{Checked, Finding, require};
use crate::domain::token::{Access, OWNED_ELECTIONS_MAX, TOKENS_MAX};

pub(super) fn tokens_are_consistent(state: &Checked<'_>) -> Finding {
    let tokens = state.tokens();
    for (id, token) in state.each(&tokens.by_id) {
        require(token.hash.id() == *id, || format!("token {id} has another hash"))?;
        require(tokens.is_bootstrapped, || format!("the bootstrap is open beside the token {id}"))?;
    }
    for (worker, _) in state.each(&tokens.of_workers) {
        require(state.pools().workers().contains_key(worker), || {
            format!("worker {worker} has left its tokens")
        })?;
    }
    require(tokens.by_id.len() <= TOKENS_MAX && tokens.election_owners.len() <= OWNED_ELECTIONS_MAX, || {
        "the tokens are above their limits".to_owned()
    })
}

pub(super) fn rights_end_with_their_subjects(state: &Checked<'_>) -> Finding {
    let tokens = state.tokens();
    for (allocation, id) in state.each(&tokens.of_allocations) {
        let job = state.allocations.get(allocation).and_then(|slot| state.jobs.get(&slot.job));
        let is_of_job = job
            .zip(tokens.of_work.get(id))
            .is_some_and(|(job, token)| token.access == Access::Tenant([job.queue.clone()].into()));
        require(is_of_job, || format!("token {id} lacks allocation {allocation}, or names another queue"))?;
    }
    for (name, _) in state.each(&tokens.former_owners) {
        let is_ending = state.elections().all().get(name).is_some_and(|election| election.is_deleted);
        require(is_ending, || format!("election {name} counts towards the share of its former owner"))?;
    }
    require(tokens.of_work.len() == tokens.of_allocations.len(), || {
        "a token has outlived its allocation".to_owned()
    })
}
