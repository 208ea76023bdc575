//! Freezes and thaws the processes of a cgroup. They get no signal and cannot undo that, but some system
//! calls, such as `recv` with a timeout, fail with EINTR.
//!
//! In v1 the freezer is a hierarchy of its own. Processes move into it only when they are frozen, so other
//! work pays nothing for it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

use super::{Cgroup, counter};

/// Frozen processes do not fork, so a second round usually finds none.
const ROUNDS_MAX: usize = 100;

impl Cgroup {
    /// Begins a freeze. Fails if the machine has no freezer that this process can use; v2 needs Linux 5.2.
    pub(in crate::launch) fn freeze(&self) -> io::Result<()> {
        if self.is_v2 {
            return write_existing(&self.memory.join("cgroup.freeze"), "1");
        }

        let dir = self.freezer.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        fs::create_dir_all(dir)?;
        write_existing(&dir.join("freezer.state"), "FROZEN")?;

        let mut moved = members_of_freezer(dir);
        for _ in 0..ROUNDS_MAX {
            let new: Vec<i32> = self.processes().into_iter().filter(|pid| moved.insert(*pid)).collect();
            if new.is_empty() {
                return Ok(());
            }
            for pid in new {
                match write_existing(&dir.join("cgroup.procs"), &pid.to_string()) {
                    Err(error) if error.raw_os_error() != Some(libc::ESRCH) => return Err(error),
                    _ => {}
                }
            }
        }
        Err(io::Error::other("its processes keep forking"))
    }

    /// Whether a freeze has taken effect on every thread.
    pub(in crate::launch) fn is_frozen(&self) -> bool {
        let Some(dir) = &self.freezer else {
            return counter(&self.memory.join("cgroup.events"), "frozen ") == Some(1);
        };

        // The state says nothing of a process that is yet to be moved.
        let moved = members_of_freezer(dir);
        self.processes().iter().all(|pid| moved.contains(pid))
            && fs::read_to_string(dir.join("freezer.state")).is_ok_and(|state| state.trim() == "FROZEN")
    }

    /// Does nothing to a cgroup that is not frozen.
    pub(in crate::launch) fn thaw(&self) {
        let _it_was_never_frozen = match &self.freezer {
            Some(dir) => write_existing(&dir.join("freezer.state"), "THAWED"),
            None => write_existing(&self.memory.join("cgroup.freeze"), "0"),
        };
    }
}

fn members_of_freezer(dir: &Path) -> BTreeSet<i32> {
    fs::read_to_string(dir.join("cgroup.procs")).unwrap_or_default().lines().flat_map(str::parse).collect()
}

fn write_existing(file: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).open(file)?.write_all(text.as_bytes())
}
