//! Applies the extended commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Transaction;
use super::shape::{check_length, cut_reason, invalid};
use crate::domain::{
    AllocationId, Command, ExtendedCommand, FeatureLevel, JobDetails, JobDetailsPatch, JobId, JobWrite,
    LauncherRule, Rejection, Reply, TaskManagerId, limits,
};

/// Refuses a text that is not the name of a job.
pub(crate) fn check_job_name(name: &str) -> Result<(), Rejection> {
    let max = limits::JOB_NAME_BYTES_MAX;
    if name.trim().is_empty() {
        Err(invalid("name", "a job's name must not be blank"))
    } else if name.len() > max {
        Err(invalid("name", &format!("a job's name has at most {max} bytes, this one has {}", name.len())))
    } else if name.chars().any(disturbs_a_line) {
        Err(invalid("name", "a job's name has no line break, tab or other control character"))
    } else {
        Ok(())
    }
}

/// Whether a character breaks a line of a table, or reverses the text after it.
fn disturbs_a_line(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl Transaction<'_> {
    pub(super) fn execute_extended(&mut self, command: &ExtendedCommand) -> Result<Reply, Rejection> {
        // The leader refuses this earlier. A snapshot of a lower level could not hold the result.
        let current = self.state.feature_level();
        if current < FeatureLevel::FOUR {
            return Err(Rejection::UpgradeNotFinalized { needed: FeatureLevel::FOUR, current });
        }
        match command {
            ExtendedCommand::WriteJob { command, details } => self.write_job_with_details(command, details),
            ExtendedCommand::Register { command, problem, launchers } => {
                check_length("launcher_rules", launchers.len(), limits::LAUNCHERS_MAX)?;
                let bytes = launchers.values().map(LauncherRule::bytes).sum();
                check_length("launcher_rules", bytes, limits::LAUNCHER_RULES_BYTES_MAX)?;
                self.details.problem = problem.as_ref().map(cut_reason);
                self.details.launchers = (!launchers.is_empty()).then(|| Arc::clone(launchers));
                self.execute(command)
            }
            ExtendedCommand::SubmitBatch { command, options } => {
                self.details.options = Some(Arc::clone(options));
                self.execute(command)
            }
            ExtendedCommand::ControlBatch { job, control } => self.control_batch(job, *control),
            ExtendedCommand::NextJobNumber => Ok(Reply::NodeId(self.next_job_number())),
            ExtendedCommand::Report { command, ends } => self.report_with_ends(command, ends),
            ExtendedCommand::PinImage { allocation, digest } => self.pin_image(*allocation, digest),
            ExtendedCommand::Credential(command) => self.credential_command(command),
            ExtendedCommand::ChangeSettings { command, usage_half_life_ms } => {
                self.change_settings_with(command, *usage_half_life_ms)
            }
        }
    }

    /// The first digest wins, so that all ranks and retries run the same image.
    fn pin_image(&mut self, id: AllocationId, digest: &Arc<str>) -> Result<Reply, Rejection> {
        check_length("digest", digest.len(), limits::IMAGE_BYTES_MAX)?;
        let allocations = &self.state.allocations;
        let allocation = allocations.get(&id).ok_or(Rejection::UnknownAllocation(id))?;
        let image = allocation.image().ok_or_else(|| invalid("digest", "the allocation has no image"))?;
        check_length("image", image.len(), limits::IMAGE_BYTES_MAX)?;
        let mut details = self.state.job_details(&allocation.job);
        details.images.entry(image.into()).or_insert_with(|| Arc::clone(digest));
        if details.images.len() > limits::UNUSED_IMAGES_MAX {
            let held =
                self.state.jobs.get(&allocation.job).into_iter().flat_map(|job| job.allocations.iter());
            let used: BTreeSet<_> = held.filter_map(|id| allocations.get(id)?.image()).collect();
            details.images.retain(|image, _| used.contains(&**image));
        }
        self.state.extension.jobs.insert(allocation.job.clone(), Arc::new(details));
        Ok(Reply::Confirmed { active: 0, failed: 0, unknown: 0 })
    }

    fn next_job_number(&mut self) -> u64 {
        loop {
            self.state.extension.last_job_number += 1;
            let number = self.state.extension.last_job_number;
            if JobId::new(&number.to_string()).is_ok_and(|id| !self.state.jobs.contains_key(&id)) {
                return number;
            }
        }
    }

    /// Stores the rules of the registration, also for the pool of a worker.
    pub(super) fn note_registered_launchers(&mut self, id: &TaskManagerId) {
        let pool = self.state.pools().workers().get(id).map(|worker| worker.pool.clone());
        let extension = &mut self.state.extension;
        match &self.details.launchers {
            Some(rules) => {
                extension.launchers.insert(id.clone(), Arc::clone(rules));
                pool.into_iter()
                    .for_each(|pool| drop(extension.pool_launchers.insert(pool, Arc::clone(rules))));
            }
            None => {
                extension.launchers.remove(id);
                pool.into_iter().for_each(|pool| drop(extension.pool_launchers.remove(&pool)));
            }
        }
    }

    fn write_job_with_details(
        &mut self,
        command: &Command,
        patch: &JobDetailsPatch,
    ) -> Result<Reply, Rejection> {
        let (Command::PutJob { id, .. } | Command::WriteJob { id, write: JobWrite::Patch(_), .. }) = command
        else {
            return Err(invalid("command", "only a put or a patch changes the details of a job"));
        };
        if let Some(Some(name)) = &patch.name {
            check_job_name(name)?;
        }
        let reply = self.execute(command)?;
        let mut details = self.state.job_details(id);
        if matches!(reply, Reply::JobPut { created: true, .. }) {
            details.owner.clone_from(&patch.owner);
            details.is_owned_by_user = patch.is_owned_by_user;
        }
        details.has_private_env |= patch.hides_env;
        if let Some(name) = &patch.name {
            details.name.clone_from(name);
        }
        if details == JobDetails::default() {
            self.state.extension.jobs.remove(id);
        } else {
            self.state.extension.jobs.insert(id.clone(), Arc::new(details));
        }
        Ok(reply)
    }
}
