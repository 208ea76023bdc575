//! `slotkeeper agent`: runs a TaskManager until SIGTERM or Ctrl-C.

mod ca;
pub(crate) mod file;
mod init_process;
pub(crate) mod options;
pub(crate) mod overcommit;
mod reload;
pub(crate) mod supervisor;
mod users;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_agent::flink::PluginBuild;
use slotkeeper_agent::{
    Agent, AgentConfig, AgentEnd, CommandHooks, Hooks, LaunchConfig, LaunchSetupError, Launcher, Launchers,
    NoHooks, Supervision, Surroundings, has_had_agent, new_session_id,
};
use slotkeeper_api::access::invitations::InvitationKind;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::ids::{Name, TaskManagerId, TaskManagerSession};
use slotkeeper_base::clock::WakingClock;
use slotkeeper_base::files::{create_passable, state_dir};
use slotkeeper_base::procfs;
use slotkeeper_client::ClientError;
use slotkeeper_server::given_invitation;
use slotkeeper_server::signals::StopSignals;
use slotkeeper_telemetry::log;
use tokio::task::JoinSet;

use self::options::{AgentVerb, Isolation, total_profile};
use self::reload::Reload;
use crate::access::invitations::worker::InvitedWorker;
use crate::capacity::devices;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::line::Verb;

const NO_WORK_DIR: &str = "`--work-dir` is needed: there is no home directory";

pub(crate) async fn run(verb: &AgentVerb, context: &Context) -> Result<ExitCode, Failure> {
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
pub(crate) fn read_file(path: &Path) -> Result<(AgentVerb, BTreeMap<Name, Launcher>, Context), Failure> {
    let (line, launchers) = file::read(path)?;
    let Verb::Agent(verb) = line.verb else { unreachable!("the file only adds options") };
    Ok((*verb, launchers, Context::new(line.global)?))
}

/// What the agent registers, and how it launches processes. Blocks while the Flink plug-in is built, unless
/// the agent `is_starting` and may have work to adopt.
pub(crate) fn offer(
    verb: &AgentVerb,
    mut launchers: BTreeMap<Name, Launcher>,
    context: &Context,
    is_starting: bool,
) -> Result<(RegisterTaskManager, Option<LaunchConfig>), Failure> {
    let mut registration = registration(verb, context.saved.is_some())?;
    if verb.as_owner && !verb.allow_commands {
        return Err(Failure::usage(
            "`--as-owner` needs `--allow-commands`; a launcher of the file has its own key",
        ));
    }
    if verb.allow_commands {
        let (name, mut launcher) = crate::workload::launchers::for_any_command();
        launcher.as_owner = verb.as_owner;
        if launchers.contains_key(&name) {
            return Err(Failure::usage(format!(
                "`--allow-commands` defines the launcher `{name}`, and so does the file"
            )));
        }
        launchers.insert(name, launcher);
    }
    let mut launch = launch_config(verb, launchers, &registration.task_manager_id)?;
    let home = verb.flink_home.as_deref();
    let runs_flink =
        |launch: &LaunchConfig| home.is_some() || launch.launchers.values().any(|own| own.is_flink);
    if let Some(launch) = launch.as_mut().filter(|launch| runs_flink(launch)) {
        // The id need not be a name that other machines can resolve.
        let address = verb.address.clone().or_else(|| Some(host_name()?.to_string()));
        let address =
            address.ok_or_else(|| Failure::usage("`--flink-home` needs `--address` on this host"))?;
        let may_adopt = is_starting && has_had_agent(&launch.work_dir);
        crate::flink::offer(
            (home, verb.flink_token_file.as_deref()),
            if may_adopt { PluginBuild::Background } else { PluginBuild::Blocking },
            &address,
            context,
            &mut registration,
            launch,
        )?;
    }

    // With `--check`, an invited agent has no token yet.
    let credentials = context.client.credentials();
    let is_invited = verb.invite_file.is_some() || std::env::var_os("SLOTKEEPER_INVITE").is_some();
    let has_token = is_invited || credentials.token().is_some();
    if let Some(launch) = &mut launch {
        launch.credential_files.extend(credentials.token_file().map(Path::to_owned));
        launch.credential_files.extend(verb.invite_file.clone());
    }
    for launcher in launch.iter_mut().flat_map(|launch| launch.launchers.values_mut()) {
        users::choose(launcher, verb, has_token)?;
        if launcher.token || launcher.is_flink {
            crate::workload::launchers::name_cluster(launcher, context);
        }
    }
    if let Some(launch) = launch.as_mut().filter(|_| verb.refresh_ca.is_some()) {
        ca::name_copy(launch, context);
    }
    verb.cpu_overcommit.apply(&mut registration)?;
    Ok((registration, launch))
}

/// The context of an invited agent, with the task that keeps its credentials and follows the members. Other
/// agents keep the credentials of `context`.
async fn joined(verb: &AgentVerb, context: &Context) -> Result<(Context, JoinSet<()>), Failure> {
    let mut task = JoinSet::new();
    let has_token = context.client.credentials().token().is_some();
    let invitation = given_invitation(verb.invite_file.as_deref(), InvitationKind::Worker);
    // An empty variable beside a token is no invitation.
    let invitation = invitation.filter(|given| given.is_ok() || !has_token || verb.invite_file.is_some());
    let id = id_of(verb)?;
    let work_dir = verb.work_dir.clone().or_else(|| default_work_dir(&id));
    let worker = match work_dir.map(|work_dir| InvitedWorker::new(id, &work_dir)) {
        Some(worker) if invitation.is_some() || (worker.saved.exists() && !has_token) => worker,
        None if invitation.is_some() => return Err(Failure::usage(NO_WORK_DIR)),
        _ => {
            let context = context.for_agent();
            task.spawn(context.client.clone().add_new_members().boxed());
            return Ok((context, task));
        }
    };
    if verb.check && !worker.saved.exists() {
        invitation.transpose().map_err(Failure::usage)?;
        return Ok((context.clone(), task));
    }

    // The credentials would create these folders closed to the users of work. Storing them reports a failure.
    let _ = worker.saved.0.ancestors().nth(2).map(create_passable);
    let pause = if verb.check { None } else { Some(worker.join(invitation, context).await?) };
    let context = worker.context(context)?.for_agent();
    if let Some(pause) = pause {
        task.spawn(worker.maintain(context.client.clone(), pause).boxed());
    }
    Ok((context, task))
}

async fn serve(
    verb: &AgentVerb,
    launchers: BTreeMap<Name, Launcher>,
    context: &Context,
) -> Result<(), Failure> {
    log::init(verb.log_format, &verb.log).map_err(|error| Failure::usage(error.to_string()))?;
    let hooks = hooks(verb, &registration(verb, false)?).await?;
    let (context, _maintaining) = &joined(verb, context).await?;
    let (registration, launch) = offer(verb, launchers, context, !verb.check)?;
    let mut devices = devices::all(&verb.devices)?;
    let offers_machine =
        context.saved.is_some() && verb.total_profile.is_none() && verb.slot_profile.is_none();
    let is_automatic = context.saved.is_some() && verb.total_profile == total_profile("auto").ok();
    if devices.is_empty() && (offers_machine || is_automatic) {
        devices = devices::found();
    }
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
        slotkeeper_agent::raise_open_files_for(registration.slots.unwrap_or(1024));
    }
    let _refreshing = ca::refresh(verb.refresh_ca, launch.as_ref(), context)?;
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
    agent = agent.health_check(verb.health_check.clone().map(|command| slotkeeper_agent::HealthCheck {
        command,
        interval: Duration::from_millis(verb.health_interval.ms),
        time_limit: Duration::from_millis(verb.hook_timeout.ms),
    }));
    if let Some(launch) = launch {
        agent = agent.launch(launch);
    }
    let agent = agent.start().await.map_err(not_started)?;
    // Without systemd this does nothing.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
    ended(reload.until_end(agent, &mut signals).await)
}

pub(crate) fn not_started(error: LaunchSetupError) -> Failure {
    let unavailable = Failure::new(Exit::Unavailable, error.to_string());
    match error {
        LaunchSetupError::Launcher { .. }
        | LaunchSetupError::Isolation(_)
        | LaunchSetupError::ExposedCredentials { .. } => Failure::usage(error.to_string()),
        LaunchSetupError::WorkDir { .. } => unavailable.with_hint("`--work-dir` names another one"),
        _ => unavailable,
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
    let work_dir = work_dir.ok_or_else(|| Failure::usage(NO_WORK_DIR))?;
    let mut config = LaunchConfig::new(work_dir);
    config.launchers = launchers;
    config.output_file_bytes = verb.output_file_size.map_or(config.output_file_bytes, |size| size.bytes);
    config.rotates_tasks = verb.output_file_size.is_some() || verb.output_files_kept.is_some();
    config.output_files_kept = verb.output_files_kept.map_or(config.output_files_kept, usize::from);
    config.ended_kept = verb.ended_kept.map_or(config.ended_kept, usize::from);
    config.ended_kept_bytes = verb.ended_kept_size.map_or(config.ended_kept_bytes, |size| size.bytes);
    config.min_free_disk_bytes = verb.min_free_disk.map(|size| size.bytes);
    config.image_cache_bytes = verb.image_cache_size.map_or(config.image_cache_bytes, |size| size.bytes);
    config.frozen_max = verb.frozen_max.map_or(config.frozen_max, |time| Duration::from_millis(time.ms));
    config.container_runtime.clone_from(&verb.container_runtime);
    if !verb.cdi_dirs.is_empty() {
        config.cdi_dirs.clone_from(&verb.cdi_dirs);
    }
    config.isolate = verb.isolation != Isolation::Off;
    config.requires_isolation = verb.isolation == Isolation::Required;
    config.is_pool_worker = verb.pool_worker;
    config.supervision = verb.supervisor_socket.clone().map_or(Supervision::Child, Supervision::Service);
    Ok(Some(config))
}

fn default_work_dir(id: &TaskManagerId) -> Option<PathBuf> {
    state_dir(&format!("agent-{}", id.as_str().replace('/', "_")))
}

fn ended(end: AgentEnd) -> Result<(), Failure> {
    match end {
        AgentEnd::Left => Ok(()),
        AgentEnd::Refused(problem) => Err(ClientError::Refused(problem).into()),
        AgentEnd::WorkRemains { slots } => Err(Failure::new(
            Exit::Unavailable,
            format!("the work of {slots} slots could not be stopped and may still run, or its results are not in the store"),
        )
        .with_hint("the log names the allocations and what their stop commands said")),
        AgentEnd::Abandoned => Err(Failure::new(Exit::Bug, "the agent ended without being asked to")),
    }
}

fn id_of(verb: &AgentVerb) -> Result<TaskManagerId, Failure> {
    verb.id
        .clone()
        .or_else(host_name)
        .ok_or_else(|| Failure::usage("`--id` is needed: this host has no usable name"))
}

fn registration(verb: &AgentVerb, is_invited: bool) -> Result<RegisterTaskManager, Failure> {
    let id = id_of(verb)?;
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
    if (verb.allow_commands || is_invited) && total.is_none() && verb.slot_profile.is_none() {
        let machine = total_profile("auto").map_err(Failure::usage)?;
        slots = verb
            .slots
            .or(u32::try_from(machine.cpu_cores.millis / 1000).ok().map(|cores| cores.clamp(1, 1024)));
        total = Some(machine);
    }
    let address = verb.address.clone().unwrap_or_else(|| id.to_string());
    Ok(RegisterTaskManager {
        slots,
        total_profile: total,
        slot_profile: verb.slot_profile.clone(),
        labels,
        ..RegisterTaskManager::new(id, session.expect("hexadecimal digits are a valid name"), address)
    })
}

fn host_name() -> Option<TaskManagerId> {
    TaskManagerId::new(&procfs::host_name().ok()?).ok()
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
