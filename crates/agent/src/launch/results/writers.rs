//! Tells whether the processes that a task has left behind were killed while they wrote a result.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::time::{Duration, SystemTime};

use rustix::process::Pid;

use crate::launch::user::{User, as_user};

/// What such processes were doing just before they were killed.
pub(in crate::launch) struct Writers {
    /// The devices and inodes of the files that they had open for writing.
    open_files: BTreeSet<(u64, u64)>,
    /// From this time on, only they can have changed a file.
    alone_since: SystemTime,
}

impl Writers {
    /// `processes` have outlived the task's first process for at least `alone_for`. Blocks.
    pub(in crate::launch) fn find(processes: &[Pid], user: Option<&User>, alone_for: Duration) -> Self {
        let list = || {
            let folders = processes.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")));
            // The permissions of such a link show how the file was opened.
            let is_for_writing =
                |link: &fs::DirEntry| link.metadata().is_ok_and(|link| link.mode() & 0o200 != 0);
            let files =
                folders.flatten().flatten().filter(is_for_writing).flat_map(|link| link.path().metadata());
            Ok(files.map(|file| (file.dev(), file.ino())).collect())
        };
        let alone_since = SystemTime::now() - alone_for;
        Self { open_files: as_user(user, list).unwrap_or_default(), alone_since }
    }

    /// A loop in a script opens the file again for each line, so a recent change counts too.
    pub(super) fn were_writing(&self, file: &Metadata) -> bool {
        self.open_files.contains(&(file.dev(), file.ino()))
            || file.modified().is_ok_and(|at| (self.alone_since..SystemTime::now()).contains(&at))
    }
}
