//! Applies the extended commands.

use std::sync::Arc;

use super::Transaction;
use super::shape::{cut_reason, invalid};
use crate::domain::{
    Command, ExtendedCommand, FeatureLevel, JobDetails, JobDetailsPatch, JobWrite, Rejection, Reply, limits,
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
            ExtendedCommand::RegisterUnhealthy {
                command: command @ Command::RegisterTaskManager { .. },
                problem,
            } => {
                self.details.problem = Some(cut_reason(problem));
                self.execute(command)
            }
            ExtendedCommand::RegisterUnhealthy { .. } => {
                Err(invalid("command", "only a registration has a problem"))
            }
            ExtendedCommand::Report { command, ends } => self.report_with_ends(command, ends),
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
        }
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
