//! `srun`: starts a step in a job. Outside a job, it first submits one.

mod output;
mod relay;
pub(super) mod variables;

use std::process::ExitCode;
use std::time::Duration;

use futures::future::try_join_all;
use rustix::process::Signal;

use self::relay::Relay;
use super::getopt::{Given, count, unsupported};
use super::query::jobs::first_slot;
use super::submit::interactive::OwnedJob;
use super::submit::options::SRUN;
use super::submit::{size, working_directory};
use super::{Cluster, refused, say};
use crate::api::streams::ExecRequest;
use crate::cli::failure::Failure;
use crate::cli::workload::streams::exec::{Attachment, attach};
use crate::cli::workload::streams::terminal;
use crate::slurm::link::{Link, slot_command};
use crate::slurm::node::FIRST_SLOT;
use crate::slurm::node::signals::Signals;
use crate::slurm::protocol::{Gpus, Launch, Message, Status, Step, StepRequest};
use crate::slurm::text::JobName;
use crate::slurm::variable;

const SILENT_WAIT: Duration = Duration::from_secs(20);
/// The options that variables such as `SLURM_LABELIO` set.
const VARIABLES: &str = "LABELIO=label UNBUFFEREDIO=unbuffered KILL_BAD_EXIT=kill-on-bad-exit overlap \
    overcommit distribution open-mode partition TIMELIMIT=time";

pub(super) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let of_variables =
        SRUN.parse_variables("SLURM", VARIABLES)?.then(SRUN.parse_variables("SRUN", "cpus-per-task")?);
    let given = of_variables.then(SRUN.parse(arguments)?);
    let program = given.words.first().ok_or_else(|| refused("no command is given"))?;
    if given.words.iter().any(|word| word == ":") {
        return Err(unsupported("heterogeneous steps (`:`)"));
    }
    variables::check_mpi(&given)?;
    let mut signals = Signals::listen()?;
    let Some(id) = given.get("jobid").map(str::to_owned).or_else(|| variable("SLURM_JOB_ID")) else {
        request(&given, |_| None)?;
        let name = program.rsplit('/').next().unwrap_or(program);
        let job = OwnedJob::start(&given, name, &mut signals, cluster).await?;
        let of_job = |name: &str| job.variables.get(name).map(str::to_owned);
        let status = async {
            let request = request(&given, of_job)?;
            run_step(&given, request, (&job.id, job.slot), false, &mut signals, cluster).await
        };
        let status = status.await;
        job.finish(*status.as_ref().unwrap_or(&Status::Code(1)), cluster.context()?).await;
        return Ok(status?.code().into());
    };
    let name = JobName::parse(&id).ok_or_else(|| refused(format!("Invalid job id {id}")))?;
    let is_here = variable("SLOTKEEPER_JOB_ID").as_ref() == Some(&name.job);
    let slot = match name
        .only_task()
        .or(variable(FIRST_SLOT).filter(|_| is_here).and_then(|slot| slot.parse().ok()))
    {
        Some(slot) => slot,
        None => first_slot(&name.job, cluster.context()?).await?,
    };
    given.warn_of_ignored();
    let request = request(&given, variable)?;
    let status = run_step(&given, request, (&name.job, slot), true, &mut signals, cluster).await?;
    Ok(status.code().into())
}

/// The options, and for those that are missing the variables of the job.
fn request(given: &Given, of_job: impl Fn(&str) -> Option<String>) -> Result<StepRequest, Failure> {
    let inherited = |name: &str| count(of_job(name)?.rsplit(':').next()?);
    let nodes = size::nodes(given)?;
    let required = size::hosts(given, "nodelist")?;
    let per_node = given.count("ntasks-per-node")?;
    let tasks = given.count("ntasks")?;
    // With fewer machines than the job, its tasks for each machine say more than its total.
    let is_narrowed = nodes.is_some() || !required.is_empty();
    let per_node = per_node.or(inherited("SLURM_NTASKS_PER_NODE").filter(|_| is_narrowed && tasks.is_none()));
    let gpus =
        size::gpus(given)?.map(|(gpus, _)| gpus).or(inherited("SLURM_GPUS_PER_TASK").map(Gpus::PerTask));
    let is_cyclic = match given.get("distribution").and_then(|text| text.split([':', ',']).next()) {
        None | Some("block" | "*") => false,
        Some("cyclic") => true,
        Some(other) => return Err(unsupported(&format!("--distribution={other}"))),
    };
    Ok(StepRequest {
        nodes,
        tasks: tasks.or(inherited("SLURM_NTASKS").filter(|_| per_node.is_none())),
        tasks_per_node: per_node,
        cpus_per_task: given.count("cpus-per-task")?,
        gpus,
        required,
        excluded: size::hosts(given, "exclude")?,
        relative: given.number("relative")?.unwrap_or(0),
        is_cyclic,
        // A step within a step would wait for its own parent.
        overlaps: given.has("overlap")
            || given.has("external-launcher")
            || variable("SLURM_STEP_ID").is_some(),
        overcommits: given.has("overcommit"),
    })
}

/// `has_own_limit`: `--time` is for the step, and not for a job that this `srun` has submitted.
async fn run_step(
    given: &Given,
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
    let _the_node_frees_it_later = tokio::time::timeout(relay::CLOSE_WAIT, reservation.close()).await;
    status
}

async fn start_tasks(
    given: &Given,
    step: &Step,
    job: &str,
    has_own_limit: bool,
    signals: &mut Signals,
    cluster: &Cluster,
) -> Result<Status, Failure> {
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
        link.send(Message::Input(crate::slurm::protocol::Data(Vec::new()))).await;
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
