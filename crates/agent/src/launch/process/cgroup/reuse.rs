//! Passes the cgroup of a short task on to the next task of its job.
//!
//! Creating and removing a cgroup is a tenth of such a task's cost. The next task must still get its own
//! figures, so the kernel has to reset the memory peak. In cgroups v2 that needs Linux 6.12.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use slotkeeper_base::sync::locked;

use super::{Cgroup, subtree};

/// The most memory of earlier tasks, such as their file cache, that may count towards the next one's peak.
const LEFT_BYTES_MAX: u64 = 1 << 20;
/// Longer tasks gain nothing.
const CPU_TIME_MAX: Duration = Duration::from_secs(1);

/// The memory peak since a reset. In v2 only the descriptor that has reset it shows that.
pub(in crate::launch) struct Peak(File);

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

/// Empty cgroups, each for the tasks with an equal key. Clones share them.
#[derive(Clone, Default)]
pub(in crate::launch) struct IdleCgroups(Arc<Mutex<Vec<Idle>>>);

struct Idle {
    key: String,
    cgroup: Cgroup,
    peak: Peak,
    since: Instant,
}

impl IdleCgroups {
    pub(in crate::launch) fn take(&self, key: &str) -> Option<(Cgroup, Peak)> {
        let mut all = locked(&self.0);
        let position = all.iter().rposition(|idle| idle.key == key)?;
        let Idle { cgroup, peak, .. } = all.remove(position);
        Some((cgroup, peak))
    }

    /// Takes a cgroup without processes and without a kill for lack of memory. Returns false if it is unfit.
    pub(in crate::launch) fn keep(&self, key: &str, cgroup: &Cgroup) -> bool {
        let Some((cgroup, peak)) = cgroup.reset() else { return false };
        locked(&self.0).push(Idle { key: key.to_owned(), cgroup, peak, since: Instant::now() });
        true
    }

    /// Returns those that have waited for `age`, which the caller must remove.
    pub(in crate::launch) fn take_older_than(&self, age: Duration) -> Vec<Cgroup> {
        locked(&self.0).extract_if(.., |idle| idle.since.elapsed() >= age).map(|idle| idle.cgroup).collect()
    }
}

impl Cgroup {
    /// The files for entering a cgroup that exists, and that denies no device.
    pub(in crate::launch) fn reopen(&self) -> io::Result<Vec<File>> {
        self.directories().map(|dir| self.open_entry(dir)).collect()
    }

    /// With the file cache. In v2 it needs Linux 5.19.
    pub(in crate::launch) fn open_peak(&self) -> Option<Peak> {
        let writable = File::options().read(true).write(true).open(self.peak_file());
        writable.or_else(|_| File::open(self.peak_file())).ok().map(Peak)
    }

    fn reset(&self) -> Option<(Self, Peak)> {
        let earlier_cpu_time = self.earlier_cpu_time + self.cpu_time()?;
        if earlier_cpu_time > CPU_TIME_MAX || subtree(&self.memory).len() > 1 {
            return None;
        }

        let peak = self.open_peak()?;
        peak.reset().ok()?;
        (peak.bytes()? <= LEFT_BYTES_MAX).then(|| (Self { earlier_cpu_time, ..self.clone() }, peak))
    }
}
