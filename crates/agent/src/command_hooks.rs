//! Hooks that run the operator's commands with `sh -c`.
//!
//! - A command receives the work in its environment, and as JSON on standard input.
//! - On timeout or cancellation its whole process group is killed.
//! - Its output is logged line by line and never parsed. Only the exit status counts; a failure carries the
//!   end of stderr.

use std::process::Stdio;
use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt as _;
use slotkeeper_base::logging::{info, warn};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};

use crate::hooks::{HookFailure, Hooks};
use crate::launch::process::inherited;
use crate::launch::{AMD_VISIBLE_GPUS, VISIBLE_GPUS};
use crate::tail::Tail;
use crate::work::{StopReason, Work};

/// Bytes of one printed line that the log gets. The rest of a longer line is left out.
const LINE_BYTES_MAX: usize = 4096;
/// Bytes of stderr in a failure. With the text before them they fit the 256 bytes that the cluster keeps.
const STDERR_BYTES_MAX: usize = 190;
/// How long a failed command's stderr may stay open. Only a process that left its group keeps it open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// A script that checks the program `$1`. Like a shell, it exits with 127 if the program is missing, and with
/// 126 if it is not executable.
const LOOK_FOR_PROGRAM: &str = "case $1 in \
    */*) test -e \"$1\" || exit 127; test -f \"$1\" && test -x \"$1\" || exit 126 ;; \
    *) command -v \"$1\" > /dev/null || exit 127 ;; esac";

/// The commands of the operator; a missing one does nothing and succeeds.
#[derive(Debug, Clone)]
pub struct CommandHooks {
    /// This TaskManager's id, for the environment of the commands.
    pub task_manager_id: String,
    /// Starts the work of a slot.
    pub on_start: Option<String>,
    /// Stops the work of a slot.
    pub on_stop: Option<String>,
    /// How long a command may take.
    pub time_limit: Duration,
}

#[async_trait]
impl Hooks for CommandHooks {
    async fn start(&self, work: &Work) -> Result<(), HookFailure> {
        match &self.on_start {
            None => Ok(()),
            Some(command) => self.run("on-start", command, work, "granted").await,
        }
    }

    async fn stop(&self, work: &Work, reason: StopReason) -> Result<(), HookFailure> {
        match &self.on_stop {
            None => Ok(()),
            Some(command) => self.run("on-stop", command, work, reason.code()).await,
        }
    }
}

impl CommandHooks {
    /// Looks for the programs of the commands. Without them no work would ever start, and no slot would ever
    /// be clean again.
    ///
    /// # Errors
    /// A command is empty, or its program is missing or not executable.
    pub async fn check(&self) -> Result<(), HookFailure> {
        for (hook, command) in [("on-start", &self.on_start), ("on-stop", &self.on_stop)] {
            let Some(command) = command else { continue };
            if command.trim().is_empty() {
                return Err(HookFailure(format!("the {hook} command is empty")));
            }

            let Some(program) = plain_program(command) else { continue };
            let looked = Command::new("sh").args(["-c", LOOK_FOR_PROGRAM, "sh", program]).status().await;
            let problem = match looked.ok().and_then(|status| status.code()) {
                Some(0) => continue,
                Some(126) => "can not be run: it is a directory, or not executable",
                _ => "can not be found",
            };
            return Err(HookFailure(format!("the program `{program}` of the {hook} command {problem}")));
        }
        Ok(())
    }

    async fn run(
        &self,
        hook: &'static str,
        command: &str,
        work: &Work,
        reason: &str,
    ) -> Result<(), HookFailure> {
        let failed = |problem: String| HookFailure(format!("the {hook} command {problem}"));
        let mut child =
            self.spawn(command, work, reason).map_err(|error| failed(format!("did not start: {error}")))?;
        let group = KillOnDrop::for_child(&child);

        // Each pipe gets its own task, so that a full pipe cannot block the command.
        let allocation = work.allocation_id.to_string();
        if let Some(stdin) = child.stdin.take() {
            tokio::spawn(write_document(stdin, work.document.to_string()).boxed());
        }
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(log_lines(stdout, hook, allocation.clone(), None).boxed());
        }
        let tail = Tail::new(STDERR_BYTES_MAX);
        let stderr_reader = child
            .stderr
            .take()
            .map(|stderr| tokio::spawn(log_lines(stderr, hook, allocation, Some(tail.clone())).boxed()));

        let problem = match tokio::time::timeout(self.time_limit, child.wait()).await {
            Ok(Ok(status)) if status.success() => {
                group.spare();
                return Ok(());
            }
            Ok(Ok(status)) => match status.code() {
                Some(code) => format!("ended with status {code}"),
                None => "was killed by a signal".to_owned(),
            },
            Ok(Err(error)) => format!("can not be waited for: {error}"),
            Err(_elapsed) => format!("took longer than {:?} and was killed", self.time_limit),
        };

        // Kill the group first, because its processes keep stderr open.
        drop(group);
        if let Some(stderr_reader) = stderr_reader {
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, stderr_reader).await;
        }
        Err(failed(match tail.text().trim() {
            "" => problem,
            stderr => format!("{problem}: {stderr}"),
        }))
    }

    fn spawn(&self, command: &str, work: &Work, reason: &str) -> std::io::Result<Child> {
        let mut shell = Command::new("sh");
        // SAFETY: between fork and exec the function only makes system calls.
        unsafe { shell.pre_exec(crate::launch::withhold_capabilities) };
        inherited::drop_protection(shell.as_std_mut());
        inherited::restore_defaults(shell.as_std_mut());

        let variables = work.variables(&self.task_manager_id, reason);
        if variables.iter().any(|(name, _)| *name == VISIBLE_GPUS) {
            // The agent offers only cards of its own lists, and the slot's list is the narrower one.
            for name in AMD_VISIBLE_GPUS {
                shell.env_remove(name);
            }
        }

        shell
            .arg("-c")
            .arg(command)
            // A hook starts the work of jobs, which must not act as this TaskManager.
            .env_remove("SLOTKEEPER_TOKEN")
            .env_remove("SLOTKEEPER_TOKEN_FILE")
            .envs(work.device_order())
            .envs(variables)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
    }
}

/// The program of a command that is a single call with a plain name. Only the shell can resolve other
/// commands.
fn plain_program(command: &str) -> Option<&str> {
    let program = command.split_whitespace().next()?;
    let is_plain = program.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._/+-".contains(&byte));
    (is_plain && !command.contains(['&', '|', ';', '(', '\n'])).then_some(program)
}

/// Kills a command's process group unless the command succeeded. After a success, the remaining processes are
/// the work itself.
pub(crate) struct KillOnDrop {
    group: Option<rustix::process::Pid>,
}

impl KillOnDrop {
    pub(crate) fn for_child(child: &Child) -> Self {
        let id = child.id().and_then(|id| i32::try_from(id).ok());
        Self { group: id.and_then(rustix::process::Pid::from_raw) }
    }

    fn spare(mut self) {
        self.group = None;
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        if let Some(group) = self.group {
            // An error means that the group has no process left, which is the goal.
            let _ = rustix::process::kill_process_group(group, rustix::process::Signal::KILL);
        }
    }
}

/// A command that does not read its input closes the pipe; that is no failure.
async fn write_document(mut stdin: ChildStdin, document: String) {
    let _ = stdin.write_all(document.as_bytes()).await;
    let _ = stdin.write_all(b"\n").await;
    let _ = stdin.shutdown().await;
}

/// Logs what a command prints until every process that holds the pipe has ended: the work of a slot may print
/// on.
async fn log_lines(
    output: impl AsyncRead + Unpin,
    hook: &'static str,
    allocation: String,
    tail: Option<Tail>,
) {
    let mut reader = BufReader::new(output);
    let mut line = Vec::new();
    loop {
        line.clear();
        match read_line(&mut reader, &mut line, tail.as_ref()).await {
            Ok(true) => info!(hook, allocation, line = %String::from_utf8_lossy(&line), "hook output"),
            Ok(false) => return,
            Err(error) => {
                warn!(hook, allocation, %error, "the output of a hook can not be read");
                return;
            }
        }
    }
}

/// Reads one line, keeping its first bytes only, so that output without line ends takes no memory. False at
/// the end.
async fn read_line(
    reader: &mut (impl AsyncBufReadExt + Unpin),
    line: &mut Vec<u8>,
    tail: Option<&Tail>,
) -> std::io::Result<bool> {
    let mut seen = false;
    loop {
        let chunk = reader.fill_buf().await?;
        if chunk.is_empty() {
            return Ok(seen);
        }
        seen = true;

        let end = chunk.iter().position(|byte| *byte == b'\n');
        let taken = end.unwrap_or(chunk.len());
        let room = LINE_BYTES_MAX.saturating_sub(line.len());
        line.extend_from_slice(&chunk[..taken.min(room)]);

        let consumed = end.map_or(taken, |end| end + 1);
        if let Some(tail) = tail {
            tail.push(&chunk[..consumed]);
        }
        reader.consume(consumed);
        if end.is_some() {
            return Ok(true);
        }
    }
}
