//! The token of launched work is valid only while the job's owner may use the job's queue.
//!
//! The servers check that for each request, so the work gets its rights back together with its owner.

use std::collections::HashMap;
use std::sync::Mutex;

use slotkeeper_base::sync::locked;
use slotkeeper_state::token::{Access, Token, TokenId};
use slotkeeper_state::{Name, Owner, QueueName, State};

/// The tokens with which a cluster begins. Their holder replaces them, or logs out, and remains the admin.
const FIRST_ADMINS: [&str; 3] = ["admin", "admin-token-file", "bootstrap"];
const REMEMBERED_MAX: usize = 10_000;

/// For each owner and queue, the token that last showed the owner's access. Finding one reads all tokens.
#[derive(Default)]
pub(super) struct OwnersTokens(Mutex<HashMap<(Name, QueueName), TokenId>>);

impl OwnersTokens {
    /// Holds for every token that does not belong to launched work.
    pub(super) fn allow(&self, state: &State, token: &Token) -> bool {
        let Some(job) = state.job_behind(token) else { return true };
        let (Some(owner), Access::Tenant(queues)) = (state.owner_of(job), &token.access) else { return true };
        queues.iter().all(|queue| self.has_access(state, &owner, queue))
    }

    fn has_access(&self, state: &State, owner: &Owner, queue: &QueueName) -> bool {
        let is_known_without_token = if owner.is_user {
            state.person_has_queue(&owner.name, queue)
        } else {
            FIRST_ADMINS.contains(&owner.name.as_str())
        };
        if is_known_without_token {
            return true;
        }

        // An expired token counts, so that a short-lived one can start a service. Revoking it ends the
        // access.
        let gives_access = |token: &Token| {
            let has_queue = match &token.access {
                Access::Tenant(own) => own.iter().any(|own| state.is_within_queue(queue, own)),
                Access::Operator | Access::Admin => true,
                Access::Viewer | Access::Worker(_) => false,
            };
            has_queue && state.owner_behind(token).as_ref() == Some(owner)
        };
        let tokens = state.tokens().all();
        let key = (owner.name.clone(), queue.clone());
        let remembered = locked(&self.0).get(&key).and_then(|id| tokens.get(id));
        if remembered.is_some_and(|token| gives_access(token)) {
            return true;
        }

        let Some((id, _)) = tokens.iter().find(|(_, token)| gives_access(token)) else { return false };
        let mut remembered = locked(&self.0);
        if remembered.len() >= REMEMBERED_MAX {
            remembered.clear();
        }
        remembered.insert(key, *id);
        true
    }
}
