//! The messages between an agent and a supervisor: one JSON value a line, on a Unix socket.
//!
//! A supervisor can be older than its agent. So a later release may only add members with defaults and new
//! messages, which readers skip. Any other change needs a new [`VERSION`], beside the support for the earlier
//! ones.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::mpsc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_api::workload::stop::{StopNotice, StopSignal};
use slotkeeper_api::workload::streams::ExecRequest;
use uuid::Uuid;

use super::cgroup::{Cgroup, DeviceNode};
use crate::launch::container::ContainerPlan;
use crate::launch::inputs::start_file::StartFile;
use crate::launch::user::User;

/// The version of these messages and of the files in the work directory.
pub(crate) const VERSION: u32 = 1;

/// The first message to a new supervisor.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Open {
    pub(crate) version: u32,
    pub(crate) work_dir: PathBuf,
    pub(crate) isolate: bool,
    /// The container runtimes to try, best first.
    #[serde(default)]
    pub(crate) runtimes: Vec<PathBuf>,
    /// Whether to kill all processes when the agent has gone, because no other agent will adopt them.
    #[serde(default)]
    pub(crate) stops_with_agent: bool,
    /// False in release 0.7, whose agent would not find the results of this supervisor's work.
    #[serde(default)]
    pub(crate) reads_journals: bool,
}

/// The first message of a supervisor on each connection.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u32,
    /// Why it cannot serve.
    #[serde(default)]
    pub(crate) failure: Option<String>,
    /// Why it limits no process, although it was asked to.
    #[serde(default)]
    pub(crate) no_limits: Option<String>,
    /// Whether it obeys `Plan::denied_devices`, or why not. `None` without cgroups.
    #[serde(default)]
    pub(crate) denies_devices: Option<Result<(), String>>,
    /// The first of `Open::runtimes` that works, or why none does. `None` if it has tried none.
    #[serde(default)]
    pub(crate) runtime: Option<Result<PathBuf, String>>,
    /// A supervisor without it would ignore parts of a plan, so the agent refuses it.
    #[serde(default)]
    pub(crate) takes_inputs: bool,
    /// False in release 0.7.
    #[serde(default)]
    pub(crate) answers_pings: bool,
    #[serde(default)]
    pub(crate) running: Vec<Running>,
}

/// A process of a supervisor.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Running {
    /// The allocation as the API shows it.
    pub(crate) allocation: serde_json::Value,
    pub(crate) cgroup: Option<Cgroup>,
    /// On the [`boot_clock`].
    pub(crate) started_at: Duration,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Asks for a `Pong`, which shows that the supervisor has not stalled.
    Ping,
    /// The agent's lease ends at this time of the [`boot_clock`]. A delayed message therefore extends
    /// nothing.
    Lease(Duration),
    /// The cluster no longer lists this process. It precedes the next `Lease`.
    Withdraw(Uuid),
    /// The agent has found the process's deadline to be near, or over.
    Freeze(Uuid),
    /// Thaws the processes that are not withdrawn and that the lease covers.
    Thaw,
    Start(Box<Plan>),
    /// SIGTERM, and SIGKILL after the grace.
    Terminate(Uuid),
    Kill(Uuid),
    /// The agent no longer needs the directory of this empty task. The supervisor reuses or removes it.
    Release(Uuid),
    /// The process is going to be stopped, or no longer is.
    Notice {
        id: Uuid,
        notice: Option<StopNotice>,
    },
    /// The present time limit of the task, which may differ from that of its plan.
    TimeLimit {
        id: Uuid,
        limit: Option<Duration>,
    },
    /// For the first process, from the job's owner.
    Signal {
        id: Uuid,
        name: String,
    },
    /// Runs a further command in the slot. The supervisor connects to the agent's `socket` for it.
    Exec {
        id: Uuid,
        socket: PathBuf,
        request: ExecRequest,
    },
}

/// Everything needed to run one process. It has no `Debug`, because it may hold secrets.
#[derive(Serialize, Deserialize)]
pub(crate) struct Plan {
    pub(crate) id: Uuid,
    pub(crate) allocation: serde_json::Value,
    pub(crate) program: PathBuf,
    pub(crate) args: Vec<String>,
    pub(crate) env: BTreeMap<String, String>,
    #[serde(default)]
    pub(crate) files: Vec<StartFile>,
    /// Together a tar stream, which is unpacked into the working directory.
    #[serde(default)]
    pub(crate) dir_chunks: Vec<PathBuf>,
    /// Whether a file in that stream takes precedence over one of `files`.
    #[serde(default)]
    pub(crate) dir_replaces_files: bool,
    #[serde(default)]
    pub(crate) inputs: Vec<InputArchive>,
    /// Whether the supervisor creates a `TMPDIR`.
    #[serde(default)]
    pub(crate) wants_temp_dir: bool,
    #[serde(default)]
    pub(crate) paths: JobPaths,
    /// The patterns of its results.
    #[serde(default)]
    pub(crate) results: Vec<String>,
    /// The first line of its standard error.
    #[serde(default)]
    pub(crate) warning: Option<String>,
    #[serde(default)]
    pub(crate) container: Option<ContainerPlan>,
    #[serde(default)]
    pub(crate) setup: Option<SetupPlan>,
    #[serde(default)]
    pub(crate) user: Option<User>,
    /// Whether `env` has values that must stay on this machine.
    #[serde(default)]
    pub(crate) has_secrets: bool,
    #[serde(default)]
    pub(crate) pids_max: Option<std::num::NonZeroU32>,
    #[serde(default)]
    pub(crate) denied_devices: Vec<DeviceNode>,
    pub(crate) profile: Profile,
    pub(crate) stop_grace: Duration,
    /// Whether SIGTERM goes to the first process alone.
    #[serde(default)]
    pub(crate) stop_first: bool,
    #[serde(default)]
    pub(crate) signal: Option<StopSignal>,
    /// Until its time limit.
    #[serde(default)]
    pub(crate) time_left: Option<Duration>,
    /// Whether it is the process of a batch or a `run`, and so is expected to end.
    #[serde(default)]
    pub(crate) is_task: bool,
    /// Replaces `HOME` in `env` if the work can write to it.
    #[serde(default)]
    pub(crate) home: Option<PathBuf>,
    pub(crate) keep_for: Duration,
    /// How long it may stay frozen. With zero it is killed in place of being frozen.
    #[serde(default)]
    pub(crate) frozen_max: Duration,
    pub(crate) output_file_bytes: u64,
    pub(crate) output_files_kept: usize,
}

impl Plan {
    pub(crate) fn has_upload(&self) -> bool {
        !(self.files.is_empty() && self.dir_chunks.is_empty() && self.inputs.is_empty())
    }

    /// Whether a file that came with the job could match a pattern of its results.
    pub(crate) fn has_upload_and_results(&self) -> bool {
        self.has_upload() && !self.results.is_empty()
    }

    /// Whether its directory is empty at the start, and nothing has to appear in it.
    pub(crate) fn may_stay_empty(&self) -> bool {
        !self.has_upload() && self.results.is_empty() && self.setup.as_ref().is_none_or(|it| it.log.is_none())
    }

    /// The allocation in whose slot it runs, if it is the build of a set-up.
    pub(crate) fn built_for(&self) -> Option<Uuid> {
        self.setup.as_ref()?.built_for
    }

    pub(crate) fn is_of_batch(&self) -> bool {
        self.allocation["task"]["batch"] == true
    }

    /// Equal for the tasks that can use one cgroup, and the same empty folders, in turn.
    pub(crate) fn reuse_key(&self) -> Option<String> {
        if !self.is_of_batch() || self.container.is_some() || !self.denied_devices.is_empty() {
            return None;
        }
        serde_json::to_string(&(&self.allocation["job_id"], &self.user, &self.profile, self.pids_max)).ok()
    }
}

/// The environment that a process uses or builds.
#[derive(Serialize, Deserialize)]
pub(crate) struct SetupPlan {
    /// In the image cache.
    pub(crate) entry: PathBuf,
    /// Set for the build.
    pub(crate) built_for: Option<Uuid>,
    /// The output of the build, if the process's directory is to have it.
    pub(crate) log: Option<PathBuf>,
}

impl SetupPlan {
    /// Belongs to the work's user, so that an installer can remove [`Self::dir`] and create it again.
    pub(crate) fn tree(&self) -> PathBuf {
        self.entry.join(crate::launch::images::LAYER_TREE)
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.tree().join("env")
    }
}

/// The results of an earlier job.
#[derive(Serialize, Deserialize)]
pub(crate) struct InputArchive {
    /// In the working directory.
    pub(crate) folder: PathBuf,
    /// Together a tar stream of that folder and its parents.
    pub(crate) chunks: Vec<PathBuf>,
}

/// The places that a job has named. They start at the working directory, and the work's user opens them.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct JobPaths {
    pub(crate) chdir: Option<PathBuf>,
    /// An image may name a directory that none of its layers has.
    #[serde(default)]
    pub(crate) creates_chdir: bool,
    pub(crate) stdout: Option<PathBuf>,
    pub(crate) stderr: Option<PathBuf>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Notice {
    Pong,
    Started {
        id: Uuid,
        cgroup: Option<Cgroup>,
    },
    /// Processes have survived SIGKILL so far.
    Stuck {
        id: Uuid,
        problem: String,
    },
    /// No process of the allocation is left.
    Ended {
        id: Uuid,
        end: End,
        #[serde(default)]
        details: EndDetails,
    },
    /// For the agent's log.
    Warning {
        id: Uuid,
        text: String,
    },
}

/// How the process of an allocation came to its end.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum End {
    NotStarted(String),
    /// By itself.
    Exited(Exit),
    /// After something had told it to stop.
    Stopped(Exit),
    /// The lease and `keep_for` were over, and it could not be frozen, or not for longer.
    Expired,
}

/// More facts about an [`End`]. The exit records of release 0.3 have none.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct EndDetails {
    /// Of [`End::Stopped`]. A supervisor says `Cluster` for every stop that its agent asks for.
    pub(crate) stopped_by: Option<StoppedBy>,
    pub(crate) memory_peak_bytes: u64,
    pub(crate) cpu_ms: Option<u64>,
    pub(crate) left_processes: bool,
    pub(crate) termination_message: Option<String>,
    /// Whether the task has succeeded, and has left neither output nor a file.
    pub(crate) is_empty: bool,
}

impl EndDetails {
    /// Completes the details of an [`End::Stopped`].
    pub(crate) fn stopped(self) -> Self {
        Self { stopped_by: self.stopped_by.or(Some(StoppedBy::Cluster)), ..self }
    }
}

/// The time since the machine started, which all its processes share. It includes suspension.
pub(crate) fn boot_clock() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = rustix::time::ClockId::Boottime;
    #[cfg(not(target_os = "linux"))]
    let clock = rustix::time::ClockId::Monotonic;
    Duration::try_from(rustix::time::clock_gettime(clock)).unwrap_or_default()
}

pub(crate) fn line(message: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    Ok(line)
}

pub(crate) fn write(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&line(message)?)
}

/// Writes from a thread of its own, so that a paused reader blocks no sender.
pub(crate) fn writer<T: Serialize + Send + 'static>(stream: UnixStream) -> io::Result<mpsc::Sender<T>> {
    let (sender, messages) = mpsc::channel();
    let send_all = move || {
        messages.iter().try_for_each(|first| {
            let waiting = std::iter::once(first).chain(messages.try_iter());
            let lines = waiting.map(|message| line(&message)).collect::<io::Result<Vec<_>>>()?;
            (&stream).write_all(&lines.concat())
        })
    };
    std::thread::Builder::new().name("launch-write".to_owned()).spawn(send_all)?;
    Ok(sender)
}

pub(crate) struct Reader(BufReader<UnixStream>);

impl Reader {
    pub(crate) fn new(stream: &UnixStream) -> io::Result<Self> {
        Ok(Self(BufReader::new(stream.try_clone()?)))
    }

    /// The next message, which must be a `T`; `None` if the other side has closed the connection.
    pub(crate) fn expect<T: DeserializeOwned>(&mut self) -> io::Result<Option<T>> {
        let mut line = Vec::new();
        match self.0.read_until(b'\n', &mut line) {
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(None),
            Ok(0) => Ok(None),
            read => {
                read?;
                let message = serde_json::from_slice(&line);
                message.map(Some).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
            }
        }
    }

    /// The next message that this release knows; `None` at the end of the connection.
    pub(crate) fn next<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            match self.expect() {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {}
                message => return message.ok().flatten(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Supervisors that send and expect exactly these lines are in use.
    #[test]
    fn version_1_keeps_its_form_and_skips_what_a_later_release_adds() {
        let id = Uuid::nil();
        let requests = [Request::Lease(Duration::from_secs(7)), Request::Terminate(id), Request::Kill(id)];
        assert_eq!(
            serde_json::to_value(requests).unwrap(),
            serde_json::json!([{"lease": {"secs": 7, "nanos": 0}}, {"terminate": id}, {"kill": id}])
        );
        let (mut supervisor, agent) = UnixStream::pair().unwrap();
        let lines = [
            r#"{"version":1,"later":true}"#.to_owned(),
            r#"{"later":{}}"#.to_owned(),
            format!(r#"{{"ended":{{"id":"{id}","end":{{"exited":{{"code":3}}}},"later":1}}}}"#),
            format!(r#"{{"ended":{{"id":"{id}","end":"expired"}}}}"#),
        ];
        writeln!(supervisor, "{}", lines.join("\n")).unwrap();
        drop(supervisor);
        let mut reader = Reader::new(&agent).unwrap();
        assert_eq!(reader.expect::<Hello>().unwrap().unwrap().version, VERSION);
        assert!(matches!(
            reader.next(),
            Some(Notice::Ended { end: End::Exited(Exit { code: Some(3), .. }), .. })
        ));
        assert!(matches!(reader.next(), Some(Notice::Ended { end: End::Expired, .. })));
        assert!(reader.next::<Notice>().is_none());
    }
}
