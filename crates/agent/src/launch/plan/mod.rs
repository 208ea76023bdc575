//! Turns an allocation and its launcher into the plan of one process.

pub(super) mod account;
pub(super) mod arguments;
pub(super) mod flink;
pub(super) mod owner;
pub(super) mod secrets;
pub(super) mod temp_dir;
pub(super) mod token;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use slotkeeper_api::workload::images::UNUSABLE_IMAGE;
use slotkeeper_api::workload::launch::Launch;
use slotkeeper_api::workload::launch::slurm_description;
use slotkeeper_api::workload::work_files::{WorkFiles, output_path};
use slotkeeper_base::sync::locked;

use self::owner::Identity;
use super::container::start::Start;
use super::container::{ContainerPlan, Mount, cdi};
use super::gpus::{VISIBLE_GPUS, gpus_of};
use super::images::{Defaults, Image};
use super::process::protocol::{JobPaths, Plan};
use super::process::tree;
use super::{Launcher, Launches, Resolved};
use crate::work::{GPU, Work};

/// The variable that names a directory which is removed when the process has ended.
const SCRATCH: &str = "SLOTKEEPER_SCRATCH_DIR";
/// The `PATH` of an image that sets none.
const IMAGE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// A task's output is data, so its rotated files hold 1 GiB.
const TASK_OUTPUT_FILE_BYTES: u64 = 256 << 20;
const TASK_OUTPUT_FILES_KEPT: usize = 4;
/// Variables of a launcher that name files of the machine, which its containers therefore see.
const FILE_VARIABLES: [&str; 2] = ["SLOTKEEPER_TLS_CA", "SLOTKEEPER_TOKEN_FILE"];

impl Launches {
    pub(super) fn plan(
        &self,
        work: &Work,
        launch: &Launch,
        Identity { user, account }: &Identity,
        image: Option<&Image>,
        job_secrets: &BTreeMap<String, String>,
    ) -> Result<Plan, String> {
        let launchers = locked(&self.launchers);
        let (launcher, Resolved { program, .. }) = launchers.get(&launch.launcher)?;
        let dir = self.work_dir.of(work.allocation_id);
        let mut own = work.variables(&self.task_manager_id, "granted");
        own.extend([(SCRATCH, text(dir.scratch())?), (tree::MARKER, text(dir.0)?)]);
        let time_left = work.time_left(SystemTime::now());
        let deadline = time_left.and_then(|left| SystemTime::UNIX_EPOCH.elapsed().ok()?.checked_add(left));
        own.extend(deadline.map(|deadline| ("SLOTKEEPER_DEADLINE", deadline.as_secs().to_string())));
        let variables = job_variables(launcher, launch, &own)?;
        let terms = launch.terms();
        let files = terms.files().map_err(|error| error.to_string())?;
        // A Slurm job gets the variables that Slurm would give it.
        let is_plain_task = work.task().is_some() && slurm_description(&launch.args).is_none();
        let mut env = default_variables(launcher, image.is_some(), is_plain_task);
        env.extend(["USER", "LOGNAME"].map(|variable| (variable.to_owned(), account.name.clone())));
        env.insert("HOME".to_owned(), text(self.work_dir.of(work.allocation_id).scratch())?);
        env.extend(image.iter().flat_map(|image| variables_of(&image.defaults)));
        env.extend(work.thread_count().into_iter().chain(work.rank_variables()).chain(work.device_order()));
        env.extend(launcher.variables(image.is_some()).chain(variables).chain(job_secrets.clone()));
        env.entry("SLOTKEEPER_SERVERS".to_owned()).and_modify(|list| self.client.update_server_list(list));
        env.extend(secrets::read(&launcher.env_files)?);
        env.extend(own.into_iter().map(|(name, value)| (name.to_owned(), value)));
        let denied_devices = self.gpus.restrict(work, &mut env);

        let has_own_home = launch.env.contains_key("HOME")
            || launcher.variables(image.is_some()).any(|(name, _)| name == "HOME");
        let (program, args) = match launch.args.split_first().filter(|_| launcher.any_command) {
            Some((program, args)) => (program.into(), args.to_vec()),
            None => (program.clone(), arguments::of(&launcher.command, launch)),
        };
        let mut plan = Plan {
            id: work.allocation_id,
            allocation: serde_json::Value::clone(&work.document),
            program,
            args,
            dir_chunks: Vec::new(),
            dir_replaces_files: terms.dir_replaces_files(),
            inputs: Vec::new(),
            wants_temp_dir: is_plain_task && !env.contains_key("TMPDIR"),
            paths: job_paths(work, &files)?,
            results: files.results.clone(),
            warning: None,
            container: None,
            env,
            files: Vec::new(),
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
            home: account.home.clone().filter(|_| !has_own_home),
            keep_for: work.keep_for(),
            frozen_max: self.config.frozen_max,
            output_file_bytes: self.config.output_file_bytes,
            output_files_kept: self.config.output_files_kept,
        };
        if plan.is_task && !self.config.rotates_tasks {
            plan.output_file_bytes = TASK_OUTPUT_FILE_BYTES;
            plan.output_files_kept = TASK_OUTPUT_FILES_KEPT;
        }
        if let Some(image) = image {
            let start = container_start(work, launch, &files, launcher, image);
            self.add_container(&mut plan, work, image, &start, has_own_home)?;
        }
        Ok(plan)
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
        let sets_home = variables_of(&image.defaults).any(|(name, _)| name == "HOME");
        let home_of = (!has_own_home && !sets_home).then(|| image.defaults.user.clone().unwrap_or_default());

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
        let dir = self.work_dir.of(work.allocation_id);
        let mut mounts =
            launcher.mounts.iter().map(|mount| Mount::parse(mount)).collect::<Result<Vec<_>, _>>()?;
        let files = FILE_VARIABLES.iter().filter_map(|name| launcher.env.get(*name)).map(PathBuf::from);
        mounts.extend(
            files
                .filter(|file| file.is_absolute() && file.exists())
                .map(|file| Mount::at_same_path(file, true)),
        );
        mounts.extend([dir.work(), dir.scratch()].map(|path| Mount::at_same_path(path, false)));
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
        let renumbered =
            |(place, id): (usize, String)| if id.parse::<u32>().is_ok() { place.to_string() } else { id };
        let visible: Vec<_> = gpus_of(work).into_iter().enumerate().map(renumbered).collect();
        env.extend((!visible.is_empty()).then(|| (VISIBLE_GPUS.to_owned(), visible.join(","))));
        Ok(container)
    }
}

/// An image, the launcher and the job can replace each of them.
fn default_variables(launcher: &Launcher, has_image: bool, is_plain_task: bool) -> BTreeMap<String, String> {
    let path = if has_image { IMAGE_PATH.to_owned() } else { launcher.path() };
    let mut env = BTreeMap::from([("PATH".to_owned(), path)]);
    if is_plain_task {
        // A kill would lose what Python has printed into its buffer.
        env.insert("PYTHONUNBUFFERED".to_owned(), "1".to_owned());
    }
    if is_plain_task && has_image {
        // A container has a `/tmp` of its own.
        env.insert("TMPDIR".to_owned(), "/tmp".to_owned());
    }
    env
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

fn text(path: PathBuf) -> Result<String, String> {
    path.into_os_string().into_string().map_err(|_| "the work directory's path is not UTF-8".to_owned())
}

fn variables_of(image: &Defaults) -> impl Iterator<Item = (String, String)> {
    let pairs = image.env.iter().flatten().filter_map(|variable| variable.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Checks the launch, and returns the variables that it gives the process. `own` are those of the agent.
fn job_variables(
    launcher: &Launcher,
    launch: &Launch,
    own: &[(&str, String)],
) -> Result<BTreeMap<String, String>, String> {
    let mut launch = launch.clone();
    // A server of release 0.7 repeats the variables of a task here.
    launch.env.retain(|variable, value| !own.iter().any(|own| own.0 == variable && own.1 == *value));
    let mut rule = launcher.rule();
    rule.env_reserved.extend(own.iter().map(|(name, _)| (*name).to_owned()));
    if let Some(problem) = launch.refusal_by(&rule) {
        return Err(problem);
    }
    launch.terms_mut().remove_reserved();
    Ok(launch.env)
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
