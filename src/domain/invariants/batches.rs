//! The invariant of batches.

use super::{Checked, Finding, require};
use crate::domain::model::batch::count;
use crate::domain::{BatchJob, BatchPhase, Job, State};

pub(super) fn tasks_finish_once(previous: &State, state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        let Some(batch) = &job.batch else { continue };
        require(is_counted(batch), || format!("the counts of batch {id} differ from its tasks"))?;
        require(holds_its_tasks(state, job, batch), || format!("batch {id} differs from its requirement"))?;
        let earlier = previous.jobs.get(id).filter(|earlier| {
            (earlier.created_at, earlier.requirements_version) == (job.created_at, job.requirements_version)
        });
        let Some(earlier) = earlier.and_then(|earlier| earlier.batch.as_ref()) else { continue };
        let was_open =
            |index: &u32| !matches!(earlier.phase_of(*index), BatchPhase::Succeeded | BatchPhase::Failed);
        require(earlier.next <= batch.next && batch.open.keys().all(was_open), || {
            format!("a finished task of batch {id} is open again")
        })?;
    }
    Ok(())
}

fn is_counted(batch: &BatchJob) -> bool {
    let failed: u32 = batch.failed_ranges.iter().map(|(last, range)| last - range.first + 1).sum();
    let running = if batch.is_gang() { batch.running.len().min(1) } else { batch.running.len() };
    failed == batch.failed
        && batch.next <= batch.spec.tasks
        && batch.next == batch.succeeded + failed + count(batch.open.len()) * batch.unit_size()
        && (batch.ended_at.is_some() || batch.open.len() == running + batch.ready.len() + batch.delayed.len())
}

fn holds_its_tasks(state: &State, job: &Job, batch: &BatchJob) -> bool {
    let Some(line) = job.requirements.get(&batch.spec.requirement.name) else {
        return !job.is_running() && batch.running.is_empty();
    };
    (line.requirement.min, line.requirement.desired) == batch.demand()
        && line.granted.len() == batch.running.len()
        && batch.running.iter().all(|(index, id)| {
            let task = state.allocations.get(id).and_then(|slot| slot.batch_task());
            let open = batch.open.get(&batch.unit_of(*index));
            task.zip(open).is_some_and(|(task, open)| (task.index, task.attempt) == (*index, open.attempts))
        })
}
