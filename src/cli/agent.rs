//! `slotkeeper agent`: runs a TaskManager until SIGTERM or Ctrl-C.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use super::agent_reload::Reload;
use super::context::Context;
use super::exit::Exit;
use super::failure::Failure;
use super::line::Verb;
use super::overcommit::Factor;
use super::{agent_ca, agent_file, devices, init_process, values};
use crate::agent::{
    Agent, AgentConfig, AgentEnd, CommandHooks, Hooks, LaunchConfig, LaunchSetupError, Launcher, Launchers,
    NoHooks, Supervision, Surroundings, new_session_id,
};
use crate::api::ids::{Name, QueueName, TaskManagerId, TaskManagerSession};
use crate::api::resources::Profile;
use crate::api::task_managers::RegisterTaskManager;
use crate::api::units::{DurationText, MemorySize};
use crate::client::ClientError;
use crate::clock::WakingClock;
use crate::server::signals::StopSignals;
use crate::telemetry::log::{self, LogFormat};

/// Run a TaskManager: register its slots, and run the work that is placed in them
#[derive(Debug, Clone, clap::Args)]
#[command(name = "agent")]
pub(super) struct AgentVerb {
    /// TOML file with launchers and any of these options, named with `_` for `-`
    #[arg(long, env = "SLOTKEEPER_AGENT_CONFIG", value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Only check the options, the file and the launchers
    #[arg(long)]
    check: bool,
    /// The TaskManager's id [default: the name of this host]
    #[arg(long, env = "SLOTKEEPER_ID", value_name = "TASK_MANAGER")]
    id: Option<TaskManagerId>,
    /// Where jobs reach the TaskManager [default: the id]
    #[arg(long, env = "SLOTKEEPER_ADDRESS", value_name = "ADDRESS")]
    address: Option<String>,
    /// Number of slots [default: 1, or as many as fit into the total profile]
    #[arg(long, env = "SLOTKEEPER_SLOTS", value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1024))]
    slots: Option<u32>,
    /// The resources that slots are cut from, for example `cpu=4,heap=4GiB`; `auto` is all cores and four
    /// fifths of the memory
    #[arg(long, env = "SLOTKEEPER_TOTAL_PROFILE", value_name = "PROFILE", value_parser = total_profile)]
    total_profile: Option<Profile>,
    /// Resources of a default slot [default: an equal share of the total profile]
    #[arg(long, env = "SLOTKEEPER_SLOT_PROFILE", value_name = "PROFILE", value_parser = values::profile)]
    slot_profile: Option<Profile>,
    /// Offer the CPU of the total profile this many times, 1 to 10. Memory is never overcommitted
    #[arg(long, env = "SLOTKEEPER_CPU_OVERCOMMIT", value_name = "FACTOR", value_parser = Factor::parse, default_value = "1")]
    cpu_overcommit: Factor,
    /// Label for placement constraints; may be repeated
    #[arg(
        long = "label",
        env = "SLOTKEEPER_LABELS",
        value_name = "KEY=VALUE",
        value_parser = values::labels
    )]
    pub(super) labels: Vec<values::Labels>,
    /// Keep the TaskManager for this queue and those below it; may be repeated [default: all queues]
    #[arg(long = "queue", env = "SLOTKEEPER_QUEUES", value_name = "QUEUE", value_delimiter = ',')]
    queues: Vec<QueueName>,
    /// The ids of its devices of one kind, for example `gpu=0,1`; may be repeated
    #[arg(long = "device", env = "SLOTKEEPER_OFFERED_DEVICES", value_name = "KIND=ID,...", value_delimiter = ';', value_parser = devices::offered)]
    devices: Vec<devices::Offered>,
    /// Add the launcher `command`, with which jobs run any command or image; without a profile, offer the whole machine
    #[arg(long, env = "SLOTKEEPER_ALLOW_COMMANDS", value_parser = clap::builder::BoolishValueParser::new())]
    allow_commands: bool,
    /// Command that starts the work of a slot; its exit status tells whether it did
    #[arg(long, env = "SLOTKEEPER_ON_START", value_name = "COMMAND")]
    on_start: Option<String>,
    /// Command that stops the work of a slot; the slot is free once it has succeeded
    #[arg(long, env = "SLOTKEEPER_ON_STOP", value_name = "COMMAND")]
    on_stop: Option<String>,
    /// Command that checks this machine; while it fails, the agent gets no new work
    #[arg(long, env = "SLOTKEEPER_HEALTH_CHECK", value_name = "COMMAND")]
    health_check: Option<String>,
    /// Time between two runs of the health check
    #[arg(
        long,
        env = "SLOTKEEPER_HEALTH_INTERVAL",
        value_name = "DURATION",
        value_parser = DurationText::parse,
        default_value = "30s"
    )]
    health_interval: DurationText,
    /// How long a command may take before it is killed
    #[arg(
        long,
        env = "SLOTKEEPER_HOOK_TIMEOUT",
        value_name = "DURATION",
        value_parser = DurationText::parse,
        default_value = "30s"
    )]
    hook_timeout: DurationText,
    /// How long the work may take to stop when the agent ends, before it deregisters anyway
    #[arg(
        long,
        env = "SLOTKEEPER_STOP_DEADLINE",
        value_name = "DURATION",
        value_parser = DurationText::parse,
        default_value = "30s"
    )]
    stop_deadline: DurationText,
    /// What SIGTERM does to launched work
    #[arg(long, env = "SLOTKEEPER_ON_EXIT", value_enum, value_name = "ACTION", default_value_t = OnExit::Stop)]
    pub(super) on_exit: OnExit,
    /// Socket of `slotkeeper supervisor --listen`, which then runs launched work outside this agent's service
    #[arg(long, env = "SLOTKEEPER_SUPERVISOR_SOCKET", value_name = "PATH")]
    supervisor_socket: Option<PathBuf>,
    /// Flink installation that this agent offers to `slotkeeper flink up`; without a profile, it offers the
    /// whole machine
    #[arg(long, env = "SLOTKEEPER_FLINK_HOME", value_name = "DIR")]
    flink_home: Option<PathBuf>,
    /// File with a tenant token that the Flink processes of its queues use [default: a token for each
    /// process]
    #[arg(long, env = "SLOTKEEPER_FLINK_TOKEN_FILE", value_name = "FILE")]
    flink_token_file: Option<PathBuf>,
    /// Directory for the output and the files of launched processes [default:
    /// ~/.local/state/slotkeeper/agent-ID]
    #[arg(long, env = "SLOTKEEPER_WORK_DIR", value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// User of the processes of launchers that name none, as a name or UID:GID [default: the agent's own]
    #[arg(long, env = "SLOTKEEPER_WORK_USER", value_name = "USER")]
    pub(super) work_user: Option<String>,
    /// Size at which the stdout or stderr file of a launched process is rotated; at least 1KiB [default:
    /// 10MiB]
    #[arg(long, env = "SLOTKEEPER_OUTPUT_FILE_SIZE", value_name = "SIZE", value_parser = file_size)]
    output_file_size: Option<MemorySize>,
    /// How many rotated files to keep for each of stdout and stderr; at most 100 [default: 3]
    #[arg(long, env = "SLOTKEEPER_OUTPUT_FILES_KEPT", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(0..=100))]
    output_files_kept: Option<u16>,
    /// How many directories of ended allocations to keep; at most 10000 [default: 20]
    #[arg(long, env = "SLOTKEEPER_ENDED_KEPT", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(0..=10_000))]
    ended_kept: Option<u16>,
    /// How much disk space the directories of ended allocations may take together [default: 10GiB]
    #[arg(long, env = "SLOTKEEPER_ENDED_KEPT_SIZE", value_name = "SIZE", value_parser = MemorySize::parse)]
    ended_kept_size: Option<MemorySize>,
    /// Free space on the disk of the work directory below which the oldest results are removed; 0 is never
    /// [default: 5 % of the disk, at most 1GiB]
    #[arg(long, env = "SLOTKEEPER_MIN_FREE_DISK", value_name = "SIZE", value_parser = MemorySize::parse)]
    min_free_disk: Option<MemorySize>,
    /// How much disk space the unpacked images may take together [default: 50GiB]
    #[arg(long, env = "SLOTKEEPER_IMAGE_CACHE_SIZE", value_name = "SIZE", value_parser = MemorySize::parse)]
    image_cache_size: Option<MemorySize>,
    /// crun or runc, as a name or a path [default: the first of the two that works]
    #[arg(long, env = "SLOTKEEPER_CONTAINER_RUNTIME", value_name = "PROGRAM")]
    container_runtime: Option<PathBuf>,
    /// Directory with the CDI specifications of GPUs; may be repeated [default: /etc/cdi and /var/run/cdi]
    #[arg(long = "cdi-dir", env = "SLOTKEEPER_CDI_DIR", value_name = "DIR")]
    cdi_dirs: Vec<PathBuf>,
    /// Whether the CPU and memory of launched processes are limited
    #[arg(long, env = "SLOTKEEPER_ISOLATION", value_enum, value_name = "MODE", default_value_t = Isolation::Auto)]
    isolation: Isolation,
    /// Fetch the cluster's CAs at this interval, and trust them in place of SLOTKEEPER_TLS_CA_PEM; pools set
    /// it
    #[arg(long, env = "SLOTKEEPER_REFRESH_CA", value_name = "DURATION", value_parser = agent_ca::interval)]
    refresh_ca: Option<Duration>,
    /// Unix socket that shows the current view as one line of JSON
    #[arg(long, env = "SLOTKEEPER_SOCKET", value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Log format: human or json
    #[arg(long, env = "SLOTKEEPER_LOG_FORMAT", value_name = "FORMAT", default_value = "human")]
    log_format: LogFormat,
    /// Log filter, for example `info,slotkeeper::agent=debug`
    #[arg(long, env = "SLOTKEEPER_LOG", value_name = "FILTER", default_value = "")]
    log: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Isolation {
    /// By cgroups, where the agent can create them
    Auto,
    /// Never
    Off,
    /// By cgroups; without them the agent does not start
    Required,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum OnExit {
    /// Stop it, and deregister
    Stop,
    /// Leave it to the next agent with the same work directory
    Keep,
}

fn total_profile(text: &str) -> Result<Profile, String> {
    if !text.trim().eq_ignore_ascii_case("auto") {
        return values::profile(text);
    }
    crate::agent::flink::machine_profile().ok_or_else(|| "the size of this machine cannot be read".to_owned())
}

fn file_size(text: &str) -> Result<MemorySize, String> {
    let size = MemorySize::parse(text)?;
    if size.bytes < 1024 {
        Err("the size is at least 1KiB; for example `10MiB`".to_owned())
    } else {
        Ok(size)
    }
}

pub(super) async fn run(verb: &AgentVerb, context: &Context) -> Result<ExitCode, Failure> {
    if std::process::id() == 1 {
        let failed = |error| {
            Failure::new(Exit::Unavailable, format!("the agent cannot be run under process 1: {error}"))
        };
        return init_process::run().await.map_err(failed);
    }
    match &verb.config {
        None => serve(verb, BTreeMap::new(), context).await?,
        Some(path) => {
            let (verb, launchers, context) = read_file(path)?;
            serve(&verb, launchers, &context).await?;
        }
    }
    Ok(Exit::Done.into())
}

/// This process's options, completed by the file.
pub(super) fn read_file(path: &Path) -> Result<(AgentVerb, BTreeMap<Name, Launcher>, Context), Failure> {
    let (line, launchers) = agent_file::read(path)?;
    let Verb::Agent(verb) = line.verb else { unreachable!("the file only adds options") };
    Ok((*verb, launchers, Context::new(line.global)?))
}

/// What the agent registers, and how it launches processes. Blocks while the Flink plug-in is built.
pub(super) fn offer(
    verb: &AgentVerb,
    mut launchers: BTreeMap<Name, Launcher>,
    context: &Context,
) -> Result<(RegisterTaskManager, Option<LaunchConfig>), Failure> {
    let mut registration = registration(verb)?;
    if verb.allow_commands {
        let (name, launcher) = super::launchers::for_any_command();
        if launchers.contains_key(&name) {
            return Err(Failure::usage(format!(
                "`--allow-commands` defines the launcher `{name}`, and so does the file"
            )));
        }
        launchers.insert(name, launcher);
    }
    let mut launch = launch_config(verb, launchers, &registration.task_manager_id)?;
    if let Some((home, launch)) = verb.flink_home.as_deref().zip(launch.as_mut()) {
        // The id need not be a name that other machines can resolve.
        let address = verb.address.clone().or_else(|| Some(host_name()?.to_string()));
        let address =
            address.ok_or_else(|| Failure::usage("`--flink-home` needs `--address` on this host"))?;
        super::flink::offer(
            (home, verb.flink_token_file.as_deref()),
            &address,
            context,
            &mut registration,
            launch,
        )?;
    }
    for (name, launcher) in launch.iter_mut().flat_map(|launch| &mut launch.launchers) {
        launcher.user = launcher.user.take().or_else(|| verb.work_user.clone());
        if launcher.is_flink && verb.flink_home.is_none() {
            return Err(Failure::usage(format!("launcher `{name}`: `flink = true` needs `--flink-home`")));
        }
        if launcher.token || launcher.is_flink {
            super::launchers::name_cluster(launcher, context);
        }
    }
    if let Some(launch) = launch.as_mut().filter(|_| verb.refresh_ca.is_some() && verb.flink_home.is_some()) {
        agent_ca::name_copy(launch, context);
    }
    verb.cpu_overcommit.apply(&mut registration)?;
    Ok((registration, launch))
}

async fn serve(
    verb: &AgentVerb,
    launchers: BTreeMap<Name, Launcher>,
    context: &Context,
) -> Result<(), Failure> {
    log::init(verb.log_format, &verb.log).map_err(|error| Failure::usage(error.to_string()))?;
    let hooks = hooks(verb, &registration(verb)?).await?;
    let (registration, launch) = offer(verb, launchers, context)?;
    let devices = devices::all(&verb.devices)?;
    devices::check_visible(&devices)?;
    if verb.check {
        launch
            .iter()
            .try_for_each(|launch| Launchers::check(&launch.launchers).map(drop))
            .map_err(not_started)?;
        context.printer.done(&serde_json::json!({"valid": true}), "the agent's configuration is valid");
        return Ok(());
    }
    if launch.is_some() || verb.on_start.is_some() {
        // Any number of small slots can be cut from a total profile.
        crate::agent::raise_open_files_for(registration.slots.unwrap_or(1024));
    }
    let _refreshing =
        agent_ca::refresh(verb.refresh_ca, verb.flink_home.as_ref().and(launch.as_ref()), context)?;
    let reload = Reload::new(verb, context, launch.is_some());
    let mut config = AgentConfig::new(registration);
    config.socket = verb.socket.clone();
    config.leave_deadline = Duration::from_millis(verb.stop_deadline.ms);
    let surroundings = Surroundings {
        client: context.client.clone(),
        clock: Arc::new(WakingClock::new()),
        random: Arc::new(rand::random::<u64>),
    };
    // Before the agent runs, so that no signal ends the process with work running.
    let mut signals = StopSignals::listen()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("signals can not be received: {error}")))?;
    let mut agent =
        Agent::builder(config, surroundings).hooks(hooks).devices(devices).queues(verb.queues.clone());
    agent = agent.health_check(verb.health_check.clone().map(|command| crate::agent::HealthCheck {
        command,
        interval: Duration::from_millis(verb.health_interval.ms),
        time_limit: Duration::from_millis(verb.hook_timeout.ms),
    }));
    if let Some(launch) = launch {
        agent = agent.launch(launch);
    }
    let agent = agent.start().await.map_err(not_started)?;
    // Without systemd this does nothing.
    let _ = sd_notify::notify(false, &[sd_notify::NotifyState::Ready]);
    ended(reload.until_end(agent, &mut signals).await)
}

pub(super) fn not_started(error: LaunchSetupError) -> Failure {
    let unavailable = Failure::new(Exit::Unavailable, error.to_string());
    match error {
        LaunchSetupError::Launcher { .. } | LaunchSetupError::Isolation(_) => {
            Failure::usage(error.to_string())
        }
        LaunchSetupError::WorkDir { .. } => unavailable.with_hint("`--work-dir` names another one"),
        LaunchSetupError::Agent(_) | LaunchSetupError::Supervisor(_) => unavailable,
    }
}

/// `None` if the agent has neither launchers nor a work directory to clean up.
fn launch_config(
    verb: &AgentVerb,
    launchers: BTreeMap<Name, Launcher>,
    id: &TaskManagerId,
) -> Result<Option<LaunchConfig>, Failure> {
    if launchers.is_empty() && verb.flink_home.is_none() && verb.work_dir.is_none() {
        return Ok(None);
    }
    let work_dir = verb.work_dir.clone().or_else(|| default_work_dir(id));
    let work_dir =
        work_dir.ok_or_else(|| Failure::usage("`--work-dir` is needed: there is no home directory"))?;
    let mut config = LaunchConfig::new(work_dir);
    config.launchers = launchers;
    config.output_file_bytes = verb.output_file_size.map_or(config.output_file_bytes, |size| size.bytes);
    config.output_files_kept = verb.output_files_kept.map_or(config.output_files_kept, usize::from);
    config.ended_kept = verb.ended_kept.map_or(config.ended_kept, usize::from);
    config.ended_kept_bytes = verb.ended_kept_size.map_or(config.ended_kept_bytes, |size| size.bytes);
    config.min_free_disk_bytes = verb.min_free_disk.map(|size| size.bytes);
    config.image_cache_bytes = verb.image_cache_size.map_or(config.image_cache_bytes, |size| size.bytes);
    config.container_runtime.clone_from(&verb.container_runtime);
    if !verb.cdi_dirs.is_empty() {
        config.cdi_dirs.clone_from(&verb.cdi_dirs);
    }
    config.isolate = verb.isolation != Isolation::Off;
    config.requires_isolation = verb.isolation == Isolation::Required;
    config.supervision = verb.supervisor_socket.clone().map_or(Supervision::Child, Supervision::Service);
    Ok(Some(config))
}

fn default_work_dir(id: &TaskManagerId) -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let state = state.or_else(|| Some(std::env::home_dir()?.join(".local/state")))?;
    Some(state.join("slotkeeper").join(format!("agent-{}", id.as_str().replace('/', "_"))))
}

fn ended(end: AgentEnd) -> Result<(), Failure> {
    match end {
        AgentEnd::Left => Ok(()),
        AgentEnd::Refused(problem) => Err(ClientError::Refused(problem).into()),
        AgentEnd::WorkRemains { slots } => Err(Failure::new(
            Exit::Unavailable,
            format!("the work of {slots} slots could not be stopped and may still run"),
        )
        .with_hint("the log names the allocations and what their stop commands said")),
        AgentEnd::Abandoned => Err(Failure::new(Exit::Bug, "the agent ended without being asked to")),
    }
}

fn registration(verb: &AgentVerb) -> Result<RegisterTaskManager, Failure> {
    let id = match &verb.id {
        Some(id) => id.clone(),
        None => {
            host_name().ok_or_else(|| Failure::usage("`--id` is needed: this host has no usable name"))?
        }
    };
    let session = TaskManagerSession::new(&new_session_id(rand::random::<u64>));
    let mut labels = BTreeMap::new();
    for (key, value) in verb.labels.iter().flat_map(|labels| &labels.0) {
        let name = Name::new(key).map_err(|error| Failure::usage(format!("`--label {key}`: {error}")))?;
        if labels.insert(name, value.clone()).is_some() {
            return Err(Failure::usage(format!("`--label {key}` comes twice")));
        }
    }
    let mut total = verb.total_profile.clone();
    let mut slots = verb.slots.or(total.is_none().then_some(1));
    // Slots without resources could not take a job with `--cpus` or `--mem`.
    if verb.allow_commands && total.is_none() && verb.slot_profile.is_none() {
        let machine = total_profile("auto").map_err(Failure::usage)?;
        slots = verb
            .slots
            .or(u32::try_from(machine.cpu_cores.millis / 1000).ok().map(|cores| cores.clamp(1, 1024)));
        total = Some(machine);
    }
    Ok(RegisterTaskManager {
        address: verb.address.clone().unwrap_or_else(|| id.to_string()),
        task_manager_id: id,
        session_id: session.expect("hexadecimal digits are a valid name"),
        slots,
        total_profile: total,
        slot_profile: verb.slot_profile.clone(),
        labels,
    })
}

fn host_name() -> Option<TaskManagerId> {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    TaskManagerId::new(name.trim()).ok()
}

async fn hooks(verb: &AgentVerb, registration: &RegisterTaskManager) -> Result<Arc<dyn Hooks>, Failure> {
    if verb.on_start.is_none() && verb.on_stop.is_none() {
        return Ok(Arc::new(NoHooks));
    }
    if verb.on_stop.is_none() {
        let failure = Failure::usage("`--on-start` needs `--on-stop`");
        return Err(failure.with_hint("use `--on-stop true` if the work ends by itself"));
    }
    let hooks = CommandHooks {
        task_manager_id: registration.task_manager_id.to_string(),
        on_start: verb.on_start.clone(),
        on_stop: verb.on_stop.clone(),
        time_limit: Duration::from_millis(verb.hook_timeout.ms),
    };
    hooks.check().await.map_err(|failure| Failure::usage(failure.to_string()))?;
    Ok(Arc::new(hooks))
}
