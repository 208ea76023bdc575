//! CPU time counters from the kernel (`proc_stat(5)`, `proc_pid_stat(5)`), where available.

use crate::procfs;

/// Times of all processors together, in ticks of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcessorTimes {
    /// Total time, idle or busy.
    pub all: u64,
    /// Time spent running any process.
    pub busy: u64,
    /// Time spent running this process.
    pub own: u64,
}

impl ProcessorTimes {
    /// Since the machine was booted; nothing where the system does not tell.
    pub fn now() -> Option<Self> {
        let machine = procfs::kernel_stats()?.total;
        let process = procfs::stat("self").ok()?;

        let busy = machine.user + machine.nice + machine.system + machine.irq? + machine.softirq?;
        Some(Self { all: busy + machine.idle + machine.iowait?, busy, own: process.utime + process.stime })
    }

    /// What was added since `earlier`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self {
            all: self.all.saturating_sub(earlier.all),
            busy: self.busy.saturating_sub(earlier.busy),
            own: self.own.saturating_sub(earlier.own),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn this_system_tells_them() {
        assert!(ProcessorTimes::now().is_some_and(|times| times.all > 0 && times.all >= times.busy));
    }
}
