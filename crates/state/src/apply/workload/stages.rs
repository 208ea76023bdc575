//! Passes a retry on to the later stages of a pipeline. `entities/workload/batch/stage.rs` has the rules.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::invalid;
use crate::{AttemptCause, AttemptOutcome, BatchJob, FeatureLevel, JobId, Launch, Rejection};

impl Transaction<'_> {
    /// The jobs of the pipeline that `id` is a stage of. Empty below level 8, where a retry concerns one job.
    pub(crate) fn stages_beside(&self, id: &JobId) -> Vec<JobId> {
        match self.batch_of(id).and_then(|batch| batch.controls.options.run.as_ref()) {
            Some(run) if !run.stages.is_empty() && self.state.feature_level() >= FeatureLevel::EIGHT => {
                run.jobs()
            }
            _ => Vec::new(),
        }
    }

    pub(crate) fn are_of_one_run(&self, first: &JobId, second: &JobId) -> bool {
        let run = |id| self.batch_of(id).and_then(|batch| batch.controls.options.run.as_ref());
        run(first).is_some() && run(first) == run(second)
    }

    /// Refuses the retry of a stage that would be skipped again, or that a later stage would miss.
    pub(crate) fn check_stage_retry(&self, id: &JobId, batch: &BatchJob) -> Result<(), Rejection> {
        if let Some(other) = batch.stage_in_the_way() {
            let problem =
                format!("job `{other}` has not ended as `{id}` needs; retry that job, or the pipeline");
            return Err(invalid("job_id", &problem));
        }

        let mut later = self.stages_beside(id).into_iter().skip_while(|stage| stage != id);
        if later.any(|stage| !self.state.jobs.contains_key(&stage) && self.state.history().has(&stage)) {
            return Err(invalid("job_id", "a later stage has just moved to the history; try again"));
        }
        Ok(())
    }

    /// Lets the stages of a run from feature level 7 follow each other from now on.
    pub(crate) fn link_stages(&mut self, id: &JobId) {
        if self.batch_of(id).is_some_and(|batch| batch.controls.follows_stages) {
            return;
        }

        for stage in self.stages_beside(id) {
            if !self.are_of_one_run(id, &stage) {
                continue;
            }
            let mut batch = self.batch_of(&stage).expect("it has a run").clone();
            batch.controls.follows_stages = true;
            self.learn_present_ends(&mut batch);
            self.change_batch(&stage, |own| *own = batch);
        }
    }

    /// Withdraws all that a stage has done, because an earlier stage runs again.
    pub(crate) fn discard_progress(&mut self, id: &JobId) {
        let now = self.state.now;
        let revision = self.revision;
        self.change_batch(id, |batch| {
            batch.discard_progress(now);
            batch.controls.repeated_in = Some(revision);
        });

        let Some(attempts) = self.state.attempts.of_job_mut(id) else { return };
        let succeeded =
            attempts.records.iter().filter(|(_, record)| record.outcome == AttemptOutcome::Succeeded);
        for number in succeeded.map(|(number, _)| *number).collect::<Vec<_>>() {
            if let Some(record) = attempts.records.get_mut(&number) {
                record.outcome = AttemptOutcome::Interrupted;
                record.cause = AttemptCause::InputChanged;
            }
        }
    }

    /// Opens a stage again that the cluster has ended, once its processes have stopped and it can run.
    pub(crate) fn resume_stage(&mut self, id: &JobId) {
        let is_due = |batch: &BatchJob| batch.controls.resumes_itself && batch.running.is_empty();
        if self.batch_of(id).is_some_and(is_due) && self.check_retry(id).is_ok() {
            self.reopen(id, None);
        }
    }

    /// An agent keeps the results that it has fetched for `input_from`. After their job has run again, the
    /// launch names the new version, so that the agent fetches them again.
    pub(crate) fn name_version_of_inputs(&mut self, id: &JobId) {
        let Some(batch) = self.batch_of(id).filter(|batch| batch.ended_at.is_none()) else { return };
        let Some(launch) = batch.launch() else { return };
        let sources = launch.input_sources().filter_map(|source| source.batch_in(self.state));
        let Some(newest) = sources.filter_map(|source| source.controls.repeated_in).max() else { return };

        let version = format!("{}{}", Launch::INPUT_VERSION_PREFIX, newest.0);
        let is_outdated =
            |named: &String| named.starts_with(Launch::INPUT_VERSION_PREFIX) && *named != version;
        if launch.env.get(Launch::PARTIAL_INPUTS).is_none_or(is_outdated) {
            self.set_launch_variables(id, [(Launch::PARTIAL_INPUTS.to_owned(), version)]);
        }
    }

    /// Running tasks keep their values.
    pub(crate) fn set_launch_variables(
        &mut self,
        id: &JobId,
        variables: impl IntoIterator<Item = (String, String)>,
    ) {
        self.change_batch(id, |batch| {
            if let Some(work) = &mut Arc::make_mut(&mut batch.spec).requirement.work
                && let Some(launch) = &mut Arc::make_mut(work).launch
            {
                launch.env.extend(variables);
            }
        });
        self.update_slot_terms(id);
    }
}
