//! Invariants on amounts and bounds. Sums are recomputed from the allocations, not taken from running totals.

use std::collections::{BTreeMap, BTreeSet};

use super::{Checked, Finding, require};
use crate::limits;
use crate::resources::Usage;

pub(super) fn allocations_fit(state: &Checked<'_>) -> Finding {
    for (id, task_manager) in state.each(&state.task_managers) {
        let mut left = task_manager.offer.total();
        for (index, allocation) in task_manager.slots.iter() {
            require(index < task_manager.offer.slots_max(), || {
                format!("{id} holds slot {index} beyond its offer")
            })?;
            let profile =
                state.allocations.get(&allocation).map(|allocation| allocation.profile_without_devices());
            left = left.zip(profile).and_then(|(left, profile)| left.checked_sub(&profile));
        }
        for (index, stuck) in &task_manager.status.stuck {
            require(task_manager.slots.iter().all(|(taken, _)| taken != *index), || {
                format!("the stuck slot {index} of {id} is granted")
            })?;
            left = left.and_then(|left| left.checked_sub(&stuck.profile));
        }
        require(left.as_ref() == Some(&task_manager.free), || {
            format!("{id} claims {:?} free, its allocations leave {left:?}", task_manager.free)
        })?;
    }
    Ok(())
}

pub(super) fn usage_is_the_sum(state: &Checked<'_>) -> Finding {
    let (mut by_job, mut by_queue) = (BTreeMap::<_, Usage>::new(), BTreeMap::<_, Usage>::new());
    let add = |sum: &mut Usage, profile| {
        *sum = sum.checked_with(profile).ok_or("a sum exceeds 64 bits")?;
        Ok::<_, String>(())
    };
    let path = |job| {
        let leaf = state.jobs.get(job).map(|job| &job.queue).into_iter();
        leaf.flat_map(|leaf| {
            [leaf].into_iter().chain(state.state.queue_path(leaf).skip(1).map(|(name, _)| name))
        })
    };
    let mut charged_whole = BTreeSet::new();
    for (id, task_manager) in state.each(&state.task_managers) {
        let Some(whole) = &task_manager.status.whole_charge else { continue };
        charged_whole.insert(id);
        for name in
            path(task_manager.status.owner.as_ref().ok_or_else(|| format!("{id} is charged to no job"))?)
        {
            let sum = by_queue.entry(name).or_default();
            *sum = sum.checked_add(whole).ok_or("a sum exceeds 64 bits")?;
        }
    }
    for allocation in state.each(state.allocations.values()) {
        add(by_job.entry(&allocation.job).or_default(), &allocation.profile)?;
        for name in path(&allocation.job).filter(|_| !charged_whole.contains(&allocation.task_manager)) {
            add(by_queue.entry(name).or_default(), &allocation.profile)?;
        }
    }
    let mut running = BTreeMap::<_, u64>::new();
    for (id, job) in state.each(&state.jobs) {
        let sum = by_job.remove(id).unwrap_or_default();
        require(sum == job.usage, || {
            format!("job {id} is charged {:?}, its allocations are {sum:?}", job.usage)
        })?;
        if job.is_registered() {
            let jobs = running.entry(&job.queue).or_default();
            *jobs = jobs.saturating_add(1);
        }
    }
    for (name, queue) in &state.queues {
        let sum = by_queue.remove(name).unwrap_or_default();
        require(sum == queue.used, || {
            format!("queue {name} is charged {:?}, its jobs hold {sum:?}", queue.used)
        })?;
        let jobs = running.remove(name).unwrap_or_default() + state.history().counts.of(name);
        require(jobs == queue.jobs, || format!("queue {name} counts {} jobs, {jobs} run", queue.jobs))?;
    }
    require(running.is_empty() && by_queue.is_empty(), || {
        format!("jobs run in unknown queues: {:?}", running.keys().collect::<Vec<_>>())
    })
}

pub(super) fn no_queue_above_its_maximum(state: &Checked<'_>) -> Finding {
    for (name, queue) in &state.queues {
        require(queue.is_lowered_by_force || queue.maximum.admits(&queue.used), || {
            format!("queue {name} holds {:?}, its maximum is {:?}", queue.used, queue.maximum)
        })?;
    }
    Ok(())
}

pub(super) fn everything_is_bounded(state: &Checked<'_>) -> Finding {
    let counts = [
        ("TaskManagers", state.task_managers.len(), limits::TASK_MANAGERS_MAX),
        ("jobs", state.jobs.len(), limits::JOBS_MAX),
        ("queues", state.queues.len(), limits::QUEUES_MAX),
        ("ended allocations", state.ended.len(), limits::ENDED_ALLOCATIONS_MAX),
        ("node ids", state.minted_nodes.len(), limits::MINTED_NODES_MAX),
        ("kept cordons", state.kept_cordons().by_id().len(), limits::KEPT_CORDONS_MAX),
    ];
    for (what, count, max) in counts {
        require(count <= max, || format!("{count} {what}, at most {max} are allowed"))?;
    }
    for (id, job) in state.each(&state.jobs) {
        require(job.requirements.len() <= limits::REQUIREMENTS_PER_JOB_MAX, || {
            format!("job {id} has too many requirements")
        })?;
    }
    state.idempotency.check(state.revision.0, state.rest)
}
