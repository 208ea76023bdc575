//! The invariant that no entry of the state's extension outlives its entity.

use std::collections::BTreeSet;

use super::{Checked, Finding, require};
use crate::domain::{FilesId, Health, limits};

pub(super) fn details_end_with_their_subjects(state: &Checked<'_>) -> Finding {
    for (id, details) in state.each(&state.extension.jobs) {
        require(state.jobs.contains_key(id), || format!("job {id} has left its details"))?;
        let mut texts = details.images.iter().flat_map(|(image, digest)| [image, digest]);
        let is_bounded = texts.all(|text| text.len() <= limits::IMAGE_BYTES_MAX);
        require(is_bounded, || format!("job {id} has too long a digest or image"))?;
    }
    for (id, health) in state.each(&state.extension.machines) {
        let is_listed = health
            .quarantined_until
            .is_none_or(|until| state.extension.quarantines.contains(&(until, id.clone())));
        require(state.task_managers.contains_key(id) && is_listed, || format!("{id} has left its health"))?;
    }
    for (id, _) in state.each(&state.extension.launchers) {
        require(state.task_managers.contains_key(id), || format!("{id} has left its launchers"))?;
    }
    for (name, _) in state.each(&state.extension.pool_launchers) {
        require(state.pools().all().contains_key(name), || format!("pool {name} has left its launchers"))?;
    }
    let mut shared = BTreeSet::<&FilesId>::new();
    for (_, job) in state.each(&state.jobs) {
        shared.extend(job.uploads.iter().filter(|(_, upload)| upload.is_shared()).map(|(files, _)| files));
    }
    require(state.extension.inputs.keys().eq(shared), || {
        "the input files differ from the uploads".to_owned()
    })?;
    for (until, id) in state.each(state.extension.quarantines.iter()) {
        let is_current =
            state.machine_health(id).is_some_and(|health| health.quarantined_until == Some(*until));
        require(is_current, || format!("{id} has left its quarantine"))?;
    }
    for (id, known) in state.each(&state.task_managers) {
        let takes_no_work = state.machine_health(id).is_some_and(|health| health.takes_no_work());
        require(takes_no_work == (known.status.health == Health::UNHEALTHY), || {
            format!("the health of {id} differs from its cause")
        })?;
    }
    require(state.store().record().is_none_or(|record| record.is_valid()), || {
        "the store has no valid place".to_owned()
    })?;
    require(state.extension.last_backup_at <= Some(state.now()), || {
        "the last backup is in the future".to_owned()
    })
}
