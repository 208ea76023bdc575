//! Runs tasks again at their owner's request: failed ones, cancelled ones, and those with lost results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::batch_controls::{check_task, has_succeeded};
use crate::apply::Transaction;
use crate::apply::shape::{check_length, check_requirement, invalid};
use crate::entities::workload::batch::count;
use crate::entities::workload::batch::overrides::Overrides;
use crate::{
    AllocationId, AttemptCause, AttemptOutcome, BatchControl, BatchJob, BatchPhase, Dependency, FeatureLevel,
    JobId, Launch, Rejection, Reply, Requirement, TaskOverride, TaskRetry, limits,
};

/// Bytes of the JSON that names a folder in the store.
const DIR_NAME_BYTES_MAX: usize = 512;
/// Bytes of the JSON that names a secret, with the path of its file.
const SECRET_NAME_BYTES_MAX: usize = 32 << 10;
const NOTHING_TO_CHANGE: &str =
    "no task has failed or was cancelled; to change tasks that wait or run, cancel them first";

/// The units whose results are lost, each with the numbers of its succeeded records.
type LostUnits = BTreeMap<u32, Vec<u64>>;

impl Transaction<'_> {
    /// Only logs of feature level 5 hold this retry.
    pub(crate) fn retry_lost(
        &mut self,
        id: &JobId,
        task: Option<u32>,
        lost: &BTreeSet<AllocationId>,
    ) -> Result<Reply, Rejection> {
        let batch = self.job_of(id, None)?.batch.as_deref();
        if let Some(batch) = batch.filter(|batch| task.is_none() || !batch.is_gang()) {
            self.check_retry(id)?;
            let mut units = self.lost_units(id, batch, lost);
            units.retain(|unit, _| task.is_none_or(|task| task == *unit));
            self.withdraw_successes(id, units);
        }
        self.control_batch(id, BatchControl::Retry(task))
    }

    pub(crate) fn retry_tasks(&mut self, retry: &TaskRetry) -> Result<Reply, Rejection> {
        let TaskRetry { job: id, tasks, lost, change, table, secrets } = retry;
        let batch = self.required_batch(id)?;
        tasks.iter().flatten().try_for_each(|index| check_task(id, batch, *index))?;
        for name in change.dir.iter().chain(table) {
            check_length("dir_id", name.len(), DIR_NAME_BYTES_MAX)?;
        }

        check_secrets(batch, secrets)?;

        let mut lost = self.lost_units(id, batch, lost);
        lost.retain(|unit, _| tasks.as_ref().is_none_or(|tasks| tasks.contains(unit)));
        let units = units_to_retry(batch, tasks.as_ref(), &lost);
        let has_change = *change != TaskOverride::default();
        if units.is_empty() && !secrets.is_empty() && !has_change && table.is_none() {
            self.set_launch_variables(id, secrets.clone());
            return Ok(Reply::Done);
        }
        if units.is_empty() {
            let succeeded =
                tasks.iter().flatten().find(|index| batch.phase_of(**index) == BatchPhase::Succeeded);
            return match succeeded {
                Some(index) => Err(has_succeeded(*index)),
                None if has_change || table.is_some() => Err(invalid("task", NOTHING_TO_CHANGE)),
                None => Ok(Reply::Done),
            };
        }

        self.check_retry(id)?;
        let overrides = if has_change { Some(self.overrides_after(id, &units, change)?) } else { None };

        let now = self.state.now;
        self.withdraw_successes(id, lost);
        self.change_batch(id, |batch| {
            if let Some(overrides) = overrides {
                batch.controls.overrides = Some(Arc::new(overrides));
            }
            if table.is_some() && batch.launch().is_some() {
                batch.controls.table_corrected_at = Some(now);
            }
        });
        let table = table.iter().map(|table| (Launch::TABLE.to_owned(), table.to_string()));
        self.set_launch_variables(id, table.chain(secrets.clone()));
        self.reopen(id, tasks.is_some().then_some(&units));
        Ok(Reply::Done)
    }

    /// Checks the changed tasks as a submission of them would be checked.
    fn overrides_after(
        &self,
        id: &JobId,
        units: &[u32],
        change: &TaskOverride,
    ) -> Result<Overrides, Rejection> {
        let batch = self.required_batch(id)?;
        let queue = &self.job_of(id, None)?.queue;
        if change.max_duration_ms.is_some() {
            self.state.check_time_limit(queue, change.max_duration_ms)?;
        }

        let mut wanted = Requirement { desired: batch.unit_size(), ..batch.spec.requirement.clone() };
        let change = &mut change.clone();
        change.apply_to(&mut wanted);
        if let Some(profile) = &wanted.profile
            && change.cpu_millis.is_some()
            && let Some(bytes) = self.state.effective_queue_limits(queue).default_memory_bytes(profile)
        {
            change.memory_bytes = Some(bytes);
            change.apply_to(&mut wanted);
        }
        check_requirement(&wanted)?;

        wanted.desired = batch.parallel().min(batch.demand().1 + count(units.len()) * batch.unit_size());
        self.check_backlog(self.job_of(id, None)?, &[wanted], || 0)?;

        let earlier = batch.controls.overrides.as_deref().cloned().unwrap_or_default();
        earlier.with(units, change).ok_or_else(|| Rejection::LimitReached {
            what: "different sizes, time limits and folders in the retries of one batch".to_owned(),
            limit: limits::to_u64(limits::OVERRIDES_MAX),
        })
    }

    /// Gives the job's requirement the size and the work of the tasks that start next. Running tasks keep
    /// theirs.
    pub(crate) fn update_slot_terms(&mut self, id: &JobId) {
        let Some(active) = self.batch_of(id).map(BatchJob::active_requirement) else { return };
        let job = Arc::make_mut(self.state.jobs.get_mut(id).expect("the job has a batch"));

        self.state.indexes.remove_job(id, job);
        if let Some(line) = job.requirements.get_mut(&active.name) {
            line.requirement.profile = active.profile;
            line.requirement.work = active.work;
        }
        self.state.indexes.add_job(id, job);
    }

    fn lost_units(&self, id: &JobId, batch: &BatchJob, lost: &BTreeSet<AllocationId>) -> LostUnits {
        let succeeded = || {
            let records = self.state.attempts_of(id).into_iter().flat_map(|own| own.records.iter());
            records.filter(|(_, record)| {
                record.outcome == AttemptOutcome::Succeeded
                    && batch.phase_of(record.task) == BatchPhase::Succeeded
            })
        };

        let mut units: LostUnits = succeeded()
            .filter(|(_, record)| lost.contains(&record.allocation))
            .map(|(_, record)| (batch.unit_of(record.task), Vec::new()))
            .collect();
        for (number, record) in succeeded() {
            units.entry(batch.unit_of(record.task)).and_modify(|numbers| numbers.push(*number));
        }
        units
    }

    fn withdraw_successes(&mut self, id: &JobId, units: LostUnits) {
        for (unit, numbers) in units {
            for number in numbers {
                let own = self.state.attempts.of_job_mut(id);
                if let Some(record) = own.and_then(|own| own.records.get_mut(&number)) {
                    record.outcome = AttemptOutcome::Interrupted;
                    record.cause = AttemptCause::ResultLost;
                }
            }
            let repeated_in = (self.state.feature_level() >= FeatureLevel::EIGHT).then_some(self.revision);
            self.change_batch(id, |batch| {
                batch.withdraw_success(unit);
                batch.controls.repeated_in = repeated_in;
            });
        }
    }

    pub(crate) fn check_retry(&self, id: &JobId) -> Result<(), Rejection> {
        let job = self.job_of(id, None)?;
        let batch = job.batch.as_deref().expect("the job has a batch");
        self.check_stage_retry(id, batch)?;
        if let Some(Dependency { job: other, .. }) = batch.impossible_dependency() {
            let problem = format!("job `{other}` can no longer end as `{id}` needs; submit a new job");
            return Err(invalid("job_id", &problem));
        }

        let work = batch.spec.requirement.work.as_deref();
        if super::inputs::check_uploaded(job, work).is_err() {
            return Err(invalid("job_id", "the cluster no longer has its input files; submit a new job"));
        }
        self.check_input_sources(work)?;
        self.check_no_other_run(id)
    }

    /// Lets these tasks run again, or all that can.
    pub(crate) fn reopen(&mut self, id: &JobId, tasks: Option<&[u32]>) {
        self.link_stages(id);
        let batch = self.batch_of(id).expect("the job has a batch");

        // Failures from before level 4 have no record.
        let failures = batch.failed_attempts.iter().map(|ended| (ended.index, ended.attempt));
        let records = self.state.attempts_of(id).into_iter().flat_map(|own| own.records.values());
        let mut attempts = BTreeMap::new();
        for (task, attempt) in failures.chain(records.map(|record| (record.task, record.attempt))) {
            if tasks.is_none_or(|tasks| tasks.binary_search(&task).is_ok()) {
                let last: &mut u32 = attempts.entry(batch.unit_of(task)).or_default();
                *last = attempt.max(*last);
            }
        }

        self.change_batch(id, |batch| match tasks {
            Some(tasks) => tasks.iter().for_each(|task| batch.retry(Some(*task), &attempts)),
            None => batch.retry(None, &attempts),
        });
        self.make_run_current(id);
        self.tell_dependents(id);
    }
}

/// A retry adds no variable, because the launcher may not allow it.
fn check_secrets(batch: &BatchJob, secrets: &BTreeMap<String, String>) -> Result<(), Rejection> {
    for (variable, stored) in secrets {
        let name = variable.strip_prefix(Launch::SECRET_PREFIX);
        if name.is_none() || !batch.launch().is_some_and(|launch| launch.env.contains_key(variable)) {
            let problem =
                format!("the job has no secret `{}`, and a retry adds none", name.unwrap_or(variable));
            return Err(invalid("env_files", &problem));
        }
        check_length("env_files", stored.len(), SECRET_NAME_BYTES_MAX)?;
    }
    Ok(())
}

/// In ascending order.
fn units_to_retry(batch: &BatchJob, tasks: Option<&BTreeSet<u32>>, lost: &LostUnits) -> Vec<u32> {
    let runs_again = |index: &u32| lost.contains_key(index) || batch.can_retry(Some(*index));
    match tasks {
        Some(tasks) => tasks.iter().copied().filter(runs_again).collect(),
        None if batch.is_gang() => Vec::from_iter((batch.can_retry(None) || !lost.is_empty()).then_some(0)),
        None => batch.tasks_from(0).filter(runs_again).collect(),
    }
}
