//! Replicas: the launched slots of a requirement that is no batch, with their versions, health and restarts.
//!
//! A service is such a requirement with a port and a check, whose failed updates are rolled back.

use std::collections::VecDeque;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{
    Allocation, AllocationId, AllocationPhase, EndReason, Endpoint, Epoch, Job, JobId, JobSubmission, Launch,
    LogicalTime, QueueName, Requirement, RequirementState, Revision, State, TaskManagerId, WorkSpec,
};

/// What an allocation of a requirement has as a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The version that it was granted for.
    pub version: u64,
    pub endpoint: Option<Endpoint>,
    pub health: ReplicaHealth,
    pub history: ReplicaHistory,
}

/// What the agent's checks have shown.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaHealth {
    /// It has no check, and is ready once it runs.
    Unchecked,
    /// No check has passed yet. With the problem of the last one, once several have failed.
    Starting(Option<Arc<str>>),
    Passing,
    Failing(Arc<str>),
}

/// What a replica takes over from the one that it replaces.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaHistory {
    pub restarts: u32,
    /// The failures in a row.
    pub(crate) crashes: u32,
    pub last_end: Option<EndReason>,
}

/// A replica that has ended, and is not replaced yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vacancy {
    pub history: ReplicaHistory,
    /// The end of its backoff.
    pub due_at: LogicalTime,
}

/// A requirement as it was once declared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub number: u64,
    pub requirement: Requirement,
}

/// The versions and the failures of a requirement's replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The number of the declared version.
    pub version: u64,
    pub(crate) highest_version: u64,
    /// Whether a replica of the declared version has passed its check.
    pub(crate) has_passed: bool,
    /// During an update: the last version that has served.
    pub good: Option<Version>,
    /// Of a service: the version that the last complete update has replaced.
    pub previous: Option<Version>,
    /// The earliest end of a backoff first.
    pub vacancies: VecDeque<Vacancy>,
    /// The latest failure since the last new version.
    pub(crate) last_crash: Option<EndReason>,
    pub(crate) crash_loop_until: LogicalTime,
    /// The version that was rolled back, and its failure.
    pub(crate) rolled_back: Option<(u64, EndReason)>,
    pub service: Option<Service>,
    pub endpoints_changed_in: Revision,
}

/// What the file of a service has beside its requirement.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// A file with the same number leaves the present number as it is.
    pub replicas: u32,
    /// The same for the priority.
    pub priority: i32,
    /// The further queues that may read the endpoints.
    pub visible_to: Vec<QueueName>,
}

/// The state of a replica. Of several replicas, the one with the highest is the first to end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    /// Ready, reachable, not stopping, and of the current version.
    Serving,
    /// It would be serving, but an update or a restart is going to replace it.
    Outdated,
    Starting,
    Unhealthy,
    Unreachable,
    Stopping,
}

impl Standing {
    /// Whether it takes requests. An outdated replica does so until its replacement serves.
    pub fn is_ready(self) -> bool {
        self <= Self::Outdated
    }
}

/// Why a requirement does not reach its declared state by waiting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble<'a> {
    RolledBack {
        version: u64,
        cause: &'a EndReason,
    },
    /// A replacement has ended, so no further move begins.
    Halted(Option<&'a EndReason>),
    CrashLoop(&'a EndReason),
    /// A replica of a service has failed, and none has ever passed its check.
    NeverReady(&'a EndReason),
}

impl<'a> Trouble<'a> {
    pub fn cause(self) -> Option<&'a EndReason> {
        match self {
            Self::RolledBack { cause, .. } | Self::CrashLoop(cause) | Self::NeverReady(cause) => Some(cause),
            Self::Halted(cause) => cause,
        }
    }
}

/// A command for a service. Append only.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum ServiceCommand {
    /// Creates the job, which has no batch, or updates its service.
    Submit(Box<(JobSubmission, Requirement, Vec<QueueName>)>),
    Scale(JobId, u32),
    /// Replaces all replicas in turn.
    Restart(JobId),
    /// Abandons the update under way, or returns to the version before the last one.
    RollBack(JobId),
    Report(TaskManagerId, Epoch, Vec<CheckResult>),
}

/// What an agent reports of the checks of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    pub allocation: AllocationId,
    /// `None` if the check passes.
    pub problem: Option<Arc<str>>,
    /// Whether the agent has waited for a first passed check for as long as the service allows.
    pub is_overdue: bool,
}

/// The launch of `work`, if its slots can be replicas.
pub(crate) fn replica_launch(work: Option<&WorkSpec>) -> Option<&Launch> {
    work.filter(|work| !work.is_ranked)?.launch.as_ref()
}

impl Allocation {
    /// The address of its replica, or that of its gang's master.
    pub(crate) fn endpoint(&self) -> Option<&Endpoint> {
        let of_replica = self.replica.as_ref().and_then(|replica| replica.endpoint.as_ref());
        of_replica.or_else(|| self.task.as_ref()?.master.as_ref())
    }

    /// The problem of a replica that was ready, and fails its check now.
    pub fn failing_check(&self) -> Option<&Arc<str>> {
        match &self.replica.as_ref()?.health {
            ReplicaHealth::Failing(problem) => Some(problem),
            _ => None,
        }
    }
}

impl RequirementState {
    pub fn service(&self) -> Option<&Service> {
        self.rollout.as_ref()?.service.as_ref()
    }

    /// The one definition of "serving", for endpoints, waits, moves and scaling down.
    pub fn standing(&self, id: AllocationId, slot: &Allocation) -> Standing {
        match slot.replica.as_ref().map(|replica| &replica.health) {
            _ if slot.stopping().is_some() => Standing::Stopping,
            _ if slot.unreachable_until().is_some() => Standing::Unreachable,
            Some(ReplicaHealth::Failing(_)) => Standing::Unhealthy,
            Some(ReplicaHealth::Starting(_)) => Standing::Starting,
            _ if slot.phase == AllocationPhase::Pending => Standing::Starting,
            _ if self.is_outdated(id) => Standing::Outdated,
            _ => Standing::Serving,
        }
    }

    pub fn is_outdated(&self, id: AllocationId) -> bool {
        self.moves.planned.get(&id) == Some(&None)
    }

    /// Its slots with their standings.
    pub fn standings<'a>(
        &'a self,
        state: &'a State,
    ) -> impl Iterator<Item = (AllocationId, &'a Allocation, Standing)> {
        let slots = self.granted.iter().filter_map(|id| Some((*id, &**state.allocations().get(id)?)));
        slots.map(|(id, slot)| (id, slot, self.standing(id, slot)))
    }

    /// During an update: the last good version, and the number of missing slots that return as that version.
    pub fn restored(&self) -> Option<(&Version, u32)> {
        let good = self.rollout.as_ref()?.good.as_ref()?;

        // Such a move has given up its old slot for lack of room, so that room is for its replacement.
        if self.unreplaced().any(|moving| moving.is_stopping && !moving.has_failed) {
            return None;
        }
        let replacements = u32::try_from(self.unreplaced().count()).unwrap_or(u32::MAX);
        Some((good, self.pending().saturating_sub(replacements))).filter(|(_, slots)| *slots > 0)
    }

    /// The terms of its next grant.
    pub fn next_terms(&self) -> &Requirement {
        self.restored().map_or(&self.requirement, |(good, _)| &good.requirement)
    }

    /// The ends of the backoffs that are not over, the earliest first.
    pub fn backoffs(&self, now: LogicalTime) -> impl DoubleEndedIterator<Item = LogicalTime> {
        let vacancies = self.rollout.iter().flat_map(|rollout| &rollout.vacancies);
        vacancies.map(|vacancy| vacancy.due_at).filter(move |due_at| *due_at > now)
    }

    /// The missing slots that may start now. A slot that was never granted waits for all backoffs, because it
    /// would take the room of the replica that has crashed, and so restart that at once.
    pub fn startable(&self, now: LogicalTime) -> u32 {
        let waiting = self.backoffs(now).count();
        let Some(rollout) = self.rollout.as_ref().filter(|_| waiting > 0) else { return self.pending() };

        let replacements = self.unreplaced().filter(|moving| !moving.has_failed).count();
        let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
        count(rollout.vacancies.len() + replacements).min(self.pending()).saturating_sub(count(waiting))
    }

    /// All terms that a later grant may have. Their files must stay.
    pub fn kept_terms(&self) -> impl Iterator<Item = &Requirement> {
        let versions = self.rollout.iter().flat_map(|rollout| rollout.good.iter().chain(&rollout.previous));
        std::iter::once(&self.requirement).chain(versions.map(|version| &version.requirement))
    }

    pub(crate) fn has_check(&self) -> bool {
        replica_launch(self.requirement.work.as_deref()).is_some_and(Launch::has_check)
    }

    pub fn trouble(&self, now: LogicalTime) -> Option<Trouble<'_>> {
        let rollout = self.rollout.as_deref();
        let last_crash = rollout.and_then(|rollout| rollout.last_crash.as_ref());
        if let Some((version, cause)) = rollout.and_then(|rollout| rollout.rolled_back.as_ref()) {
            return Some(Trouble::RolledBack { version: *version, cause });
        }
        // A service goes on by itself: it tries the replacement again, or rolls back.
        if self.service().is_none() && self.moves.under_way.iter().any(|moving| moving.has_failed) {
            return Some(Trouble::Halted(last_crash));
        }

        let (rollout, cause) = rollout.zip(last_crash)?;
        if now < rollout.crash_loop_until {
            return Some(Trouble::CrashLoop(cause));
        }
        let is_new =
            (self.has_check() || cause.is_failed_setup()) && !rollout.has_passed && rollout.good.is_none();
        let may_be_machine = matches!(cause, EndReason::StartFailed(_) | EndReason::ConfirmTimeout);
        (is_new && (!may_be_machine || cause.is_failed_setup())).then_some(Trouble::NeverReady(cause))
    }
}

impl Job {
    /// The requirement of its service.
    pub fn service_line(&self) -> Option<&RequirementState> {
        self.requirements.values().next().filter(|line| line.service().is_some())
    }

    /// False only if no launched requirement of it has [trouble](RequirementState::trouble) with a crash.
    pub(crate) fn has_had_crash(&self) -> bool {
        let mut rollouts = self.requirements.values().filter_map(|line| line.rollout.as_ref());
        rollouts.any(|rollout| rollout.last_crash.is_some() || rollout.rolled_back.is_some())
    }
}

impl State {
    /// The jobs whose replicas have crashed, with what troubles them now.
    pub fn troubles(&self, now: LogicalTime) -> impl Iterator<Item = (&JobId, Trouble<'_>)> {
        self.indexes.crashed_jobs.iter().filter_map(move |id| {
            Some((id, self.jobs.get(id)?.requirements.values().find_map(|line| line.trouble(now))?))
        })
    }
}
