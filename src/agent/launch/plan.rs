//! Turns an allocation and its launcher into the plan of one process.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use super::protocol::{JobPaths, Plan};
use super::{Launcher, Launches, Resolved, arguments, locked, secrets, tree};
use crate::agent::work::Work;
use crate::api::launch::Launch;
use crate::api::work_files::{FILES_VARIABLE, WorkFiles, output_path};

/// The variable that names a directory which is removed when the process has ended.
const SCRATCH: &str = "SLOTKEEPER_SCRATCH_DIR";

impl Launches {
    pub(super) fn plan(&self, work: &Work, launch: &Launch) -> Result<Plan, String> {
        let (name, launchers) = (&launch.launcher, locked(&self.launchers));
        let (launcher, Resolved { program, user, account }) =
            launchers.0.get(name).ok_or_else(|| format!("this TaskManager has no launcher `{name}`"))?;
        let dir = self.work_dir.of(work.allocation_id);
        let text = |path: PathBuf| {
            path.into_os_string()
                .into_string()
                .map_err(|_| "the work directory's path is not UTF-8".to_owned())
        };
        let mut own = work.variables(&self.task_manager_id, "granted");
        own.extend([(SCRATCH, text(dir.scratch())?), (tree::MARKER, text(dir.0)?)]);
        let time_left = work.time_left(SystemTime::now());
        let deadline = time_left.and_then(|left| SystemTime::UNIX_EPOCH.elapsed().ok()?.checked_add(left));
        own.extend(deadline.map(|deadline| ("SLOTKEEPER_DEADLINE", deadline.as_secs().to_string())));
        let variables = job_variables(launcher, launch, &own)?;
        let mut env = BTreeMap::from([("PATH".to_owned(), launcher.path())]);
        env.extend(["USER", "LOGNAME"].map(|variable| (variable.to_owned(), account.name.clone())));
        env.insert("HOME".to_owned(), text(self.work_dir.of(work.allocation_id).scratch())?);
        env.extend(work.thread_count());
        env.extend(work.rank_variables());
        env.extend(work.device_order());
        env.extend(launcher.env.clone().into_iter().chain(variables));
        env.extend(secrets::read(&launcher.env_files)?);
        env.extend(own.into_iter().map(|(name, value)| (name.to_owned(), value)));
        let denied_devices = self.gpus.restrict(work, &mut env);

        let has_own_home = [&launcher.env, &launch.env].iter().any(|given| given.contains_key("HOME"));
        let (program, args) = match launch.args.split_first().filter(|_| launcher.any_command) {
            Some((program, args)) => (program.into(), args.to_vec()),
            None => (program.clone(), arguments::of(&launcher.command, launch)),
        };
        Ok(Plan {
            id: work.allocation_id,
            allocation: serde_json::Value::clone(&work.document),
            program,
            args,
            dir_chunks: Vec::new(),
            paths: job_paths(work, launch)?,
            env,
            files: Vec::new(),
            user: user.clone(),
            has_secrets: !launcher.env_files.is_empty(),
            pids_max: launcher.pids_max,
            denied_devices,
            profile: work.profile.clone(),
            stop_grace: launch
                .stop_grace()
                .map_or(launcher.stop_grace, |grace| Duration::from_millis(grace.ms)),
            stop_first: launcher.stop_first,
            signal: launch.stop_signal(),
            time_left,
            is_task: work.task().is_some(),
            home: account.home.clone().filter(|_| !has_own_home),
            keep_for: work.keep_for(),
            output_file_bytes: self.config.output_file_bytes,
            output_files_kept: self.config.output_files_kept,
        })
    }
}

/// Checks the launch, and returns the variables that it gives the process. `own` are those of the agent.
fn job_variables(
    launcher: &Launcher,
    launch: &Launch,
    own: &[(&str, String)],
) -> Result<BTreeMap<String, String>, String> {
    let mut launch = launch.clone();
    // The servers repeat the variables of a task here.
    launch.env.retain(|variable, value| !own.iter().any(|own| own.0 == variable && own.1 == *value));
    let mut rule = launcher.rule();
    rule.env_reserved.extend(own.iter().map(|(name, _)| (*name).to_owned()));
    if let Some(problem) = rule.refusal(&launch) {
        return Err(problem);
    }
    launch.env.remove(FILES_VARIABLE);
    Ok(launch.env)
}

fn job_paths(work: &Work, launch: &Launch) -> Result<JobPaths, String> {
    let WorkFiles { chdir, stdout, stderr, .. } = WorkFiles::of(&launch.env);
    let filled = |pattern: Option<String>| {
        let task = || work.task().map_or(0, |task| task.index);
        pattern.map(|pattern| output_path(&pattern, &work.job_id, task()).map(PathBuf::from)).transpose()
    };
    Ok(JobPaths { chdir: chdir.map(PathBuf::from), stdout: filled(stdout)?, stderr: filled(stderr)? })
}
