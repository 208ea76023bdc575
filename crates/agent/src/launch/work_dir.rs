//! The files in an agent's work directory.
//!
//! ```text
//! agent.lock
//! agent.json              the sessions under which agents have used this directory
//! removed.jsonl           the tasks of batches whose directories were removed for lack of space
//! probe                   exists for a moment, to see whether the directory can be written
//! metrics.prom            the sizes of what the agent keeps, for node_exporter
//! synced                  the files of tasks that ended before its time are on the disk
//! cache/ID                the chunks of the folders of `--dir`
//! images/NAME/            the layers and the descriptions of images
//! users/NAME.user         the owner of each id of `work_users`
//! streams/NAME            the socket for each command of `exec`, until its supervisor has connected
//! supervisors/NAME        the socket of each supervisor
//! ALLOCATION/open         the allocation; renamed to `ended` once the cluster has ended it
//! ALLOCATION/running      how to find its processes, while there are any
//! ALLOCATION/user         the ids of the work's user, if that is not the agent's
//! ALLOCATION/exit         how they ended
//! ALLOCATION/stdout.log   and stderr.log, rotated to .1, .2, ...
//! ALLOCATION/work/        the working directory
//! ALLOCATION/too-large    says why `work` was removed
//! ALLOCATION/stored       the store has its output and results; it names any result that is missing
//! ALLOCATION/unsynced     a restart of the machine may have cut its files short
//! ALLOCATION/uploaded     the files of the upload that match a pattern of the results
//! ALLOCATION/unpacked     its time tells the files of the upload from new ones
//! ALLOCATION/input        the socket through which the supervisor takes standard input
//! ALLOCATION/export-problems  what could not be copied out of its container
//! ALLOCATION/scratch/     removed when the processes have ended
//! ALLOCATION/container/   the runtime's files and the container's own changes; removed like `scratch`
//! ```
//!
//! Each record is JSON with a `version`. `open`, `running` and `user` begin as hard links to one record,
//! because a new file costs more than a name.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Permissions, TryLockError};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::time::{Duration, Instant, SystemTime};

use rustix::fs::{Mode, OFlags};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slotkeeper_api::ids::TaskManagerSession;
use slotkeeper_base::files::{create_passable, remove_tree, tree_bytes};
use slotkeeper_base::procfs;
use uuid::Uuid;

use super::plan::temp_dir::TempDir;
use super::process::cgroup::Cgroup;
use super::process::log_files;
use super::process::protocol::{End, EndDetails, VERSION};
use super::process::tree::{Identity, Pauses, Tree};
use super::user::{self, User, owned_bytes, remove_owned};

/// In `scratch`.
pub const TERMINATION_MESSAGE_FILE: &str = ".termination-message";
const OPEN: &str = "open";
const RUNNING: &str = "running";
const EXIT: &str = "exit";
const ENDED: &str = "ended";
const SESSIONS: &str = "agent.json";
/// How long an agent that was just killed may take to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
/// The blocks of an empty working directory and of `exit`.
const UNUSED_BYTES: u64 = 8 << 10;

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

/// The members of `open`, `running` and `user`.
#[derive(Serialize)]
struct Start<'a> {
    allocation: &'a serde_json::Value,
    #[serde(flatten)]
    processes: &'a Processes,
    #[serde(flatten)]
    user: Option<&'a User>,
}

#[derive(Deserialize)]
struct Opened {
    allocation: serde_json::Value,
}

#[derive(Serialize, Deserialize)]
struct Exited {
    end: End,
    #[serde(default)]
    details: EndDetails,
}

/// What it takes to find the processes of an allocation without their supervisor.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Processes {
    pub(super) cgroup: Option<Cgroup>,
    pub(super) leader: Option<Identity>,
    pub(super) boot_id: Option<String>,
    #[serde(default)]
    pub(super) temp_dir: Option<TempDir>,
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

/// For a record that does not exist yet. It needs no draft, because readers take a partial one for missing.
fn write_first(path: &Path, record: &impl Serialize) -> io::Result<()> {
    create(path)?.write_all(&encode(record)?)
}

fn encode(record: &impl Serialize) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&Versioned { version: VERSION, record })?)
}

/// `None` if the record is missing, or was cut short by a power failure.
///
/// # Errors
/// A later release has written it.
fn read<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    let bytes = fs::read(path).unwrap_or_default();
    let Ok(Versioned::<serde_json::Value> { version, record }) = serde_json::from_slice(&bytes) else {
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

    pub(super) fn too_large(&self) -> PathBuf {
        self.0.join("too-large")
    }

    pub(super) fn stored(&self) -> PathBuf {
        self.0.join("stored")
    }

    pub(super) fn mark_stored(&self, problem: &str) -> io::Result<()> {
        create(&self.stored())?.write_all(problem.as_bytes())
    }

    pub(super) fn log(&self, stderr: bool) -> PathBuf {
        self.0.join(if stderr { "stderr.log" } else { "stdout.log" })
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

    /// The allocation as the API showed it at the start.
    pub(super) fn allocation(&self) -> Option<serde_json::Value> {
        [ENDED, OPEN].iter().find_map(|name| Some(read::<Opened>(&self.0.join(name)).ok()??.allocation))
    }

    /// Whether the processes have ended and all their output is stored.
    pub(super) fn has_exited(&self) -> bool {
        self.0.join(EXIT).exists()
    }

    pub(super) fn exited_at(&self) -> Option<SystemTime> {
        self.0.join(EXIT).metadata().ok()?.modified().ok()
    }

    /// The start of the machine in which the allocation began.
    pub(super) fn boot_id(&self) -> Option<String> {
        [ENDED, OPEN].iter().find_map(|name| read::<Processes>(&self.0.join(name)).ok()??.boot_id)
    }

    /// The record of the processes comes before any of them, so that an agent finds whatever follows it.
    pub(super) fn create(
        &self,
        allocation: &serde_json::Value,
        processes: &Processes,
        user: Option<&User>,
    ) -> io::Result<()> {
        // A restored cluster can grant an allocation that has ended here.
        if DirBuilder::new().mode(0o750).create(&self.0).is_err() {
            self.remove()?;
        }
        DirBuilder::new().recursive(true).mode(0o750).create(self.work())?;
        fs::create_dir(self.scratch())?;

        write_first(&self.0.join(OPEN), &Start { allocation, processes, user })?;
        self.add_name(RUNNING)
    }

    /// Links a further name to the record of the start. Some file systems can only copy it.
    fn add_name(&self, name: &str) -> io::Result<()> {
        let record = self.0.join(OPEN);
        fs::hard_link(&record, self.0.join(name)).or_else(|_| fs::copy(&record, self.0.join(name)).map(drop))
    }

    /// Gives `work`, `scratch` and `files` to `user` alone. No process of the work may have started.
    pub(super) fn hand_to<'a>(&self, user: &User, files: impl Iterator<Item = &'a Path>) -> io::Result<()> {
        self.add_name(user::RECORD)?;
        let parts = files.flat_map(Path::ancestors).filter(|part| !part.as_os_str().is_empty());
        let paths: BTreeSet<_> =
            parts.map(|part| self.0.join(part)).chain([self.work(), self.scratch()]).collect();
        // Children first, because a directory is closed to this process afterwards.
        for path in paths.iter().rev() {
            // The closed directory protects the uploads, which keep their modes.
            if !path.is_symlink() && !path.parent().is_some_and(|parent| parent.starts_with(self.work())) {
                change_mode(path, |mode| mode & 0o700)?;
            }
            std::os::unix::fs::lchown(path, Some(user.uid), Some(user.gid))?;
        }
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
        let is_silent = |stderr| !log_files::has_output(&self.log(stderr));
        if is_silent(false) && is_silent(true) && is_empty(&self.work()) {
            return UNUSED_BYTES + tree_bytes(&self.0.join(ENDED));
        }

        let bytes_of = |entry: fs::DirEntry| match entry.file_type() {
            Ok(kind) if kind.is_file() => tree_bytes(&entry.path()),
            _ => owned_bytes(&entry.path()),
        };
        fs::read_dir(&self.0).into_iter().flatten().flatten().map(bytes_of).sum()
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        // The last step reports what stays.
        self.inner_dirs().iter().for_each(|dir| drop(remove_owned(dir)));
        remove_tree(&self.0)
    }

    pub(super) fn mark_running(&self, processes: &Processes) -> io::Result<()> {
        write(&self.0.join(RUNNING), processes).map(drop)
    }

    pub(super) fn mark_exited(&self, end: End, details: EndDetails) -> io::Result<()> {
        write_first(&self.0.join(EXIT), &Exited { end, details })?;
        remove_if_present(&self.0.join(RUNNING))
    }

    /// How the processes ended, if that was recorded.
    pub(super) fn end(&self) -> io::Result<Option<(End, EndDetails)>> {
        Ok(read::<Exited>(&self.0.join(EXIT))?.map(|exited| (exited.end, exited.details)))
    }

    /// After a failure the next agent does it again.
    pub(super) fn mark_ended(&self) {
        let ended = self.0.join(ENDED);
        let _ = fs::rename(self.0.join(OPEN), &ended);
        let file = File::options().create(true).append(true).open(ended);
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    pub(super) fn ended_at(&self) -> Option<SystemTime> {
        self.0.join(ENDED).metadata().ok()?.modified().ok()
    }

    /// Kills the processes that a dead supervisor has left, and returns how many there were.
    ///
    /// # Errors
    /// Some survive, or a later release has written the record.
    pub(super) fn kill_abandoned(&self) -> io::Result<usize> {
        let path = self.0.join(RUNNING);
        if !path.exists() {
            return Ok(0);
        }
        // Without a usable record the marker variable still finds the processes.
        let is_of_this_boot = |record: &Processes| record.boot_id.is_none() || record.boot_id == boot_id();
        let record: Option<Processes> = read(&path)?;
        let temp_dir = record.as_ref().and_then(|record| record.temp_dir.clone());
        let record = record.filter(is_of_this_boot).unwrap_or_default();
        let mut tree = Tree::left_behind(record.leader, &self.0, record.cgroup.clone());
        let count = tree.members().len();
        tree.kill().map_err(|left| {
            io::Error::other(format!("{left} processes of `{}` survive SIGKILL", self.0.display()))
        })?;
        // None of these keeps other work from starting if it stays.
        let _ = temp_dir.iter().try_for_each(TempDir::remove);
        let _ = record.cgroup.iter().try_for_each(Cgroup::remove);
        let _ = fs::remove_file(path);
        Ok(count)
    }

    /// The processes of a running allocation.
    pub(super) fn tree(&self) -> io::Result<Tree> {
        let record: Processes = read(&self.0.join(RUNNING))?.unwrap_or_default();
        Ok(Tree::left_behind(record.leader, &self.0, record.cgroup))
    }
}

fn is_empty(dir: &Path) -> bool {
    let look = || Ok(fs::read_dir(dir)?.next().is_none());
    look().or_else(|_: io::Error| user::as_owner(dir, look)).unwrap_or(false)
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    fs::remove_file(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_file_is_read_as_each_of_the_released_records() {
        let folder = tempfile::tempdir().unwrap();
        let dir = WorkDir::create(folder.path()).unwrap().allocation_dir(Uuid::nil());
        let user = serde_json::from_str(r#"{"uid": 7, "gid": 8, "groups": [9]}"#).unwrap();
        let processes = Processes { boot_id: Some("boot".to_owned()), ..Processes::default() };
        dir.create(&"earlier".into(), &processes, None).unwrap();
        dir.create(&"slot".into(), &processes, Some(&user)).unwrap();
        dir.add_name(user::RECORD).unwrap();

        assert_eq!(dir.0.join(OPEN).metadata().unwrap().nlink(), 3);
        assert_eq!(read::<Processes>(&dir.0.join(RUNNING)).unwrap().unwrap().boot_id, processes.boot_id);
        assert_eq!(read::<User>(&dir.0.join(user::RECORD)).unwrap().unwrap().gid, 8);
        dir.mark_running(&Processes::default()).unwrap();
        assert_eq!(dir.allocation(), Some("slot".into()));
    }
}
