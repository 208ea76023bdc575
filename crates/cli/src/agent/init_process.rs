//! The duties of process 1, for an agent that is the first process of a container.
//!
//! Process 1 inherits every orphan and must reap it. The agent runs as its child, so that reaping any process
//! here cannot take the exit status of a hook or a launched process from the agent.

use std::io;
use std::process::{Command, ExitCode};

use rustix::process::{Pid, Signal, WaitOptions};
use slotkeeper_base::terminal::status_of_process;
use slotkeeper_server::signals::StopSignals;
use tokio::signal::unix::{SignalKind, signal};

/// Runs this program again with the same arguments, passes signals on, and returns its exit status.
pub(crate) async fn run() -> io::Result<ExitCode> {
    let (mut stops, mut children) = (StopSignals::listen()?, signal(SignalKind::child())?);
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    // Without `/proc` only the name is known.
    let program = std::env::current_exe().map_or(name, Into::into);
    let agent = Pid::from_child(&Command::new(program).args(arguments).spawn()?);
    loop {
        while let Some((pid, status)) = rustix::process::wait(WaitOptions::NOHANG)? {
            if pid == agent {
                return Ok(ExitCode::from(status_of_process(
                    status.exit_status(),
                    status.terminating_signal(),
                )));
            }
        }
        tokio::select! {
            name = stops.next() => {
                rustix::process::kill_process(agent, if name == "SIGHUP" { Signal::HUP } else { Signal::TERM })?;
            }
            _ = children.recv() => {}
        }
    }
}
