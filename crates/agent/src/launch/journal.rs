//! What has happened to one allocation, as the journal in its directory records it.
//!
//! Each line is the allocation's id and one event as JSON. Short tasks pass a directory on, so a journal can
//! also have the lines of earlier allocations. No line is ever changed, so a power cut cannot give one task
//! the end of another.
//!
//! Releases up to 0.7 wrote a file for each event. Their supervisors still do so after an upgrade.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::SystemTime;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::plan::temp_dir::TempDir;
use super::process::cgroup::Cgroup;
use super::process::protocol::{End, EndDetails};
use super::process::tree::Identity;
use super::user::User;
use super::work_dir::{AllocationDir, read};

const OPEN: &str = "open";
/// The journal's name once the cluster has ended the allocation.
const ENDED: &str = "ended";

/// What it takes to find the processes of an allocation without their supervisor.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Processes {
    pub(super) cgroup: Option<Cgroup>,
    pub(super) leader: Option<Identity>,
    pub(super) boot_id: Option<String>,
    #[serde(default)]
    pub(super) temp_dir: Option<TempDir>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Event<Allocation> {
    /// Precedes all processes, so that an agent finds whatever follows it.
    Prepared {
        allocation: Allocation,
        processes: Box<Processes>,
        user: Option<User>,
    },
    /// Only for work without a cgroup.
    Started {
        leader: Option<Identity>,
    },
    Exited {
        end: End,
        details: EndDetails,
        at: SystemTime,
    },
    /// An agent has killed the processes that a dead supervisor had left.
    Killed,
    Stored {
        problem: Option<String>,
    },
}

/// The sum of an allocation's events.
#[derive(Default)]
pub(super) struct Record<Allocation = serde_json::Value> {
    /// As the API showed it at the start.
    pub(super) allocation: Option<Allocation>,
    pub(super) user: Option<User>,
    pub(super) processes: Processes,
    pub(super) may_have_processes: bool,
    pub(super) end: Option<(End, EndDetails)>,
    pub(super) exited_at: Option<SystemTime>,
    /// Whether the store has its output and results.
    pub(super) is_stored: bool,
    /// Names a result that the store lacks.
    pub(super) result_problem: Option<String>,
}

impl<Allocation: DeserializeOwned + Default> Record<Allocation> {
    fn add(&mut self, event: Event<Allocation>) {
        match event {
            Event::Prepared { allocation, processes, user } => {
                let allocation = Some(allocation);
                *self = Self {
                    allocation,
                    user,
                    processes: *processes,
                    may_have_processes: true,
                    ..Self::default()
                };
            }
            Event::Started { leader } => self.processes.leader = leader,
            Event::Exited { end, details, at } => {
                self.end = Some((end, details));
                self.exited_at = Some(at);
                self.may_have_processes = false;
            }
            Event::Killed => self.may_have_processes = false,
            Event::Stored { problem } => {
                self.is_stored = true;
                self.result_problem = problem;
            }
        }
    }

    /// Reads the files of a release up to 0.7. `start` is the first line of `open` or `ended`.
    fn from_marker_files(dir: &AllocationDir, start: &[u8]) -> io::Result<Self> {
        #[derive(Deserialize)]
        struct Exited {
            end: End,
            #[serde(default)]
            details: EndDetails,
        }

        let start: serde_json::Value = serde_json::from_slice(start).unwrap_or_default();
        let running = read::<Processes>(&dir.0.join("running"))?;
        let stored = fs::read_to_string(dir.0.join("stored")).ok();
        Ok(Self {
            user: read(&dir.0.join("user"))?,
            processes: running.or_else(|| Processes::deserialize(&start).ok()).unwrap_or_default(),
            may_have_processes: dir.0.join("running").exists(),
            end: read::<Exited>(&dir.0.join("exit"))?.map(|exited| (exited.end, exited.details)),
            exited_at: dir.0.join("exit").metadata().and_then(|found| found.modified()).ok(),
            is_stored: stored.is_some(),
            result_problem: stored.filter(|problem| !problem.is_empty()),
            allocation: start.get("allocation").and_then(|value| Allocation::deserialize(value).ok()),
        })
    }
}

impl AllocationDir {
    fn line_prefix(&self) -> String {
        format!("{} ", self.0.file_name().unwrap_or_default().display())
    }

    /// Skips a line that a power cut or a full disk has cut short.
    ///
    /// # Errors
    /// A later release has written the directory.
    pub(super) fn record(&self) -> io::Result<Record> {
        self.read_record()
    }

    /// As [`Self::record`], without the allocation, which takes most of the time.
    pub(super) fn events(&self) -> io::Result<Record<IgnoredAny>> {
        self.read_record()
    }

    fn read_record<Allocation: DeserializeOwned + Default>(&self) -> io::Result<Record<Allocation>> {
        // In this order, because the journal may be renamed between the two reads.
        let bytes = fs::read(self.0.join(OPEN)).or_else(|_| fs::read(self.0.join(ENDED))).unwrap_or_default();
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let mut record = match lines.next() {
            Some([]) if !bytes.is_empty() => Record::default(),
            start => Record::from_marker_files(self, start.unwrap_or_default())?,
        };

        let prefix = self.line_prefix();
        let own_lines = lines.filter_map(|line| line.strip_prefix(prefix.as_bytes()));
        own_lines.flat_map(serde_json::from_slice).for_each(|event| record.add(event));
        Ok(record)
    }

    /// Whether the processes have ended and all their output is written.
    pub(super) fn has_exited(&self) -> bool {
        self.events().is_ok_and(|record| record.end.is_some())
    }

    /// Each event starts a line, so that a write which was cut short spoils no later one.
    fn append(&self, event: &Event<&serde_json::Value>) -> io::Result<()> {
        let mut line = format!("\n{}", self.line_prefix()).into_bytes();
        serde_json::to_writer(&mut line, event)?;

        let is_first = matches!(event, Event::Prepared { .. });
        // Other users may pass through the directory.
        let open = |name| File::options().append(true).create(is_first).mode(0o640).open(self.0.join(name));
        open(OPEN).or_else(|error| open(ENDED).map_err(|_| error))?.write_all(&line)
    }

    pub(super) fn mark_prepared(
        &self,
        allocation: &serde_json::Value,
        processes: &Processes,
        user: Option<&User>,
    ) -> io::Result<()> {
        self.append(&Event::Prepared {
            allocation,
            processes: Box::new(processes.clone()),
            user: user.cloned(),
        })
    }

    pub(super) fn mark_started(&self, leader: Option<Identity>) -> io::Result<()> {
        self.append(&Event::Started { leader })
    }

    pub(super) fn mark_exited(&self, end: End, details: EndDetails) -> io::Result<()> {
        self.append(&Event::Exited { end, details, at: SystemTime::now() })
    }

    pub(super) fn mark_killed(&self) -> io::Result<()> {
        self.append(&Event::Killed)
    }

    pub(super) fn mark_stored(&self, problem: Option<String>) -> io::Result<()> {
        self.append(&Event::Stored { problem })
    }

    /// Renames the journal, so that a starting agent need not read it. After a failure that agent does it
    /// again.
    pub(super) fn mark_ended(&self) {
        let ended = self.0.join(ENDED);
        let _ = fs::rename(self.0.join(OPEN), &ended);
        let file = File::options().create(true).append(true).mode(0o640).open(ended);
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    pub(super) fn ended_at(&self) -> Option<SystemTime> {
        self.0.join(ENDED).metadata().ok()?.modified().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directory(parent: &tempfile::TempDir, name: &str) -> AllocationDir {
        fs::create_dir(parent.path().join(name)).unwrap();
        AllocationDir(parent.path().join(name))
    }

    #[test]
    fn a_task_never_gets_the_end_of_the_task_that_had_its_directory() {
        let parent = tempfile::tempdir().unwrap();
        let first = directory(&parent, "first");
        first.mark_prepared(&"one".into(), &Processes::default(), None).unwrap();
        first.mark_exited(End::Expired, EndDetails::default()).unwrap();
        assert!(first.has_exited());

        let second = AllocationDir(parent.path().join("second"));
        fs::rename(&first.0, &second.0).unwrap();
        assert!(second.record().unwrap().allocation.is_none() && !second.has_exited());

        let mut journal = File::options().append(true).open(second.0.join(OPEN)).unwrap();
        journal.write_all(b"\nsecond {\"prepared\":{\"alloc").unwrap();
        second.mark_prepared(&"two".into(), &Processes::default(), None).unwrap();
        let record = second.record().unwrap();
        assert!(record.may_have_processes && record.end.is_none());
        assert_eq!(record.allocation, Some("two".into()));
    }

    #[test]
    fn the_files_of_release_0_7_are_read_and_later_events_join_them() {
        let parent = tempfile::tempdir().unwrap();
        let dir = directory(&parent, "old");
        let start = r#"{"version":1,"allocation":"slot","cgroup":null,"leader":null,"boot_id":"boot",
            "temp_dir":null,"uid":7,"gid":8,"groups":[9]}"#;
        fs::write(dir.0.join(OPEN), start.replace('\n', "")).unwrap();
        ["running", "user"]
            .iter()
            .for_each(|name| fs::hard_link(dir.0.join(OPEN), dir.0.join(name)).unwrap());
        assert!(dir.record().unwrap().may_have_processes && !dir.has_exited());

        fs::write(dir.0.join("exit"), r#"{"version":1,"end":{"exited":{"code":3}}}"#).unwrap();
        fs::remove_file(dir.0.join("running")).unwrap();
        dir.mark_ended();
        dir.mark_stored(Some("no file".to_owned())).unwrap();

        let record = dir.record().unwrap();
        assert!(matches!(record.end, Some((End::Exited(exit), _)) if exit.code == Some(3)));
        assert_eq!((record.allocation, record.user.unwrap().gid), (Some("slot".into()), 8));
        assert_eq!(record.processes.boot_id.as_deref(), Some("boot"));
        assert_eq!((record.may_have_processes, record.result_problem.as_deref()), (false, Some("no file")));
    }
}
