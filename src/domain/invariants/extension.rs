//! The invariants of the state's extension.

use std::collections::BTreeSet;

use super::{Checked, Finding, require};
use crate::domain::extension::attempts::ATTEMPT_RECORDS_MAX;
use crate::domain::extension::credentials::{INVITATIONS_MAX, MACHINE_TOKENS_MAX};
use crate::domain::extension::usage::DAY_ROWS_MAX;
use crate::domain::token::Access;
use crate::domain::{
    AttemptCause, AttemptOutcome, BatchPhase, FeatureLevel, FilesId, Health, Invitee, ProcessExit, Usage,
    limits,
};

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
    Ok(())
}

pub(super) fn records_agree_with_their_batches(state: &Checked<'_>) -> Finding {
    let history = &state.extension.attempts;
    let mut count = 0;
    for (id, own) in state.each(&history.by_job) {
        let batch = state.jobs.get(id).and_then(|job| job.batch.as_ref());
        let batch = batch.ok_or_else(|| format!("job {id} has left its attempts"))?;
        count += u64::try_from(own.records.len()).unwrap_or(u64::MAX);
        let oldest = own.records.keys().next();
        require(oldest.is_none_or(|number| history.oldest.contains(&(*number, id.clone()))), || {
            format!("the oldest attempt of job {id} is not listed")
        })?;
        for record in
            state.each(own.records.values()).filter(|record| record.outcome == AttemptOutcome::Succeeded)
        {
            let is_own_exit = (record.cause, record.exit) == (AttemptCause::Exited, ProcessExit::Code(0));
            // A member of a gang waits for the others.
            let is_done = batch.is_gang() || batch.phase_of(record.task) == BatchPhase::Succeeded;
            require(is_own_exit && is_done, || {
                format!("task {} of job {id} has a false success", record.task)
            })?;
        }
    }
    require(count == history.count && count <= ATTEMPT_RECORDS_MAX, || {
        format!("{count} attempts are miscounted")
    })
}

pub(super) fn credentials_agree_with_their_tokens(state: &Checked<'_>) -> Finding {
    let credentials = &state.extension.credentials;
    let tokens = state.tokens().all();
    for (id, _) in state.each(&credentials.users) {
        require(tokens.contains_key(id), || format!("token {id} has left its user"))?;
    }
    for (id, worker) in state.each(&credentials.workers) {
        let is_own =
            |token| tokens.get(token).is_some_and(|token| token.access == Access::Worker(id.clone()));
        let has_tokens = (1..=MACHINE_TOKENS_MAX).contains(&worker.tokens.len());
        require(has_tokens && worker.tokens.iter().all(is_own), || {
            format!("the key of {id} has outlived a token")
        })?;
    }
    for (id, invitation) in state.each(&credentials.invitations) {
        let is_reused = invitation.uses > 1 && matches!(invitation.invitee, Invitee::Person { .. });
        require(!is_reused, || format!("invitation {id} has let two people in"))?;
    }
    require(credentials.invitations.len() <= INVITATIONS_MAX, || "there are too many invitations".to_owned())
}

pub(super) fn accounts_are_the_charges(state: &Checked<'_>) -> Finding {
    let ledger = &state.extension.usage;
    let mut charges =
        if state.feature_level() >= FeatureLevel::FOUR { state.charges() } else { Default::default() };
    for (payer, account) in state.each(&ledger.accounts) {
        let charge: Usage = charges.remove(payer).unwrap_or_default();
        require(account.used == charge, || {
            format!("{payer:?} pays for {:?} and holds {charge:?}", account.used)
        })?;
    }
    require(charges.is_empty(), || format!("these have no account: {:?}", charges.keys()))?;
    require(ledger.days.rows.len() <= DAY_ROWS_MAX, || "the record of use has too many rows".to_owned())
}
