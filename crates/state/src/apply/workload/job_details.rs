//! Applies the commands for a job's number, owner, name and images.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::Transaction;
use crate::apply::shape::{check_length, invalid};
use crate::{AllocationId, JobDetailsPatch, JobId, Rejection, Reply, limits};

/// Refuses a text that is not the name of a job.
pub fn check_job_name(name: &str) -> Result<(), Rejection> {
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
    pub(crate) fn check_details(&self, id: &JobId, details: &JobDetailsPatch) -> Result<(), Rejection> {
        if let Some(Some(name)) = &details.name {
            check_job_name(name)?;
        }
        // The request may have been on its way when the user was disabled.
        if let (Some(owner), true) = (&details.owner, details.is_owned_by_user) {
            self.check_enabled(owner)?;
        }
        if details.must_be_new && self.state.jobs.contains_key(id) {
            return Err(invalid("job_id", "another job has just taken it"));
        }
        Ok(())
    }

    pub(crate) fn next_job_number(&mut self) -> u64 {
        loop {
            self.state.last_job_number += 1;
            let number = self.state.last_job_number;
            if JobId::new(&number.to_string())
                .is_ok_and(|id| !self.state.jobs.contains_key(&id) && !self.state.history().has(&id))
            {
                return number;
            }
        }
    }

    /// The first digest wins, so that all ranks and retries run the same image.
    pub(crate) fn pin_image(&mut self, id: AllocationId, digest: &Arc<str>) -> Result<Reply, Rejection> {
        check_length("digest", digest.len(), limits::IMAGE_BYTES_MAX)?;
        let allocations = &self.state.allocations;
        let allocation = allocations.get(&id).ok_or(Rejection::UnknownAllocation(id))?;
        let image = allocation.image().ok_or_else(|| invalid("digest", "the allocation has no image"))?;
        check_length("image", image.len(), limits::IMAGE_BYTES_MAX)?;

        let job = Arc::make_mut(self.state.jobs.get_mut(&allocation.job).expect("an allocation has a job"));
        job.images.entry(image.into()).or_insert_with(|| Arc::clone(digest));
        if job.images.len() > limits::UNUSED_IMAGES_MAX {
            let used: BTreeSet<_> =
                job.allocations.iter().filter_map(|id| allocations.get(id)?.image()).collect();
            job.images.retain(|image, _| used.contains(&**image));
        }
        // Stored answers and hashes have this reply.
        Ok(Reply::Confirmed { active: 0, failed: 0, unknown: 0 })
    }
}
