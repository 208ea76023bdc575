//! Removes the cgroups and the temporary folders that a killed supervisor had kept for later tasks.
//!
//! Their names begin with the supervisor's id. While it lives, it locks a file of that name.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use uuid::Uuid;

use crate::launch::plan::temp_dir::TempDir;
use crate::launch::process::cgroup;

pub(super) struct SupervisorLock {
    pub(super) id: u32,
    path: PathBuf,
    /// `None` on a full disk, which must not keep work from starting.
    _file: Option<File>,
}

impl SupervisorLock {
    /// First removes what the supervisors of unlocked files have left. Blocks.
    pub(super) fn take(folder: &Path, cgroups: Option<&cgroup::Parent>) -> Self {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            if let Some(Ok(id)) = entry.file_name().to_str().map(str::parse)
                && File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok())
            {
                TempDir::remove_empty(id);
                cgroups.iter().for_each(|parent| parent.remove_empty_children(id));
                let _the_next_supervisor_tries_again = fs::remove_file(entry.path());
            }
        }

        let (id, ..) = Uuid::new_v4().as_fields();
        let path = folder.join(id.to_string());
        let file = File::create(&path).and_then(|file| file.lock().map(|()| file)).ok();
        Self { id, path, _file: file }
    }
}

impl Drop for SupervisorLock {
    fn drop(&mut self) {
        let _the_next_supervisor_removes_it = fs::remove_file(&self.path);
    }
}
