//! Keeps the records of people, and their tokens in step with them.
//!
//! A *login* is a tenant's token that has the name of its user. It follows the user's queues; other tokens
//! only lose some.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_room, invalid};
use crate::election::ElectionName;
use crate::people::{IS_DISABLED, PEOPLE_MAX, Person, PersonPatch};
use crate::token::{Access, TOKEN_QUEUES_MAX, TokenId};
use crate::{EndReason, FeatureLevel, JobEnd, JobId, Name, QueueName, Rejection, State};

fn add_queues<'a>(person: &mut Person, queues: impl IntoIterator<Item = &'a QueueName>) {
    for queue in queues {
        person.has_left_groups = false;
        if !person.queues.contains(queue) {
            person.queues.push(queue.clone());
        }
    }
}

/// The subtrees that both sets cover.
fn common_queues(
    state: &State,
    one: &BTreeSet<QueueName>,
    other: &BTreeSet<QueueName>,
) -> BTreeSet<QueueName> {
    let covers = |set: &BTreeSet<QueueName>, queue: &QueueName| {
        set.contains(queue) || state.queue_path(queue).any(|(above, _)| set.contains(above))
    };
    one.union(other).filter(|queue| covers(one, queue) && covers(other, queue)).cloned().collect()
}

impl Transaction<'_> {
    pub(crate) fn check_enabled(&self, name: &Name) -> Result<(), Rejection> {
        if self.state.is_disabled(name) {
            Err(invalid("user", &format!("`{name}` {IS_DISABLED}")))
        } else {
            Ok(())
        }
    }

    /// Whether work that needs no token may run in `queue` for this person.
    pub(crate) fn check_queue_access(&self, name: &Name, queue: &QueueName) -> Result<(), Rejection> {
        let Some(person) = self.state.people().get(name) else { return Ok(()) };
        let is_operator = || {
            self.state
                .tokens_of(name)
                .iter()
                .any(|token| matches!(token.access, Access::Operator | Access::Admin))
        };
        if self.state.person_has_queue(name, queue) || is_operator() {
            return Ok(());
        }

        let problem = if person.has_left_groups {
            format!("`{name}` is in no group with a queue; a login with such a group ends that")
        } else {
            format!("`{name}` may not use queue `{queue}`; an admin allows it with `users set`")
        };
        Err(invalid("user", &problem))
    }

    /// Whether the person may get a token or an invitation.
    pub(crate) fn check_person(&self, name: &Name) -> Result<(), Rejection> {
        if self.state.people().contains_key(name) {
            self.check_enabled(name)
        } else {
            check_room("people", self.state.people().len(), PEOPLE_MAX)
        }
    }

    /// The person's record with the queues of `access` added.
    pub(crate) fn person_with(&self, name: &Name, access: &Access) -> Person {
        let mut person = self.state.people().get(name).map(|known| Person::clone(known)).unwrap_or_default();
        if let Access::Tenant(queues) = access {
            add_queues(&mut person, queues);
        }
        person
    }

    pub(crate) fn note_person(&mut self, name: &Name, access: &Access) {
        if self.state.feature_level() >= FeatureLevel::FIVE {
            let person = self.person_with(name, access);
            self.state.credentials.people.insert(name.clone(), Arc::new(person));
        }
    }

    pub(crate) fn update_logins(&mut self, name: &Name) {
        let Some(person) = self.state.people().get(name).cloned() else { return };
        for token in self.state.tokens_of(name) {
            let id = token.hash.id();

            if token.name == *name && matches!(token.access, Access::Tenant(_)) {
                self.set_token_queues(id, person.queues.iter().cloned().collect());
            }
        }
    }

    fn set_token_queues(&mut self, id: TokenId, queues: BTreeSet<QueueName>) {
        if queues.is_empty() {
            self.remove_token(id);
        } else if let Some(token) = self.state.tokens.by_id.get_mut(&id) {
            Arc::make_mut(token).access = Access::Tenant(queues);
        }
    }

    pub(crate) fn change_person(&mut self, name: &Name, patch: &PersonPatch) -> Result<(), Rejection> {
        let mut person = Person::clone(
            self.state.people().get(name).ok_or_else(|| invalid("user", "no person has this name"))?,
        );
        if let Some(queues) = &patch.queues {
            if queues.is_empty() {
                return Err(invalid("queues", "name at least one, or disable the person"));
            }
            check_length("queues", queues.len(), TOKEN_QUEUES_MAX)?;
            if let Some(unknown) = queues.iter().find(|queue| !self.state.queues.contains_key(*queue)) {
                return Err(Rejection::UnknownQueue(unknown.clone()));
            }
            person.queues.clear();
            add_queues(&mut person, queues);
        }
        person.unix_user = patch.unix_user.clone().or(person.unix_user);
        person.is_disabled = patch.is_disabled.unwrap_or(person.is_disabled);
        self.state.credentials.people.insert(name.clone(), Arc::new(person));

        if let Some(queues) = &patch.queues {
            self.update_logins(name);
            self.narrow_tokens(name, &queues.iter().cloned().collect());
            self.pause_schedules_of(name, "because its owner may no longer use its queue", |this, queue| {
                queues.iter().any(|own| this.state.is_within_queue(queue, own))
            });
        }
        if patch.is_disabled == Some(true) {
            self.end_access_of(name);
            self.pause_schedules_of(name, "because its owner was disabled", |_, _| false);
        }
        if patch.cancels_jobs {
            self.state.active_jobs_of(name).iter().for_each(|job| self.cancel_job(job));
        }
        Ok(())
    }

    fn narrow_tokens(&mut self, name: &Name, queues: &BTreeSet<QueueName>) {
        for token in self.state.tokens_of(name) {
            let id = token.hash.id();
            if let Access::Tenant(own) = &token.access {
                let common = common_queues(self.state, own, queues);
                self.set_token_queues(id, common);
            }
        }
    }

    fn end_access_of(&mut self, name: &Name) {
        for token in self.state.tokens_of(name) {
            let id = token.hash.id();
            self.remove_token(id);
        }
        for id in self.state.invitations_of(name) {
            if let Some(invitation) = self.state.credentials.invitations.get_mut(&id) {
                Arc::make_mut(invitation).is_revoked = true;
            }
        }

        let with_tokens = self.state.tokens().of_allocations.keys().copied();
        let own: Vec<_> = with_tokens
            .filter(|id| {
                self.state.allocations.get(id).and_then(|slot| self.state.person_of(&slot.job)).as_ref()
                    == Some(name)
            })
            .collect();
        own.into_iter().for_each(|id| self.remove_allocation_token(id));
    }

    /// A batch keeps its record and its results.
    fn cancel_job(&mut self, id: &JobId) {
        if self.batch_of(id).is_none() {
            return self.finish_job(id, JobEnd::Deleted);
        }
        let now = self.state.now;
        if self.state.has_open_batch(id) {
            self.change_batch(id, |batch| batch.end(now));
        }

        let held = self.state.jobs.get(id).into_iter().flat_map(|job| job.allocations.iter().copied());
        let direct: Vec<_> = held
            .filter(|id| self.state.allocations.get(id).is_some_and(|slot| slot.requirement.is_none()))
            .collect();
        direct.into_iter().for_each(|id| self.evict(id, EndReason::Released));
    }

    pub(crate) fn claim_election_for(
        &mut self,
        name: &ElectionName,
        queue: &QueueName,
        person: &Name,
    ) -> Result<(), Rejection> {
        let was_free = self.state.tokens().owner_of(name).is_none();
        self.claim_election(name, &[queue.clone()].into())?;
        if was_free && self.state.tokens().owner_of(name).is_some() {
            self.state.credentials.election_people.insert(name.clone(), person.clone());
        }
        Ok(())
    }

    /// The migration to level 5. It changes no token.
    pub(crate) fn create_people(&mut self) {
        let before = self.state.without_indexes();
        for (name, token) in
            before.tokens().all().values().filter_map(|token| Some((before.user_of(token)?, token)))
        {
            self.note_person(name, &token.access);
        }
        let open =
            before.invitations().values().filter(|invitation| invitation.obstacle(before.now).is_none());
        for (name, access) in open.filter_map(|invitation| invitation.person()) {
            self.note_person(name, access);
        }
        // An admin must be able to disable someone who has only jobs left.
        let owners: BTreeSet<_> = before.jobs.keys().filter_map(|job| before.person_of(job)).collect();
        owners.iter().for_each(|name| self.note_person(name, &Access::Viewer));

        for name in before.tokens().election_owners.keys() {
            let person = self.state.jobs_of_election(name).iter().find_map(|job| before.person_of(job));
            self.state.credentials.election_people.extend(person.map(|person| (name.clone(), person)));
        }
    }
}
