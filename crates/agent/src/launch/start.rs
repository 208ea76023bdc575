//! Fetches all that work needs, and has the supervisor start its process.

use std::io;
use std::path::PathBuf;

use slotkeeper_api::workload::launch::Launch;
use tokio::sync::watch;

use super::images::Image;
use super::inputs::dir_cache::Fetched;
use super::inputs::start_file::StartFile;
use super::inputs::task_inputs::TaskInputs;
use super::plan::owner::Identity;
use super::process::link::Link;
use super::process::protocol::Plan;
use super::process::table::Progress;
use super::work_dir::WorkDir;
use super::{AGENT_ENDED, LaunchSetupError, Launches};
use crate::work::Work;

/// What a process is planned from. The caches keep the image and the folder while this lives.
pub(super) struct Materials {
    pub(super) identity: Identity,
    pub(super) image: Option<Image>,
    pub(super) inputs: TaskInputs,
    pub(super) files: Vec<StartFile>,
    dir: Option<Fetched>,
}

impl Materials {
    pub(super) fn dir_chunks(&self) -> Vec<PathBuf> {
        self.dir.as_ref().map(Fetched::paths).unwrap_or_default()
    }
}

impl Launches {
    /// Returns once the process has started.
    pub(super) async fn launch(&self, work: &Work, launch: Launch) -> Result<(), String> {
        self.results.wait_for_room().await;

        // The futures are boxed, so that other work needs no memory for a pull or a build.
        let materials = self.fetch_materials(work, &launch).await?;
        let environment = Box::pin(self.environment_of(work, &launch, &materials)).await;
        let environment = environment.map_err(|error| error.to_string())?;
        if materials.image.is_some() || environment.is_some() {
            Box::pin(self.wait_for_gang(work)).await?;
        }

        work.check_master_port()?;
        self.replicas.claim_port(work).await?;
        let mut plan = self.plan(work, &launch, &materials)?;
        self.prepare_flink(&mut plan, &launch).await?;
        materials.inputs.add_to(&mut plan);
        if let Some(environment) = &environment {
            environment.add_to(&mut plan);
        }
        let plan = self.with_token(work, &launch.launcher, plan).await?;

        let warning = plan.warning.clone();
        let mut progress = self.start_process(plan, &launch).await?;
        self.results.starting(work, warning);

        let last = progress.wait_for(|progress| !matches!(progress, Progress::Starting)).await;
        self.results.end_setup(work.allocation_id);
        match last.as_deref() {
            Ok(Progress::NotStarted(problem)) => Err(problem.clone()),
            Ok(_) => Ok(()),
            Err(_) => Err(AGENT_ENDED.to_owned()),
        }
    }

    async fn fetch_materials(&self, work: &Work, launch: &Launch) -> Result<Materials, String> {
        let identity = self.identity_of(work, launch).await?;
        let image = Box::pin(self.image_of(work, launch, &identity)).await?;
        let inputs = Box::pin(self.task_inputs(work, launch)).await.map_err(|error| error.to_string())?;
        let files = self.inputs.fetch_files(work, &self.client, &self.task_manager_id).await?;

        let dir = match launch.terms().files().map_err(|error| error.to_string())?.dir {
            Some(dir) => Some(self.dir_cache.fetch(work, dir.id, &self.client, &self.task_manager_id).await?),
            None => None,
        };
        Ok(Materials { identity, image, inputs, files, dir })
    }

    /// Passes `plan` to the supervisor.
    pub(super) async fn start_process(
        &self,
        plan: Plan,
        launch: &Launch,
    ) -> Result<watch::Receiver<Progress>, String> {
        self.ensure_supervisor().await.map_err(|error| LaunchSetupError::Supervisor(error).to_string())?;

        // The preparation may have outlasted the lease.
        self.table.wait_for_lease(plan.keep_for).await;
        self.table.start(plan, launch.launcher.clone()).ok_or_else(|| "the supervisor has ended".to_owned())
    }

    /// Replaces a supervisor that has died, or has ended with the work directory.
    async fn ensure_supervisor(&self) -> io::Result<()> {
        let _one_at_a_time = self.starting_supervisor.lock().await;
        if self.table.has_own() {
            return Ok(());
        }

        let config = self.config.clone();
        let path = self.work_dir.0.clone();
        let start = move || Link::start(&config, &WorkDir::create(&path)?, Vec::new());
        let supervisor = tokio::task::spawn_blocking(start).await??;

        // The new supervisor must enforce what the agent has promised the cluster.
        if self.enforces_limits
            && let Some(cause) = supervisor.hello.no_limits.clone()
        {
            return Err(io::Error::other(LaunchSetupError::Isolation(cause)));
        }
        self.gpus.check(&supervisor.hello)?;
        self.table.use_own(supervisor)
    }
}
