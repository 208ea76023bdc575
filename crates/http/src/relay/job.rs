//! What the replicated state says about the launched work of one job.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_state::allocation::{Allocation, AllocationPhase, EndedAllocation};
use slotkeeper_state::job::{Job, JobEnd, JobPhase};
use slotkeeper_state::{
    AllocationId, AttemptCause, AttemptOutcome, BatchPhase, JobId, Rejection, State, TaskManagerId, WorkSpec,
};

use crate::response::error::Refusal;

const START_RETRY_MS: u64 = 250;

pub(crate) struct JobWork<'a> {
    state: &'a State,
    id: &'a JobId,
    job: &'a Job,
}

impl<'a> JobWork<'a> {
    pub(crate) fn of(state: &'a State, id: &'a JobId) -> Result<Self, Refusal> {
        let job = state.jobs().get(id).ok_or_else(|| Refusal::from(&Rejection::UnknownJob(id.clone())))?;
        Ok(Self { state, id, job })
    }

    /// The TaskManagers that may have files of work with a fencing token above `after`.
    pub(crate) fn holders(&self, after: u64) -> BTreeSet<TaskManagerId> {
        let living = self.living().map(|held| (held.fencing_token.0, &held.task_manager));
        let ended = self.ended().map(|ended| (ended.fencing_token.0, &ended.task_manager));
        let of_batch =
            self.job.batch.iter().flat_map(|batch| &batch.task_managers).map(|(id, token)| (token.0, id));
        let all: BTreeSet<_> = living
            .chain(ended)
            .chain(of_batch)
            .filter(|(token, _)| *token > after)
            .map(|(_, id)| id)
            .collect();
        all.into_iter().filter(|id| may_launch(self.state, id)).cloned().collect()
    }

    /// The living allocations with a process, of one task or of all.
    pub(crate) fn launched(&self, task: Option<u32>) -> Vec<(AllocationId, TaskManagerId)> {
        let all = self.job.allocations.iter().filter_map(|id| Some((*id, self.state.allocations().get(id)?)));
        let is_meant = |held: &Allocation| task.is_none() || held.task.as_ref().map(|own| own.index) == task;
        let launched = all.filter(|(_, held)| launches(held.work.as_deref()) && is_meant(held));
        launched.map(|(id, held)| (id, held.task_manager.clone())).collect()
    }

    /// The one running process of a task, or of the whole job. Without tasks, slots count from the oldest.
    pub(crate) fn running(&self, task: Option<u32>) -> Result<(AllocationId, TaskManagerId), Refusal> {
        let all = self.job.allocations.iter().filter_map(|id| Some((*id, self.state.allocations().get(id)?)));
        let launched = all.filter(|(_, held)| launches(held.work.as_deref()));
        let numbered: Vec<_> = (0..)
            .zip(launched)
            .map(|(place, (id, held))| {
                // Each `run` of a job has its own rank 0.
                (held.batch_task().map_or(place, |own| own.index), id, held)
            })
            .collect();

        // Any replica of a service will do, but one that is ready is best.
        let replica = self.job.service_line().and_then(|line| {
            numbered.iter().min_by_key(|(_, id, held)| line.standing(*id, held)).map(|(place, ..)| *place)
        });
        let task = task.or(replica);
        let mut meant = numbered.iter().filter(|(number, ..)| task.is_none_or(|task| task == *number));
        let subject = task
            .map_or_else(|| format!("job `{}`", self.id), |task| format!("task {task} of job `{}`", self.id));
        let not_yet = |problem: &str| {
            let problem = Problem::new(ProblemCode::StreamRefused, format!("{subject} {problem}"));
            Err(Problem { retryable: true, ..problem.with_retry_after_ms(START_RETRY_MS) }.into())
        };
        let problem = match (meant.next(), meant.next()) {
            (Some((_, id, held)), None) if held.phase == AllocationPhase::Active => {
                return Ok((*id, held.task_manager.clone()));
            }
            (Some((_, _, held)), None) if held.is_setting_up() => {
                return not_yet("still waits for its set-up");
            }
            (Some((_, _, held)), None) if held.is_pulling() => return not_yet("still waits for its image"),
            (Some(_), None) => return not_yet("is still starting"),
            (Some((first, ..)), Some(_)) => {
                format!("has {} running tasks; name one, as in `--task {first}`", numbered.len())
            }
            (None, _) if self.may_start(task) => return not_yet("has no running process yet"),
            (None, _) => "has no running process".to_owned(),
        };
        Err(Refusal::new(ProblemCode::StreamRefused, format!("{subject} {problem}")))
    }

    /// The TaskManagers with a process, of one task or of any, that is running or is not `is_stored`.
    pub(crate) fn sole_holders(
        &self,
        task: Option<u32>,
        is_stored: impl Fn(AllocationId) -> bool,
    ) -> BTreeSet<TaskManagerId> {
        if self.job.batch.is_none() {
            let ended = self.ended().filter(|ended| !is_stored(ended.id)).map(|ended| &ended.task_manager);
            return ended.chain(self.living().map(|held| &held.task_manager)).cloned().collect();
        }
        let Some(own) = self.state.attempts_of(self.id).filter(|own| own.dropped == 0) else {
            return self.holders(0);
        };
        let started = own.records.values().filter(|record| record.cause != AttemptCause::StartFailed);
        let meant = started.filter(|record| task.is_none_or(|task| record.task == task));
        let ended =
            meant.filter(|record| !is_stored(record.allocation)).filter_map(|record| own.machine_of(record));
        ended.cloned().chain(self.launched(task).into_iter().map(|(_, agent)| agent)).collect()
    }

    /// The succeeded attempts of one task or of all, with their machines, if the batch names results.
    pub(crate) fn succeeded_with_results(&self, task: Option<u32>) -> BTreeMap<AllocationId, TaskManagerId> {
        let Some(own) = self.state.attempts_of(self.id) else { return BTreeMap::new() };
        if !self.job.is_registered() || !self.names_results() {
            return BTreeMap::new();
        }

        let succeeded = own.records.values().filter(|record| record.outcome == AttemptOutcome::Succeeded);
        let meant = succeeded.filter(|record| task.is_none_or(|task| record.task == task));
        meant.filter_map(|record| Some((record.allocation, own.machine_of(record)?.clone()))).collect()
    }

    /// Whether its batch names the files that matter.
    pub(crate) fn names_results(&self) -> bool {
        !self.result_patterns().is_empty()
    }

    /// Whether a client has declared results that the user has not, as Python's executor does for the values
    /// that calls return. Only the owner reads the results of such a job.
    pub(crate) fn has_private_results(&self) -> bool {
        self.result_patterns().iter().any(|pattern| pattern.starts_with(".slotkeeper-"))
    }

    fn result_patterns(&self) -> Vec<String> {
        let launch = self.job.batch.as_ref().and_then(|batch| batch.launch());
        launch.and_then(|launch| LaunchTerms(&launch.env).files().ok()).unwrap_or_default().results
    }

    /// Outside a batch, the ended allocations with a fencing token above `after`, with their TaskManagers.
    pub(crate) fn ended_outside_batch(&self, after: u64) -> Vec<(u64, TaskManagerId)> {
        if self.job.batch.is_some() {
            return Vec::new();
        }
        let later = self.ended().filter(|ended| ended.fencing_token.0 > after);
        later.map(|ended| (ended.fencing_token.0, ended.task_manager.clone())).collect()
    }

    /// Whether a process of the job, or of one task of it, may still start.
    pub(crate) fn may_start(&self, task: Option<u32>) -> bool {
        if let Some(batch) = &self.job.batch {
            let phase = task.map_or(batch.phase(), |index| batch.phase_of(index));
            return task.is_none_or(|index| batch.has_task(index))
                && matches!(phase, BatchPhase::Waiting | BatchPhase::Running);
        }
        let mut declared = self.job.requirements.values().map(|line| &line.requirement);
        let is_new = || self.job.allocations.is_empty() && self.ended().next().is_none();
        self.job.is_registered()
            && (declared.any(|wanted| wanted.desired > 0 && launches(wanted.work.as_deref()))
                || self.unconfirmed().next().is_some()
                || is_new())
    }

    /// The fencing token up to which the agents know all processes that will ever start.
    pub(crate) fn started_up_to(&self) -> u64 {
        self.before(self.unconfirmed())
    }

    /// Work up to this fencing token belongs to earlier jobs with the same id, perhaps of another tenant.
    pub(crate) fn earlier_tokens(&self) -> u64 {
        let remembered = || {
            let ended = self.ended().map(|ended| ended.fencing_token.0);
            self.before(self.living().map(|held| held.fencing_token.0).chain(ended))
        };
        self.job.earlier_tokens.map_or_else(remembered, |token| token.0)
    }

    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.job.phase, JobPhase::Finished { reason: JobEnd::Deleted, .. })
    }

    fn before(&self, tokens: impl Iterator<Item = u64>) -> u64 {
        tokens.min().map_or(self.state.counters().fencing_token.0, |first| first.saturating_sub(1))
    }

    fn unconfirmed(&self) -> impl Iterator<Item = u64> {
        self.living().filter(|held| held.phase == AllocationPhase::Pending).map(|held| held.fencing_token.0)
    }

    fn living(&self) -> impl Iterator<Item = &Allocation> {
        let all = self.job.allocations.iter().filter_map(|id| self.state.allocations().get(id));
        all.map(|held| &**held).filter(|held| launches(held.work.as_deref()))
    }

    fn ended(&self) -> impl Iterator<Item = &EndedAllocation> {
        let newest_first = self.state.ended_allocations().iter().rev().map(|ended| &**ended);
        newest_first
            .take_while(|ended| ended.ended_at > self.job.created_at)
            .filter(|ended| ended.job == *self.id)
    }
}

/// The fencing token up to which work under this job id belongs to deleted jobs.
pub(crate) fn deleted_up_to(state: &State, id: &JobId) -> u64 {
    match JobWork::of(state, id) {
        Ok(work) if !work.is_deleted() => work.job.earlier_tokens.map_or(0, |token| token.0),
        Err(_) if state.history().has(id) => {
            state.history().jobs.get(id).map_or(0, |job| job.summary.earlier_tokens)
        }
        _ => state.counters().fencing_token.0,
    }
}

pub(crate) fn launches(work: Option<&WorkSpec>) -> bool {
    work.is_some_and(|work| work.launch.is_some())
}

pub(crate) fn is_present(state: &State, id: &TaskManagerId) -> bool {
    state.task_managers().get(id).is_some_and(|known| !known.is_lost())
}

fn may_launch(state: &State, id: &TaskManagerId) -> bool {
    let known = state.task_managers().get(id).filter(|known| !known.is_lost());
    known.is_none_or(|known| known.status.capabilities.as_ref().is_some_and(|has| !has.launchers.is_empty()))
}
