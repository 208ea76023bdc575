//! The work directory of an agent, with one directory per launched allocation.
//!
//! ```text
//! agent.lock
//! ALLOCATION/running      how to find the processes; renamed to `ended` when they are gone
//! ALLOCATION/stdout.log   and stderr.log, rotated to .1, .2, ...
//! ALLOCATION/work/        the working directory
//! ```

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use serde::{Deserialize, Serialize};
use tracing::warn;
use uuid::Uuid;

use super::cgroup::Cgroup;
use super::tree::{Identity, Pauses, Tree};

const RUNNING: &str = "running";
const ENDED: &str = "ended";
/// How long an agent that was just killed may take to release the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// What a restarted agent needs to find the processes of an allocation.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) cgroup: Option<Cgroup>,
    pub(super) leader: Option<Identity>,
}

/// A work directory that this agent has locked.
pub(super) struct WorkDir {
    path: PathBuf,
    ended_kept: usize,
    removing: Mutex<()>,
    _lock: File,
}

impl WorkDir {
    /// Locks the directory, and kills the processes that an earlier agent left in it.
    pub(super) fn open(path: &Path, ended_kept: usize) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o750).create(path)?;
        let path = path.canonicalize()?;
        let lock = lock(&path.join("agent.lock"))?;
        let work_dir = Self { path, ended_kept, removing: Mutex::new(()), _lock: lock };
        for dir in work_dir.allocations() {
            work_dir.clean_up(&dir)?;
        }
        work_dir.remove_old();
        Ok(work_dir)
    }

    fn clean_up(&self, dir: &Path) -> io::Result<()> {
        let Ok(text) = fs::read(dir.join(RUNNING)) else { return Ok(()) };
        // Without a readable record the marker variable still finds the processes.
        let record: Record = serde_json::from_slice(&text).unwrap_or_default();
        let mut tree = Tree::left_behind(record.leader, dir, record.cgroup.clone());
        let processes = tree.members().len();
        if processes > 0 {
            warn!(processes, dir = %dir.display(), "killing processes that an earlier agent left running");
        }
        tree.kill().map_err(|left| {
            io::Error::other(format!("{left} processes of `{}` survive SIGKILL", dir.display()))
        })?;
        record.cgroup.iter().for_each(|cgroup| drop(cgroup.remove()));
        self.mark_ended(dir);
        Ok(())
    }

    /// The directory of an allocation.
    pub(super) fn of(&self, allocation_id: Uuid) -> PathBuf {
        self.path.join(allocation_id.to_string())
    }

    /// Creates the directory of an allocation, and returns the working directory in it.
    pub(super) fn create(&self, dir: &Path, record: &Record) -> io::Result<PathBuf> {
        if dir.join(ENDED).exists() {
            fs::remove_dir_all(dir)?;
        }
        let cwd = dir.join("work");
        fs::create_dir_all(&cwd)?;
        self.mark_running(dir, record)?;
        Ok(cwd)
    }

    pub(super) fn mark_running(&self, dir: &Path, record: &Record) -> io::Result<()> {
        let draft = dir.join("running.new");
        fs::write(&draft, serde_json::to_vec(record)?)?;
        fs::rename(draft, dir.join(RUNNING))
    }

    pub(super) fn mark_ended(&self, dir: &Path) {
        let ended = dir.join(ENDED);
        // After a failure the next agent looks for the processes again, which does no harm.
        let _ = fs::rename(dir.join(RUNNING), &ended)
            .and_then(|()| File::options().write(true).open(&ended)?.set_modified(SystemTime::now()));
    }

    /// Removes the directories of ended allocations, except for the newest.
    pub(super) fn remove_old(&self) {
        let _one_at_a_time = self.removing.lock();
        let ended_at = |dir: PathBuf| Some((dir.join(ENDED).metadata().ok()?.modified().ok()?, dir));
        let mut ended: Vec<_> = self.allocations().filter_map(ended_at).collect();
        ended.sort();
        for (_, dir) in ended.iter().rev().skip(self.ended_kept) {
            if let Err(error) = fs::remove_dir_all(dir) {
                warn!(dir = %dir.display(), %error, "the directory of an ended allocation cannot be removed");
            }
        }
    }

    fn allocations(&self) -> impl Iterator<Item = PathBuf> + use<> {
        let entries = fs::read_dir(&self.path).into_iter().flatten().flatten();
        entries
            .filter(|entry| entry.file_name().to_str().is_some_and(|name| Uuid::try_parse(name).is_ok()))
            .map(|entry| entry.path())
    }
}

fn lock(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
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
