//! Passes the cgroup, the `TMPDIR` and the directory of a short task on to the next task of its job.
//!
//! Creating and removing them would cost more than the task. Only a task with a cgroup passes anything on,
//! because only then is it certain that none of its processes is left. A folder must be as it was when it
//! was new, so no task sees what an earlier one has done.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::fs::Dir;
use slotkeeper_base::sync::locked;
use uuid::Uuid;

use crate::launch::plan::temp_dir::TempDir;
use crate::launch::process::cgroup::Cgroup;
use crate::launch::process::cgroup::reuse::Peak;
use crate::launch::work_dir::AllocationDir;

/// Each task adds to the journal of its directory, which the agent reads whole.
const DIRECTORY_USES_MAX: u32 = 64;
/// More than a new folder has.
const ENTRIES_MAX: usize = 16;
const ATTRIBUTE_NAMES_BYTES_MAX: usize = 256;

/// An open folder, with the state that it had when it was new.
pub(super) struct Folder {
    entries: Dir,
    first_state: Option<FolderState>,
}

#[derive(PartialEq, Eq)]
struct FolderState {
    inode: u64,
    mode: u32,
    owner: (u32, u32),
    entry_count: usize,
    modified: (i64, i64),
    /// The names of its extended attributes, such as an access control list.
    attributes: Option<Vec<u8>>,
}

impl Folder {
    pub(super) fn new(opened: File) -> io::Result<Self> {
        Ok(Self { entries: Dir::new(opened)?, first_state: None })
    }

    fn state(&mut self, path: &Path) -> Option<FolderState> {
        let found = path.symlink_metadata().ok()?;
        let mut names = [0; ATTRIBUTE_NAMES_BYTES_MAX];
        let attributes = match rustix::fs::flistxattr(self.entries.fd().ok()?, &mut names) {
            Err(rustix::io::Errno::NOTSUP) => None,
            length => Some(names[..length.ok()?].to_vec()),
        };

        self.entries.rewind();
        Some(FolderState {
            inode: found.ino(),
            mode: found.mode(),
            owner: (found.uid(), found.gid()),
            entry_count: self.entries.by_ref().take(ENTRIES_MAX).flatten().count(),
            modified: (found.mtime(), found.mtime_nsec()),
            attributes,
        })
    }

    pub(super) fn note_first_state(&mut self, path: &Path) {
        self.first_state = self.state(path);
    }

    pub(super) fn is_as_new(&mut self, path: &Path) -> bool {
        self.first_state.is_some() && self.state(path) == self.first_state
    }
}

/// The directory of an allocation, with its `work` and `scratch`.
pub(super) struct Directory {
    dir: AllocationDir,
    folders: [Folder; 3],
    uses: u32,
}

impl Directory {
    /// The folders must not belong to the work's user yet.
    pub(super) fn open(dir: &AllocationDir) -> io::Result<Self> {
        let open = |path: &Path| Folder::new(File::open(path)?);
        Ok(Self {
            dir: dir.clone(),
            folders: [open(&dir.0)?, open(&dir.work())?, open(&dir.scratch())?],
            uses: 1,
        })
    }

    fn with_paths(&mut self) -> impl Iterator<Item = (&mut Folder, PathBuf)> {
        self.folders.iter_mut().zip([self.dir.0.clone(), self.dir.work(), self.dir.scratch()])
    }

    pub(super) fn note_first_state(&mut self) {
        self.with_paths().for_each(|(folder, path)| folder.note_first_state(&path));
    }

    pub(super) fn is_as_new(&mut self) -> bool {
        self.with_paths().all(|(folder, path)| folder.is_as_new(&path))
    }

    /// Makes it the directory of another allocation. Removes it if that fails.
    pub(super) fn rename(self, dir: &AllocationDir) -> Option<Self> {
        if self.uses >= DIRECTORY_USES_MAX || fs::rename(&self.dir.0, &dir.0).is_err() {
            let _the_next_agent_removes_it = self.dir.remove();
            return None;
        }
        Some(Self { dir: dir.clone(), uses: self.uses + 1, ..self })
    }
}

/// The open files of a cgroup.
pub(super) struct CgroupFiles {
    /// A process enters the cgroup by writing to each.
    pub(super) entries: Arc<[File]>,
    pub(super) peak: Option<Peak>,
}

/// What one task takes over from earlier ones, or passes on.
#[derive(Default)]
pub(super) struct Parts {
    pub(super) cgroup: Option<(Cgroup, CgroupFiles)>,
    pub(super) temp_dir: Option<(TempDir, Folder)>,
    pub(super) directory: Option<Directory>,
}

impl Parts {
    pub(super) fn cgroup_entries(&self) -> Arc<[File]> {
        self.cgroup.as_ref().map(|(_, files)| Arc::clone(&files.entries)).unwrap_or_default()
    }

    pub(super) fn peak(&self) -> Option<&Peak> {
        self.cgroup.as_ref()?.1.peak.as_ref()
    }

    /// Closes the files that only a later task would need.
    pub(super) fn close_unshared(&mut self) {
        self.temp_dir = None;
        if let Some((_, files)) = &mut self.cgroup {
            files.entries = Arc::default();
        }
    }

    /// Blocks.
    pub(super) fn remove(self) {
        // They are empty, and do no harm if they stay.
        let _ = self.cgroup.map(|(cgroup, _)| cgroup.remove());
        let _ = self.temp_dir.map(|(temp_dir, _)| temp_dir.remove());
        let _ = self.directory.map(|directory| directory.dir.remove());
    }
}

/// The parts that wait for a task with an equal key, oldest first.
#[derive(Default)]
pub(super) struct IdleParts(Mutex<Vec<Idle>>);

struct Idle {
    key: String,
    since: Instant,
    parts: Parts,
    /// The task whose directory the agent may still read.
    unreleased: Option<(Uuid, Directory)>,
}

impl IdleParts {
    /// The directory of the task `id` waits for [`Self::release`].
    pub(super) fn keep(&self, key: String, id: Uuid, mut parts: Parts) {
        let unreleased = parts.directory.take().map(|directory| (id, directory));
        locked(&self.0).push(Idle { key, since: Instant::now(), parts, unreleased });
    }

    /// False if the directory of this task is not kept.
    pub(super) fn release(&self, id: Uuid) -> bool {
        for idle in locked(&self.0).iter_mut() {
            if let Some((_, directory)) = idle.unreleased.take_if(|(own, _)| *own == id) {
                idle.parts.directory = Some(directory);
                return true;
            }
        }
        false
    }

    /// Forgets the directory at this place. A restored cluster can grant an allocation that has ended here.
    pub(super) fn forget(&self, dir: &AllocationDir) {
        for idle in locked(&self.0).iter_mut() {
            idle.parts.directory.take_if(|directory| directory.dir.0.as_os_str() == dir.0);
            idle.unreleased.take_if(|(_, directory)| directory.dir.0.as_os_str() == dir.0);
        }
    }

    /// Takes one part of each kind that the task needs, as far as there are any.
    pub(super) fn take(&self, key: &str, wants_temp_dir: bool, wants_directory: bool) -> Parts {
        let mut all = locked(&self.0);
        let mut taken = Parts::default();
        for Idle { parts, .. } in all.iter_mut().filter(|idle| idle.key == key) {
            taken.cgroup = taken.cgroup.or_else(|| parts.cgroup.take());
            taken.temp_dir = taken.temp_dir.or_else(|| parts.temp_dir.take_if(|_| wants_temp_dir));
            taken.directory = taken.directory.or_else(|| parts.directory.take_if(|_| wants_directory));
        }

        all.retain(|Idle { parts, unreleased, .. }| {
            parts.cgroup.is_some()
                || parts.temp_dir.is_some()
                || parts.directory.is_some()
                || unreleased.is_some()
        });
        taken
    }

    /// Takes the parts that have waited for `age`, which the caller must remove.
    pub(super) fn take_older_than(&self, age: Duration) -> Vec<Parts> {
        locked(&self.0).extract_if(.., |idle| idle.since.elapsed() >= age).map(|idle| idle.parts).collect()
    }
}
