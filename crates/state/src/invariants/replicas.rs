//! The invariant of replicas and their versions.

use super::{Checked, Finding, require};

pub(super) fn replicas_have_known_versions(state: &Checked<'_>) -> Finding {
    for (id, job) in state.each(&state.jobs) {
        for (name, line) in &job.requirements {
            let Some(rollout) = &line.rollout else { continue };
            let versions = line.standings(state).filter_map(|(_, slot, _)| slot.replica.as_ref());
            let earlier = rollout.good.iter().chain(&rollout.previous).map(|version| version.number);
            let mut numbers = versions.map(|replica| replica.version).chain(earlier).chain([rollout.version]);
            require(numbers.all(|number| (1..=rollout.highest_version).contains(&number)), || {
                format!("requirement {name} of {id} has a version that was never declared")
            })?;

            let is_in_order = rollout.vacancies.iter().is_sorted_by_key(|vacancy| vacancy.due_at);
            require(
                is_in_order
                    && rollout.vacancies.len() <= usize::try_from(line.pending()).unwrap_or(usize::MAX),
                || format!("requirement {name} of {id} has the wrong replicas in backoff"),
            )?;

            let is_alone = job.requirements.len() == 1 && job.batch.is_none();
            require(rollout.service.is_none() || is_alone, || format!("service {id} has other work"))?;
        }
    }
    Ok(())
}
