//! Runs the program under test as a client or an agent, without the caller's variables and logins.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::options::TargetKind;
use super::waiting::within_blocking;
use crate::outcome::Checked;
use crate::storm::network::CLIENTS_NAMESPACE;
use crate::{runner, strace};

/// How long a process may take to end after SIGTERM, before it is killed.
const END_SECONDS: u64 = 10;

#[derive(Clone)]
pub struct Cli {
    target: TargetKind,
    folder: PathBuf,
    servers: String,
}

impl Cli {
    pub fn new(target: TargetKind, folder: &Path, urls: &[String]) -> Self {
        Self { target, folder: folder.to_owned(), servers: urls.join(",") }
    }

    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = match self.target {
            TargetKind::Compose => Command::new(runner::program()),
            // `ip netns exec` hides the machine's cgroups, so that a killed agent leaves none behind.
            TargetKind::Local => {
                let mut ip = Command::new("ip");
                ip.args(["netns", "exec", CLIENTS_NAMESPACE]).arg(runner::program());
                ip
            }
        };
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", &self.folder).env("TMPDIR", &self.folder).env("RUST_BACKTRACE", "1");
        command.args(["--servers", &self.servers]).args(arguments).stdin(Stdio::null());
        command
    }

    pub async fn output(&self, arguments: &[&str]) -> std::io::Result<Output> {
        tokio::process::Command::from(self.command(arguments)).kill_on_drop(true).output().await
    }

    /// The standard output of a command that succeeds, or else its errors.
    pub async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let output = self.output(arguments).await.map_err(|error| error.to_string())?;
        if !output.status.success() {
            return Err(format!("`{}`: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr)));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// Starts a command whose output goes to `NAME.log` in the run's folder.
    pub fn spawn(&self, name: &str, arguments: &[&str]) -> Checked<Background> {
        let log = File::create(self.folder.join(format!("{name}.log")))?;
        Ok(Background(self.command(arguments).stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

/// A process that is ended on drop.
pub struct Background(pub Child);

impl Background {
    pub fn is_running(&self) -> bool {
        !strace::has_exited(self.0.id())
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ended_already = kill_process(Pid::from_child(&self.0), Signal::TERM);
        within_blocking(END_SECONDS, || !self.is_running());
        let _ended_already = self.0.kill();
        let _status = self.0.wait();
    }
}
