//! Finds, signals and freezes all processes that descend from a launched process.
//!
//! With a cgroup the kernel has the list. Without one, a process belongs to the tree if it is in the session
//! of the launched process, has inherited the [`MARKER`] variable, or is a child of a member.

mod freezing;
mod procfs;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::process::{Pid, Signal};
use serde::{Deserialize, Serialize};

pub(crate) use self::freezing::Stopped;
use self::freezing::Stops;
use self::procfs::{Process, Snapshot, Stat};
use super::cgroup::Cgroup;
use crate::launch::user::as_other_owner;
use crate::launch::work_dir::AllocationDir;

/// The variable that holds the directory of the allocation.
pub(crate) const MARKER: &str = "SLOTKEEPER_ALLOCATION_DIR";
/// How long processes may take to end after SIGKILL.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// A process. The start time tells it from a later one with the same id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Identity {
    pid: i32,
    started_ticks: u64,
}

impl Identity {
    /// A process that has just ended is no error.
    fn signal(self, signal: Signal) -> io::Result<()> {
        match Pid::from_raw(self.pid).map(|pid| rustix::process::kill_process(pid, signal)) {
            Some(Err(error)) if error != Errno::SRCH => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// The processes of one allocation.
#[derive(Clone)]
pub(crate) struct Tree {
    dir: PathBuf,
    /// The variable, with its value, that its processes inherit.
    marker: Vec<u8>,
    cgroup: Option<Cgroup>,
    leader: Option<Identity>,
    /// The launched process, if it is an unreaped child of this supervisor.
    child: Option<Pid>,
    /// Earlier members, which stay members when their parent ends.
    seen: BTreeSet<Identity>,
    stops: Stops,
}

impl Tree {
    pub(crate) fn of_child(child: Pid, dir: &Path, cgroup: Option<Cgroup>) -> Self {
        // Only the search without a cgroup needs it.
        let leader =
            cgroup.is_none().then(|| Stat::read(child.as_raw_pid())).flatten().map(|stat| stat.identity);
        Self { child: Some(child), ..Self::left_behind(leader, dir, cgroup) }
    }

    /// The tree of a process that is no child of this one, as when its supervisor is gone.
    pub(crate) fn left_behind(leader: Option<Identity>, dir: &Path, cgroup: Option<Cgroup>) -> Self {
        let marker = [MARKER.as_bytes(), b"=", dir.as_os_str().as_bytes()].concat();
        Self {
            dir: dir.to_owned(),
            marker,
            cgroup,
            leader,
            child: None,
            seen: leader.into_iter().collect(),
            stops: Stops::default(),
        }
    }

    /// Narrows the tree to one command in the slot, whose processes inherit this variable.
    pub(crate) fn marked_by(self, name: &str, value: &str) -> Self {
        Self { marker: format!("{name}={value}").into_bytes(), ..self }
    }

    pub(crate) fn leader(&self) -> Option<Identity> {
        self.leader
    }

    /// The ids of the living members.
    pub(crate) fn members(&mut self) -> Vec<Pid> {
        self.members_since(Instant::now())
    }

    pub(crate) fn processor_time(&mut self) -> Duration {
        self.members()
            .iter()
            .filter_map(|pid| Stat::read(pid.as_raw_pid()))
            .map(|stat| stat.processor_time)
            .sum()
    }

    /// The members by a search that began no earlier than `since`, which many trees can share.
    fn members_since(&mut self, since: Instant) -> Vec<Pid> {
        let pids = match &self.cgroup {
            Some(cgroup) => cgroup.processes(),
            None => self.search(since),
        };
        pids.into_iter().filter(|pid| *pid > 0).filter_map(Pid::from_raw).collect()
    }

    /// Sends `signal` once to every member, and returns how many there were.
    pub(crate) fn signal(&mut self, signal: Signal) -> usize {
        self.signal_since(signal, Instant::now())
    }

    fn signal_since(&mut self, signal: Signal, since: Instant) -> usize {
        let members = self.members_since(since);
        // Errors mean that a process has just ended, or will be counted again.
        let group = self.child.filter(|child| rustix::process::kill_process_group(*child, signal).is_ok());
        for pid in &members {
            if group.is_none() || rustix::process::getpgid(Some(*pid)).ok() != group {
                let _ = rustix::process::kill_process(*pid, signal);
            }
        }
        members.len()
    }

    /// Sends `signal` to the members whose parent is no member.
    pub(crate) fn signal_orphans(&mut self, signal: Signal) {
        let members = self.members();
        let is_member = |id: i32| members.iter().any(|member| member.as_raw_pid() == id);
        for pid in &members {
            if Stat::read(pid.as_raw_pid()).is_some_and(|stat| !is_member(stat.parent)) {
                // An error means that it has just ended.
                let _ = rustix::process::kill_process(*pid, signal);
            }
        }
    }

    /// Kills until no member is left. Fails with their number after [`KILL_TIMEOUT`].
    pub(crate) fn kill(&mut self) -> Result<(), usize> {
        let (began, mut pauses) = (Instant::now(), Pauses::default());
        loop {
            self.cgroup.iter().for_each(Cgroup::kill);
            match self.send_kill() {
                0 => return Ok(()),
                left if began.elapsed() >= KILL_TIMEOUT => return Err(left),
                _ => std::thread::sleep(pauses.advance()),
            }
        }
    }

    /// Sends SIGKILL once to every member, and returns how many there were.
    pub(crate) fn send_kill(&mut self) -> usize {
        self.send_kill_since(Instant::now())
    }

    /// The same by a search that began no earlier than `since`.
    pub(crate) fn send_kill_since(&mut self, since: Instant) -> usize {
        let count = self.signal_since(Signal::KILL, since);
        // In cgroups v1 a frozen process dies only when it is thawed.
        self.cgroup.iter().for_each(Cgroup::thaw);
        count
    }

    /// Runs `act` as the work's user, if that is another user.
    fn as_work_user<T: Send>(&self, act: impl FnOnce() -> T + Send) -> Option<T> {
        as_other_owner(&AllocationDir(self.dir.clone()).work(), act)
    }

    fn search(&mut self, since: Instant) -> Vec<i32> {
        // Without CAP_SYS_PTRACE, only the work's user can read the environment of its processes. With
        // `hidepid`, only that user sees them at all.
        let of_user = self.as_work_user(|| self.candidates(since));
        let (mut members, mut others) = (Vec::new(), Vec::new());
        for (stat, is_member) in self.candidates(since).into_iter().chain(of_user.into_iter().flatten()) {
            if is_member { members.push(stat) } else { others.push(stat) }
        }

        let mut next = 0;
        while let Some(parent) = members.get(next).map(|member| member.identity.pid) {
            members.extend(others.extract_if(.., |other| other.parent == parent));
            next += 1;
        }

        // Both users can see a process.
        members.sort_by_key(|member| member.identity);
        members.dedup_by_key(|member| member.identity);
        self.seen = members.iter().map(|member| member.identity).collect();
        members.iter().filter(|member| member.is_alive()).map(|member| member.identity.pid).collect()
    }

    /// The visible processes that are young enough, each with whether it is a member by itself.
    fn candidates(&self, since: Instant) -> Vec<(Stat, bool)> {
        let earliest = self.leader.map_or(0, |leader| leader.started_ticks);
        let snapshot = Snapshot::taken_since(since);
        let young =
            snapshot.processes.iter().filter(|process| process.stat.identity.started_ticks >= earliest);
        young.map(|process| (process.stat, self.is_member(process))).collect()
    }

    fn is_member(&self, process: &Process) -> bool {
        let stat = &process.stat;
        let pid = stat.identity.pid;
        // The id of a session that an earlier supervisor began may have been reused, so it is no proof by
        // itself.
        let works_here =
            || fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|cwd| cwd.starts_with(&self.dir));
        let in_session = self.leader.is_some_and(|leader| leader.pid == stat.session);
        self.seen.contains(&stat.identity)
            || (in_session && (self.child.is_some() || works_here()))
            || process.has_variable(&self.marker)
    }
}

/// Growing pauses between two searches: most trees end within milliseconds.
#[derive(Default)]
pub(crate) struct Pauses(Duration);

impl Pauses {
    pub(crate) fn advance(&mut self) -> Duration {
        self.0 = (self.0 * 2).clamp(Duration::from_millis(2), Duration::from_millis(200));
        self.0
    }
}
