//! Moves ended batches between the working state, the history and the store.
//!
//! A queue counts its job in all three places. No move has an event, because no answer changes.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_room, invalid};
use crate::history::{BULK_BYTES_MAX, Counts, Record, Segment, SegmentFile};
use crate::{
    BatchAction, BatchCommand, BatchControl, BatchJob, BatchPhase, Command, Dependency, Event, FeatureLevel,
    HistoryCommand, JobEnd, JobId, JobSubmission, KnownEnd, LogicalTime, Rejection, Reply, Revision,
    TaskRetry, limits,
};

/// How long an unpacked job stays in the working state. It outlasts the longest wait of a request.
const HOLD_MS: u64 = 120_000;

/// The jobs that a command reads or changes, of those that can have an ended batch.
fn named_jobs(command: &Command) -> Vec<&JobId> {
    let (own, dependencies): (_, &[Dependency]) = match command {
        Command::Batch(BatchCommand { job, action: BatchAction::Submit(_, options) }) => {
            (Some(job), &options.after)
        }
        Command::PutJob { id: job, .. }
        | Command::DeleteJob { id: job }
        | Command::WriteJob { id: job, .. }
        | Command::Batch(BatchCommand { job, .. })
        | Command::ControlBatch { job, .. }
        | Command::SetTimeLimit(job, _)
        | Command::RetryLost { job, .. }
        | Command::RetryTasks(TaskRetry { job, .. }) => (Some(job), &[]),
        Command::SubmitJob(submission) => (None, submission.dependencies()),
        Command::SubmitPipeline(_, stages) => {
            let is_stage = |id: &JobId| stages.iter().any(|stage| stage.id.as_ref() == Some(id));
            let awaited =
                stages.iter().flat_map(JobSubmission::dependencies).map(|dependency| &dependency.job);
            return awaited.filter(|id| !is_stage(id)).collect();
        }
        _ => (None, &[]),
    };
    own.into_iter().chain(dependencies.iter().map(|dependency| &dependency.job)).collect()
}

impl Transaction<'_> {
    /// A job can be packed between a server's look at it and its command.
    pub(crate) fn unpack_named(&mut self, command: &Command) -> Result<(), Rejection> {
        if self.state.history().jobs.is_empty() {
            return Ok(());
        }
        named_jobs(command).into_iter().try_for_each(|id| self.unpack(id, None))?;

        let retried = match command {
            Command::RetryTasks(TaskRetry { job, .. })
            | Command::ControlBatch { job, control: BatchControl::Retry(_) } => self.stages_beside(job),
            _ => Vec::new(),
        };
        retried.iter().try_for_each(|id| self.unpack(id, None))
    }

    pub(crate) fn history_command(&mut self, command: &HistoryCommand) -> Result<Reply, Rejection> {
        match command {
            HistoryCommand::Unpack { job, stored } => self.unpack(job, stored.as_ref())?,
            HistoryCommand::Store { file, jobs } => self.store_segment(file, jobs)?,
            HistoryCommand::Drop => self.drop_oldest(),
            HistoryCommand::Forget(number) => self.forget_segment(*number),
        }
        Ok(Reply::Done)
    }

    /// Does one step that is due; `false` if there is none.
    pub(crate) fn expire_history(&mut self) -> bool {
        let now = self.state.now;
        if self.state.packs_at().is_some_and(|at| at <= now) {
            return self.pack_oldest();
        }

        let history = self.state.history();
        let Some(expires_at) = history.expires_at().filter(|at| *at <= now) else { return false };
        let is_due = |end: LogicalTime| end.after(history.settings.retention_ms) == expires_at;
        let due = history.by_end.iter().next().filter(|(end, _)| is_due(*end)).cloned();
        let oldest_segment = history.segments.keys().next().copied();
        if let Some((_, id)) = due {
            self.forget_packed(&id);
        } else if let Some((_, number)) = oldest_segment {
            self.forget_segment(number);
        }
        true
    }

    fn forget_segment(&mut self, number: u64) {
        let history = &mut self.state.history;
        let key = history.segments.keys().find(|(_, own)| *own == number).copied();
        let Some(segment) = key.and_then(|key| history.segments.remove(&key)) else { return };
        history.counts.subtract(&segment.counts);

        let awaited = self.state.indexes.dependents.keys().filter(|id| segment.has(id)).cloned().collect();
        self.note_forgotten(&segment.counts, awaited);
    }

    /// From level 5 on, ended jobs give way to a new one.
    pub(crate) fn make_room_for_job(&mut self) -> Result<(), Rejection> {
        while self.state.jobs.len() >= limits::JOBS_MAX && self.state.feature_level() >= FeatureLevel::FIVE {
            if !self.pack_oldest() {
                let Some((_, id)) = self.state.indexes.finished.first().cloned() else { break };
                self.forget_job(&id);
            }
        }
        check_room("jobs", self.state.jobs.len(), limits::JOBS_MAX)
    }

    fn pack_oldest(&mut self) -> bool {
        let Some((_, id)) = self.state.indexes.packable.iter().next().cloned() else { return false };
        // An unsettled batch has yet to tell its dependents, and a pipeline's end concerns all stages.
        let is_over = |batch: &BatchJob| {
            batch.end_for_dependents().phase.is_some()
                && !batch.linked_run().is_some_and(|run| self.state.is_run_active(run))
        };
        let is_idle = self.state.jobs.get(&id).is_some_and(|job| job.allocations.is_empty())
            && self.batch_of(&id).is_some_and(is_over)
            && !self.changed_batches.contains(&id);
        // Only a job in the history expires, so this also keeps its results.
        let has_readers = self.state.indexes.readers.contains_key(&id);
        let record =
            if is_idle && !has_readers { Record::pack(self.state, &id, self.revision) } else { None };
        let Some(record) = record else {
            self.hold(&id);
            return true;
        };

        let job = self.state.jobs.remove(&id).expect("it was just packed");
        self.state.indexes.remove_job(&id, &job);
        self.state.attempts.remove_job(&id);
        self.drop_unused_inputs(job.uploads.keys().copied().collect());
        self.state.history.insert(record);
        true
    }

    fn hold(&mut self, id: &JobId) {
        let now = self.state.now;
        self.change_work_of(id, |job| {
            let batch = Arc::make_mut(job.batch.as_mut().expect("the job has a batch"));
            batch.controls.stays_until = Some(now.after(HOLD_MS));
            batch.end(now);
        });
    }

    pub(crate) fn end_hold(&mut self, id: &JobId) {
        self.change_work_of(id, |job| {
            Arc::make_mut(job.batch.as_mut().expect("the job has a batch")).controls.stays_until = None
        });
    }

    /// Changes nothing if the job is not where the command expects it.
    fn unpack(&mut self, id: &JobId, stored: Option<&(u64, Record)>) -> Result<(), Rejection> {
        let history = self.state.history();
        let stored = stored.and_then(|(number, record)| {
            let segment = history.segment_of(id).filter(|segment| segment.file.number == *number)?;
            Some(((segment.ends.1, *number), record))
        });
        if stored.is_none() && !history.jobs.contains_key(id) {
            return Ok(());
        }
        self.make_room_for_job()?;

        let history = &mut self.state.history;
        let record = match stored {
            Some((key, record)) => {
                Arc::make_mut(history.segments.get_mut(&key).expect("it was just found"))
                    .remove(id, &record.job.summary);
                history.counts.subtract(&Counts::one(&record.job.summary));
                record.clone()
            }
            None => history.remove(id).expect("it was just found"),
        };
        self.insert_unpacked(&record);
        Ok(())
    }

    fn insert_unpacked(&mut self, record: &Record) {
        let id = &record.id;
        let mut unpacked = record.unpack(false);
        let batch = Arc::make_mut(unpacked.job.batch.as_mut().expect("only a batch is packed"));
        self.learn_present_ends(batch);

        self.state.indexes.add_job(id, &unpacked.job);
        self.state.jobs.insert(id.clone(), Arc::new(unpacked.job));
        self.state.attempts.insert_job(id, unpacked.attempts);
        if let Some(files) = record.input_files() {
            // Without room for them, only a retry is refused.
            let _ = self.upload(id, &files);
        }
        self.hold(id);
        self.tell_dependents(id);
    }

    /// For a batch that has not followed the jobs that it depends on.
    pub(crate) fn learn_present_ends(&self, batch: &mut BatchJob) {
        let known: BTreeMap<_, _> =
            batch.dependencies().map(|awaited| (awaited.dependency.job.clone(), awaited.known)).collect();
        for other in batch.followed_jobs().cloned().collect::<Vec<_>>() {
            batch.learn_end(&other, self.present_end(&other, known[&other]), self.state.now);
        }
    }

    fn present_end(&self, id: &JobId, known: KnownEnd) -> KnownEnd {
        let history = self.state.history();
        match (self.batch_of(id), history.jobs.get(id)) {
            (Some(batch), _) => batch.end_for_dependents(),
            (_, Some(packed)) => packed.summary.end,
            // For a job in the store, a retry of that job brings its end.
            _ => KnownEnd { phase: known.phase.or(Some(BatchPhase::Cancelled)), is_final: !history.has(id) },
        }
    }

    /// A job that has changed since the leader read it stays where it is.
    fn store_segment(&mut self, file: &SegmentFile, jobs: &[(JobId, Revision)]) -> Result<(), Rejection> {
        let history = &mut self.state.history;
        if file.number != history.next_segment {
            return Err(invalid("number", "another segment has it"));
        }
        history.next_segment += 1;

        let mut moved = BTreeMap::new();
        for (id, packed_in) in jobs {
            if history.jobs.get(id).is_some_and(|job| job.packed_in == *packed_in) {
                moved.extend(history.remove(id).map(|record| (record.id, record.job)));
            }
        }
        if let Some(segment) = Segment::of(file.clone(), &moved) {
            history.counts.add(&segment.counts);
            history.segments.insert((segment.ends.1, file.number), Arc::new(segment));
        }
        Ok(())
    }

    fn drop_oldest(&mut self) {
        let history = self.state.history();
        let has_bulk = |id: &&JobId| {
            history.jobs.get(id).is_some_and(|job| job.inputs.is_some() || !job.attempts.is_empty())
        };
        let drops_jobs = history.has_too_many_jobs();
        let oldest = history.by_end.iter().map(|(_, id)| id).filter(|id| drops_jobs || has_bulk(id));

        for id in oldest.take(limits::EXPIRED_PER_COMMAND_MAX).cloned().collect::<Vec<_>>() {
            let history = &mut self.state.history;
            if !history.must_drop() {
                return;
            }
            history.dropped_at = Some(self.state.now);
            if history.has_too_many_jobs() {
                self.forget_packed(&id);
            } else if history.bulk_bytes > BULK_BYTES_MAX
                && let Some(record) = history.remove(&id)
            {
                history.insert(record.without_bulk());
            }
        }
    }

    fn forget_packed(&mut self, id: &JobId) {
        let Some(record) = self.state.history.remove(id) else { return };
        self.note_forgotten(&Counts::one(&record.job.summary), vec![id.clone()]);
        self.events.push(Event::JobFinished { id: id.clone(), reason: JobEnd::Deleted });
        self.events.push(Event::JobForgotten { id: id.clone() });
    }

    /// `awaited` has those of the jobs for which batches may wait. No retry can change their ends any more.
    fn note_forgotten(&mut self, counts: &Counts, awaited: Vec<JobId>) {
        for (queue, count) in &counts.by_queue {
            self.count_job(queue, |jobs| jobs.checked_sub(*count));
        }

        let now = self.state.now;
        for id in awaited {
            let dependents = self.state.indexes.dependents.get(&id).cloned().unwrap_or_default();
            for dependent in dependents.iter() {
                self.change_batch(dependent, |batch| {
                    let known = batch.dependencies().find(|awaited| awaited.dependency.job == id);
                    batch.learn_end(
                        &id,
                        KnownEnd { phase: known.and_then(|awaited| awaited.known.phase), is_final: true },
                        now,
                    );
                });
            }
        }
    }
}
