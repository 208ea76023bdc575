//! Turns an allocation and its launcher into the plan of one process.

pub(super) mod account;
pub(super) mod arguments;
pub(super) mod flink;
pub(super) mod owner;
pub(super) mod secrets;
pub(super) mod temp_dir;
pub(super) mod token;
mod variables;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use slotkeeper_api::workload::images::UNUSABLE_IMAGE;
use slotkeeper_api::workload::launch::{Launch, slurm_description};
use slotkeeper_api::workload::work_files::{WorkFiles, output_path};
use slotkeeper_base::sync::locked;

use self::arguments::process_arguments;
use self::owner::Identity;
use self::variables::{Sources, checked_job_variables, default_variables, image_variables};
use super::container::start::Start;
use super::container::{ContainerPlan, Mount, cdi};
use super::gpus::{VISIBLE_GPUS, gpus_of};
use super::images::Image;
use super::process::protocol::{JobPaths, Plan};
use super::start::Materials;
use super::{Launcher, Launches, Resolved};
use crate::work::{GPU, Work};

/// Size of each file of a task's output. The output is data, so its files hold 1 GiB.
const TASK_OUTPUT_FILE_BYTES: u64 = 256 << 20;
/// Full files that are kept of each stream of a task's output.
const TASK_OUTPUT_FILES_KEPT: usize = 4;
/// Variables of a launcher that name files of the machine, which its containers therefore see.
const FILE_VARIABLES: [&str; 2] = ["SLOTKEEPER_TLS_CA", "SLOTKEEPER_TOKEN_FILE"];

impl Launches {
    /// Checks the launch against its launcher, and plans its process for the supervisor.
    pub(super) fn plan(&self, work: &Work, launch: &Launch, materials: &Materials) -> Result<Plan, String> {
        let Identity { user, account } = &materials.identity;
        let image = materials.image.as_ref();
        let job_secrets = &materials.inputs.secrets;
        let launchers = locked(&self.launchers);
        let (launcher, Resolved { program, .. }) = launchers.get(&launch.launcher)?;
        let time_left = work.time_left(SystemTime::now());
        let agent_variables = self.agent_variables(work, time_left)?;
        let job_variables = checked_job_variables(launcher, launch, &agent_variables)?;
        let terms = launch.terms();
        let files = terms.files().map_err(|error| error.to_string())?;

        // A Slurm job gets the variables that Slurm would give it.
        let is_plain_task = work.task().is_some() && slurm_description(&launch.args).is_none();
        let sources = Sources {
            defaults: default_variables(launcher, image.is_some(), is_plain_task),
            account_name: &account.name,
            image,
            launcher,
            job: job_variables,
            job_secrets,
            agent: agent_variables,
        };
        let mut env = self.merge_variables(work, sources)?;
        let denied_devices = self.gpus.restrict(work, &mut env);

        let (program, args) = match launch.args.split_first() {
            Some((program, args)) if launcher.any_command => (program.into(), args.to_vec()),
            _ => (program.clone(), process_arguments(&launcher.command, launch)),
        };
        let has_own_home = launch.env.contains_key("HOME")
            || launcher.variables(image.is_some()).any(|(name, _)| name == "HOME");
        let (output_file_bytes, output_files_kept) = self.output_rotation(work);

        let mut plan = Plan {
            id: work.allocation_id,
            allocation: serde_json::Value::clone(&work.document),
            program,
            args,
            dir_chunks: materials.dir_chunks(),
            dir_replaces_files: terms.dir_replaces_files(),
            inputs: Vec::new(),
            wants_temp_dir: is_plain_task && !env.contains_key("TMPDIR"),
            paths: job_paths(work, &files)?,
            results: files.results.clone(),
            warning: None,
            container: None,
            setup: None,
            env,
            files: materials.files.clone(),
            user: user.clone(),
            has_secrets: !launcher.env_files.is_empty() || !job_secrets.is_empty(),
            pids_max: launcher.pids_max,
            denied_devices,
            profile: work.profile.clone(),
            stop_grace: terms
                .stop_grace()
                .map_or(launcher.stop_grace, |grace| Duration::from_millis(grace.ms)),
            stop_first: launcher.stop_first,
            signal: terms.stop_signal(),
            time_left,
            is_task: work.task().is_some(),
            home: if has_own_home { None } else { account.home.clone() },
            keep_for: work.keep_for(),
            frozen_max: self.config.frozen_max,
            output_file_bytes,
            output_files_kept,
        };

        if let Some(image) = image {
            let start = container_start(work, launch, &files, launcher, image);
            self.add_container(&mut plan, work, image, &start, has_own_home)?;
        }
        Ok(plan)
    }

    /// The size at which an output file is rotated, and how many files are kept.
    fn output_rotation(&self, work: &Work) -> (u64, usize) {
        if work.task().is_some() && !self.config.rotates_tasks {
            (TASK_OUTPUT_FILE_BYTES, TASK_OUTPUT_FILES_KEPT)
        } else {
            (self.config.output_file_bytes, self.config.output_files_kept)
        }
    }

    fn add_container(
        &self,
        plan: &mut Plan,
        work: &Work,
        image: &Image,
        start: &Start<'_>,
        has_own_home: bool,
    ) -> Result<(), String> {
        let code = start.apply(plan).map_err(|error| format!("{UNUSABLE_IMAGE}{error}"))?;

        // If nothing else sets `HOME`, it is the home directory of the image's user.
        let image_sets_home = image_variables(&image.defaults).any(|(name, _)| name == "HOME");
        let home_of = if has_own_home || image_sets_home {
            None
        } else {
            Some(image.defaults.user.clone().unwrap_or_default())
        };

        let container = ContainerPlan {
            layers: image.layers(),
            home_of,
            code,
            ..self.plan_mounts(work, start.launcher)?
        };
        plan.container = Some(self.with_devices(container, work, &mut plan.env)?);
        Ok(())
    }

    /// The slot's directories keep their paths, so the variables that name them hold.
    fn plan_mounts(&self, work: &Work, launcher: &Launcher) -> Result<ContainerPlan, String> {
        let dir = self.work_dir.allocation_dir(work.allocation_id);
        let mut mounts =
            launcher.mounts.iter().map(|mount| Mount::parse(mount)).collect::<Result<Vec<_>, _>>()?;

        let files = FILE_VARIABLES.iter().filter_map(|name| launcher.env.get(*name)).map(PathBuf::from);
        mounts.extend(files.filter(|file| file.is_absolute() && file.exists()).map(Mount::read_only));
        mounts.extend([dir.work(), dir.scratch()].map(Mount::writable));
        Ok(ContainerPlan { runtime: self.runtime.clone()?, mounts, ..ContainerPlan::default() })
    }

    fn with_devices(
        &self,
        mut container: ContainerPlan,
        work: &Work,
        env: &mut BTreeMap<String, String>,
    ) -> Result<ContainerPlan, String> {
        if work.profile.extended_resources.iter().any(|(name, amount)| name.as_str() == GPU && *amount > 0) {
            return Err("a container gets a GPU only from an agent that names it, as in `--device gpu=0,1`"
                .to_owned());
        }

        cdi::apply(&self.config.cdi_dirs, &work.devices(), &mut container, env)?;
        cdi::add_infiniband(Path::new("/dev/infiniband"), &work.devices(), &mut container);

        // CUDA numbers the cards that it sees. A UUID means the same card everywhere.
        let renumbered = |(position, id): (usize, String)| {
            if id.parse::<u32>().is_ok() { position.to_string() } else { id }
        };
        let visible: Vec<_> = gpus_of(work).into_iter().enumerate().map(renumbered).collect();
        if !visible.is_empty() {
            env.insert(VISIBLE_GPUS.to_owned(), visible.join(","));
        }
        Ok(container)
    }
}

fn container_start<'a>(
    work: &Work,
    launch: &Launch,
    files: &WorkFiles,
    launcher: &'a Launcher,
    image: &'a Image,
) -> Start<'a> {
    let has_upload = files.dir.is_some()
        || work.task().is_some_and(|task| task.files_id.is_some())
        || !launch.terms().input_sources().is_empty();
    let uses_entrypoint = launcher.use_entrypoint || launch.terms().uses_entrypoint();
    Start { launcher, image: &image.defaults, has_upload, uses_entrypoint }
}

fn job_paths(work: &Work, files: &WorkFiles) -> Result<JobPaths, String> {
    let WorkFiles { chdir, stdout, stderr, .. } = files.clone();
    let filled = |pattern: Option<String>| {
        let task = || work.task().map_or(0, |task| task.index);
        pattern.map(|pattern| output_path(&pattern, &work.job_id, task()).map(PathBuf::from)).transpose()
    };
    Ok(JobPaths {
        chdir: chdir.map(PathBuf::from),
        stdout: filled(stdout)?,
        stderr: filled(stderr)?,
        creates_chdir: false,
    })
}
