//! Undeclared files give way to other uploads: a full store removes them job by job, the oldest first.

use slotkeeper_api::cluster::store::{Pack, UNDECLARED};

use super::accounts::Payer;
use super::{OpenStore, ServiceError, chunk_key, unavailable};

/// Whose files can give an upload room.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Among {
    AllQueues,
    OwnQueue,
}

impl OpenStore {
    /// The bytes that an upload could displace.
    pub(super) fn undeclared_bytes(&self) -> u64 {
        let accounts = self.accounts();
        accounts
            .jobs
            .iter()
            .filter(|(prefix, _)| prefix.ends_with(UNDECLARED))
            .map(|(_, job)| job.bytes)
            .sum()
    }

    /// Charges `bytes` to the payer, after it has removed undeclared files that are in the way.
    pub(super) async fn charge_or_evict(&self, payer: &Payer, bytes: u64) -> Result<(), ServiceError> {
        loop {
            let Err(refusal) = self.charge(payer, bytes) else { return Ok(()) };
            let is_full = self.accounts().total().saturating_add(bytes) > self.service.size_bytes;
            if !self.evict_oldest(payer, if is_full { Among::AllQueues } else { Among::OwnQueue }).await? {
                return Err(refusal);
            }
        }
    }

    /// Returns whether there was anything to remove.
    pub(super) async fn evict_oldest(&self, payer: &Payer, among: Among) -> Result<bool, ServiceError> {
        let _one_at_a_time = self.session.eviction.lock().await;
        let oldest = {
            let accounts = self.accounts();
            let candidates = accounts.jobs.iter().filter(|(prefix, job)| {
                prefix.ends_with(UNDECLARED)
                    && payer.job.as_ref() != Some(prefix)
                    && (among == Among::AllQueues || job.queue.as_ref() == Some(&payer.queue))
            });
            candidates.min_by_key(|(_, job)| job.written_ms).map(|(prefix, _)| prefix.clone())
        };

        match oldest {
            Some(prefix) if !self.service.has_other_cluster(self.host.as_ref()) => {
                self.remove_job(&prefix).await.map(|()| true)
            }
            _ => Ok(false),
        }
    }

    /// Removes a new pack whose chunks were evicted during its upload. The agent then uploads it again.
    pub(super) async fn withdraw_if_evicted(
        &self,
        prefix: &str,
        key: String,
        pack: &Pack,
    ) -> Result<(), ServiceError> {
        // A later eviction finds the pack, and removes it with its chunks.
        drop(self.session.eviction.lock().await);

        for (id, _) in &pack.chunks {
            if self.size_of(&chunk_key(prefix, *id)).await?.is_none() {
                self.remove(&[key]).await?;
                return Err(unavailable("it has removed the files to make room"));
            }
        }
        Ok(())
    }
}
