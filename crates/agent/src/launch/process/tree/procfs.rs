//! Reads the processes of the machine from `/proc`.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

use slotkeeper_base::procfs::{self, TICK};
use slotkeeper_base::sync::locked;

use super::{Identity, MARKER};

/// A snapshot of another user is dropped at this age.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_secs(10);

/// The fields of `/proc/PID/stat` that place a process in a tree, and say what it does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stat {
    pub(super) identity: Identity,
    pub(super) parent: i32,
    pub(super) session: i32,
    /// Includes that of the children that it has waited for.
    pub(super) processor_time: Duration,
    threads: i64,
    /// Whether its first thread has ended.
    is_zombie: bool,
    /// Whether its first thread is stopped or has ended.
    pub(super) is_stopped: bool,
}

impl Stat {
    /// False if `/proc` is missing or belongs to another PID namespace, whose ids mean nothing here.
    pub(super) fn are_readable() -> bool {
        fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&std::process::id().to_string()))
    }

    pub(super) fn read(process: impl Display) -> Option<Self> {
        let stat = procfs::stat(process).ok()?;
        let ticks = (stat.utime + stat.stime).saturating_add_signed(stat.cutime + stat.cstime);
        Some(Self {
            identity: Identity { pid: stat.pid, started_ticks: stat.starttime },
            parent: stat.ppid,
            session: stat.session,
            processor_time: TICK.mul_f64(ticks as f64),
            threads: stat.num_threads,
            is_zombie: matches!(stat.state, 'Z' | 'X'),
            is_stopped: matches!(stat.state, 'T' | 't' | 'Z' | 'X'),
        })
    }

    /// A process whose first thread has ended shows as a zombie while its other threads run.
    pub(super) fn is_alive(&self) -> bool {
        !self.is_zombie || self.threads > 1
    }

    /// One thread can still be writing a file when all others have stopped.
    pub(super) fn has_stopped_all_threads(&self) -> bool {
        let pid = self.identity.pid;
        let read = |thread| Self::read(format_args!("{pid}/task/{thread}"));
        let others_have_stopped =
            || ids_in(&format!("/proc/{pid}/task")).filter_map(read).all(|thread| thread.is_stopped);
        self.is_stopped && (self.threads == 1 || others_have_stopped())
    }

    /// The children of its first thread, if the kernel lists them.
    pub(super) fn children(&self) -> Vec<i32> {
        let pid = self.identity.pid;
        let list = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
        list.split_ascii_whitespace().flat_map(str::parse).collect()
    }
}

fn ids_in(dir: &str) -> impl Iterator<Item = i32> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// All other processes that one user can see. Searches share it, so that their cost does not grow with the
/// square of the slots.
pub(super) struct Snapshot {
    began: Instant,
    pub(super) processes: Vec<Process>,
}

pub(super) struct Process {
    pub(super) stat: Stat,
    /// Its [`MARKER`] variable, which is read at the first use.
    marker: OnceLock<Option<Vec<u8>>>,
}

impl Snapshot {
    /// A snapshot for this thread's user that began no earlier than `since`.
    pub(super) fn taken_since(since: Instant) -> Arc<Self> {
        static BY_USER: Mutex<BTreeMap<u32, Arc<Snapshot>>> = Mutex::new(BTreeMap::new());

        // All callers that wait for this lock during one scan are served by the next.
        let mut by_user = locked(&BY_USER);
        let user = rustix::process::geteuid().as_raw();
        if let Some(snapshot) = by_user.get(&user).filter(|snapshot| snapshot.began >= since) {
            return Arc::clone(snapshot);
        }

        let snapshot = Arc::new(Self::take());
        by_user.retain(|_, other| other.began.elapsed() < SNAPSHOT_AGE_MAX);
        by_user.insert(user, Arc::clone(&snapshot));
        snapshot
    }

    fn take() -> Self {
        let began = Instant::now();
        if !Stat::are_readable() {
            return Self { began, processes: Vec::new() };
        }

        let own = rustix::process::getpid().as_raw_pid();
        let others = ids_in("/proc").filter(|pid| *pid != own).filter_map(Stat::read);
        Self { began, processes: others.map(|stat| Process { stat, marker: OnceLock::new() }).collect() }
    }
}

impl Process {
    /// Whether its environment has `variable`, which includes the value.
    pub(super) fn has_variable(&self, variable: &[u8]) -> bool {
        let find = |name: &[u8]| {
            let environment = fs::read(format!("/proc/{}/environ", self.stat.identity.pid)).ok()?;
            environment.split(|byte| *byte == 0).find(|found| found.starts_with(name)).map(<[u8]>::to_vec)
        };

        if variable.starts_with(MARKER.as_bytes()) {
            self.marker.get_or_init(|| find(format!("{MARKER}=").as_bytes())).as_deref() == Some(variable)
        } else {
            find(variable).as_deref() == Some(variable)
        }
    }
}
