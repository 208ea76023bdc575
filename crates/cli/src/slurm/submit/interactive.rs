//! The job of `salloc`, and of `srun` outside a job. It has no script, and ends with that command.

use std::process::ExitCode;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use slotkeeper_api::workload::batches::BatchStatus;
use slotkeeper_client::ClientError;
use slotkeeper_slurm_daemon::description::Variables;
use slotkeeper_slurm_daemon::link::Link;
use slotkeeper_slurm_daemon::node::signals::Signals;
use slotkeeper_slurm_daemon::protocol::{Message, Status};
use slotkeeper_slurm_daemon::variable;
use tokio::time::Instant;

use super::super::getopt::ParsedOptions;
use super::super::query::jobs::first_slot;
use super::super::{Cluster, refused, say};
use super::options::{SALLOC, VARIABLES};
use super::{submit, working_directory};
use crate::context::Context;
use crate::failure::Failure;

const PAUSE_MAX: Duration = Duration::from_secs(1);

pub(in crate::slurm) struct OwnedJob {
    pub(in crate::slurm) id: String,
    /// The slot of its first node.
    pub(in crate::slurm) slot: u32,
    pub(in crate::slurm) variables: Variables,
    link: Link,
}

impl OwnedJob {
    /// Submits the job, and waits until it runs.
    pub(in crate::slurm) async fn start(
        given: &ParsedOptions,
        default_name: &str,
        signals: &mut Signals,
        cluster: &Cluster,
    ) -> Result<Self, Failure> {
        let context = cluster.context()?;
        let immediate =
            given.read("immediate", |text| if text.is_empty() { Some(1) } else { text.parse().ok() })?;
        let id = submit(given, default_name, None, context).await?.to_string();
        let reach = async {
            until_running(&id, immediate.map(Duration::from_secs), given.has("quiet"), context).await?;
            let slot = first_slot(&id, context).await?;
            let mut link = Link::open(cluster, &id, slot, Message::Own).await?;
            match link.answer().await? {
                Message::Job(variables) => Ok(Self { id: id.clone(), slot, variables, link }),
                _ => Err(refused("the job's node is of another release")),
            }
        };
        let reached = tokio::select! {
            reached = reach => reached,
            _ = signals.next_stop() => Err(refused(format!("job {id} is cancelled"))),
        };
        if reached.is_err() {
            let _it_ends_without_its_owner = context.client.cancel_batch(&id).await;
        }
        reached
    }

    /// Waits for the cluster to record the end, so that `sacct` shows it at once.
    pub(in crate::slurm) async fn finish(mut self, status: Status, context: &Context) {
        let recorded = async {
            self.link.send(Message::Finish(status)).await;
            let _it_may_have_ended = self.link.answer().await;
            context.client.wait_for_batch(&self.id, |_| {}).await
        };
        let _it_ends_without_its_owner = tokio::time::timeout(context.deadline, recorded).await;
    }
}

async fn until_running(
    id: &str,
    limit: Option<Duration>,
    is_quiet: bool,
    context: &Context,
) -> Result<(), Failure> {
    let began = Instant::now();
    let mut has_told = false;
    loop {
        match context.client.batch(id).await {
            Ok(batch) if batch.progress.status == BatchStatus::Running => break,
            Ok(batch) if batch.progress.status.is_final() || batch.blocked_by.is_some() => {
                let cause = batch.failures.last().map(crate::workload::batch::failure_text);
                let cause =
                    cause.or(batch.blocked_by.map(|other| format!("it depends on {}", other.describe())));
                return Err(refused(format!(
                    "job {id} did not start: {}",
                    cause.as_deref().unwrap_or("it was cancelled")
                )));
            }
            Ok(_) | Err(ClientError::Unavailable { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        let waited = began.elapsed();
        if limit.is_some_and(|limit| waited > limit) {
            return Err(refused("Unable to allocate resources: Requested nodes are busy"));
        }
        if waited > PAUSE_MAX && !is_quiet && !std::mem::replace(&mut has_told, true) {
            say(&format!("job {id} queued and waiting for resources"));
        }
        tokio::time::sleep((waited / 10).clamp(Duration::from_millis(2), PAUSE_MAX)).await;
    }
    if has_told {
        say(&format!("job {id} has been allocated resources"));
    }
    Ok(())
}

pub(in crate::slurm) async fn salloc(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let given = SALLOC.parse_variables("SALLOC", VARIABLES)?.then(SALLOC.parse(arguments)?);
    let shell = [variable("SHELL").unwrap_or_else(|| "/bin/sh".to_owned())];
    let words = if given.words.is_empty() { &shell[..] } else { &given.words };
    let name = given.words.first().and_then(|program| program.rsplit('/').next()).unwrap_or("interactive");
    let mut command = tokio::process::Command::new(&words[0]);
    command.args(&words[1..]).current_dir(working_directory(&given)?);
    let mut signals = Signals::listen()?;
    let mut job = OwnedJob::start(&given, name, &mut signals, cluster).await?;
    let tell = |text: String| {
        if !given.has("quiet") {
            say(&text);
        }
    };
    tell(format!("Granted job allocation {}", job.id));
    let status = async {
        let mut child = command.envs(&job.variables.0).spawn()?;
        let pid = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
        let mut is_granted = true;
        loop {
            tokio::select! {
                status = child.wait() => return status.map(Status::from),
                // The terminal sends Ctrl-C to the command itself.
                signal = signals.next() => if let Some(pid) = pid.filter(|_| signal != Signal::INT) {
                    let _it_has_just_ended = rustix::process::kill_process(pid, signal);
                },
                None = job.link.incoming.recv(), if is_granted => {
                    is_granted = false;
                    say(&format!("Job allocation {} has been revoked.", job.id));
                }
            }
        }
    };
    let status = status.await.unwrap_or_else(|error| {
        say(&format!("error: `{}` cannot be run: {error}", words[0]));
        Status::Code(1)
    });
    tell(format!("Relinquishing job allocation {}", job.id));
    job.finish(status, cluster.context()?).await;
    Ok(status.code().into())
}
