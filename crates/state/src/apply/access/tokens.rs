//! Applies the commands that create and revoke tokens, and records which tenants own elections.
//!
//! - Creating the same token again succeeds, so that a caller can retry.
//! - The token of a pool's worker ends with that worker, and the token of an allocation with that allocation.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::election::ElectionName;
use crate::token::{
    ALLOCATION_TOKEN_PREFIX, Access, OWNED_ELECTIONS_MAX, TOKEN_QUEUES_MAX, TOKENS_MAX, Token, TokenId,
};
use crate::{
    AllocationId, AllocationToken, Event, LogicalTime, Name, QueueName, Rejection, Reply, TaskManagerId,
    TokenCommand, TokenEvent, TokenRejection,
};

impl Transaction<'_> {
    pub(crate) fn token_command(&mut self, command: &TokenCommand) -> Result<Reply, Rejection> {
        match command {
            TokenCommand::Create(token) => self.create_token(token)?,
            TokenCommand::Bootstrap(token) => {
                // Only a retry of the first bootstrap succeeds.
                let tokens = self.state.tokens();
                if tokens.is_bootstrapped && tokens.find(&token.hash).is_none() {
                    return Err(Rejection::Token(TokenRejection::AlreadyBootstrapped));
                }
                self.create_token(token)?;
            }
            TokenCommand::CreateForWorker(token) => self.create_worker_token(token)?,
            TokenCommand::Revoke(id) => {
                if !self.remove_token(*id) {
                    return Err(Rejection::Token(TokenRejection::Unknown(*id)));
                }
            }
            TokenCommand::CreateForAllocation(given) => self.create_allocation_token(given)?,
            TokenCommand::ClaimElection(name, queues) => self.claim_election(name, queues)?,
        }
        Ok(Reply::Done)
    }

    pub(crate) fn create_token(&mut self, token: &Arc<Token>) -> Result<(), Rejection> {
        let id = token.hash.id();
        let tokens = &mut self.state.tokens;
        match tokens.by_id.get(&id) {
            Some(known) if is_same_token(known, token) => return Ok(()),
            Some(_) => return Err(invalid("token", "another token has this text")),
            None => check_room("tokens", tokens.by_id.len(), TOKENS_MAX)?,
        }
        if let Access::Tenant(queues) = &token.access {
            check_length("queues", queues.len(), TOKEN_QUEUES_MAX)?;
        }

        tokens.is_bootstrapped = true;
        tokens.by_id.insert(id, token.clone());
        self.events.push(Event::Token(TokenEvent { id, name: token.name.clone(), exists: true }));
        Ok(())
    }

    fn create_worker_token(&mut self, token: &Arc<Token>) -> Result<(), Rejection> {
        let Access::Worker(worker) = &token.access else { return Err(invalid("role", "it is `worker`")) };
        if !self.state.pools().workers().contains_key(worker) {
            return Err(Rejection::UnknownTaskManager(worker.clone()));
        }

        self.create_token(token)?;
        let of_workers = &mut self.state.tokens.of_workers;
        let mut ids = of_workers.remove(worker).unwrap_or_default();
        ids.push(token.hash.id());
        of_workers.insert(worker.clone(), ids);
        Ok(())
    }

    /// Creates the token with which launched work acts as a tenant of its job's queue.
    fn create_allocation_token(&mut self, given: &AllocationToken) -> Result<(), Rejection> {
        let AllocationToken { task_manager, session, allocation, hash } = given;
        let state = &*self.state;

        // Only the current agent of the allocation's TaskManager may ask for the token.
        let slot = match state.allocations.get(allocation) {
            Some(slot) if slot.task_manager == *task_manager => slot,
            _ => return Err(Rejection::UnknownAllocation(*allocation)),
        };
        if state.task_managers.get(task_manager).is_none_or(|known| known.session != *session) {
            return Err(invalid("session_id", "another process of this TaskManager has registered"));
        }
        if slot.work.as_ref().is_none_or(|work| work.launch.is_none()) {
            return Err(invalid("allocation_id", "only launched work gets a token"));
        }
        if let Some(person) = state.person_of(&slot.job) {
            self.check_enabled(&person)?;
        }

        let id = hash.id();
        let tokens = state.tokens();
        let is_retry = tokens.of_allocations.get(allocation) == Some(&id);
        if is_retry {
            return Ok(());
        }
        if tokens.by_id.contains_key(&id) || tokens.of_work.contains_key(&id) {
            return Err(invalid("token", "another token has this text"));
        }

        let token = Token {
            hash: *hash,
            name: Name::new(&format!("{ALLOCATION_TOKEN_PREFIX}{allocation}"))
                .expect("the form is a valid name"),
            access: Access::Tenant([self.job_of(&slot.job, None)?.queue.clone()].into()),
            created_at: LogicalTime(state.dates().of(state.now)),
            expires_at: None,
            rate_limit: None,
        };

        // An allocation has at most one token, so the new token replaces an earlier one.
        self.remove_allocation_token(*allocation);
        let tokens = &mut self.state.tokens;
        tokens.of_work.insert(id, Arc::new(token));
        tokens.of_allocations.insert(*allocation, id);
        Ok(())
    }

    pub(crate) fn remove_allocation_token(&mut self, allocation: AllocationId) {
        let tokens = &mut self.state.tokens;
        if let Some(id) = tokens.of_allocations.get(&allocation).copied() {
            tokens.of_allocations.remove(&allocation);
            tokens.of_work.remove(&id);
        }
    }

    /// Frees the name of an election that is about to be deleted.
    pub(crate) fn disown_election(&mut self, name: &ElectionName) {
        self.state.credentials.election_people.remove(name);

        // A deleted election counts towards its owner's share until its lease has ended.
        let is_charged = self.state.feature_level() >= crate::FeatureLevel::THREE
            && self.state.elections().get(name).is_some();
        let tokens = &mut self.state.tokens;
        let owner = tokens.election_owners.remove(name).and_then(|queues| queues.into_iter().next());
        if is_charged && let Some(queue) = owner {
            tokens.former_owners.insert(name.clone(), queue);
        }
    }

    /// Removes the tokens of a pool's worker that is gone.
    pub(crate) fn remove_worker_tokens(&mut self, worker: &TaskManagerId) {
        for id in self.state.tokens.of_workers.remove(worker).unwrap_or_default() {
            self.remove_token(id);
        }
    }

    /// Returns false if the token is unknown.
    pub(crate) fn remove_token(&mut self, id: TokenId) -> bool {
        let Some(token) = self.state.tokens.by_id.remove(&id) else { return false };
        self.events.push(Event::Token(TokenEvent { id, name: token.name.clone(), exists: false }));
        self.end_credentials_of(&token);
        true
    }

    /// Makes `queues` the owners of an election, unless the election exists or has owners.
    pub(crate) fn claim_election(
        &mut self,
        name: &ElectionName,
        queues: &BTreeSet<QueueName>,
    ) -> Result<(), Rejection> {
        check_length("queues", queues.len(), TOKEN_QUEUES_MAX)?;

        let exists = self.state.elections().get(name).is_some_and(|election| !election.is_deleted);
        let owners = &mut self.state.tokens.election_owners;
        if !exists && !owners.contains_key(name) {
            check_room("elections of tenants", owners.len(), OWNED_ELECTIONS_MAX)?;
            owners.insert(name.clone(), queues.clone());
        }
        Ok(())
    }
}

/// Ignores the times, which differ between the tries of one request.
fn is_same_token(known: &Token, given: &Token) -> bool {
    known.hash == given.hash && known.name == given.name && known.access == given.access
}
