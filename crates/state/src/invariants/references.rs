//! The invariant that the tables beside jobs and TaskManagers agree with them.

use std::collections::BTreeSet;

use super::{Checked, Finding, require};
use crate::{FilesId, Health, MachineHealth, limits};

pub(super) fn tables_agree_with_their_entities(state: &Checked<'_>) -> Finding {
    let mut shared = BTreeSet::<&FilesId>::new();
    for (id, job) in state.each(&state.jobs) {
        let mut texts = job.images.iter().flat_map(|(image, digest)| [image, digest]);
        let is_bounded = texts.all(|text| text.len() <= limits::IMAGE_BYTES_MAX);
        require(is_bounded, || format!("job {id} has too long a digest or image"))?;
        shared.extend(job.uploads.iter().filter(|(_, upload)| upload.is_shared()).map(|(files, _)| files));
    }
    require(state.inputs.keys().eq(shared), || "the input files differ from the uploads".to_owned())?;

    for (until, id) in state.each(state.quarantines.iter()) {
        let is_current =
            state.machine_health(id).is_some_and(|health| health.quarantined_until == Some(*until));
        require(is_current, || format!("{id} has left its quarantine"))?;
    }
    for (id, known) in state.each(&state.task_managers) {
        let health = known.machine_health.as_deref();
        let until = health.and_then(|health| health.quarantined_until);
        let is_listed = until.is_none_or(|until| state.quarantines.contains(&(until, id.clone())));
        require(is_listed, || format!("the quarantine of {id} is not listed"))?;

        let takes_no_work = health.is_some_and(MachineHealth::takes_no_work);
        require(takes_no_work == (known.status.health == Health::UNHEALTHY), || {
            format!("the health of {id} differs from its cause")
        })?;
    }

    require(state.store().record().is_none_or(|record| record.is_valid()), || {
        "the store has no valid place".to_owned()
    })?;
    require(state.last_backup_at <= Some(state.now()), || "the last backup is in the future".to_owned())
}
