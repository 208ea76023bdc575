//! Finds and kills the processes of an allocation without the help of their supervisor.

use std::io;

use super::cgroup::Cgroup;
use super::tree::Tree;
use crate::launch::journal::Processes;
use crate::launch::plan::temp_dir::TempDir;
use crate::launch::shared_folder::unmount::unmount;
use crate::launch::work_dir::{AllocationDir, boot_id};

impl AllocationDir {
    /// Kills the processes that a dead supervisor has left, and returns how many there were.
    ///
    /// # Errors
    /// Some survive, or a later release has written the record.
    pub(in crate::launch) fn kill_abandoned(&self) -> io::Result<usize> {
        let record = self.record()?;
        if !record.may_have_processes {
            return Ok(0);
        }

        // Without a usable record the marker variable still finds the processes.
        let temp_dir = record.processes.temp_dir.clone();
        let is_of_this_boot = |found: &Processes| found.boot_id.is_none() || found.boot_id == boot_id();
        let Processes { leader, cgroup, .. } =
            Some(record.processes).filter(is_of_this_boot).unwrap_or_default();
        let mut tree = Tree::left_behind(leader, &self.0, cgroup.clone());
        let count = tree.members().len();
        tree.kill().map_err(|left| {
            io::Error::other(format!("{left} processes of `{}` survive SIGKILL", self.0.display()))
        })?;

        // None of these keeps other work from starting if it fails.
        let _ = unmount(self, &[]);
        let _ = temp_dir.iter().try_for_each(TempDir::remove);
        let _ = cgroup.iter().try_for_each(Cgroup::remove);
        let _ = self.mark_killed();
        Ok(count)
    }

    /// The processes of a running allocation.
    pub(in crate::launch) fn tree(&self) -> io::Result<Tree> {
        let record = self.record()?;
        // After the end, another task may have the cgroup.
        let processes = if record.may_have_processes { record.processes } else { Processes::default() };
        Ok(Tree::left_behind(processes.leader, &self.0, processes.cgroup))
    }
}
