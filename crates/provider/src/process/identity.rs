//! Finds and ends a process that need not be a child, and never another one that has its id later.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal};
use slotkeeper_base::procfs::{self, Stat};

/// The wait after each of SIGTERM and SIGKILL.
const GRACE: Timespec = Timespec { tv_sec: 5, tv_nsec: 0 };

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Identity {
    pid: Pid,
    /// Clock ticks since the machine's start.
    started: u64,
}

/// `None` if there is no such process.
fn read_stat(pid: Pid) -> io::Result<Option<Stat>> {
    match procfs::stat(pid.as_raw_pid()) {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOENT | Errno::SRCH)) => Ok(None),
        stat => stat.map(Some),
    }
}

impl Identity {
    /// Reads a line of `/proc/PID/stat`.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let stat = procfs::parse_stat(line.as_bytes()).ok().filter(|stat| stat.pid > 0)?;
        Some(Self { pid: Pid::from_raw(stat.pid)?, started: stat.starttime })
    }

    /// `None` once the process is reaped.
    pub(super) fn stat(self) -> io::Result<Option<Stat>> {
        Ok(read_stat(self.pid)?.filter(|stat| stat.starttime == self.started))
    }

    /// Sends SIGTERM to the process's group, waits for the process, and kills what is left of the group.
    pub(super) fn terminate(self) -> io::Result<()> {
        let Some(leader) = open(self.pid)? else { return Ok(()) };
        let mut members = self.group()?;
        // Without members, the worker is gone and `leader` may be another process.
        if members.is_empty() {
            return Ok(());
        }
        send(&members, Signal::TERM)?;
        if !ends(&leader)? {
            members.extend(self.group()?);
        }
        send(&members, Signal::KILL)?;
        if ends(&leader)? { Ok(()) } else { Err(io::Error::other("the process still runs after SIGKILL")) }
    }

    /// A descriptor stays with its process, so each is checked after it is opened.
    fn group(self) -> io::Result<Vec<OwnedFd>> {
        let is_member =
            |pid| read_stat(pid).ok().flatten().is_some_and(|stat| stat.pgrp == self.pid.as_raw_pid());
        let pids = fs::read_dir("/proc")?
            .filter_map(|entry| Pid::from_raw(entry.ok()?.file_name().to_str()?.parse().ok()?));
        let mut members = Vec::new();
        for pid in pids.filter(|pid| is_member(*pid)) {
            members.extend(open(pid)?.filter(|_| is_member(pid)));
        }
        // The group's id was the worker's during the search if the worker still exists after it.
        Ok(if self.stat()?.is_some() { members } else { Vec::new() })
    }
}

fn open(pid: Pid) -> io::Result<Option<OwnedFd>> {
    match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
        // The last two if the id now belongs to a thread.
        Err(Errno::SRCH | Errno::INVAL | Errno::NOENT) => Ok(None),
        result => Ok(Some(result?)),
    }
}

fn send(processes: &[OwnedFd], signal: Signal) -> io::Result<()> {
    for process in processes {
        match rustix::process::pidfd_send_signal(process, signal) {
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn ends(process: &OwnedFd) -> io::Result<bool> {
    let poll = || rustix::event::poll(&mut [PollFd::new(process, PollFlags::IN)], Some(&GRACE));
    Ok(rustix::io::retry_on_intr(poll)? > 0)
}
