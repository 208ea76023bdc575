//! The record of a job's steps. The first node keeps it in a file, which becomes the termination message of
//! its attempt. The cluster stores that text, so a member keeps its name and its meaning.

use serde::{Deserialize, Serialize};
use slotkeeper_api::workload::attempts::TERMINATION_MESSAGE_BYTES_MAX;

use crate::protocol::Status;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StepRecord {
    pub id: u32,
    pub name: String,
    pub hosts: String,
    pub tasks: u32,
    pub cpus: u32,
    /// Seconds since 1970.
    pub start: u64,
    /// The seconds that it ran, and its status.
    pub end: Option<(u64, Status)>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Steps {
    pub records: Vec<StepRecord>,
    /// The steps for which the record had no room.
    pub omitted: u32,
    /// Of all ended steps, also the omitted ones.
    pub worst: Option<Status>,
}

impl Steps {
    pub(super) fn end(&mut self, id: u32, status: Status, now: u64) {
        if let Some(record) = self.records.iter_mut().find(|record| record.id == id) {
            record.end = Some((now.saturating_sub(record.start), status));
        }

        // Slurm compares wait statuses, in which an exit code outweighs a signal.
        self.worst = self.worst.into_iter().chain([status]).max_by_key(|status| status.code_and_signal());
    }

    /// Omits steps until the text fits: first the oldest that have succeeded, and then the newest.
    pub(super) fn bounded_text(&mut self) -> String {
        loop {
            let text = serde_json::to_string(self).expect("it is plain data");
            if text.len() <= TERMINATION_MESSAGE_BYTES_MAX {
                return text;
            }

            let succeeded = self.records.iter().position(|own| matches!(own.end, Some((_, Status::SUCCESS))));
            self.records.remove(succeeded.unwrap_or(self.records.len() - 1));
            self.omitted += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_step_outlasts_many_that_succeed() {
        let mut steps = Steps::default();
        for id in 0..300 {
            steps.records.push(StepRecord { id, ..StepRecord::default() });
            steps.end(id, Status::Code(if id == 5 { 3 } else { 0 }), 0);
            assert!(steps.bounded_text().len() <= TERMINATION_MESSAGE_BYTES_MAX);
        }

        assert_eq!((steps.records[0].id, steps.worst), (5, Some(Status::Code(3))));
        assert_eq!(steps.omitted as usize + steps.records.len(), 300);
    }
}
