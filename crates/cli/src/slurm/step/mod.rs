//! `srun`: starts a step in a job. Outside a job, it first submits one.

mod output;
mod relay;
pub(super) mod request;
pub(super) mod variables;

use std::process::ExitCode;
use std::time::Duration;

use futures::future::try_join_all;
use rustix::process::Signal;
use slotkeeper_api::workload::streams::ExecRequest;
use slotkeeper_slurm_daemon::link::{Link, slot_command};
use slotkeeper_slurm_daemon::node::FIRST_SLOT;
use slotkeeper_slurm_daemon::node::signals::Signals;
use slotkeeper_slurm_daemon::protocol::{Launch, Message, Status, Step, StepRequest};
use slotkeeper_slurm_daemon::text::JobName;
use slotkeeper_slurm_daemon::{node_folder, variable};

use self::relay::Relay;
use super::getopt::ParsedOptions;
use super::query::jobs::first_slot;
use super::submit::interactive::OwnedJob;
use super::submit::options::SRUN;
use super::submit::working_directory;
use super::{Cluster, refused, say};
use crate::failure::Failure;
use crate::workload::streams::exec::{Attachment, attach};
use crate::workload::streams::terminal;

const SILENT_WAIT: Duration = Duration::from_secs(20);
/// The options that variables such as `SLURM_LABELIO` set.
const VARIABLES: &str = "LABELIO=label UNBUFFEREDIO=unbuffered KILL_BAD_EXIT=kill-on-bad-exit overlap \
    overcommit distribution open-mode partition TIMELIMIT=time";
/// Further ones outside a job. Inside one, these variables describe that job.
const SIZE_VARIABLES: &str = "ntasks ntasks-per-node NNODES=nodes JOB_NUM_NODES=nodes cpus-per-task \
    MEM_PER_NODE=mem mem-per-cpu gres gpus gpus-per-node gpus-per-task constraint";

pub(super) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let outcome = run_in_job(arguments, cluster).await;
    if let Err(failure) = &outcome
        && failure.is_unsupported()
        && let Some(id) = node_folder().and(variable("SLURM_JOB_ID"))
        && fail_job(&id, failure.message.clone(), cluster).await.is_ok()
    {
        say("error: this step cannot run, so the job is going to fail");
    }
    outcome
}

async fn run_in_job(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let options = SRUN.parse(arguments)?;
    let job_id = options.get("jobid").map(str::to_owned).or_else(|| variable("SLURM_JOB_ID"));
    let names = if job_id.is_some() { VARIABLES.to_owned() } else { format!("{VARIABLES} {SIZE_VARIABLES}") };
    let given = SRUN
        .parse_variables("SLURM", &names)?
        .then(SRUN.parse_variables("SRUN", "cpus-per-task")?)
        .then(options);

    let program = given.words.first().ok_or_else(|| refused("no command is given"))?;
    let mut signals = Signals::listen()?;
    let Some(id) = job_id else {
        let wanted = request::of(&given, |_| None)?;
        request::check(&given, wanted.tasks.or(wanted.nodes.max(wanted.tasks_per_node)).or(Some(1)))?;
        let name = program.rsplit('/').next().unwrap_or(program);
        let job = OwnedJob::start(&given, name, &mut signals, cluster).await?;
        let of_job = |name: &str| job.variables.get(name).map(str::to_owned);
        let status = async {
            let mut request = request::of(&given, of_job)?;
            // Here `--exclusive` is for the job.
            request.is_exact = given.last_of(&["exact", "whole"]).map(|(name, _)| name == "exact");
            run_step(&given, request, (&job.id, job.slot), false, &mut signals, cluster).await
        };
        let status = status.await;
        job.finish(*status.as_ref().unwrap_or(&Status::Code(1)), cluster.context()?).await;
        return Ok(status?.code().into());
    };
    let (job, slot) = first_node(&id, cluster).await?;
    given.warn_of_ignored();
    let request = request::of(&given, variable)?;
    let status = run_step(&given, request, (&job, slot), true, &mut signals, cluster).await?;
    Ok(status.code().into())
}

/// The batch behind a job id, and the slot of its first node.
async fn first_node(id: &str, cluster: &Cluster) -> Result<(String, u32), Failure> {
    let name = JobName::parse(id).ok_or_else(|| refused(format!("Invalid job id {id}")))?;
    let is_here = variable("SLOTKEEPER_JOB_ID").as_ref() == Some(&name.job);
    let slot = match (name.only_task(), variable(FIRST_SLOT).and_then(|slot| slot.parse().ok())) {
        (Some(task), _) => task,
        (None, Some(slot)) if is_here => slot,
        _ => first_slot(&name.job, cluster.context()?).await?,
    };
    Ok((name.job, slot))
}

/// The script works on Slurm, so it may not look at the status of `srun`. The node then fails the job.
async fn fail_job(id: &str, problem: String, cluster: &Cluster) -> Result<(), Failure> {
    let (job, slot) = first_node(id, cluster).await?;
    Link::open(cluster, &job, slot, Message::Unsupported(problem)).await?.answer().await?;
    Ok(())
}

/// `has_own_limit`: `--time` is for the step, and not for a job that this `srun` has submitted.
async fn run_step(
    given: &ParsedOptions,
    request: StepRequest,
    (job, slot): (&str, u32),
    has_own_limit: bool,
    signals: &mut Signals,
    cluster: &Cluster,
) -> Result<Status, Failure> {
    let mut reservation = Link::open(cluster, job, slot, Message::Reserve(request)).await?;
    let tell = async {
        tokio::time::sleep(SILENT_WAIT).await;
        say(&format!("this step waits for other steps of job {job}; with --overlap it would not"));
        std::future::pending().await
    };
    let answer = tokio::select! {
        never = tell => never,
        answer = reservation.answer() => answer?,
        signal = signals.next_stop() => return Ok(Status::Signal(signal.as_raw())),
    };
    let Message::Reserved(step) = answer else { return Err(refused("the job's node is of another release")) };
    let status = start_tasks(given, &step, job, has_own_limit, signals, cluster).await;
    reservation.send(Message::Finish(*status.as_ref().unwrap_or(&Status::Code(1)))).await;
    let _the_node_frees_it_later = tokio::time::timeout(relay::CLOSE_WAIT, reservation.close()).await;
    status
}

async fn start_tasks(
    given: &ParsedOptions,
    step: &Step,
    job: &str,
    has_own_limit: bool,
    signals: &mut Signals,
    cluster: &Cluster,
) -> Result<Status, Failure> {
    let tasks: usize = step.parts.iter().map(|part| part.tasks.len()).sum();
    request::check(given, tasks.try_into().ok())?;

    let of_step = variables::of_step(given, step)?;
    let mut relay = Relay::new(given, step, &of_step, has_own_limit)?;
    let chdir = working_directory(given)?;
    let starts = step.parts.iter().enumerate().map(|(place, part)| {
        let launch = Launch {
            step: step.id,
            command: given.words.clone(),
            chdir: chdir.clone(),
            variables: variables::of_node(&of_step, place, part),
            tasks: part.tasks.clone(),
            has_terminal: given.has("pty"),
        };
        Link::open(cluster, job, part.machine.slot, Message::Start(launch))
    });
    let mut links = try_join_all(starts).await?;
    if !given.has("pty") {
        return relay.run(links, signals).await;
    }
    links[0].answer().await?;
    let context = cluster.context()?;
    let request = ExecRequest {
        outlasts_stop: false,
        task: Some(step.parts[0].machine.slot),
        command: slot_command(&format!("terminal {}", step.id)),
        terminal: Some(terminal::describe()),
    };
    let stream = context.client.exec(job, &request).await?;
    let attachment = Attachment { passes_input: true, has_terminal: true, idle_timeout: None };
    // As in Slurm, the other tasks have no input, and their output is dropped.
    let others = links.iter_mut().map(async |link| {
        link.send(Message::Input(slotkeeper_slurm_daemon::protocol::Data(Vec::new()))).await;
        while link.incoming.recv().await.is_some() {}
    });
    let others = async {
        futures::future::join_all(others).await;
        std::future::pending().await
    };
    let status =
        tokio::select! { status = attach(stream, attachment, context) => status, never = others => never };
    for link in &links {
        link.send(Message::Signal(Signal::KILL.as_raw())).await;
    }
    Ok(Status::Code(status?))
}
