//! An agent's connection to one supervisor, and the ways to get a new supervisor.

use std::io;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::Sender;
use std::time::Duration;

use super::cgroup;
use super::protocol::{self, Hello, Open, Reader, Request, VERSION, boot_clock};
use super::socket_path::with_socket;
use crate::launch::LaunchConfig;
use crate::launch::supervisor::Supervisor;
use crate::launch::work_dir::WorkDir;

/// How long a supervisor may take to answer a new connection.
const HELLO_TIMEOUT: Duration = Duration::from_secs(30);
const OUTDATED_SUPERVISOR: &str = "it is older than release 0.7.0. If it has work, start the agent of its release, \
     and drain this worker. If it is a service, upgrade its program. Then start this agent again";

/// Where an agent's supervisor runs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Supervision {
    /// In a thread of the agent, so the work ends with the agent.
    #[default]
    Embedded,
    /// In a child process. This program must have the command `supervisor`.
    Child,
    /// In a process that `slotkeeper supervisor --listen` starts for each connection to this socket.
    Service(PathBuf),
}

/// Dropping it closes the connection.
pub(crate) struct Link {
    stream: UnixStream,
    requests: Sender<Request>,
    /// Whether the supervisor is a process, and so enforces the lease itself.
    pub(crate) is_process: bool,
    pub(crate) answers_pings: bool,
    /// When the ping that is still unanswered was sent, on the boot clock.
    pinged_at: Option<Duration>,
}

/// A link whose notices are not read yet.
pub(crate) struct Connected {
    pub(crate) link: Link,
    pub(crate) hello: Hello,
    pub(crate) notices: Reader,
}

impl Link {
    /// Starts a new supervisor. Blocks.
    pub(crate) fn start(
        config: &LaunchConfig,
        work_dir: &WorkDir,
        runtimes: Vec<PathBuf>,
    ) -> io::Result<Connected> {
        let &LaunchConfig { ref supervision, isolate, is_pool_worker, .. } = config;
        let stream = match supervision {
            Supervision::Embedded => {
                let (ours, theirs) = UnixStream::pair()?;
                let serve = move || Supervisor::default().serve(&theirs, true);
                std::thread::Builder::new().name("supervisor".to_owned()).spawn(serve)?;
                ours
            }
            Supervision::Child => {
                let (ours, theirs) = UnixStream::pair()?;
                if isolate {
                    prepare_cgroups();
                }
                // The link in `/proc` names this very program, also after an upgrade has replaced its file.
                let program = Some(PathBuf::from("/proc/self/exe")).filter(|link| link.exists());
                spawn_supervisor(&program.map_or_else(std::env::current_exe, Ok)?, theirs)?;
                ours
            }
            Supervision::Service(socket) => UnixStream::connect(socket)
                .map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", socket.display())))?,
        };

        let work_dir = work_dir.0.clone();
        let open = Open {
            version: VERSION,
            work_dir,
            isolate,
            runtimes,
            stops_with_agent: is_pool_worker,
            reads_journals: true,
        };
        protocol::write(&stream, &open)?;
        let connected = Self::greeted(stream, *supervision != Supervision::Embedded)?;
        connected.ok_or_else(|| io::Error::other("it has ended without an answer"))
    }

    /// Connects to the supervisors that earlier agents have left, and removes the sockets of dead ones.
    /// Blocks.
    pub(crate) fn to_earlier(work_dir: &WorkDir) -> io::Result<Vec<Connected>> {
        let mut found = Vec::new();
        for entry in std::fs::read_dir(work_dir.sockets())? {
            let entry = entry?;
            match with_socket(&work_dir.sockets(), Path::new(&entry.file_name()), UnixStream::connect) {
                Ok(stream) => found.extend(Self::greeted(stream, true)?),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                    drop(std::fs::remove_file(entry.path()))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(found)
    }

    /// `None` if the supervisor has ended.
    fn greeted(stream: UnixStream, is_process: bool) -> io::Result<Option<Connected>> {
        let mut notices = Reader::new(&stream)?;
        stream.set_read_timeout(Some(HELLO_TIMEOUT))?;
        let hello = notices.expect::<Hello>().map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                io::Error::other(format!("it does not answer within {HELLO_TIMEOUT:?}"))
            }
            _ => error,
        })?;
        let Some(hello) = hello else { return Ok(None) };
        if let Some(failure) = hello.failure {
            return Err(io::Error::other(failure));
        }
        if hello.version != VERSION {
            return Err(io::Error::other(format!(
                "it has version {}, and this release {VERSION}",
                hello.version
            )));
        }
        if !hello.takes_inputs {
            return Err(io::Error::other(OUTDATED_SUPERVISOR));
        }

        stream.set_read_timeout(None)?;
        let requests = protocol::writer(stream.try_clone()?)?;
        let link = Self { stream, requests, is_process, answers_pings: hello.answers_pings, pinged_at: None };
        Ok(Some(Connected { link, hello, notices }))
    }

    pub(crate) fn send(&self, request: Request) {
        // The reader of the notices deals with a supervisor that has gone.
        let _ = self.requests.send(request);
    }

    pub(crate) fn ping(&mut self) {
        if self.answers_pings && self.pinged_at.is_none() {
            self.pinged_at = Some(boot_clock());
            self.send(Request::Ping);
        }
    }

    pub(crate) fn note_pong(&mut self) {
        self.pinged_at = None;
    }

    /// Whether a ping has been unanswered for `time`.
    pub(crate) fn is_silent_for(&self, time: Duration) -> bool {
        self.pinged_at.is_some_and(|at| at + time <= boot_clock())
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let _already_closed = self.stream.shutdown(Shutdown::Both);
    }
}

/// In cgroups v2 a process can prepare its cgroup only while it is alone there, so this comes before any
/// supervisor. Each supervisor reports the result.
pub fn prepare_cgroups() {
    let _ = cgroup::Parent::of_this_process();
}

/// Runs `program supervisor` in a session of its own, with `agent` as its standard input.
pub fn spawn_supervisor(program: &Path, agent: UnixStream) -> io::Result<()> {
    let mut command = Command::new(program);
    command.arg0("slotkeeper").arg("supervisor").current_dir("/");
    command.stdin(OwnedFd::from(agent)).stdout(Stdio::null()).stderr(Stdio::null());
    let names = std::env::vars_os().map(|(name, _)| name);
    for name in names.filter(|name| name.as_encoded_bytes().starts_with(b"SLOTKEEPER_")) {
        command.env_remove(name);
    }
    // SAFETY: between fork and exec the closure only makes one system call.
    unsafe { command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?)) };
    // The supervisor raises the limit again, and so knows the one for its work.
    super::inherited::restore_defaults(&mut command);
    let mut child = command.spawn()?;
    std::thread::Builder::new().name("supervisor-wait".to_owned()).spawn(move || child.wait()).map(drop)
}
