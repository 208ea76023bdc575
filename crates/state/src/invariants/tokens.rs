//! The invariants of tokens and invitations.

use super::{Checked, Finding, require};
use crate::entities::access::credentials::{INVITATIONS_MAX, MACHINE_TOKENS_MAX};
use crate::token::{Access, OWNED_ELECTIONS_MAX, TOKENS_MAX};
use crate::{FeatureLevel, Invitee};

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

pub(super) fn credentials_agree_with_their_tokens(state: &Checked<'_>) -> Finding {
    let credentials = &state.credentials;
    let tokens = state.tokens().all();
    for (name, _) in state.each(&credentials.election_people) {
        require(state.tokens().owner_of(name).is_some(), || format!("election {name} has left its owner"))?;
    }
    for (id, token) in state.each(&state.tokens().of_work) {
        let is_disabled = state.person_behind(token).is_some_and(|name| state.is_disabled(&name));
        require(!is_disabled, || format!("token {id} acts for a disabled person"))?;
    }
    for (id, user) in state.each(&credentials.users) {
        let is_enabled = state
            .people()
            .get(user)
            .map_or(state.feature_level() < FeatureLevel::FIVE, |person| !person.is_disabled);
        require(is_enabled, || format!("the user of token {id} is unknown or disabled"))?;
        require(tokens.contains_key(id), || format!("token {id} has left its user"))?;
    }
    for (id, worker) in state.each(&credentials.workers) {
        let is_own =
            |token| tokens.get(token).is_some_and(|token| token.access == Access::Worker(id.clone()));
        let has_tokens = (1..=MACHINE_TOKENS_MAX).contains(&worker.tokens.len());
        require(has_tokens && worker.tokens.iter().all(is_own), || {
            format!("the key of {id} has outlived a token")
        })?;
    }
    for (id, invitation) in state.each(&credentials.invitations) {
        let is_reused = invitation.uses > 1 && matches!(invitation.invitee, Invitee::Person { .. });
        require(!is_reused, || format!("invitation {id} has let two people in"))?;
    }
    require(credentials.invitations.len() <= INVITATIONS_MAX, || "there are too many invitations".to_owned())
}
