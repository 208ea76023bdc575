//! What a tenant gets in place of a name from a queue that it may not see.
//!
//! The ids are valid names, so that every client can read them.

use crate::ids::JobId;

/// In place of the id of a job in another queue.
pub const JOB: &str = "a-job-of-another-queue";
/// In place of the id of a job whose queue the cluster no longer knows.
pub const FORGOTTEN_JOB: &str = "another-job";
/// In place of the name of a queue.
pub const QUEUE: &str = "another-queue";
/// In place of the name of a stage.
pub const STAGE: &str = "a stage of another queue";

/// Whether `id` stands for a job that the caller may not see.
pub fn is_job(id: &JobId) -> bool {
    [JOB, FORGOTTEN_JOB].contains(&id.as_str())
}

/// A job in a sentence, as in "job 7" or "a job of another queue".
pub fn job_text(id: &JobId) -> String {
    if is_job(id) { id.as_str().replace('-', " ") } else { format!("job {id}") }
}

/// Jobs as a list for people.
pub fn job_list(ids: &[JobId]) -> String {
    let names = ids.iter().map(|id| if is_job(id) { format!("({})", job_text(id)) } else { id.to_string() });
    names.collect::<Vec<_>>().join(if ids.iter().any(is_job) { ", " } else { " " })
}
