//! The `Hooks` trait: callbacks that start and stop the real work in a slot.
//!
//! - A hook is called once per start and once per stop, never concurrently for one slot.
//! - A stop is called only after the start of the same work has finished or its future was dropped.

use async_trait::async_trait;

use crate::work::{StopReason, Work};

/// Why a hook did not do its part; the text goes to the cluster (cut after 256 bytes) and to the log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct HookFailure(pub String);

/// Starts and stops the work of slots.
#[async_trait]
pub trait Hooks: Send + Sync {
    /// Starts `work`; the slot counts as running once this returns `Ok`. Dropping the future cancels the
    /// start.
    ///
    /// # Errors
    /// If the work could not be started; the allocation is reported as failed and `stop` is called to clear
    /// away.
    async fn start(&self, work: &Work) -> Result<(), HookFailure>;

    /// Stops `work`; its slot is clean once this returns `Ok`. After a failure it is called again, after a
    /// pause.
    ///
    /// # Errors
    /// If the work may still run; the slot takes nothing new then.
    async fn stop(&self, work: &Work, reason: StopReason) -> Result<(), HookFailure>;

    /// Whether there is never anything to stop, so that a slot outlives the lease.
    fn runs_nothing(&self) -> bool {
        false
    }
}

/// A TaskManager whose slots run nothing: everything is confirmed at once.
#[derive(Debug, Clone, Copy, Default)]
pub struct NoHooks;

#[async_trait]
impl Hooks for NoHooks {
    async fn start(&self, _work: &Work) -> Result<(), HookFailure> {
        Ok(())
    }

    async fn stop(&self, _work: &Work, _reason: StopReason) -> Result<(), HookFailure> {
        Ok(())
    }

    fn runs_nothing(&self) -> bool {
        true
    }
}
