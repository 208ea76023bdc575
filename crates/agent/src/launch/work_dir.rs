//! The files in an agent's work directory.
//!
//! ```text
//! agent.lock
//! agent.json              the sessions under which agents have used this directory
//! removed.jsonl           the tasks of batches that have no directory: it was empty, or space was short
//! probe                   exists for a moment, to see whether the directory can be written
//! metrics.prom            the sizes of what the agent keeps, for node_exporter
//! synced                  the files of tasks that ended before its time are on the disk
//! cache/ID                the chunks of the folders of `--dir`
//! images/NAME/            the layers and the descriptions of images, and the environments of set-ups
//! users/NAME.user         the owner of each id of `work_users`
//! streams/NAME            the socket for each command of `exec`, until its supervisor has connected
//! supervisors/NAME        the socket of each supervisor
//! locks/ID                each living supervisor locks one
//! unpacked/NAME/          a job's folder that several tasks share
//! ALLOCATION/open         the journal; renamed to `ended` once the cluster has ended the allocation
//! ALLOCATION/stdout.log   and stderr.log, rotated to .1, .2, ...
//! ALLOCATION/setup.log    the output of the set-up that built its environment
//! ALLOCATION/work/        the working directory
//! ALLOCATION/too-large    says why `work` was removed
//! ALLOCATION/unsynced     a restart of the machine may have cut its files short
//! ALLOCATION/uploaded     the files of the upload that match a pattern of the results
//! ALLOCATION/unpacked     its time tells the files of the upload from new ones
//! ALLOCATION/input        the socket through which the supervisor takes standard input
//! ALLOCATION/export-problems  what could not be copied out of its container
//! ALLOCATION/overlay/     the kernel's files, while `work` is an overlay on a shared folder
//! ALLOCATION/scratch/     removed when the processes have ended
//! ALLOCATION/container/   the runtime's files and the container's own changes; removed like `scratch`
//! ```

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slotkeeper_api::ids::TaskManagerSession;
use slotkeeper_base::files::{create_passable, remove_tree, tree_bytes};
use slotkeeper_base::procfs;
use uuid::Uuid;

use super::kernel;
use super::process::protocol::VERSION;
use super::process::tree::Pauses;
use super::user::{self, User, owned_bytes, remove_owned};

/// In `scratch`.
pub const TERMINATION_MESSAGE_FILE: &str = ".termination-message";
const SESSIONS: &str = "agent.json";
/// How long an agent that was just killed may take to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    /// Missing in the records of release 0.2.
    #[serde(default)]
    version: u32,
    #[serde(flatten)]
    record: T,
}

#[derive(Serialize, Deserialize)]
struct Note<T> {
    note: T,
}

/// The sessions that the cluster may have registered for this directory, oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Sessions {
    pub(super) task_manager_id: String,
    pub(super) session_ids: Vec<TaskManagerSession>,
}

/// Differs after each start of the machine.
pub(super) fn boot_id() -> Option<String> {
    static ID: LazyLock<Option<String>> = LazyLock::new(|| procfs::boot_id().ok());
    ID.clone()
}

/// Closed to other users, which may pass through the directories.
fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o640).open(path)
}

fn change_mode(path: &Path, change: impl FnOnce(u32) -> u32) -> io::Result<()> {
    fs::set_permissions(path, Permissions::from_mode(change(path.metadata()?.mode() & 0o777)))
}

fn write(path: &Path, record: &impl Serialize) -> io::Result<File> {
    let draft = path.with_extension("new");
    let mut file = create(&draft)?;
    file.write_all(&encode(record)?)?;
    fs::rename(draft, path).map(|()| file)
}

fn encode(record: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Versioned { version: VERSION, record })?)
}

/// `None` if the record is missing, or was cut short by a power failure.
///
/// # Errors
/// A later release has written it.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let bytes = fs::read(path).unwrap_or_default();
    // The file `user` of release 0.7 is another name of the journal, so more lines may follow.
    let first_line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let Ok(Versioned::<serde_json::Value> { version, record }) = serde_json::from_slice(first_line) else {
        return Ok(None);
    };
    if version > VERSION {
        let path = path.display();
        return Err(io::Error::other(format!(
            "`{path}` has version {version}, and this release reads {VERSION}"
        )));
    }
    Ok(serde_json::from_value(record).ok())
}

/// Whether an agent has used the work directory `path`, and so may have left work running.
pub fn has_had_agent(path: &Path) -> bool {
    path.join(SESSIONS).exists()
}

/// A work directory, by its canonical path.
#[derive(Debug, Clone)]
pub(crate) struct WorkDir(pub(super) PathBuf);

impl WorkDir {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        path.parent().map_or(Ok(()), create_passable)?;
        DirBuilder::new().recursive(true).mode(0o750).create(path)?;
        let work_dir = Self(path.canonicalize()?);
        DirBuilder::new().recursive(true).mode(0o700).create(work_dir.sockets())?;
        DirBuilder::new().recursive(true).mode(0o700).create(work_dir.streams())?;
        // The agent must start on a full disk, because only it frees the space.
        let _ = DirBuilder::new().mode(0o700).create(work_dir.locks());
        Ok(work_dir)
    }

    /// Keeps other agents out until the file is closed.
    pub(super) fn lock(&self) -> io::Result<File> {
        let file = create(&self.0.join("agent.lock"))?;
        let (began, mut pauses) = (Instant::now(), Pauses::default());
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) if began.elapsed() >= LOCK_TIMEOUT => {
                    return Err(io::Error::other("another agent uses it"));
                }
                Err(TryLockError::WouldBlock) => std::thread::sleep(pauses.advance()),
            }
        }
    }

    /// Lets other users pass through, after closing what an earlier release has left open to them.
    pub(super) fn admit_users(&self) -> io::Result<()> {
        static ONE_AT_A_TIME: std::sync::Mutex<()> = std::sync::Mutex::new(());
        let _guard = super::locked(&ONE_AT_A_TIME);
        if self.0.metadata()?.mode() & 0o001 != 0 {
            return Ok(());
        }
        for path in self.allocations().map(|id| self.allocation_dir(id).0).chain([self.0.join("agent.lock")])
        {
            // The retention may just have removed it.
            let _ = change_mode(&path, |mode| mode & !0o007);
        }
        change_mode(&self.0, |mode| mode | 0o001)
    }

    pub(super) fn sessions(&self) -> io::Result<Sessions> {
        Ok(read(&self.0.join(SESSIONS))?.unwrap_or_default())
    }

    /// Durable, because an agent without its sessions must wait for `keep_for` after a power failure.
    pub(super) fn store_sessions(&self, sessions: &Sessions) -> io::Result<()> {
        write(&self.0.join(SESSIONS), sessions)?.sync_all()?;
        File::open(&self.0)?.sync_all()
    }

    pub(super) fn journal(&self) -> PathBuf {
        self.0.join("removed.jsonl")
    }

    pub(super) fn cache(&self) -> PathBuf {
        self.0.join("cache")
    }

    pub(super) fn locks(&self) -> PathBuf {
        self.0.join("locks")
    }

    pub(super) fn unpacked(&self) -> PathBuf {
        self.0.join("unpacked")
    }

    pub(super) fn sockets(&self) -> PathBuf {
        self.0.join("supervisors")
    }

    pub(super) fn streams(&self) -> PathBuf {
        self.0.join("streams")
    }

    pub(super) fn users(&self) -> PathBuf {
        self.0.join("users")
    }

    pub(super) fn images(&self) -> PathBuf {
        self.0.join("images")
    }

    pub(super) fn allocation_dir(&self, id: Uuid) -> AllocationDir {
        AllocationDir(self.0.join(id.to_string()))
    }

    pub(super) fn allocations(&self) -> impl Iterator<Item = Uuid> + use<> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| Uuid::try_parse(entry.file_name().to_str()?).ok())
    }
}

/// The directory of one allocation.
#[derive(Debug, Clone)]
pub(super) struct AllocationDir(pub(super) PathBuf);

impl AllocationDir {
    pub(super) fn work(&self) -> PathBuf {
        self.0.join("work")
    }

    pub(super) fn scratch(&self) -> PathBuf {
        self.0.join("scratch")
    }

    pub(super) fn container(&self) -> PathBuf {
        self.0.join("container")
    }

    pub(super) fn overlay(&self) -> PathBuf {
        self.0.join("overlay")
    }

    pub(super) fn too_large(&self) -> PathBuf {
        self.0.join("too-large")
    }

    pub(super) fn log(&self, stderr: bool) -> PathBuf {
        self.0.join(if stderr { "stderr.log" } else { "stdout.log" })
    }

    pub(super) fn setup_log(&self) -> PathBuf {
        self.0.join("setup.log")
    }

    pub(super) fn write_note(&self, name: &str, note: &impl Serialize) -> io::Result<()> {
        write(&self.0.join(name), &Note { note }).map(drop)
    }

    pub(super) fn read_note<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        Some(read::<Note<T>>(&self.0.join(name)).ok()??.note)
    }

    /// The start of a file that the work can change, read with the work's rights. Blocks.
    pub(super) fn read_scratch(&self, name: &str, bytes_max: usize) -> Option<String> {
        let read = || {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
            let file = File::from(rustix::fs::open(self.scratch().join(name), flags, Mode::empty())?);
            io::read_to_string(file.take(bytes_max as u64))
        };
        user::as_owner(&self.scratch(), read).ok()
    }

    pub(super) fn create(&self) -> io::Result<()> {
        // A restored cluster can grant an allocation that has ended here.
        if DirBuilder::new().mode(0o750).create(&self.0).is_err() {
            self.remove()?;
        }
        DirBuilder::new().recursive(true).mode(0o750).create(self.work())?;
        fs::create_dir(self.scratch())
    }

    /// Gives `work`, `scratch` and `files` to `user` alone. No process of the work may have started.
    pub(super) fn give_to<'a>(&self, user: &User, files: impl Iterator<Item = &'a Path>) -> io::Result<()> {
        let parts = files.flat_map(Path::ancestors).filter(|part| !part.as_os_str().is_empty());
        let work = self.work();
        let paths: BTreeSet<_> =
            parts.map(|part| self.0.join(part)).chain([self.work(), self.scratch()]).collect();
        // Children first, because a directory is closed to this process afterwards.
        for path in paths.iter().rev() {
            // The closed directory protects the uploads, which keep their modes.
            if !path.parent().is_some_and(|parent| parent.starts_with(&work)) && !path.is_symlink() {
                change_mode(path, |mode| mode & 0o700)?;
            }
            std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid))?;
        }
        Ok(())
    }

    /// Lets other users pass through this directory.
    pub(super) fn admit_users(&self) -> io::Result<()> {
        self.0.parent().map_or(Ok(()), |parent| WorkDir(parent.to_owned()).admit_users())?;
        change_mode(&self.0, |mode| mode | 0o001)
    }

    /// Its directories, any of which can belong to the work's user.
    fn inner_dirs(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            .map(|entry| entry.path())
            .collect()
    }

    pub(super) fn bytes(&self) -> u64 {
        let bytes_of = |entry: fs::DirEntry| match entry.file_type() {
            Ok(kind) if kind.is_file() => tree_bytes(&entry.path()),
            _ => owned_bytes(&entry.path()),
        };
        fs::read_dir(&self.0).into_iter().flatten().flatten().map(bytes_of).sum()
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        // The last step reports what stays.
        if self.overlay().exists() {
            let _ = kernel::unmount(&self.work());
        }
        self.inner_dirs().iter().for_each(|dir| drop(remove_owned(dir)));
        remove_tree(&self.0)
    }
}
