//! Launchers: the agent starts and supervises the process that an allocation names.
//!
//! `config` says what may run. `process` supervises one process, `tree` finds its descendants, `cgroup` limits
//! them, and `output` stores what they print. `work_dir` keeps the files and cleans up after a killed agent.
//! `meter` reads what the processes use.

mod cgroup;
mod config;
mod meter;
mod output;
mod process;
mod tree;
mod work_dir;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use tokio::sync::mpsc;
use uuid::Uuid;

pub use self::config::{LaunchConfig, LaunchSetupError, Launcher};
pub(super) use self::meter::Meters;
use self::process::{Plan, Process};
use self::work_dir::WorkDir;
use super::hooks::{HookFailure, Hooks};
use super::message::Message;
use super::work::{StopReason, Work};
use crate::api::ids::Name;
use crate::api::launch::Launch;

/// Checked launchers with a clean work directory.
pub(super) struct Prepared {
    config: Arc<LaunchConfig>,
    programs: BTreeMap<Name, PathBuf>,
    work_dir: Arc<WorkDir>,
    cgroups: Option<&'static cgroup::Parent>,
}

impl Prepared {
    /// Checks the launchers and kills what an earlier agent left running. Blocks.
    pub(super) fn new(config: LaunchConfig) -> Result<Self, LaunchSetupError> {
        let mut programs = BTreeMap::new();
        for (name, launcher) in &config.launchers {
            let invalid = |problem| LaunchSetupError::Launcher { name: name.clone(), problem };
            programs.insert(name.clone(), launcher.check().map_err(invalid)?);
        }
        let work_dir = WorkDir::open(&config.work_dir, config.ended_kept)
            .map_err(|error| LaunchSetupError::WorkDir { path: config.work_dir.clone(), error })?;
        let cgroups =
            (config.isolate && !programs.is_empty()).then(cgroup::Parent::of_this_process).flatten();
        Ok(Self { config: Arc::new(config), programs, work_dir: Arc::new(work_dir), cgroups })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.programs.keys()
    }

    fn plan(&self, work: &Work, launch: &Launch, task_manager_id: &str) -> Result<Plan, String> {
        let name = &launch.launcher;
        let (Some(launcher), Some(program)) = (self.config.launchers.get(name), self.programs.get(name))
        else {
            return Err(format!("this TaskManager has no launcher `{name}`"));
        };
        let dir = self.work_dir.of(work.allocation_id);
        let variables = work.variables(task_manager_id, "granted");
        for variable in launch.env.keys().map(String::as_str) {
            if variable == tree::MARKER || variables.iter().any(|(own, _)| *own == variable) {
                return Err(format!("the variable `{variable}` is set by the agent"));
            }
            if !launcher.allows(variable) {
                return Err(format!(
                    "the variable `{variable}` is not in `env_allowed` of launcher `{name}`"
                ));
            }
        }
        let mut command = Command::new(program);
        command.args(launcher.command.iter().skip(1)).args(&launch.args);
        command.env_clear().env("PATH", launcher.path()).envs(&launcher.env).envs(&launch.env);
        command.envs(variables).env(tree::MARKER, &dir);
        Ok(Plan {
            command,
            dir,
            profile: work.profile.clone(),
            stop_grace: launcher.stop_grace,
            config: Arc::clone(&self.config),
            work_dir: Arc::clone(&self.work_dir),
            cgroup: self.cgroups.map(cgroup::Parent::child),
        })
    }
}

/// Runs work that names a launcher, and passes all other work to the operator's hooks.
pub(super) struct Launches {
    prepared: Prepared,
    task_manager_id: String,
    hooks: Arc<dyn Hooks>,
    messages: mpsc::Sender<Message>,
    processes: Mutex<BTreeMap<Uuid, Process>>,
    pub(super) meters: Arc<Meters>,
}

impl Launches {
    pub(super) fn new(
        prepared: Prepared,
        task_manager_id: String,
        hooks: Arc<dyn Hooks>,
        messages: mpsc::Sender<Message>,
    ) -> Self {
        Self {
            prepared,
            task_manager_id,
            hooks,
            messages,
            processes: Mutex::default(),
            meters: Arc::default(),
        }
    }

    /// Kills every process at once, also those that are within their grace.
    pub(super) fn kill_all(&self) {
        self.processes().values().for_each(Process::kill);
    }

    fn processes(&self) -> MutexGuard<'_, BTreeMap<Uuid, Process>> {
        self.processes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Launches {
    fn drop(&mut self) {
        self.kill_all();
    }
}

#[async_trait]
impl Hooks for Launches {
    async fn start(&self, work: &Work) -> Result<(), HookFailure> {
        let Some(launch) = work.launch() else { return self.hooks.start(work).await };
        let plan = self.prepared.plan(work, &launch, &self.task_manager_id).map_err(HookFailure)?;
        let (id, messages) = (work.allocation_id, self.messages.clone());
        let cgroup = plan.cgroup.clone();
        let process = Process::start(plan, move |exit| {
            // A closed channel means that the agent has ended.
            let _ = messages.blocking_send(Message::Exited { id, exit });
        });
        let process = process.map_err(|error| HookFailure(format!("no thread for the process: {error}")))?;
        self.processes().insert(id, process.clone());
        if let Some(cgroup) = cgroup {
            self.meters.start(id, cgroup);
        }
        process.started().await.map_err(HookFailure)
    }

    async fn stop(&self, work: &Work, reason: StopReason) -> Result<(), HookFailure> {
        if work.launch().is_none() {
            return self.hooks.stop(work, reason).await;
        }
        let Some(process) = self.processes().get(&work.allocation_id).cloned() else { return Ok(()) };
        // After the lease the cluster may start the same work elsewhere, so there is no time for a grace.
        if reason == StopReason::LeaseExpired {
            process.kill();
        } else {
            process.terminate();
        }
        process.ended().await.map_err(HookFailure)?;
        self.processes().remove(&work.allocation_id);
        self.meters.stop(work.allocation_id);
        Ok(())
    }
}
