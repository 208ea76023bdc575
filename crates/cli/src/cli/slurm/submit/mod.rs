//! Turns the options of a job into a batch, and submits it.

pub(super) mod interactive;
pub(super) mod options;
pub(super) mod sbatch;
pub(super) mod size;

use std::collections::BTreeMap;

use self::size::{Size, UNAVAILABLE};
use super::getopt::{Given, invalid, unsupported};
use super::query::jobs::{Selection, Users};
use super::refused;
use crate::api::ProblemCode;
use crate::api::batches::{BatchRequest, InputFile};
use crate::api::constraints::{Constraint, LabelOperator};
use crate::api::devices::DeviceAmount;
use crate::api::ids::{JobId, Name, QueueName};
use crate::api::job_options::{Memory, TaskIndexes, TimeLimit};
use crate::api::launch::{Launch, OnDisconnect};
use crate::api::launchers::{COMMAND_AGENT_LABEL, LAUNCH_BYTES_MAX};
use crate::api::stop::StopSignal;
use crate::api::submission::Submitted;
use crate::api::units::{CpuCores, DurationText};
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::workload::batch::submit::{KEEP_FOR, send};
use crate::cli::workload::new_job::NewJob;
use crate::client::ClientError;
use crate::slurm::description::{Description, PACKED_VARIABLES, Variables, Warning};
use crate::slurm::text;
use crate::slurm::text::JobName;
use crate::terminal::printable;

/// What the supervisor sends a node at the notice of a preemption or a drain. The node times the warning
/// before a time limit itself, because in Slurm a job may still succeed after that.
pub(super) const NOTICE: &str = "URG";
/// The variables of a job that a job which it submits must not inherit, by their beginnings.
const OF_THE_PARENT: [&str; 8] = [
    "SLURM_ARRAY_",
    "SLURM_STEP",
    "SLURM_JOB",
    "SLURM_MEM_",
    "SLURM_GPUS",
    "SLURM_NTASKS",
    "SLURM_CPUS_",
    "SLURM_RESTART",
];

/// What `sbatch` adds to the options.
#[derive(Default)]
struct Script {
    path: String,
    arguments: Vec<String>,
    files: Vec<InputFile>,
}

/// Returns the number of the job.
async fn submit(
    given: &Given,
    default_name: &str,
    script: Option<Script>,
    context: &Context,
) -> Result<JobId, Failure> {
    let client = &context.client;
    let job = new_job(given, default_name)?;
    let offers = client.launchers(job.queue.as_ref()).await.map_err(|error| match error.code() {
        Some(ProblemCode::UnknownQueue) => invalid_partition(given.get("partition").unwrap_or_default()),
        _ => error.into(),
    })?;
    let queue = job.queue.as_ref().or(offers.default_queue.as_ref());
    let queue = queue.ok_or_else(|| refused("Slurm's commands need servers of release 0.4"))?;
    let mut machines = if size::needs_machines(given) { client.machines().await?.items } else { Vec::new() };
    machines.retain(|machine| machine.queues.contains(queue));
    let size = Size::of(given, &machines)?;
    let description = describe(given, &size, script.as_ref())?;
    let mut variables = variables(given, &size, job.name.as_deref().unwrap_or_default(), script.is_some())?;
    variables.set("SLURM_JOB_PARTITION", queue);
    let Script { arguments, files, .. } = script.unwrap_or_default();
    let mut launch = Launch {
        launcher: offers.command_launcher().map_err(refused)?,
        args: [description.command()?, arguments].concat(),
        env: BTreeMap::from([(PACKED_VARIABLES.to_owned(), variables.into())]),
    };
    launch.terms_mut().request_token();
    if launch.env.values().map(String::len).sum::<usize>() > LAUNCH_BYTES_MAX {
        return Err(refused("your variables take more than 64 KiB when compressed")
            .with_hint("name some with --export"));
    }
    let mut request = request(given, &size, launch)?;
    add_dependencies(given, &job, &mut request, context).await?;
    given.warn_of_ignored();

    let Submitted { job_id: id, could_fit, .. } = send_job(&job, (request, files), context).await?;
    // An empty fleet may only be starting.
    let has_machines = offers.items.iter().any(|offer| offer.task_managers > 0) || offers.pools > 0;
    if has_machines && could_fit != Some(true) {
        refuse_if_never_fits(id.as_str(), context).await?;
    }
    Ok(id)
}

async fn send_job(
    job: &NewJob,
    work: (BatchRequest, Vec<InputFile>),
    context: &Context,
) -> Result<Submitted, Failure> {
    let failure = |error: ClientError| match error.code() {
        Some(ProblemCode::UnknownJob) => refused(format!("Job dependency problem: {error}")),
        Some(_) => error.into(),
        None => Failure::from(error).with_hint("`sacct` shows whether it was submitted"),
    };
    if let Some(submitted) = job.submit(None, Some(&work), context).await.map_err(failure)? {
        return Ok(submitted);
    }

    let id = job.create_numbered(context).await?;
    send(id.as_str(), true, work, context).await.map_err(failure)?;
    Ok(Submitted::new(id, None, None))
}

async fn refuse_if_never_fits(id: &str, context: &Context) -> Result<(), Failure> {
    let causes = context.client.explain_job(id).await.map(|explained| explained.causes).unwrap_or_default();
    let Some(cause) = causes.iter().find(|cause| cause.cause == "never_fits") else { return Ok(()) };
    context.client.delete_job(id).await?;
    Err(refused(UNAVAILABLE).with_hint(printable(&cause.detail)))
}

fn invalid_partition(name: &str) -> Failure {
    refused(format!("invalid partition specified: {}", printable(name))).with_hint("`sinfo` lists them")
}

fn new_job(given: &Given, default_name: &str) -> Result<NewJob, Failure> {
    if given.get("begin").is_some_and(|time| time != "now") {
        return Err(unsupported("--begin with another time than `now`"));
    }
    let queue = match given.get("partition").filter(|name| !name.is_empty()) {
        Some(several) if several.contains(',') => return Err(unsupported("several partitions for one job")),
        name => name.map(|name| QueueName::new(name).map_err(|_| invalid_partition(name))).transpose()?,
    };
    let nice =
        given.read("nice", |text| if text.is_empty() { Some(100) } else { text.parse::<i32>().ok() })?;
    let priority = given.number("priority")?.or(nice.map(i32::saturating_neg));
    let name = Some(given.get("job-name").unwrap_or(default_name).to_owned());
    Ok(NewJob { queue, priority, name, private_env: true })
}

pub(super) fn working_directory(given: &Given) -> Result<String, Failure> {
    let path = std::env::current_dir()?.join(given.get("chdir").unwrap_or("."));
    let path: std::path::PathBuf = path.components().collect();
    path.into_os_string().into_string().map_err(|_| refused("the path of the working directory is not UTF-8"))
}

pub(super) fn appends(given: &Given) -> Result<bool, Failure> {
    let appends =
        |mode: &str| ["truncate", "append"].iter().position(|name| name.starts_with(&mode.to_lowercase()));
    Ok(given.read("open-mode", appends)? == Some(1))
}

fn describe(given: &Given, size: &Size, script: Option<&Script>) -> Result<Description, Failure> {
    let umask = rustix::process::umask(rustix::fs::Mode::RWXO);
    rustix::process::umask(umask);
    let of_script = |name| given.get(name).filter(|_| script.is_some()).map(str::to_owned);
    let default_output = if given.has("array") { "slurm-%A_%a.out" } else { "slurm-%j.out" };
    Ok(Description {
        nodes: size.nodes,
        tasks: size.tasks,
        cpus_per_node: size.cpus,
        cpus_per_task: size.cpus_per_task,
        gpus_per_node: size.gpus,
        is_array: given.has("array"),
        user: text::unix_user(),
        umask: (0..9).map(|bit| u32::from(umask.bits() >> bit & 1 == 1) << bit).sum(),
        chdir: working_directory(given)?,
        script: script.map(|script| script.path.clone()),
        stdin: of_script("input"),
        stdout: of_script("output").or(script.map(|_| default_output.to_owned())).unwrap_or_default(),
        stderr: of_script("error"),
        appends: appends(given)?,
        runs_once: script.is_none() || given.last_of(&["requeue", "no-requeue"]) == Some(("no-requeue", "")),
        warning: given.read("signal", warning)?,
        comment: given.get("comment").map(str::to_owned),
    })
}

/// Reads `B:USR1@90`.
fn warning(text: &str) -> Option<Warning> {
    let (flags, rest) = text.split_once(':').unwrap_or(("", text));
    let (signal, lead) = rest.split_once('@').unwrap_or((rest, "60"));
    let signal = text::signal(signal)?.as_raw();
    Some(Warning { signal, lead_seconds: lead.parse().ok()?, is_for_script: flags.contains(['B', 'b']) })
}

/// The submitter's variables, and those of Slurm that follow from the options.
fn variables(given: &Given, size: &Size, name: &str, has_script: bool) -> Result<Variables, Failure> {
    // `srun` and `salloc` start their commands with the variables that they have themselves.
    let mut variables =
        if has_script { Variables::exported(given.get("export"))? } else { Variables::default() };
    variables
        .retain(|name| name != "SLURM_NPROCS" && !OF_THE_PARENT.iter().any(|start| name.starts_with(start)));
    super::step::variables::allow_mpi(&mut variables);
    variables.set("SLURM_JOB_NAME", name);
    variables.set("SLURM_SUBMIT_DIR", std::env::current_dir()?.display());
    variables.set("SLURM_SUBMIT_HOST", text::host_name());
    let copied = [
        "cpus-per-task",
        "ntasks-per-node",
        "gpus",
        "gpus-per-node",
        "gpus-per-task",
        "distribution",
        "overcommit",
    ];
    for (option, value) in copied.into_iter().filter_map(|option| given.last_of(&[option])) {
        let name = format!("SLURM_{}", option.to_uppercase().replace('-', "_"));
        variables.set(&name, if value.is_empty() { "1" } else { value });
    }
    for (option, name) in
        [("account", "SLURM_JOB_ACCOUNT"), ("qos", "SLURM_JOB_QOS"), ("dependency", "SLURM_JOB_DEPENDENCY")]
    {
        given.get(option).into_iter().for_each(|value| variables.set(name, value));
    }
    if let Some(export) = given.get("export").filter(|_| has_script) {
        variables.set("SLURM_EXPORT_ENV", export);
    }
    if given.has("ntasks") || given.has("ntasks-per-node") {
        variables.set("SLURM_NTASKS", size.tasks);
        variables.set("SLURM_NPROCS", size.tasks);
    }
    if let Some((option, value)) = given.last_of(&["mem", "mem-per-cpu", "mem-per-gpu"]) {
        let unit = option.strip_prefix("mem-per-").unwrap_or("node").to_uppercase();
        variables.set(&format!("SLURM_MEM_PER_{unit}"), text::memory(value).unwrap_or(0));
    }
    if let Some(array) = array(given)? {
        let indexes: Vec<_> = array.indexes.into_iter().collect();
        let steps = indexes.windows(2).map(|pair| pair[1] - pair[0]);
        let step = steps.clone().min().filter(|step| steps.max() == Some(*step));
        variables.set("SLURM_ARRAY_TASK_COUNT", indexes.len());
        variables.set("SLURM_ARRAY_TASK_MIN", indexes.first().unwrap_or(&0));
        variables.set("SLURM_ARRAY_TASK_MAX", indexes.last().unwrap_or(&0));
        variables.set("SLURM_ARRAY_TASK_STEP", step.unwrap_or(1));
    }
    Ok(variables)
}

fn array(given: &Given) -> Result<Option<TaskIndexes>, Failure> {
    let parsed = given.get("array").map(|text| TaskIndexes::parse(&text.replace(['[', ']'], "")));
    parsed.transpose().map_err(|problem| refused(format!("Invalid job array specification: {problem}")))
}

fn request(given: &Given, size: &Size, launch: Launch) -> Result<BatchRequest, Failure> {
    let array = array(given)?;
    if array.is_some() && size.nodes > 1 {
        return Err(unsupported("--array with several nodes; submit one job for each index"));
    }
    let seconds = given.read("time", text::time_limit)?.filter(|seconds| *seconds > 0);
    let memory = size.mebibytes.map(|mebibytes| Memory::parse(&format!("{mebibytes}MiB"))).transpose();
    let notice = StopSignal::new(NOTICE.to_owned(), DurationText { ms: 0 });

    let mut request = BatchRequest::new(launch);
    request.tasks = size.nodes;
    request.gang = size.nodes > 1;
    request.array = array;
    request.cpus = Some(CpuCores { millis: u64::from(size.cpus) * 1000 });
    request.mem = memory.map_err(refused)?;
    request.gpus = (size.gpus > 0).then_some(DeviceAmount { millis: u64::from(size.gpus) * 1000 });
    request.time = seconds.map(|seconds| TimeLimit(DurationText { ms: seconds * 1000 }));
    request.exclusive = size.is_exclusive;
    request.constraints = constraints(given, size.nodes)?;
    request.hold = given.has("hold");
    request.signal = given.has("signal").then_some(notice);
    request.on_disconnect = Some(OnDisconnect::new(KEEP_FOR, false));
    Ok(request)
}

/// All that a submission does with its options, without a cluster.
#[cfg(fuzzing)]
pub(super) fn offline_request(given: &Given) -> Result<BatchRequest, Failure> {
    let machine = crate::api::listings::Machine {
        cpus: 8,
        gpus: 2,
        memory_bytes: 16 << 30,
        count: 4,
        ..Default::default()
    };
    let size = Size::of(given, &[machine])?;
    new_job(given, "fuzz")?;
    variables(given, &size, "fuzz", true)?;
    let description = describe(given, &size, Some(&Script::default()))?;
    let args = description.command()?;
    assert_eq!(Description::of_command(&args), Some(description));
    assert!(size.nodes > 0 && size.tasks >= size.nodes && size.cpus > 0, "{size:?}");
    request(
        given,
        &size,
        Launch { launcher: Name::new("command").expect("the name is valid"), args, env: BTreeMap::new() },
    )
}

fn constraints(given: &Given, nodes: u32) -> Result<Vec<Constraint>, Failure> {
    let key = |name: &str| Name::new(name).map_err(|_| invalid("constraint", name));
    let label =
        |name: &str, op, values| Ok::<_, Failure>(Constraint::Label { label: key(name)?, op, values });
    let mut constraints = Vec::new();
    if nodes > 1 {
        constraints.push(Constraint::SpreadBy { spread_by: key(COMMAND_AGENT_LABEL)?, max_per: 1 });
    }
    for (option, op) in [("nodelist", LabelOperator::In), ("exclude", LabelOperator::NotIn)] {
        let hosts = size::hosts(given, option)?;
        if option == "nodelist" && (1..nodes as usize).contains(&hosts.len()) {
            return Err(unsupported("--nodelist with fewer names than --nodes"));
        }
        if !hosts.is_empty() {
            constraints.push(label(COMMAND_AGENT_LABEL, op, hosts)?);
        }
    }
    if let Some((_, Some(kind))) = size::gpus(given)? {
        constraints.push(label("gpu.type", LabelOperator::Equal, vec![kind])?);
    }
    for feature in
        given.get("constraint").iter().flat_map(|all| all.split(['&', ','])).filter(|own| !own.is_empty())
    {
        constraints.push(match feature.split_once('=') {
            _ if feature.contains(['|', '[', '*', '(']) => {
                return Err(unsupported("--constraint with `|`, `*` or brackets"));
            }
            Some((name, value)) => label(name, LabelOperator::Equal, vec![value.to_owned()])?,
            None => label(feature, LabelOperator::Exists, Vec::new())?,
        });
    }
    Ok(constraints)
}

async fn add_dependencies(
    given: &Given,
    job: &NewJob,
    request: &mut BatchRequest,
    context: &Context,
) -> Result<(), Failure> {
    let mut jobs = &mut request.after_any;
    for item in given.get("dependency").iter().flat_map(|all| all.split(',')).filter(|item| !item.is_empty())
    {
        let (kind, ids) = item.split_once(':').unwrap_or(("", item));
        jobs = match kind {
            _ if item.contains('?') => return Err(unsupported("`?` in --dependency")),
            _ if item == "singleton" => {
                let selection = Selection {
                    names: job.name.iter().cloned().collect(),
                    users: Users::own(),
                    ..Selection::default()
                };
                request
                    .after_any
                    .extend(selection.jobs(context).await?.iter().map(|other| other.listed.job_id.clone()));
                jobs = &mut request.after_any;
                continue;
            }
            // A bare number continues the list before it.
            "" => jobs,
            "afterok" => &mut request.after,
            "afterany" => &mut request.after_any,
            "afternotok" => &mut request.after_failure,
            other => {
                return Err(unsupported(&format!(
                    "--dependency={other}; afterok, afterany, afternotok and singleton work"
                )));
            }
        };
        for id in ids.split(':') {
            let name = JobName::parse(id)
                .ok_or_else(|| refused(format!("Job dependency problem: `{}` is no job", printable(id))))?;
            if name.tasks.is_some() {
                return Err(unsupported("a dependency on one task of an array"));
            }
            jobs.extend(JobId::new(&name.job));
        }
    }
    Ok(())
}
