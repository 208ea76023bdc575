//! Invitations, the keys with which machines renew their tokens, and the users of tokens. The state holds
//! only hashes.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::codec::level_5;
use crate::collections::cow_map::CowMap;
use crate::election::ElectionName;
use crate::people::{Person, PersonPatch};
use crate::token::{ALLOCATION_TOKEN_PREFIX, Access, Token, TokenHash, TokenId};
use crate::{AllocationId, JobId, LogicalTime, Name, QueueName, State, TaskManagerId};

/// Invitations that the state holds. Ended ones stay until a new one needs the room.
pub(crate) const INVITATIONS_MAX: usize = 10_000;
/// The present token of a machine, and the one that its open requests may still carry.
pub(crate) const MACHINE_TOKENS_MAX: usize = 2;
/// The life of the token with which an invited server joins.
const JOIN_TOKEN_MS: u64 = 86_400_000;

/// Who may accept an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Invitee {
    /// Any number of servers.
    Server,
    /// Any number of workers.
    Worker,
    /// One person.
    Person {
        /// The name of the token.
        name: Name,
        /// Whether that is also the token's user.
        is_user: bool,
        /// What the token may do.
        access: Access,
    },
}

/// One invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The hash of its secret.
    pub hash: TokenHash,
    /// Who may accept it.
    pub invitee: Invitee,
    /// By the leader's wall clock, as is its end.
    pub created_at: LogicalTime,
    /// When it stops working.
    pub expires_at: LogicalTime,
    /// How often it was accepted.
    pub uses: u64,
    /// Whether an admin has ended it.
    pub is_revoked: bool,
}

impl Invitation {
    /// Why it does not work at `now`.
    pub fn obstacle(&self, now: LogicalTime) -> Option<Unaccepted> {
        if self.uses > 0 && matches!(self.invitee, Invitee::Person { .. }) {
            Some(Unaccepted::Used)
        } else if self.is_revoked {
            Some(Unaccepted::Revoked)
        } else {
            (self.expires_at <= now).then_some(Unaccepted::Expired)
        }
    }
}

/// Who accepts an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acceptor {
    /// A server, with the name of its token.
    Server(Name),
    /// A worker, with the hash of the key that renews its token.
    Worker(TaskManagerId, TokenHash),
    /// A person.
    Person,
}

/// A token that its future holder has made.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// The hash of its text.
    pub hash: TokenHash,
    /// The leader's wall clock.
    pub at: LogicalTime,
    /// Its life, if it is a worker's or comes from single sign-on.
    pub life_ms: u64,
}

impl NewToken {
    pub(crate) fn token(self, name: Name, access: Access, life_ms: Option<u64>) -> Token {
        let expires_at = life_ms.map(|life_ms| self.at.after(life_ms));
        Token { hash: self.hash, name, access, created_at: self.at, expires_at, rate_limit: None }
    }

    pub fn of_worker(self, id: &TaskManagerId) -> Token {
        let name = Name::new(id.as_str()).or_else(|_| Name::new("worker")).expect("the second name is valid");
        self.token(name, Access::Worker(id.clone()), Some(self.life_ms))
    }
}

/// A change of the credentials. The same command again changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CredentialCommand {
    /// Creates a token with a user.
    CreateToken(Arc<Token>, Name),
    /// Creates an invitation.
    Invite(Arc<Invitation>),
    /// Ends an invitation. The tokens that it gave stay.
    RevokeInvitation(TokenId),
    /// Gives a token for the invitation with this hash.
    Accept(TokenHash, Acceptor, NewToken),
    /// Gives a token to the worker whose key has this hash.
    Renew(TaskManagerId, TokenHash, NewToken),
    /// Changes a person, together with that person's tokens, invitations and jobs.
    ChangePerson(#[serde(with = "level_5::variant")] Name, PersonPatch),
    /// Gives a free election name to a queue and a person.
    ClaimElection(#[serde(with = "level_5::variant")] ElectionName, QueueName, Name),
}

/// Why an invitation or a key gives no token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unaccepted {
    #[error(
        "this cluster does not know the invitation; it may be long expired, or newer than a restored backup"
    )]
    Unknown,
    #[error("the invitation has been used, and works only once")]
    Used,
    #[error("the invitation has been revoked")]
    Revoked,
    #[error("the invitation has expired")]
    Expired,
    #[error("the invitation is for another role")]
    OtherRole,
    #[error("a living worker has the id `{0}`; choose another `--id`, or remove that worker if it is gone")]
    IdInUse(TaskManagerId),
    #[error(
        "the credentials of worker `{0}` have been revoked or replaced, or lost in a restore; it needs a new invitation"
    )]
    UnknownKey(TaskManagerId),
}

/// An invited worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InvitedWorker {
    pub(crate) key: TokenHash,
    /// Oldest first.
    pub(crate) tokens: Vec<TokenId>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Credentials {
    pub(crate) invitations: CowMap<TokenId, Arc<Invitation>>,
    pub(crate) workers: CowMap<TaskManagerId, InvitedWorker>,
    pub(crate) users: CowMap<TokenId, Name>,
    #[serde(with = "level_5")]
    pub(crate) people: CowMap<Name, Arc<Person>>,
    #[serde(with = "level_5")]
    pub(crate) election_people: CowMap<ElectionName, Name>,
}

/// The owner of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub name: Name,
    /// Whether an admin has given the name as a token's `user`.
    pub is_user: bool,
}

impl State {
    pub fn invitations(&self) -> &CowMap<TokenId, Arc<Invitation>> {
        &self.credentials.invitations
    }

    pub fn invitation(&self, hash: &TokenHash) -> Option<&Invitation> {
        self.invitations().get(&hash.id()).map(Arc::as_ref).filter(|known| known.hash.matches(hash))
    }

    pub fn user_of(&self, token: &Token) -> Option<&Name> {
        self.credentials.users.get(&token.hash.id())
    }

    /// Whether its holder replaces it by itself.
    pub fn is_renewed(&self, token: &Token) -> bool {
        let Access::Worker(id) = &token.access else { return false };
        let worker = self.credentials.workers.get(id);
        worker.is_some_and(|worker| worker.tokens.contains(&token.hash.id()))
    }

    pub fn check_key(&self, id: &TaskManagerId, key: &TokenHash) -> Result<(), Unaccepted> {
        let is_known = self.credentials.workers.get(id).is_some_and(|own| own.key.matches(key));
        if is_known { Ok(()) } else { Err(Unaccepted::UnknownKey(id.clone())) }
    }

    /// The token that `acceptor` gets for the invitation with this hash.
    pub fn invited_token(
        &self,
        hash: &TokenHash,
        acceptor: &Acceptor,
        new: NewToken,
    ) -> Result<Token, Unaccepted> {
        let invitation = self.invitation(hash).ok_or(Unaccepted::Unknown)?;
        let token = match (&invitation.invitee, acceptor) {
            (Invitee::Server, Acceptor::Server(name)) => {
                new.token(name.clone(), Access::Admin, Some(JOIN_TOKEN_MS))
            }
            (Invitee::Worker, Acceptor::Worker(id, _)) => new.of_worker(id),
            (Invitee::Person { name, is_user: true, access: Access::Tenant(_) }, Acceptor::Person)
                if let Some(person) = self.people().get(name) =>
            {
                new.token(name.clone(), Access::Tenant(person.queues.iter().cloned().collect()), None)
            }
            (Invitee::Person { name, access, .. }, Acceptor::Person) => {
                new.token(name.clone(), access.clone(), None)
            }
            _ => return Err(Unaccepted::OtherRole),
        };
        match (invitation.obstacle(new.at), acceptor) {
            // The answer to the first try was lost.
            (Some(Unaccepted::Used), _) if self.tokens().find(&new.hash).is_some() => Ok(token),
            (Some(obstacle), _) => Err(obstacle),
            (None, Acceptor::Worker(id, key)) if self.is_living(id) && self.check_key(id, key).is_err() => {
                Err(Unaccepted::IdInUse(id.clone()))
            }
            (None, _) => Ok(token),
        }
    }

    /// A lost worker may still run its kept work.
    fn is_living(&self, id: &TaskManagerId) -> bool {
        let known = self.task_managers().get(id);
        known.is_some_and(|known| !known.is_lost() || !known.slots.is_empty())
            || self.pools().workers().contains_key(id)
    }

    pub fn owner_of(&self, job: &JobId) -> Option<Owner> {
        let job = self.jobs.get(job)?;
        Some(Owner { name: job.owner.clone()?, is_user: job.is_owned_by_user })
    }

    pub fn job_owner(&self, job: &JobId) -> Option<&Name> {
        self.jobs.get(job)?.owner.as_ref()
    }

    pub fn has_private_env(&self, job: &JobId) -> bool {
        self.jobs.get(job).is_some_and(|job| job.has_private_env)
    }

    /// The owner of a job, unless the job belongs to its whole queue. That is so if a token without a user
    /// has created it without private variables.
    pub fn sole_owner_of(&self, job: &JobId) -> Option<Owner> {
        self.owner_of(job).filter(|owner| owner.is_user || self.has_private_env(job))
    }

    /// The job of the launched work that holds `token`.
    pub fn job_behind(&self, token: &Token) -> Option<&JobId> {
        let id = AllocationId(token.name.as_str().strip_prefix(ALLOCATION_TOKEN_PREFIX)?.parse().ok()?);
        // An admin can give any token such a name.
        if self.tokens().of_allocations.get(&id) != Some(&token.hash.id()) {
            return None;
        }
        Some(&self.allocations().get(&id)?.job)
    }

    /// The owner of the jobs that `token` creates. Launched work acts for the owner of its own job.
    pub fn owner_behind(&self, token: &Token) -> Option<Owner> {
        if let Some(job) = self.job_behind(token) {
            return self.owner_of(job);
        }
        let user = self.user_of(token);
        Some(Owner { name: user.unwrap_or(&token.name).clone(), is_user: user.is_some() })
    }
}
