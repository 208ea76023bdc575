//! The files of the history that are missing or damaged. Each server notes those that it could not read, and
//! the leader also looks for missing ones in every sweep.

use std::collections::BTreeSet;

use slotkeeper_api::cluster::store::{LostFile, lost_file};
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::sync::locked;

use super::{LOG_TARGET, OpenStore, ServiceError, StoreService};

pub const KEY_BYTES_MAX: usize = 256;

fn describe(file: &LostFile) -> String {
    let LostFile { key, jobs, first_ended_at, last_ended_at, .. } = file;
    let jobs = if *jobs == 1 { "1 job".to_owned() } else { format!("{jobs} jobs") };
    format!("`{key}` is missing or damaged, with {jobs} that ended from {first_ended_at} to {last_ended_at}")
}

/// The answer to a question that needs the file. Clients tell it from an outage by `retryable`.
pub fn problem(file: &LostFile) -> Problem {
    let detail = format!("the history is incomplete: {}", describe(file));
    Problem { retryable: false, ..Problem::new(ProblemCode::StoreUnavailable, detail) }
}

/// The text of the alarm.
pub(super) fn summary(files: &[LostFile]) -> Option<String> {
    let oldest = describe(files.first()?);
    Some(format!(
        "{oldest}; lost files in all: {}; put them back, or run `slotkeeper store forget-lost`",
        files.len()
    ))
}

impl StoreService {
    pub(super) fn is_lost(&self, key: &str) -> bool {
        locked(&self.lost_keys).contains(key)
    }

    pub(super) fn set_lost(&self, key: &str, is_lost: bool) {
        if !is_lost {
            locked(&self.lost_keys).remove(key);
        } else if locked(&self.lost_keys).insert(key.to_owned()) {
            tracing::warn!(target: LOG_TARGET, alarm = "history_lost", key, "a file is missing or damaged");
        }
    }
}

impl OpenStore {
    /// The oldest first. A file whose jobs were all deleted or retried is no loss.
    pub(super) fn lost_files(&self) -> Vec<LostFile> {
        let keys = locked(&self.service.lost_keys).clone();
        if keys.is_empty() {
            return Vec::new();
        }

        let state = self.host.replica().read();
        let lost = state.history().segments.values().filter(|segment| keys.contains(&*segment.file.key));
        lost.map(|segment| lost_file(&state, segment)).filter(|file| file.jobs > 0).collect()
    }

    /// A read decides, because a file can be newer than the listing.
    pub(super) async fn look_for_lost_files(
        &self,
        needed: &BTreeSet<&str>,
        listed: &BTreeSet<String>,
    ) -> Result<(), ServiceError> {
        locked(&self.service.lost_keys).retain(|key| needed.contains(key.as_str()));
        for key in needed {
            if !listed.contains(*key) || self.service.is_lost(key) {
                self.service.read_segment_uncached(key).await?;
            }
        }
        Ok(())
    }

    /// The number of the segment of a file that is still lost; `None` if the cluster has forgotten it.
    pub async fn confirm_lost(&self, key: &str) -> Result<Option<u64>, ServiceError> {
        if key.len() > KEY_BYTES_MAX {
            return Err(ServiceError::invalid("keys", format!("a key has at most {KEY_BYTES_MAX} bytes")));
        }

        let segments = self.host.replica().read().history().segments.clone();
        let Some(segment) = segments.values().find(|segment| &*segment.file.key == key) else {
            return Ok(None);
        };

        match self.service.read_segment_uncached(key).await? {
            Some(_) => Err(ServiceError::invalid("keys", format!("`{key}` is intact, so its jobs stay"))),
            None => Ok(Some(segment.file.number)),
        }
    }
}
