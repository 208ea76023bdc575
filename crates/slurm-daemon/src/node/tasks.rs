//! Runs the tasks that one step has on this node.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use futures::future::join_all;
use rustix::process::{Pid, Signal};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::{Child, ChildStdin};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::super::link::Link;
use super::super::protocol::{Data, Launch, Message, Status};
use super::super::{limits, node_folder, refused};
use super::Node;
use crate::SlurmError;
use slotkeeper_agent::VISIBLE_GPUS;

const CHUNK_BYTES: usize = 32 << 10;
/// How long the processes that a task leaves behind may still write.
const LEFT_BEHIND_GRACE: Duration = Duration::from_secs(1);

/// The command of the task at `local` among those of this node. Its variables are complete.
fn command_of(launch: &Launch, local: usize) -> io::Result<Command> {
    let task = &launch.tasks[local];
    let (program, arguments) = launch.command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut command = Command::new(find_program(program, launch));
    command.args(arguments).current_dir(&launch.chdir).env_clear().envs(&launch.variables.0);
    command
        .env("PWD", &launch.chdir)
        .env("SLURM_PROCID", task.rank.to_string())
        .env("SLURM_LOCALID", local.to_string());
    if let Some(visible) = launch.variables.get(VISIBLE_GPUS).filter(|visible| !visible.is_empty()) {
        let all: Vec<_> = visible.split(',').collect();
        let own = task
            .gpus
            .as_ref()
            .map(|places| places.iter().filter_map(|place| all.get(*place as usize).copied()));
        let own = own.map_or(visible.to_owned(), |own| own.collect::<Vec<_>>().join(","));
        command.env(VISIBLE_GPUS, &own).env("SLURM_STEP_GPUS", &own);
    }
    limits::apply(&launch.variables, &mut command);
    Ok(command)
}

/// As in Slurm, a name that is not on the path means a file in the working directory.
fn find_program(name: &str, launch: &Launch) -> PathBuf {
    let folder = Path::new(&launch.chdir);
    let mut path = std::env::split_paths(launch.variables.get("PATH").unwrap_or_default());
    let is_only_here = !name.contains('/')
        && folder.join(name).is_file()
        && !path.any(|entry| folder.join(entry).join(name).is_file());
    if is_only_here { folder.join(name) } else { name.into() }
}

fn terminal_file(step: &str) -> io::Result<PathBuf> {
    Ok(node_folder().ok_or(io::ErrorKind::NotFound)?.join(format!("step-{step}")))
}

/// `slotkeeper slurm terminal STEP`: becomes rank 0 of that step, on the terminal of `exec`.
pub fn become_terminal_task(arguments: &[String]) -> SlurmError {
    let command = || {
        let file = terminal_file(&arguments.concat())?;
        let launch: Launch = serde_json::from_slice(&std::fs::read(&file)?)?;
        std::fs::remove_file(file)?;
        command_of(&launch, 0)
    };
    let error = command().map_or_else(|error| error, |mut command| command.exec());
    refused(format!("the command cannot be run: {error}"))
}

pub(super) async fn run(node: &Node, mut launch: Launch, mut link: Link) {
    let threads =
        launch.tasks.first().and_then(|task| task.threads).unwrap_or(node.description.cpus_per_task);
    launch.variables = node.completed(&launch.variables, threads);
    let is_on_terminal = |rank| launch.has_terminal && rank == 0;
    if launch.tasks.iter().any(|task| is_on_terminal(task.rank)) {
        let store = || std::fs::write(terminal_file(&launch.step.to_string())?, serde_json::to_vec(&launch)?);
        link.send(store().map_or_else(|error| Message::Refused(error.to_string()), |()| Message::Ready))
            .await;
    }
    let mut inputs = Vec::new();
    let mut running = Vec::new();
    for (local, task) in launch.tasks.iter().enumerate().filter(|(_, task)| !is_on_terminal(task.rank)) {
        let mut child = command_of(&launch, local).and_then(|command| {
            let mut command = tokio::process::Command::from(command);
            command
                .process_group(0)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped())
                .spawn()
        });
        inputs.extend(child.as_mut().ok().and_then(|child| child.stdin.take()));
        let group = child.as_ref().ok().and_then(|child| Pid::from_raw(child.id()?.try_into().ok()?));
        node.groups.borrow_mut().extend(group.map(|group| ((launch.step, task.rank), group)));
        running.push(watch(node, &launch, task.rank, child, &link.outgoing));
    }
    let (chunks, to_write) = mpsc::unbounded_channel();
    // At a stop the supervisor sends the signals, and gives the tasks their time to save.
    let pass_on = |signal| {
        if !node.is_stopping.get() {
            node.signal_steps(Some(launch.step), signal);
        }
    };
    let obey = async {
        while let Some(message) = link.incoming.recv().await {
            match message {
                Message::Input(Data(bytes)) => drop(chunks.send(bytes)),
                Message::Signal(signal) => pass_on(signal),
                _ => {}
            }
        }
        pass_on(Signal::KILL.as_raw());
    };
    let beside = async {
        tokio::join!(obey, write_input(inputs, to_write, &link.outgoing));
        std::future::pending::<()>().await;
    };
    tokio::select! { _ = join_all(running) => {}, () = beside => {} }
    link.close().await;
}

async fn write_input(
    mut inputs: Vec<ChildStdin>,
    mut chunks: mpsc::UnboundedReceiver<Vec<u8>>,
    link: &mpsc::Sender<Message>,
) {
    while !inputs.is_empty() && link.send(Message::WantsInput).await.is_ok() {
        let Some(chunk) = chunks.recv().await.filter(|chunk| !chunk.is_empty()) else { return };
        let write = async |mut input: ChildStdin| input.write_all(&chunk).await.ok().map(|()| input);
        inputs = join_all(inputs.into_iter().map(write)).await.into_iter().flatten().collect();
    }
    // The tasks of other nodes may still read.
    while link.send(Message::WantsInput).await.is_ok()
        && chunks.recv().await.is_some_and(|chunk| !chunk.is_empty())
    {}
}

/// Sends all output of a task, and then its status.
async fn watch(
    node: &Node,
    launch: &Launch,
    task: u32,
    child: io::Result<Child>,
    link: &mpsc::Sender<Message>,
) {
    let status = match child {
        Ok(mut child) => {
            let killed = CancellationToken::new();
            let stdout = send_output(child.stdout.take(), (task, false), &killed, link);
            let stderr = send_output(child.stderr.take(), (task, true), &killed, link);
            let has_output_ended = CancellationToken::new();
            let output = async {
                tokio::join!(stdout, stderr);
                has_output_ended.cancel();
            };
            let end = async {
                let status = child.wait().await.map_or(Status::Code(1), Status::from);
                let _it_is_killed =
                    tokio::time::timeout(LEFT_BEHIND_GRACE, has_output_ended.cancelled()).await;
                if let Some(group) = node.groups.borrow_mut().remove(&(launch.step, task)) {
                    let _nothing_is_left = rustix::process::kill_process_group(group, Signal::KILL);
                }
                killed.cancel();
                status
            };
            tokio::join!(end, output).0
        }
        Err(error) => {
            let text = format!(
                "slotkeeper: error: `{}` cannot be run in `{}`: {error}\n",
                launch.command[0], launch.chdir
            );
            let _srun_has_gone =
                link.send(Message::Output { task, is_stderr: true, data: Data(text.into()) }).await;
            // As in Slurm, the number of the error.
            Status::Code(error.raw_os_error().and_then(|number| number.try_into().ok()).unwrap_or(1))
        }
    };
    // The SIGTERM that has ended the task may not have reached the node's main task yet.
    tokio::time::sleep(Duration::from_millis(1)).await;
    // A task that has been told to stop has not done its work.
    let is_cut_short = status == Status::SUCCESS && node.is_stopping.get();
    let status = if is_cut_short { Status::Signal(Signal::TERM.as_raw()) } else { status };
    let _srun_has_gone = link.send(Message::Exited { task, status }).await;
}

async fn send_output(
    pipe: Option<impl AsyncRead + Unpin>,
    (task, is_stderr): (u32, bool),
    killed: &CancellationToken,
    link: &mpsc::Sender<Message>,
) {
    let Some(mut pipe) = pipe else { return };
    loop {
        let mut bytes = Vec::with_capacity(CHUNK_BYTES);
        // A process that has left the group can keep the pipe open.
        let silence = async {
            killed.cancelled().await;
            tokio::time::sleep(LEFT_BEHIND_GRACE).await;
        };
        tokio::select! {
            biased;
            read = pipe.read_buf(&mut bytes) => if read.unwrap_or(0) == 0 { return },
            () = silence => return,
        }
        let _srun_has_gone = link.send(Message::Output { task, is_stderr, data: Data(bytes) }).await;
    }
}
