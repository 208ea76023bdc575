//! Launchers: the agent has a supervisor run the process that an allocation names.
//!
//! `config` says what may run, and `plan` how. `start` has `inputs` fetch the files of the work, `setup`
//! build its environment, and `process` pass it to a `supervisor`. `work_dir` has its files and its
//! `journal`, which `results` serves and removes. The tasks of a batch can have one `shared_folder`.
//!
//! `user` switches the Unix user, and `gpus` restricts work to its own cards. `images` pulls what a
//! `container` runs. `replicas` checks services. `streams` serves `exec` and `port-forward`, and `metrics`
//! reports the sizes of what the agent keeps.

mod config;
mod container;
#[cfg(fuzzing)]
pub mod fuzzing;
mod gpus;
mod images;
mod inputs;
mod journal;
#[cfg_attr(not(target_os = "linux"), path = "kernel/unsupported.rs")]
mod kernel;
mod metrics;
mod plan;
pub(crate) mod process;
mod replicas;
mod results;
mod root_dir;
mod setup;
mod shared_folder;
mod start;
mod streams;
mod supervisor;
mod user;
mod web_ui;
mod work_dir;

use self::inputs::dir_cache;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::ids::{AllocationId, Name, TaskManagerSession};
use slotkeeper_api::workload::launchers::{COMMAND_LAUNCHER, LauncherRule, LauncherRules};
use slotkeeper_api::workload::relay::Finding;
use slotkeeper_base::logging::{info, warn};
use slotkeeper_base::sync::locked;
use slotkeeper_client::Client;
use tokio::sync::{Notify, mpsc};
use uuid::Uuid;

pub use self::config::{LaunchConfig, LaunchSetupError, Launcher};
use self::gpus::GpuAccess;
pub(crate) use self::gpus::note_gang_gpus;
pub use self::gpus::{AMD_VISIBLE_GPUS, VISIBLE_GPUS, gpu_count};
use self::plan::owner::Identity;
pub use self::plan::secrets::{doubt as env_file_doubt, value as read_env_file};
pub use self::plan::token::until_answered;
pub use self::process::adoption::kill_launched_work;
pub(crate) use self::process::adoption::{Adopted, Exited};
pub(crate) use self::process::cgroup::memory_limit;
use self::process::link::{Connected, Link};
pub use self::process::link::{Supervision, prepare_cgroups, spawn_supervisor};
pub(crate) use self::process::meter::Meters;
pub(crate) use self::process::protocol::EndDetails;
use self::process::protocol::{Request, boot_clock};
pub use self::process::socket_path::with_socket;
use self::process::table::{Progress, Table};
pub(crate) use self::replicas::Verdict;
pub(crate) use self::results::Results;
pub use self::supervisor::Supervisor;
pub use self::supervisor::warnings::signal_named;
use self::user::range::OwnerIds;
pub use self::user::range::{InvalidUserRange, UserRange};
pub(crate) use self::user::withhold_capabilities;
pub use self::user::{may_run_work_as, may_switch_users};
pub use self::work_dir::TERMINATION_MESSAGE_FILE;
pub use self::work_dir::has_had_agent;
use self::work_dir::{Sessions, WorkDir};
use crate::hooks::{HookFailure, Hooks};
use crate::message::Message;
use crate::work::{StopReason, StopTerms, Work};

/// Valid launchers, each with its program and its user as this machine knows them.
pub struct Launchers(BTreeMap<Name, (Launcher, Resolved)>);

struct Resolved {
    program: PathBuf,
    identity: Identity,
}

impl Launchers {
    pub fn check(launchers: &BTreeMap<Name, Launcher>) -> Result<Self, LaunchSetupError> {
        let checked = launchers.iter().map(|(name, launcher)| {
            let invalid = |problem| LaunchSetupError::Launcher { name: name.clone(), problem };
            let program = launcher.check().map_err(invalid)?;
            let identity = Identity::of_launcher(launcher).map_err(invalid)?;
            Ok((name.clone(), (launcher.clone(), Resolved { program, identity })))
        });
        checked.collect::<Result<_, _>>().map(Self)
    }

    fn get(&self, name: &Name) -> Result<&(Launcher, Resolved), String> {
        self.0.get(name).ok_or_else(|| format!("this TaskManager has no launcher `{name}`"))
    }
}

/// Runs work that names a launcher, and passes all other work to the operator's hooks.
pub(crate) struct Launches {
    config: LaunchConfig,
    launchers: Mutex<Launchers>,
    task_manager_id: String,
    session_id: TaskManagerSession,

    hooks: Arc<dyn Hooks>,
    work_dir: WorkDir,
    owner_ids: Arc<OwnerIds>,
    table: Table,
    client: Client,
    inputs: inputs::Inputs,
    dir_cache: dir_cache::DirCache,
    images: images::Images,
    setups: setup::Setups,
    /// The program that sets up containers, or why there is none.
    runtime: Result<PathBuf, String>,
    /// Held while a new supervisor starts.
    starting_supervisor: tokio::sync::Mutex<()>,
    /// Work that has ended here, and whose files stay until the cluster has ended it too.
    ended_locally: Mutex<BTreeSet<Uuid>>,
    pub(crate) results: Results,
    pub(crate) replicas: replicas::Replicas,
    pub(crate) enforces_limits: bool,
    /// Notified when work has failed, which may be the fault of this machine.
    pub(crate) failures: Arc<Notify>,
    pub(crate) gpus: GpuAccess,
    _lock: File,
}

impl Launches {
    /// Checks the launchers, starts a supervisor, and takes over from earlier agents. Blocks.
    pub(crate) fn open(
        config: LaunchConfig,
        registration: &RegisterTaskManager,
        hooks: Arc<dyn Hooks>,
        messages: mpsc::Sender<Message>,
        client: Client,
    ) -> Result<(Self, Adopted), LaunchSetupError> {
        let launchers = Launchers::check(&config.launchers)?;
        let unusable = |error| LaunchSetupError::WorkDir { path: config.work_dir.clone(), error };
        let work_dir = WorkDir::create(&config.work_dir).map_err(unusable)?;
        launchers.check_reach(&work_dir.0)?;
        let lock = work_dir.lock().map_err(unusable)?;
        let table = Table::new(work_dir.clone(), messages.clone());

        let mut launches = Self {
            launchers: Mutex::new(launchers),
            task_manager_id: registration.task_manager_id.to_string(),
            session_id: registration.session_id.clone(),
            client,
            hooks,
            results: Results::open(&config, &work_dir, table.clone(), messages).map_err(unusable)?,
            dir_cache: dir_cache::DirCache::open(work_dir.cache()),
            images: images::Images::open(work_dir.images(), config.image_cache_bytes),
            runtime: Err("the first launcher with `images` needs a restart of the agent".to_owned()),
            owner_ids: Arc::new(OwnerIds::open(work_dir.users()).map_err(unusable)?),
            work_dir,
            failures: Arc::clone(&table.failures),
            table,
            inputs: inputs::Inputs::default(),
            setups: setup::Setups::default(),
            starting_supervisor: tokio::sync::Mutex::default(),
            ended_locally: Mutex::default(),
            replicas: replicas::Replicas::default(),
            enforces_limits: false,
            gpus: GpuAccess::default(),
            _lock: lock,
            config: config.clone(),
        };

        launches.close_credentials()?;
        let earlier = Link::to_earlier(&launches.work_dir).map_err(LaunchSetupError::EarlierSupervisor)?;
        let adopted = launches.adopt(earlier).map_err(unusable)?;
        let supervisor = Link::start(&config, &launches.work_dir, config.runtimes());
        let supervisor = supervisor.map_err(LaunchSetupError::Supervisor)?;

        launches.enforces_limits = config.isolate && supervisor.hello.no_limits.is_none();
        match supervisor.hello.no_limits.clone() {
            Some(cause) if config.requires_isolation => return Err(LaunchSetupError::Isolation(cause)),
            _ if config.launchers.is_empty() || !config.isolate => {}
            Some(cause) => {
                warn!(cause, "cgroups are not available: launched processes run without some or all limits")
            }
            None => info!("cgroups limit launched processes"),
        }

        launches.note_runtime(supervisor.hello.runtime.clone());
        let gpus = GpuAccess::find(&config, &locked(&launches.launchers), &supervisor.hello);
        launches.gpus = gpus;
        launches.table.use_own(supervisor).map_err(LaunchSetupError::Supervisor)?;
        adopted.running.iter().for_each(|work| launches.begin_checks(work));
        Ok((launches, adopted))
    }

    /// Records and logs which container runtime the supervisor has found.
    fn note_runtime(&mut self, found: Option<Result<PathBuf, String>>) {
        let Some(found) = found else { return };
        self.runtime = found;

        // `--allow-commands` accepts images where it can. The operator did not ask for them, so a missing
        // runtime needs no warning.
        let requests_images = |(name, launcher): (&Name, &Launcher)| {
            !launcher.images.is_empty() && name.as_str() != COMMAND_LAUNCHER
        };
        match &self.runtime {
            Ok(runtime) => info!(runtime = %runtime.display(), "work with an image runs in a container"),
            Err(cause) if self.config.launchers.iter().any(requests_images) => {
                warn!(cause, "this agent gets no work with an image")
            }
            Err(cause) => info!(cause, "this agent gets no work with an image"),
        }
    }

    /// The rule of `launcher`, narrowed to what this machine can run.
    fn advertised_rule(&self, launcher: &Launcher) -> LauncherRule {
        let cause = if launcher.images.is_empty() { None } else { self.runtime.as_ref().err() };
        let no_containers = cause.map(|cause| cause[..cause.floor_char_boundary(CAUSE_BYTES_MAX)].to_owned());
        let mut rule = LauncherRule { no_containers, ..launcher.rule() };
        // If the host's Flink plug-in has failed, only images work, because each gets its own plug-in.
        rule.images.is_required |= crate::flink::plugin::has_failed(launcher);
        rule
    }

    /// Takes over the processes and results of earlier agents in this work directory.
    fn adopt(&self, supervisors: Vec<Connected>) -> io::Result<Adopted> {
        let (mut adopted, ended) = Adopted::find(&self.work_dir, &self.table, supervisors)?;
        locked(&self.ended_locally).extend(adopted.ended());
        for id in ended {
            self.results.ended(id);
        }

        // The agent must start on a full disk, because only it frees the space.
        if let Err(error) = adopted.continue_sessions(&self.work_dir, &self.task_manager_id, &self.session_id)
        {
            warn!(%error, "the session cannot be stored, so the next agent will not adopt this one's work");
        }
        Ok(adopted)
    }

    pub(crate) fn stop_graces(&self) -> BTreeMap<Name, slotkeeper_api::units::DurationText> {
        let launchers = locked(&self.launchers);
        launchers.0.iter().map(|(name, (launcher, _))| (name.clone(), launcher.stop_grace.into())).collect()
    }

    fn stop_grace(&self, work: &Work) -> Duration {
        let Some(launch) = work.launch() else { return Duration::ZERO };
        let job_grace = launch.terms().stop_grace().map(|grace| Duration::from_millis(grace.ms));
        let launcher_grace = || Some(locked(&self.launchers).0.get(&launch.launcher)?.0.stop_grace);
        job_grace.or_else(launcher_grace).unwrap_or(GRACE_OF_REMOVED_LAUNCHER)
    }

    pub(crate) fn launcher_queues(&self) -> BTreeMap<Name, Vec<slotkeeper_api::ids::QueueName>> {
        let launchers = locked(&self.launchers);
        let restricted = launchers.0.iter().filter(|(_, (launcher, _))| !launcher.queues.is_empty());
        restricted.map(|(name, (launcher, _))| (name.clone(), launcher.queues.clone())).collect()
    }

    pub(crate) fn launcher_rules(&self) -> LauncherRules {
        locked(&self.launchers)
            .0
            .iter()
            .map(|(name, (launcher, _))| (name.clone(), self.advertised_rule(launcher)))
            .collect()
    }

    pub(crate) fn signal(&self, ids: &[AllocationId], name: &str) -> Finding {
        Finding::Count(self.table.signal(ids.iter().map(|id| id.0), name))
    }

    /// Replaces the launchers for later starts. Running processes keep their settings.
    pub(crate) fn replace_launchers(&self, launchers: Launchers) {
        *locked(&self.launchers) = launchers;
    }

    /// The reason why this machine cannot start work now, if any. Frees caches if the disk is short. Blocks.
    pub(crate) fn problem(&self) -> Option<String> {
        let launchers: Vec<_> = locked(&self.launchers)
            .0
            .iter()
            .map(|(name, (launcher, _))| (name.clone(), launcher.clone()))
            .collect();
        let broken = |(name, launcher): &(Name, Launcher)| {
            Some(format!("launcher `{name}`: {}", launcher.check().err()?))
        };

        if self.table.is_own_stalled() {
            return Some("the supervisor of launched work does not answer".to_owned());
        }
        if self.results.is_short_of_space() {
            self.dir_cache.shrink_to(0);
            self.images.remove_unused();
        }

        // A rotation can replace the token's file by one that every user can read.
        let exposed = || self.close_credentials().err().map(|error| error.to_string());
        self.results.unfit_cause().or_else(|| launchers.iter().find_map(broken)).or_else(exposed)
    }

    /// Passes the notices of the work that the cluster lists to the supervisors.
    pub(crate) fn pass_notices(&self, notices: &BTreeMap<Uuid, StopTerms>, is_listed: impl Fn(Uuid) -> bool) {
        self.table.pass_notices(notices, is_listed);
    }

    pub(crate) fn meters(&self) -> Arc<Meters> {
        Arc::clone(&self.table.meters)
    }

    pub(crate) fn frozen_max(&self) -> Duration {
        self.config.frozen_max
    }

    /// Tells the supervisors the end of the lease, and thaws the work that `is_listed`. `remaining` reads the
    /// agent's clock.
    pub(crate) fn renew_lease(&self, remaining: impl FnOnce() -> Duration, is_listed: impl Fn(Uuid) -> bool) {
        // Read the boot clock first, so that a pause between the two readings can only shorten the lease.
        let now = boot_clock();
        self.table.set_lease(now + remaining(), is_listed);
    }

    /// Freezes the processes that must have stopped when the `remaining` lease is over.
    pub(crate) fn halt_early(&self, remaining: Duration) {
        self.table.halt_early(remaining);
    }

    /// Freezes the processes whose `keep_for` is at most `overdue`, and kills them after `frozen_max`.
    pub(crate) fn halt_overdue(&self, overdue: Duration) {
        self.table.halt_overdue(overdue, self.config.frozen_max);
    }

    /// Stores only this session: the cluster has registered it, so the next agent needs no earlier one.
    /// Blocks.
    pub(crate) fn forget_earlier_sessions(&self) -> io::Result<()> {
        let task_manager_id = self.task_manager_id.clone();
        let session_ids = vec![self.session_id.clone()];
        self.work_dir.store_sessions(&Sessions { task_manager_id, session_ids })
    }

    /// Passes the files of ended work to the retention, unless its allocation `is_held`.
    pub(crate) fn settle(&self, is_held: impl Fn(Uuid) -> bool) {
        for id in locked(&self.ended_locally).extract_if(.., |id| !is_held(*id)) {
            self.results.ended(id);
        }
    }
}

impl Drop for Launches {
    fn drop(&mut self) {
        self.table.close();
    }
}

const GRACE_OF_REMOVED_LAUNCHER: Duration = Duration::from_secs(300);
const CAUSE_BYTES_MAX: usize = 256;
const AGENT_ENDED: &str = "the agent has ended";

#[async_trait]
impl Hooks for Launches {
    async fn start(&self, work: &Work) -> Result<(), HookFailure> {
        let Some(launch) = work.launch() else { return self.hooks.start(work).await };
        self.launch(work, launch).await.map_err(HookFailure).inspect_err(|_| self.failures.notify_one())?;
        self.begin_checks(work);
        Ok(())
    }

    async fn stop(&self, work: &Work, reason: StopReason) -> Result<(), HookFailure> {
        if !work.is_launched() {
            return self.hooks.stop(work, reason).await;
        }

        self.replicas.note_stopping(work.allocation_id);
        self.await_withdrawal(work, reason).await;
        self.abandon_setup(work).await?;
        self.stop_process(work, reason).await?;
        self.replicas.forget(work.allocation_id);
        Ok(())
    }
}

impl Launches {
    async fn stop_process(&self, work: &Work, reason: StopReason) -> Result<(), HookFailure> {
        let id = work.allocation_id;

        // Once the lease has expired, the cluster may start the same work elsewhere, so skip the grace
        // period.
        let (request, grace) = match reason {
            StopReason::LeaseExpired => (Request::Kill(id), Duration::ZERO),
            _ => (Request::Terminate(id), self.stop_grace(work)),
        };
        if let Some(last) = self.end_process(id, request, grace).await? {
            self.note_ended(id, matches!(last, Progress::Ended { is_empty: true }));
        }
        Ok(())
    }

    /// Waits until nothing of the process is left. `None` if there is no such process.
    async fn end_process(
        &self,
        id: Uuid,
        request: Request,
        grace: Duration,
    ) -> Result<Option<Progress>, HookFailure> {
        let Some(progress) = self.table.send(id, request) else { return Ok(None) };

        let last = self.table.wait_for_stop(id, grace, progress).await;
        match last.ok_or_else(|| HookFailure(AGENT_ENDED.to_owned()))? {
            Progress::Stuck(problem) => Err(HookFailure(problem)),
            last => {
                self.table.remove(id);
                Ok(Some(last))
            }
        }
    }

    fn note_ended(&self, id: Uuid, is_empty: bool) {
        self.results.exited(id, is_empty);
        locked(&self.ended_locally).insert(id);
    }
}
