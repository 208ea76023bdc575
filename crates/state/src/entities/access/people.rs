//! People, and what belongs to them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_7;
use crate::election::ElectionName;
use crate::state::DEFAULT_QUEUE;
use crate::token::{Access, Token, TokenId};
use crate::{AllocationPhase, CowMap, Invitation, Invitee, JobId, Name, QueueName, State};

/// Users, including disabled ones (`people`). Beyond it: `limit_reached`. No record is removed, so that no
/// name passes to someone else unnoticed.
pub const PEOPLE_MAX: usize = 1_000_000;
/// The end of the refusal of a disabled person.
pub(crate) const IS_DISABLED: &str = "is disabled; an admin ends that with `users enable`";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Person {
    /// The first is the default.
    pub queues: Vec<QueueName>,
    /// `None` stands for the person's name.
    pub unix_user: Option<Name>,
    pub is_disabled: bool,
    /// Whether the groups of the person's last single sign-on gave no queue.
    #[serde(with = "level_7")]
    pub has_left_groups: bool,
}

/// `None` leaves a field as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PersonPatch {
    pub queues: Option<Vec<QueueName>>,
    pub unix_user: Option<Name>,
    pub is_disabled: Option<bool>,
    pub cancels_jobs: bool,
}

/// The jobs and elections of one Flink cluster, which have one owner.
#[derive(Debug, Clone, Copy)]
pub struct Application<'a>(pub &'a str);

impl<'a> Application<'a> {
    pub fn of_election(name: &'a ElectionName) -> Option<Self> {
        Self::named(name.as_str(), &["", "controller", "inbox"])
    }

    pub fn of_job(id: &'a JobId) -> Option<Self> {
        Self::named(id.as_str(), &["controller", "jobmanagers"])
    }

    fn named(text: &'a str, roles: &[&str]) -> Option<Self> {
        let rest = text.strip_prefix("flink.")?;
        let (name, role) = rest.split_once('.').unwrap_or((rest, ""));
        roles.contains(&role).then_some(Self(name))
    }

    pub fn elections(self) -> impl Iterator<Item = ElectionName> {
        ["", ".controller", ".inbox"]
            .into_iter()
            .filter_map(move |role| format!("flink.{}{role}", self.0).parse().ok())
    }

    fn jobs(self) -> impl Iterator<Item = JobId> {
        ["controller", "jobmanagers"]
            .into_iter()
            .filter_map(move |role| JobId::new(&format!("flink.{}.{role}", self.0)).ok())
    }
}

impl Invitation {
    /// The person that it invites, with that person's rights.
    pub fn person(&self) -> Option<(&Name, &Access)> {
        match &self.invitee {
            Invitee::Person { name, is_user: true, access } => Some((name, access)),
            _ => None,
        }
    }
}

impl State {
    pub fn has_allocation_token(&self, id: crate::AllocationId) -> bool {
        self.tokens().of_allocations.contains_key(&id)
    }

    /// Empty below feature level 5.
    pub fn people(&self) -> &CowMap<Name, Arc<Person>> {
        &self.credentials.people
    }

    pub fn election_people(&self) -> &CowMap<ElectionName, Name> {
        &self.credentials.election_people
    }

    pub(crate) fn is_disabled(&self, name: &Name) -> bool {
        self.people().get(name).is_some_and(|person| person.is_disabled)
    }

    /// Whether the person's record allows the queue. The person's tokens may allow more.
    pub fn person_has_queue(&self, name: &Name, queue: &QueueName) -> bool {
        self.people().get(name).is_none_or(|person| {
            // A person without queues was never a tenant.
            let has_queue =
                person.queues.is_empty() || person.queues.iter().any(|own| self.is_within_queue(queue, own));
            has_queue && !person.has_left_groups
        })
    }

    /// The owner of a job, if that is a person.
    pub fn person_of(&self, job: &JobId) -> Option<Name> {
        self.owner_of(job).filter(|owner| owner.is_user).map(|owner| owner.name)
    }

    /// The person who holds `token`, or whose work does.
    pub fn person_behind(&self, token: &Token) -> Option<Name> {
        self.owner_behind(token).filter(|owner| owner.is_user).map(|owner| owner.name)
    }

    pub fn tokens_of(&self, name: &Name) -> Vec<Arc<Token>> {
        self.credentials
            .users
            .iter()
            .filter(|(_, user)| *user == name)
            .filter_map(|(id, _)| self.tokens().all().get(id).cloned())
            .collect()
    }

    /// Those that are neither used nor revoked.
    pub fn invitations_of(&self, name: &Name) -> Vec<TokenId> {
        let unused = self.invitations().iter().filter(|(_, own)| own.uses == 0 && !own.is_revoked);
        unused
            .filter(|(_, own)| own.person().is_some_and(|(invited, _)| invited == name))
            .map(|(id, _)| *id)
            .collect()
    }

    /// Those that hold or may get slots.
    pub fn active_jobs_of(&self, name: &Name) -> Vec<JobId> {
        let own =
            self.jobs.iter().filter(|(_, job)| job.is_owned_by_user && job.owner.as_ref() == Some(name));
        let active = own.filter(|(id, job)| {
            job.is_registered()
                && (job.batch.is_none() || self.has_open_batch(id) || !job.allocations.is_empty())
        });
        active.map(|(id, _)| id.clone()).collect()
    }

    /// The running jobs of the Flink cluster that an election belongs to, unless they are of another tenant.
    pub fn jobs_of_election(&self, name: &ElectionName) -> Vec<JobId> {
        let queues = self.tokens().owner_of(name);
        let is_of_tenant = |queue| {
            queues.is_none_or(|queues| self.queue_path(queue).any(|(above, _)| queues.contains(above)))
        };
        let jobs = Application::of_election(name).into_iter().flat_map(Application::jobs);
        jobs.filter(|id| self.jobs.get(id).is_some_and(|job| job.is_registered() && is_of_tenant(&job.queue)))
            .collect()
    }

    /// Whether a started process of the job has no token of its own, as with `--flink-token-file`.
    pub fn has_process_without_token(&self, job: &JobId) -> bool {
        let mut ids = self.jobs.get(job).into_iter().flat_map(|job| job.allocations.iter());
        ids.any(|id| {
            !self.tokens().of_allocations.contains_key(id)
                && self.allocations.get(id).is_some_and(|slot| slot.phase == AllocationPhase::Active)
        })
    }

    /// The queue of a tenant's job that names none. `None` stands for `default`.
    pub fn default_queue_of(&self, token: &Token) -> Option<QueueName> {
        let Access::Tenant(own) = &token.access else { return None };
        if own.len() == 1 {
            return own.first().cloned();
        }
        if own.iter().any(|queue| queue.as_str() == DEFAULT_QUEUE) {
            return None;
        }
        self.people().get(self.user_of(token)?)?.queues.iter().find(|queue| own.contains(*queue)).cloned()
    }
}
