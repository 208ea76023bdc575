//! Delays or fails the system calls with which a running server writes to its disk.

use std::path::{Path, PathBuf};

use crate::strace::Strace;

pub const SYNCS: &str = "fsync,fdatasync";
/// How much longer a sync takes when all disks are slow.
pub const SLOW_SYNC_MS: u64 = 300;

/// The fault ends on drop.
pub struct FaultyDisk {
    tracer: Strace,
    trace: PathBuf,
}

impl FaultyDisk {
    /// Delays every sync. The trace goes into `folder`.
    pub fn slow(pid: u32, folder: &Path, delay_ms: u64) -> Result<Self, String> {
        // In microseconds.
        Self::inject(pid, folder, SYNCS, &format!("delay_enter={delay_ms}000"))
    }

    /// Fails these calls with `error`.
    pub fn broken(pid: u32, folder: &Path, calls: &str, error: &str) -> Result<Self, String> {
        Self::inject(pid, folder, calls, &format!("error={error}"))
    }

    fn inject(pid: u32, folder: &Path, calls: &str, what: &str) -> Result<Self, String> {
        let trace = folder.join(format!("disk-of-{pid}.trace"));
        let (traced, injected) = (format!("trace={calls}"), format!("inject={calls}:{what}"));
        let options = ["-o", &trace.to_string_lossy(), "-e", &traced, "-e", &injected];
        Ok(Self { tracer: Strace::attach(&[pid], &options, folder)?, trace })
    }

    /// How many calls have been delayed or failed so far.
    pub fn affected_calls(&self) -> usize {
        count_affected(&self.trace)
    }

    /// Ends the fault once the trace is complete. Returns how many calls it affected.
    pub fn detach(self) -> Result<usize, String> {
        self.tracer.detach()?;
        Ok(count_affected(&self.trace))
    }

    /// Like `detach`, for a server that is exiting, which a gentle detach could wait for.
    pub fn kill_tracer(self) -> usize {
        drop(self.tracer);
        count_affected(&self.trace)
    }
}

fn count_affected(trace: &Path) -> usize {
    let trace = std::fs::read_to_string(trace).unwrap_or_default();
    trace.matches("(DELAYED)").count() + trace.matches("(INJECTED)").count()
}
