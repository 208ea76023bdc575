//! Freezes and thaws a tree, by its cgroup's freezer or else by SIGSTOP.
//!
//! - A freeze takes time: a thread stops only when its system call returns.
//! - A parent must never see its child stop. A shell with job control would go on as if the child had ended.
//!   So a process gets SIGSTOP only once its parent has stopped, and SIGCONT before its parent.

use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use rustix::io::Errno;
use rustix::process::{Pid, Signal};

use super::procfs::Stat;
use super::{Identity, Tree};
use crate::launch::process::cgroup::Cgroup;

/// The members of a tree that have stopped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Stopped {
    #[default]
    NotAll,
    /// Those that can be found without a search.
    Known,
    All,
}

/// What SIGSTOP has done to a tree so far.
#[derive(Clone, Default)]
pub(super) struct Stops {
    /// Parents first. Each has the id of its parent, if it descends from the launched process.
    sent: Vec<(Identity, Option<i32>)>,
    stopped: Stopped,
}

impl Tree {
    /// Takes the next step of a freeze. After an error, the caller must kill the tree.
    pub(in crate::launch) fn freeze(&mut self) -> io::Result<Stopped> {
        if let Some(cgroup) = self.cgroup.as_ref().filter(|cgroup| cgroup.freeze().is_ok()) {
            return Ok(if cgroup.is_frozen() { Stopped::All } else { Stopped::NotAll });
        }
        if !Stat::are_readable() {
            return Err(io::Error::other("`/proc` does not show its processes"));
        }

        // The search for orphans is slow, so the known members stop first.
        if self.stops.stopped == Stopped::Known {
            self.members();
        }
        self.stops.stopped = match (self.stop_next_members()?, self.stops.stopped) {
            (false, _) => Stopped::NotAll,
            (true, Stopped::NotAll) => Stopped::Known,
            (true, Stopped::Known | Stopped::All) => Stopped::All,
        };
        Ok(self.stops.stopped)
    }

    /// Undoes [`Self::freeze`]. A process that the work has stopped itself stays stopped.
    pub(in crate::launch) fn thaw(&mut self) {
        self.cgroup.iter().for_each(Cgroup::thaw);
        for (member, _) in std::mem::take(&mut self.stops).sent.into_iter().rev() {
            if Stat::read(member.pid).is_none_or(|stat| stat.identity == member) {
                let _it_has_ended = member.signal(Signal::CONT);
            }
        }
    }

    /// Whether a member may still run, by a search that began no earlier than `since`.
    pub(in crate::launch) fn is_running(&mut self, since: Instant) -> bool {
        if self.cgroup.as_ref().is_some_and(Cgroup::is_frozen) {
            return false;
        }

        self.members_since(since);
        !self.known_members().is_ok_and(|members| members.values().all(|member| member.is_stopped))
    }

    /// Sends SIGSTOP to the running members whose parent does not run. Returns whether no member runs.
    fn stop_next_members(&mut self) -> io::Result<bool> {
        let members = self.known_members()?;
        let is_stopped = |pid: i32| members.get(&pid).is_some_and(|member| member.is_stopped);
        let runs = |pid: i32| members.get(&pid).is_some_and(|member| !member.is_stopped);

        // SIGCONT to a whole process group keeps the order.
        let may_have_seen_stop = |(child, parent): &(Identity, Option<i32>)| {
            parent.is_some_and(|parent| !(is_stopped(parent) || (runs(parent) && runs(child.pid))))
        };
        if self.stops.sent.iter().any(may_have_seen_stop) {
            return Err(io::Error::other("one of its processes was continued before its children"));
        }

        for member in members.values().filter(|member| !member.is_stopped && !runs(member.parent)) {
            member.identity.signal(Signal::STOP)?;
            if self.stops.sent.iter().all(|(earlier, _)| *earlier != member.identity) {
                // A command of `exec` may be killed meanwhile, and does not decide the result.
                let parent = self.is_below_first(member, &members).then_some(member.parent);
                self.stops.sent.push((member.identity, parent));
            }
        }
        Ok(members.values().all(|member| member.is_stopped))
    }

    fn is_below_first(&self, member: &Stat, members: &BTreeMap<i32, Stat>) -> bool {
        let ancestors = std::iter::successors(members.get(&member.parent), |stat| members.get(&stat.parent));
        ancestors.take(members.len()).any(|stat| Pid::from_raw(stat.identity.pid) == self.child)
    }

    /// The living members that can be found without a search, by their ids.
    fn known_members(&mut self) -> io::Result<BTreeMap<i32, Stat>> {
        // With `hidepid`, only the work's user sees its processes.
        let members = match self.as_work_user(|| self.read_known_members()) {
            Some(Ok(members)) => members,
            _ => self.read_known_members()?,
        };
        self.seen = members.values().map(|member| member.identity).collect();
        Ok(members)
    }

    fn read_known_members(&self) -> io::Result<BTreeMap<i32, Stat>> {
        let mut unread: Vec<(i32, Option<Identity>)> = match &self.cgroup {
            Some(cgroup) => cgroup.processes().into_iter().map(|pid| (pid, None)).collect(),
            None => self.seen.iter().map(|member| (member.pid, Some(*member))).collect(),
        };

        let mut members = BTreeMap::new();
        while let Some((pid, expected)) = unread.pop() {
            if members.contains_key(&pid) {
                continue;
            }
            let Some(mut stat) = Stat::read(pid) else {
                if Pid::from_raw(pid)
                    .is_some_and(|pid| rustix::process::test_kill_process(pid) != Err(Errno::SRCH))
                {
                    return Err(io::Error::other("`/proc` hides one of its processes"));
                }
                continue;
            };
            if !stat.is_alive() || expected.is_some_and(|expected| expected != stat.identity) {
                continue;
            }

            // A stopped tree does not fork, and SIGCONT continues all threads of a process.
            if self.stops.stopped != Stopped::All {
                stat.is_stopped = stat.has_stopped_all_threads();
                unread.extend(stat.children().into_iter().map(|child| (child, None)));
            }
            members.insert(pid, stat);
        }
        Ok(members)
    }
}
