//! Turns the options of a job into a batch, and submits it.

pub(super) mod demand;
pub(super) mod interactive;
mod mail;
pub(super) mod options;
mod partition;
pub(super) mod sbatch;
mod size;

use std::collections::BTreeMap;

use slotkeeper_api::capacity::devices::DeviceAmount;
use slotkeeper_api::framework::constraints::{Constraint, LabelOperator};
use slotkeeper_api::ids::{JobId, Name};
use slotkeeper_api::units::{CpuCores, DurationText, Timestamp};
use slotkeeper_api::workload::batches::{BatchRequest, InputFile};
use slotkeeper_api::workload::job_options::{Memory, TaskIndexes, TimeLimit};
use slotkeeper_api::workload::launch::{Launch, OnDisconnect};
use slotkeeper_api::workload::launchers::{COMMAND_AGENT_LABEL, LAUNCH_BYTES_MAX};
use slotkeeper_api::workload::stop::StopSignal;
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::description::{Description, PACKED_VARIABLES, Variables, Warning, export_items};
use slotkeeper_slurm_daemon::text::JobName;
use slotkeeper_slurm_daemon::{hostlist, limits, text};

use self::demand::Demand;
use self::partition::submit_to;
use self::size::Size;
use super::getopt::{ParsedOptions, invalid, unsupported};
use super::query::selection::{Selection, Users};
use super::refused;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::batch::submit::KEEP_FOR;
use crate::workload::batch::timing;
use crate::workload::new_job::NewJob;

/// What the supervisor sends a node at the notice of a preemption or a drain. The node times the warning
/// before a time limit itself, because in Slurm a job may still succeed after that.
pub(super) const NOTICE: &str = "URG";
/// The variables of a job that a job which it submits must not inherit, by their beginnings.
const OF_THE_PARENT: [&str; 8] = [
    "SLURM_ARRAY_",
    "SLURM_STEP",
    "SLURM_JOB",
    "SLURM_MEM_",
    "SLURM_GPU",
    "SLURM_NTASKS",
    "SLURM_CPUS_",
    "SLURM_RESTART",
];

/// The options that only the queries need.
const SHOWN_OPTIONS: [&str; 8] =
    ["account", "qos", "wckey", "constraint", "nodelist", "exclude", "nice", "ntasks-per-node"];
/// Slurm's default time between SIGTERM and SIGKILL.
const STOP_GRACE: DurationText = DurationText { ms: 30_000 };

/// What `sbatch` adds to the options.
#[derive(Default)]
struct Script {
    path: String,
    arguments: Vec<String>,
    files: Vec<InputFile>,
    /// Whether its text names a command that needs a token on a single node.
    calls_cluster: bool,
}

/// Submits to the first partition that the user may use and in which the job fits. Returns the job's number.
async fn submit(
    given: &ParsedOptions,
    default_name: &str,
    script: Option<&Script>,
    context: &Context,
) -> Result<JobId, Failure> {
    let job = new_job(given, default_name)?;
    let demand = Demand::of(given)?;
    let partitions: Vec<_> = given.get("partition").into_iter().flat_map(hostlist::split).collect();
    if partitions.len() <= 1 {
        return submit_to(partitions.first().copied(), job, (given, &demand), script, context).await;
    }

    let mut refusals = Vec::new();
    for partition in partitions {
        match submit_to(Some(partition), job.clone(), (given, &demand), script, context).await {
            Err(failure) if failure.exit == Exit::Refused => {
                refusals.push(format!("{}: {}", printable(partition), failure.message));
            }
            outcome => return outcome,
        }
    }
    Err(refused(format!("no partition takes the job; {}", refusals.join("; "))))
}

fn launch(
    launcher: Name,
    description: &Description,
    variables: Variables,
    script: Option<&Script>,
) -> Result<Launch, Failure> {
    let arguments = script.map(|script| script.arguments.clone()).unwrap_or_default();
    let mut launch = Launch {
        launcher,
        args: [description.command()?, arguments].concat(),
        env: BTreeMap::from([(PACKED_VARIABLES.to_owned(), variables.into())]),
    };
    if description.nodes == 1 && script.is_some_and(|script| !script.calls_cluster) {
        launch.terms_mut().request_deferred_token();
    } else {
        launch.terms_mut().request_token();
    }

    if launch.env.values().map(String::len).sum::<usize>() > LAUNCH_BYTES_MAX {
        return Err(refused("your variables take more than 64 KiB when compressed")
            .with_hint("name some with --export"));
    }
    Ok(launch)
}

fn new_job(given: &ParsedOptions, default_name: &str) -> Result<NewJob, Failure> {
    if let Some(binding) = given.get("gpu-bind") {
        demand::gpu_binding(binding)?;
    }
    let may_stay_pending = given.get("dependency").is_some_and(|list| list.contains("ok:"));
    if may_stay_pending && given.get("kill-on-invalid-dep").is_some_and(|value| value != "no") {
        return Err(unsupported("--kill-on-invalid-dep=yes; such a job stays pending until `scancel`"));
    }

    let nice =
        given.read("nice", |text| if text.is_empty() { Some(100) } else { text.parse::<i32>().ok() })?;
    let priority = given.number("priority")?.or(nice.map(i32::saturating_neg));
    let name = Some(given.get("job-name").unwrap_or(default_name).to_owned());
    Ok(NewJob { queue: None, priority, name, private_env: true })
}

pub(super) fn working_directory(given: &ParsedOptions) -> Result<String, Failure> {
    let path = std::env::current_dir()?.join(given.get("chdir").unwrap_or("."));
    let path: std::path::PathBuf = path.components().collect();
    path.into_os_string().into_string().map_err(|_| refused("the path of the working directory is not UTF-8"))
}

pub(super) fn appends(given: &ParsedOptions) -> Result<bool, Failure> {
    let appends =
        |mode: &str| ["truncate", "append"].iter().position(|name| name.starts_with(&mode.to_lowercase()));
    Ok(given.read("open-mode", appends)? == Some(1))
}

fn describe(given: &ParsedOptions, size: &Size, script: Option<&Script>) -> Result<Description, Failure> {
    let umask = limits::umask();
    let is_complete = |item: &&str| ["ALL", "NIL"].contains(&item.to_uppercase().as_str());
    let lacks_variables = !export_items(given.get("export")).iter().any(is_complete);
    let options = SHOWN_OPTIONS.iter().filter_map(|name| given.last_of(&[name]));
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
        mebibytes: size.mebibytes,
        step_gpus: size.step_gpus,
        logs_in: script.is_some() && (lacks_variables || given.has("get-user-env")),
        options: options.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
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
fn variables(given: &ParsedOptions, size: &Size, name: &str, has_script: bool) -> Result<Variables, Failure> {
    // `srun` and `salloc` start their commands with the variables that they have themselves.
    let mut variables =
        if has_script { Variables::exported(given.get("export"))? } else { Variables::default() };
    variables
        .retain(|name| name != "SLURM_NPROCS" && !OF_THE_PARENT.iter().any(|start| name.starts_with(start)));
    super::step::variables::allow_mpi(&mut variables);
    limits::export(given.get("propagate"), &mut variables)?;
    variables.set("SLURM_JOB_NAME", name);
    variables.set("SLURM_SUBMIT_DIR", std::env::current_dir()?.display());
    variables.set("SLURM_SUBMIT_HOST", text::host_name());
    let copied = [
        "cpus-per-task",
        "ntasks-per-node",
        "gpus",
        "gpus-per-node",
        "gpus-per-task",
        "ntasks-per-gpu",
        "gpu-bind",
        "cpus-per-gpu",
        "ntasks-per-core",
        "ntasks-per-socket",
        "threads-per-core",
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
    if size.names_tasks {
        variables.set("SLURM_NTASKS", size.tasks);
        variables.set("SLURM_NPROCS", size.tasks);
    }
    if let Some((option, value)) = given.last_of(&["mem", "mem-per-cpu", "mem-per-gpu"])
        && let Some(mebibytes @ 1..) = text::memory(value)
    {
        let unit = option.strip_prefix("mem-per-").unwrap_or("node").to_uppercase();
        variables.set(&format!("SLURM_MEM_PER_{unit}"), mebibytes);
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

fn array(given: &ParsedOptions) -> Result<Option<TaskIndexes>, Failure> {
    let parsed = given.get("array").map(|text| TaskIndexes::parse(&text.replace(['[', ']'], "")));
    parsed.transpose().map_err(|problem| refused(format!("Invalid job array specification: {problem}")))
}

fn request(
    given: &ParsedOptions,
    size: &Size,
    launch: Launch,
    mut constraints: Vec<Constraint>,
) -> Result<BatchRequest, Failure> {
    let array = array(given)?;
    if array.is_some() && size.nodes > 1 {
        return Err(unsupported("--array with several nodes; submit one job for each index"));
    }
    if (1..size.nodes as usize).contains(&demand::hosts(given, "nodelist")?.len()) {
        return Err(unsupported("--nodelist with fewer names than --nodes"));
    }
    if size.nodes > 1 && given.get("no-kill") == Some("") {
        return Err(unsupported("--no-kill with several nodes; a job that loses a node runs again"));
    }

    constraints.extend(size.constraint.clone());
    if size.nodes > 1 {
        let spread_by = Name::new(COMMAND_AGENT_LABEL).expect("the name is valid");
        constraints.push(Constraint::SpreadBy { spread_by, max_per: 1 });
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
    request.constraints = constraints;
    request.stop_grace = Some(STOP_GRACE);
    request.hold = given.has("hold");
    request.begin = begin(given)?;
    mail::add_to(&mut request, given);
    request.signal = given.has("signal").then_some(notice);
    request.on_disconnect = Some(OnDisconnect::new(KEEP_FOR, false));
    Ok(request)
}

/// `now` gives no date, so that a difference between the clocks cannot delay the job.
fn begin(given: &ParsedOptions) -> Result<Option<Timestamp>, Failure> {
    if given.get("begin") == Some("now") {
        return Ok(None);
    }
    given.read("begin", |text| timing::begin_date(text, jiff::tz::TimeZone::system()))
}

/// All that a submission does with its options, without a cluster.
#[cfg(fuzzing)]
pub(super) fn offline_request(given: &ParsedOptions) -> Result<BatchRequest, Failure> {
    use slotkeeper_api::workload::listings::Machine;

    let machine = Machine { cpus: 8, gpus: 2, memory_bytes: 16 << 30, count: 4, ..Default::default() };
    let demand = Demand::of(given)?;
    let size = Size::of(given, &demand, &[machine])?;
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
        constraints(given, &demand)?,
    )
}

fn constraints(given: &ParsedOptions, demand: &Demand) -> Result<Vec<Constraint>, Failure> {
    let key = |name: &str| Name::new(name).map_err(|_| invalid("constraint", name));
    let label =
        |name: &str, op, values| Ok::<_, Failure>(Constraint::Label { label: key(name)?, op, values });
    let mut constraints = Vec::new();
    for (option, op) in [("nodelist", LabelOperator::In), ("exclude", LabelOperator::NotIn)] {
        let hosts = demand::hosts(given, option)?;
        if !hosts.is_empty() {
            constraints.push(label(COMMAND_AGENT_LABEL, op, hosts)?);
        }
    }
    if let Some(kind) = demand.gpu_type.clone() {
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
    given: &ParsedOptions,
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
                    users: Users::caller(),
                    fields: Some(Vec::new()),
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
