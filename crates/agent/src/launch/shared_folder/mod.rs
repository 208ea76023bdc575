//! Unpacks a large folder once for all tasks of a batch, where the supervisor may mount.
//!
//! A task's working directory is then an overlay on that copy, so the task changes only its own view. When
//! the task has ended, `unmount` leaves an ordinary directory with what it has written.

pub(super) mod unmount;

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use slotkeeper_base::files::remove_tree;
use slotkeeper_base::sync::locked;
use uuid::Uuid;

use super::kernel;
use super::process::protocol::Plan;
use super::supervisor::failure::SpawnError;
use super::supervisor::unpack::unpack_upload;
use super::user::User;
use super::work_dir::AllocationDir;

/// A smaller archive, of about 250 small files, is unpacked about as quickly as an overlay is mounted.
const ARCHIVE_BYTES_MIN: u64 = 256 << 10;

/// The folders that one supervisor has unpacked.
pub(super) struct SharedFolders {
    parent: PathBuf,
    /// Each with the last time at which it was seen in use.
    folders: Mutex<Vec<(Arc<SharedFolder>, Instant)>>,
    may_mount: AtomicBool,
}

/// Dropping it removes its files, and blocks.
pub(super) struct SharedFolder {
    archives: Vec<PathBuf>,
    user: Option<User>,
    dir: AllocationDir,
    /// `None` if it cannot be shared.
    unpacked: OnceLock<Option<Unpacked>>,
}

struct Unpacked {
    /// The symbolic links, by their paths in the working directory.
    links: Vec<PathBuf>,
    /// Keeps later supervisors from removing the folder.
    _lock: File,
}

impl SharedFolders {
    /// Removes the folders of dead supervisors. Blocks.
    pub(super) fn open(parent: PathBuf) -> Self {
        for entry in fs::read_dir(&parent).into_iter().flatten().flatten() {
            if File::open(entry.path()).is_ok_and(|folder| folder.try_lock().is_ok()) {
                let _the_next_supervisor_tries_again = remove_tree(&entry.path());
            }
        }
        Self { parent, folders: Mutex::default(), may_mount: kernel::may_mount().into() }
    }

    /// Shows the upload of `plan` in the working directory of `dir`. The folder must live until `unmount`.
    /// `None` if the caller has to unpack a copy, which then reports any fault of the archive. Blocks.
    pub(super) fn mount(&self, plan: &Plan, dir: &AllocationDir) -> Option<Arc<SharedFolder>> {
        let folder = self.folder_for(plan)?;
        folder.unpacked.get_or_init(|| folder.unpack(plan).ok()?).as_ref()?;

        // The overlay shows the owner and the mode that the working directory has now.
        plan.user.iter().try_for_each(|user| dir.give_to(user, std::iter::empty())).ok()?;
        fs::create_dir(dir.overlay()).ok()?;
        if kernel::mount_overlay(&folder.dir.work(), &dir.work(), &dir.overlay()).is_err() {
            self.may_mount.store(false, Ordering::Relaxed);
            let _it_goes_with_the_directory = remove_tree(&dir.overlay());
            return None;
        }
        Some(folder)
    }

    fn folder_for(&self, plan: &Plan) -> Option<Arc<SharedFolder>> {
        let inputs = plan.inputs.iter().flat_map(|input| &input.chunks);
        let archives: Vec<PathBuf> = inputs.chain(&plan.dir_chunks).cloned().collect();
        let bytes = || archives.iter().flat_map(fs::metadata).map(|found| found.len()).sum::<u64>();
        let is_worth_sharing = self.may_mount.load(Ordering::Relaxed)
            && plan.is_of_batch()
            && plan.allocation["task"]["count"].as_u64() > Some(1)
            && plan.container.is_none()
            && !plan.files.iter().any(|file| file.path.starts_with("work"))
            && bytes() >= ARCHIVE_BYTES_MIN;
        if !is_worth_sharing {
            return None;
        }

        let mut folders = locked(&self.folders);
        let known =
            folders.iter_mut().find(|(known, _)| known.archives == archives && known.user == plan.user);
        if let Some((folder, used_at)) = known {
            *used_at = Instant::now();
            return Some(Arc::clone(folder));
        }

        let dir = AllocationDir(self.parent.join(Uuid::new_v4().simple().to_string()));
        let folder =
            Arc::new(SharedFolder { archives, user: plan.user.clone(), dir, unpacked: OnceLock::new() });
        folders.push((Arc::clone(&folder), Instant::now()));
        Some(folder)
    }

    /// Takes the folders that no task has used for `age`.
    pub(super) fn take_unused(&self, age: Duration) -> Vec<Arc<SharedFolder>> {
        let is_unused = |(folder, used_at): &mut (Arc<SharedFolder>, Instant)| {
            if Arc::strong_count(folder) > 1 {
                *used_at = Instant::now();
                return false;
            }
            used_at.elapsed() >= age
        };
        locked(&self.folders).extract_if(.., is_unused).map(|(folder, _)| folder).collect()
    }
}

impl SharedFolder {
    /// `None` if the upload has private files, which belong outside the working directory.
    fn unpack(&self, plan: &Plan) -> Result<Option<Unpacked>, SpawnError> {
        let create = || {
            DirBuilder::new().recursive(true).mode(0o700).create(self.dir.work())?;
            fs::create_dir(self.dir.scratch())?;
            let lock = File::open(&self.dir.0)?;
            lock.lock().map(|()| lock)
        };
        let lock = create().map_err(|error| SpawnError::Directory(self.dir.0.clone(), error))?;

        let paths = unpack_upload(plan, &self.dir)?;
        if paths.iter().any(|path| !path.starts_with("work")) {
            return Ok(None);
        }
        if let Some(user) = &self.user {
            self.dir
                .give_to(user, paths.iter().map(PathBuf::as_path))
                .map_err(|error| SpawnError::Owner(user.uid, error))?;
        }

        let links = paths.iter().filter(|path| self.dir.0.join(path).is_symlink());
        let links = links.flat_map(|path| path.strip_prefix("work")).map(Path::to_owned).collect();
        Ok(Some(Unpacked { links, _lock: lock }))
    }

    pub(super) fn links(&self) -> &[PathBuf] {
        self.unpacked.get().and_then(Option::as_ref).map_or(&[], |unpacked| &unpacked.links)
    }
}

impl Drop for SharedFolder {
    fn drop(&mut self) {
        let _the_next_supervisor_tries_again = remove_tree(&self.dir.0);
    }
}
