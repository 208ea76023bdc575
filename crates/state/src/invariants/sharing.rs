//! Invariants on how jobs share the fleet: the queue tree, its ceilings, exclusive TaskManagers and
//! revocations.

use super::{Checked, Finding, require};
use crate::{State, queue_tree};

pub(super) fn queues_form_a_tree(state: &Checked<'_>) -> Finding {
    queue_tree::check_tree(&state.queues, &[]).map_err(|rejection| rejection.to_string())
}

pub(super) fn use_above_a_ceiling_only_falls(previous: &State, state: &Checked<'_>) -> Finding {
    let is_same_tree = previous.queues.len() == state.queues.len()
        && state.queues.values().all(|queue| queue.changed_in <= previous.revision);
    for (name, queue) in state.queues.iter().filter(|_| is_same_tree) {
        let Some(before) = previous.queues.get(name) else { continue };
        for (_, resource, ceiling) in queue.ceilings() {
            let (before, used) = (before.used.amount(&resource), queue.used.amount(&resource));
            require(used <= ceiling.max(before), || {
                format!("queue {name} grew to {used} {resource}, above {ceiling}")
            })?;
        }
    }
    Ok(())
}

pub(super) fn terms_of_grants_hold(state: &Checked<'_>) -> Finding {
    let mut task_managers = state.task_managers.finder();
    for (id, allocation) in state.each(&state.allocations) {
        let Some((_, task_manager)) = task_managers.find(&allocation.task_manager) else { continue };
        let (status, work) = (&task_manager.status, allocation.work.as_deref());
        let is_exclusive = status.owner.is_some() || work.is_some_and(|work| work.exclusive);
        require(!is_exclusive || status.owner.as_ref() == Some(&allocation.job), || {
            format!("allocation {id} is on a TaskManager that its job does not own")
        })?;
        let launcher = work.and_then(|work| work.launch.as_ref()).map(|launch| &launch.launcher);
        let has_launcher =
            |name| status.capabilities.as_ref().is_some_and(|own| own.launchers.contains(name));
        // Work that runs stays when its launcher is removed.
        require(
            launcher.is_none_or(has_launcher) || allocation.granted_in <= task_manager.registered_in,
            || format!("allocation {id} is on a TaskManager without its launcher"),
        )?;
        let asker = allocation.revocation.as_ref().map(|revocation| state.jobs.get(&revocation.for_job));
        require(asker.is_none_or(|job| job.is_some_and(|job| job.is_registered())), || {
            format!("allocation {id} is revoked for a job that does not run")
        })?;
    }
    Ok(())
}
