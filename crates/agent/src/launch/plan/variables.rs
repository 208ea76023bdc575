//! The environment variables of a launched process, and their precedence.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use slotkeeper_api::workload::launch::Launch;

use super::secrets;
use crate::launch::images::{Defaults, Image};
use crate::launch::process::tree;
use crate::launch::{Launcher, Launches};
use crate::work::Work;

/// The variable that names a directory which is removed when the process has ended.
const SCRATCH: &str = "SLOTKEEPER_SCRATCH_DIR";
/// The `PATH` of an image that sets none.
const IMAGE_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Where the variables of one process come from.
pub(super) struct Sources<'a> {
    pub(super) defaults: BTreeMap<String, String>,
    pub(super) account_name: &'a str,
    pub(super) image: Option<&'a Image>,
    pub(super) launcher: &'a Launcher,
    pub(super) job: BTreeMap<String, String>,
    pub(super) job_secrets: &'a BTreeMap<String, String>,
    pub(super) agent: Vec<(&'static str, String)>,
}

impl Launches {
    /// Merges the sources. A later source replaces an earlier one.
    pub(super) fn merge_variables(
        &self,
        work: &Work,
        sources: Sources<'_>,
    ) -> Result<BTreeMap<String, String>, String> {
        let Sources { defaults, account_name, image, launcher, job, job_secrets, agent } = sources;
        let home = path_text(self.work_dir.allocation_dir(work.allocation_id).scratch())?;
        let account = [
            ("USER".to_owned(), account_name.to_owned()),
            ("LOGNAME".to_owned(), account_name.to_owned()),
            ("HOME".to_owned(), home),
        ];
        let slot = work.thread_count().into_iter().chain(work.rank_variables()).chain(work.device_order());

        let mut env = defaults;
        env.extend(account);
        if let Some(image) = image {
            env.extend(image_variables(&image.defaults));
        }
        env.extend(slot);
        env.extend(launcher.variables(image.is_some()));
        env.extend(job);
        env.extend(job_secrets.clone());

        // The cluster's members may have changed since the agent was given its list of servers.
        if let Some(list) = env.get_mut("SLOTKEEPER_SERVERS") {
            self.client.update_server_list(list);
        }

        // A job can replace neither the launcher's secrets nor the agent's variables.
        env.extend(secrets::read(&launcher.env_files)?);
        env.extend(agent.into_iter().map(|(name, value)| (name.to_owned(), value)));
        Ok(env)
    }

    /// The variables with which the agent describes the allocation to its process.
    pub(super) fn agent_variables(
        &self,
        work: &Work,
        time_left: Option<Duration>,
    ) -> Result<Vec<(&'static str, String)>, String> {
        let dir = self.work_dir.allocation_dir(work.allocation_id);
        let mut variables = work.variables(&self.task_manager_id, "granted");
        variables.extend([(SCRATCH, path_text(dir.scratch())?), (tree::MARKER, path_text(dir.0)?)]);

        let deadline = time_left.and_then(|left| SystemTime::UNIX_EPOCH.elapsed().ok()?.checked_add(left));
        if let Some(since_epoch) = deadline {
            variables.push(("SLOTKEEPER_DEADLINE", since_epoch.as_secs().to_string()));
        }
        Ok(variables)
    }
}

/// An image, the launcher and the job can replace each of them.
pub(super) fn default_variables(
    launcher: &Launcher,
    has_image: bool,
    is_plain_task: bool,
) -> BTreeMap<String, String> {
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

pub(super) fn image_variables(image: &Defaults) -> impl Iterator<Item = (String, String)> {
    let pairs = image.env.iter().flatten().filter_map(|variable| variable.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned()))
}

/// Checks the launch, and returns the variables that it gives the process.
pub(super) fn checked_job_variables(
    launcher: &Launcher,
    launch: &Launch,
    agent_variables: &[(&str, String)],
) -> Result<BTreeMap<String, String>, String> {
    // A server of release 0.7 repeats the variables of a task here.
    let mut launch = launch.clone();
    launch
        .env
        .retain(|variable, value| !agent_variables.iter().any(|own| own.0 == variable && own.1 == *value));

    let mut rule = launcher.rule();
    rule.env_reserved.extend(agent_variables.iter().map(|(name, _)| (*name).to_owned()));
    if let Some(problem) = launch.refusal_by(&rule) {
        return Err(problem);
    }

    launch.terms_mut().remove_reserved();
    Ok(launch.env)
}

fn path_text(path: PathBuf) -> Result<String, String> {
    path.into_os_string().into_string().map_err(|_| "the work directory's path is not UTF-8".to_owned())
}
