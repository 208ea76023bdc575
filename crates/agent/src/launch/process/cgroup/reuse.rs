//! Resets the cgroup of a short task for the next task of its job.
//!
//! Creating and removing a cgroup is a tenth of such a task's cost. The next task must still get its own
//! figures, so the kernel has to reset the memory peak. In cgroups v2 that needs Linux 6.12.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use super::{Cgroup, subtree};

/// The most memory of earlier tasks, such as their file cache, that may count towards the next one's peak.
const LEFT_BYTES_MAX: u64 = 1 << 20;
/// Longer tasks gain nothing.
const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// The memory peak since a reset. In v2 only the descriptor that has reset it shows that.
pub(in crate::launch) struct Peak(pub(super) File);

impl Peak {
    /// Lowers the peak to the present use.
    pub(in crate::launch) fn reset(&self) -> io::Result<()> {
        self.0.write_all_at(b"0", 0)
    }

    pub(in crate::launch) fn bytes(&self) -> Option<u64> {
        let mut text = [0; 24];
        let length = self.0.read_at(&mut text, 0).ok()?;
        str::from_utf8(&text[..length]).ok()?.trim().parse().ok()
    }
}

impl Cgroup {
    /// With the file cache. In v2 it needs Linux 5.19.
    pub(in crate::launch) fn open_peak(&self) -> Option<Peak> {
        let writable = File::options().read(true).write(true).open(self.peak_file());
        writable.or_else(|_| File::open(self.peak_file())).ok().map(Peak)
    }

    /// Takes a cgroup without processes and without a kill for lack of memory, whose last task has used
    /// `cpu_time`. Returns it for the next task, or `None` if it is unfit.
    pub(in crate::launch) fn reset(&self, cpu_time: Duration, peak: &Peak) -> Option<Self> {
        let earlier_cpu_time = self.earlier_cpu_time + cpu_time;
        if earlier_cpu_time > CPU_TIME_MAX || subtree(&self.memory).len() > 1 {
            return None;
        }

        peak.reset().ok()?;
        (peak.bytes()? <= LEFT_BYTES_MAX).then(|| Self { earlier_cpu_time, ..self.clone() })
    }
}
