//! Runs the commands of `exec` in a slot, each on a thread of its own.
//!
//! The supervisor connects to the agent's socket, and passes it the command's pipes or terminal. The agent
//! then sends the names of signals, and gets the end. When the agent closes the socket, or the slot ends, the
//! command gets SIGHUP and then SIGKILL. Whatever a command has started ends with it.

use std::fs::File;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use rustix::fs::{Mode, OFlags};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags};
use rustix::process::{Pid, Signal, WaitIdOptions};
use rustix::termios::Winsize;
use slotkeeper_api::workload::streams::{ExecRequest, StreamEnd, Terminal};
use slotkeeper_base::sync::locked;
use uuid::Uuid;

use super::child::{self, blocking, reap};
use super::slot::{Slot, StandardInput};
use super::warnings::signal_named;
use crate::launch::kernel;
use crate::launch::process::cgroup::Cgroup;
use crate::launch::process::protocol::{self, Reader};
use crate::launch::process::tree::{Pauses, Tree};
use crate::launch::user::as_user;

/// The variable that tells the processes of one command from the others, where there are no cgroups.
const MARKER: &str = "SLOTKEEPER_EXEC_ID";
/// The time between SIGHUP and SIGKILL, in which a shell saves its history.
const HANGUP_GRACE: Duration = Duration::from_millis(500);
pub(in crate::launch) const SLOT_ENDED: &str = "the task has ended";

enum Event {
    Exited,
    Signal(Signal),
    Kill,
}

/// The commands of one slot. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Commands(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Only while its first process runs.
    slot: Option<Arc<Slot>>,
    /// Each with whether it outlasts a stop.
    running: Vec<(Sender<Event>, JoinHandle<()>, bool)>,
}

impl Commands {
    pub(super) fn open(&self, slot: Arc<Slot>) {
        locked(&self.0).slot = Some(slot);
    }

    /// Ends the commands; the future waits for that. With `is_in_grace`, those that outlast a stop go on.
    pub(super) fn close(&self, is_in_grace: bool) -> impl Future<Output = ()> + use<> {
        let State { running, .. } = std::mem::take(&mut *locked(&self.0));
        let (kept, running): (Vec<_>, Vec<_>) = running.into_iter().partition(|own| is_in_grace && own.2);
        locked(&self.0).running = kept;
        for (events, ..) in &running {
            let _it_has_ended = events.send(Event::Kill);
        }
        async {
            for (_, thread, _) in running {
                blocking(|| drop(thread.join())).await;
            }
        }
    }

    /// Without a slot it closes the connection, which tells the agent.
    pub(super) fn start(&self, agent: UnixStream, request: ExecRequest) -> io::Result<()> {
        let mut state = locked(&self.0);
        let Some(slot) = state.slot.clone() else { return Ok(()) };
        let (events, inbox) = mpsc::channel();
        let outlasts_stop = request.outlasts_stop;
        let session = Session { slot, agent, request, events: events.clone(), inbox };
        state.running.retain(|(_, thread, _)| !thread.is_finished());
        let thread = thread::Builder::new().name("exec".to_owned()).spawn(|| session.run())?;
        state.running.push((events, thread, outlasts_stop));
        Ok(())
    }
}

struct Session {
    slot: Arc<Slot>,
    agent: UnixStream,
    request: ExecRequest,
    events: Sender<Event>,
    inbox: Receiver<Event>,
}

/// Standard input, output and error: the ends of the command, and those of the agent.
struct Channels {
    inner: [OwnedFd; 3],
    outer: Vec<OwnedFd>,
}

impl Channels {
    fn pipes() -> io::Result<Self> {
        let (stdin, to_stdin) = io::pipe()?;
        let (from_stdout, stdout) = io::pipe()?;
        let (from_stderr, stderr) = io::pipe()?;
        let outer = vec![to_stdin.into(), from_stdout.into(), from_stderr.into()];
        Ok(Self { inner: [stdin.into(), stdout.into(), stderr.into()], outer })
    }

    /// A container has terminals of its own, and programs look theirs up by its name.
    fn terminal(slot: &Slot, size: &Terminal) -> io::Result<Self> {
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let master = match &slot.container {
            Some(container) => container.root.open(Path::new("dev/pts/ptmx"), flags)?,
            None => File::from(rustix::fs::open("/dev/ptmx", flags, Mode::empty())?),
        };
        let peer = kernel::terminal_peer(&master)?;
        let size = Winsize { ws_row: size.rows, ws_col: size.columns, ws_xpixel: 0, ws_ypixel: 0 };
        rustix::termios::tcsetwinsize(&master, size)?;
        Ok(Self { inner: [peer.try_clone()?, peer.try_clone()?, peer], outer: vec![master.into()] })
    }
}

impl Session {
    fn run(self) {
        let id = Uuid::new_v4().simple().to_string();
        let cgroup =
            self.slot.cgroup.as_ref().map(|cgroup| cgroup.create_inner(&format!("exec-{id}"))).transpose();
        let end = cgroup.and_then(|created| {
            let (cgroup, entries) = created.unzip();
            let end = self.supervise(&id, cgroup.as_ref(), &entries.unwrap_or_default().into());
            let _it_goes_with_the_slots = cgroup.iter().try_for_each(Cgroup::remove);
            end
        });
        let end =
            end.unwrap_or_else(|error| StreamEnd::failed(format!("the command cannot be run: {error}")));
        let _the_agent_has_gone = protocol::write(&self.agent, &end);
        let _ends_the_reader = self.agent.shutdown(std::net::Shutdown::Both);
    }

    fn supervise(&self, id: &str, cgroup: Option<&Cgroup>, entries: &Arc<[File]>) -> io::Result<StreamEnd> {
        let Self { slot, request, .. } = self;
        // As the user, who can then open them again as `/dev/stdout`.
        let open =
            || request.terminal.as_ref().map_or_else(Channels::pipes, |size| Channels::terminal(slot, size));
        let Channels { inner: [stdin, stdout, stderr], outer } = as_user(slot.user(), open)?;
        self.pass_to_agent(outer)?;
        let (program, args) = request.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = slot.command(Path::new(program), args);
        command.env(MARKER, id).envs(request.terminal.iter().map(|terminal| ("TERM", &terminal.term)));
        command.stdin(stdin).stdout(stdout).stderr(stderr);
        let input_kind =
            if request.terminal.is_some() { StandardInput::Terminal } else { StandardInput::Plain };
        let pid = match slot.spawn(command, entries, input_kind) {
            Ok(pid) => pid,
            // A shell's status for a command that it cannot run.
            Err(problem) => {
                return Ok(StreamEnd { code: Some(127), ..StreamEnd::failed(problem.to_string()) });
            }
        };
        let mut tree = Tree::of_child(pid, &slot.dir.0, cgroup.cloned()).marked_by(MARKER, id);
        let events = self.events.clone();
        let wait = move || child::wait(pid, WaitIdOptions::empty()).map(|_| events.send(Event::Exited));
        let watched =
            thread::Builder::new().name("exec-wait".to_owned()).spawn(wait).and_then(|_| self.read_signals());
        let has_exited = watched.is_ok() && self.wait(pid);
        tree.signal(Signal::HUP);
        let began = Instant::now();
        let mut pauses = Pauses::default();
        while began.elapsed() < HANGUP_GRACE && !tree.members().is_empty() {
            thread::sleep(pauses.advance());
        }
        // Without `/proc`, the tree finds no member.
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        // The slot's own stop reports what survives.
        let status = tree.kill().ok().and_then(|()| reap(pid).map(|reaped| reaped.status));
        watched?;
        let is_out_of_memory = cgroup.is_some_and(Cgroup::was_out_of_memory);
        Ok(match status {
            _ if is_out_of_memory => StreamEnd {
                signal: Some(Signal::KILL.as_raw()),
                ..StreamEnd::failed("the slot is out of memory")
            },
            Some(status) if has_exited => {
                StreamEnd { code: status.code(), signal: status.signal(), problem: None }
            }
            _ => StreamEnd::failed(SLOT_ENDED),
        })
    }

    fn pass_to_agent(&self, files: Vec<OwnedFd>) -> io::Result<()> {
        let borrowed: Vec<_> = files.iter().map(OwnedFd::as_fd).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&borrowed));
        Ok(rustix::net::sendmsg(&self.agent, &[IoSlice::new(b" ")], &mut control, SendFlags::empty())
            .map(drop)?)
    }

    fn read_signals(&self) -> io::Result<()> {
        let mut reader = Reader::new(&self.agent)?;
        let events = self.events.clone();
        let read = move || {
            while let Some(name) = reader.next::<String>() {
                let _it_has_ended = signal_named(&name).map(|signal| events.send(Event::Signal(signal)));
            }
            let _it_has_ended = events.send(Event::Kill);
        };
        thread::Builder::new().name("exec-signals".to_owned()).spawn(read).map(drop)
    }

    /// Returns whether the command has ended by itself.
    fn wait(&self, pid: Pid) -> bool {
        loop {
            match self.inbox.recv() {
                Ok(Event::Signal(signal)) => {
                    let _it_has_just_ended = rustix::process::kill_process_group(pid, signal);
                }
                other => return matches!(other, Ok(Event::Exited)),
            }
        }
    }
}
