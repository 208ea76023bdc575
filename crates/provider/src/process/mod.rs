//! The provider `process`: one process on the server's machine for each worker.
//!
//! Below `WORK_DIR/CLUSTER`, a worker has its record `ID.process` and the folder `ID` with `stdout`, `stderr`
//! and `work`. All servers of the machine share these files.

mod identity;
mod record;

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use serde::Deserialize;
use slotkeeper_agent::{kill_launched_work, may_run_work_as, may_switch_users};
use slotkeeper_base::files::{create_passable, remove_tree, state_dir};

use self::record::{Lock, Record};
use crate::message::{Context, QUOTE_BYTES_MAX, with_output};
use crate::{AgentOptions, InstanceState, Provider, ProviderError, WorkerSpec, input};

const RECORD_EXTENSION: &str = "process";
const SUPERVISORS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    /// The command that starts the agent, as a list. The default is the server's own program.
    command: Option<Vec<String>>,
    /// Further variables of each worker.
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// The folder that holds each worker's logs.
    work_dir: Option<PathBuf>,
}

struct Processes {
    program: PathBuf,
    arguments: Vec<String>,
    env: BTreeMap<String, String>,
    work_dir: PathBuf,
}

pub(crate) fn create(keys: toml::Table) -> Result<Arc<dyn Provider>, ProviderError> {
    let Keys { command, env, work_dir } = input::keys(keys)?;
    input::env(&env)?;
    let (program, arguments) = match command {
        Some(mut command) => {
            input::command(&command)?;
            (command.remove(0).into(), command)
        }
        None => (std::env::current_exe().context("`command` is needed")?, vec!["agent".to_owned()]),
    };
    let work_dir = work_dir
        .or_else(|| state_dir("workers"))
        .ok_or_else(|| ProviderError("`work_dir` is needed: there is no home directory".to_owned()))?;
    let work_dir = std::path::absolute(work_dir).context("`work_dir`")?;
    Ok(Arc::new(Processes { program, arguments, env, work_dir }))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

impl Processes {
    fn command(&self, folder: &Path, worker: &WorkerSpec) -> Command {
        let mut command = Command::new(&self.program);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"SLOTKEEPER_"))
        {
            command.env_remove(name);
        }
        command.args(&self.arguments).stdin(Stdio::null());
        command.env("SLOTKEEPER_ADDRESS", "127.0.0.1").envs(&self.env).envs(&worker.env);
        command.env("SLOTKEEPER_WORK_DIR", folder.join("work"));
        command
    }
}

fn launch(lock: Lock, folder: &Path, mut command: Command) -> io::Result<()> {
    if Record::read(lock.path())?.is_some() {
        return Ok(());
    }

    // Work of another user passes through these folders, and must not read the agent's log.
    let log =
        |name| File::options().write(true).create(true).truncate(true).mode(0o600).open(folder.join(name));
    let spawned = create_passable(&folder.join("work")).and_then(|()| {
        command.stdout(log("stdout")?).stderr(log("stderr")?);
        lock.spawn(command)
    });
    if spawned.is_err() {
        remove(lock, folder)?;
    }
    spawned
}

/// The record goes last, so that an interrupted removal is listed and repeated.
fn remove(lock: Lock, folder: &Path) -> io::Result<()> {
    // The supervisor may have been killed together with the agent.
    if_found(kill_launched_work(&folder.join("work")))?;

    let work = if_found(File::open(folder.join("work")))?;
    let removed = remove_tree(folder);
    work.iter().try_for_each(wait_for_supervisors)?;
    // The work may have written files until it was killed.
    removed.or_else(|_| remove_tree(folder))?;
    fs::remove_file(lock.path())
}

/// The supervisors of an agent outlive it. They kill its work once their directory is removed, and lock that
/// directory until then.
fn wait_for_supervisors(work: &File) -> io::Result<()> {
    let began = Instant::now();
    while let Err(TryLockError::WouldBlock) = work.try_lock() {
        if began.elapsed() >= SUPERVISORS_TIMEOUT {
            return Err(io::Error::other("its launched work still runs"));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn states(cluster_folder: &Path) -> io::Result<BTreeMap<String, InstanceState>> {
    let mut workers = BTreeMap::new();
    for entry in if_found(fs::read_dir(cluster_folder))?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != RECORD_EXTENSION) {
            continue;
        }
        let Some(record) = Record::read(&path)? else { continue };
        let state = match record.end()? {
            None => InstanceState::Alive,
            Some(cause) => {
                let stderr = end_of(&path.with_extension("").join("stderr")).unwrap_or_default();
                InstanceState::Failed(with_output(&cause, &stderr))
            }
        };
        workers.insert(path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), state);
    }
    Ok(workers)
}

fn end_of(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    file.seek(SeekFrom::Start(file.metadata()?.len().saturating_sub(QUOTE_BYTES_MAX as u64)))?;
    file.take(QUOTE_BYTES_MAX as u64).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[async_trait]
impl Provider for Processes {
    fn shares_machine(&self) -> bool {
        true
    }

    fn lacks_work_user(&self) -> bool {
        // A program such as `sudo` may give the agent more rights than the server has.
        let starts_agent = self.arguments.first().is_some_and(|first| first == "agent");
        let options = AgentOptions::of_keys(&self.arguments, &self.env).with_local_file();
        let is_unusable = || options.work_user().is_some_and(|user| !may_run_work_as(user));
        starts_agent && !may_switch_users() && (options.lack_work_user() || is_unusable())
    }

    async fn start(&self, cluster: &str, worker: &WorkerSpec) -> Result<(), ProviderError> {
        input::labels(&[cluster, &worker.worker_id])?;
        let cluster_folder = self.work_dir.join(cluster);
        let folder = cluster_folder.join(&worker.worker_id);
        let unusable = format!("{} cannot be used", cluster_folder.display());
        create_passable(&cluster_folder).context(&unusable)?;
        let lock = Lock::take(folder.with_extension(RECORD_EXTENSION), true).await.context(&unusable)?;
        let command = self.command(&folder, worker);
        let launched = blocking(move || launch(lock, &folder, command)).await;
        launched.context(format_args!("{} cannot be started", self.program.display()))
    }

    async fn stop(&self, cluster: &str, worker_id: &str) -> Result<(), ProviderError> {
        input::labels(&[cluster, worker_id])?;
        let folder = self.work_dir.join(cluster).join(worker_id);
        let stop = async {
            let Some(lock) = if_found(Lock::take(folder.with_extension(RECORD_EXTENSION), false).await)?
            else {
                return Ok(());
            };
            blocking(move || {
                if let Some(record) = Record::read(lock.path())? {
                    record.terminate()?;
                }
                remove(lock, &folder)
            })
            .await
        };
        stop.await.context(format_args!("{worker_id} cannot be stopped"))
    }

    async fn list(&self, cluster: &str) -> Result<BTreeMap<String, InstanceState>, ProviderError> {
        input::labels(&[cluster])?;
        let folder = self.work_dir.join(cluster);
        let unreadable = format!("{} cannot be read", folder.display());
        blocking(move || states(&folder)).await.context(unreadable)
    }
}

#[cfg(test)]
mod tests {
    use rustix::thread::{CapabilitySet, CapabilitySets, set_capabilities};

    use super::*;

    #[test]
    fn a_server_that_cannot_switch_users_accepts_only_its_own_as_the_shared_user() {
        let lacks = |user: &str| {
            let keys = format!("env = {{SLOTKEEPER_ALLOW_COMMANDS = '1', SLOTKEEPER_WORK_USER = '{user}'}}");
            create(keys.parse().unwrap()).unwrap().lacks_work_user()
        };
        let own = rustix::process::geteuid().as_raw();

        // Capabilities belong to a thread.
        let without_rights = std::thread::spawn(move || {
            let none = CapabilitySet::empty();
            set_capabilities(None, CapabilitySets { effective: none, permitted: none, inheritable: none })
                .unwrap();
            [own, own + 1].map(|id| lacks(&format!("{id}:{id}")))
        });
        assert_eq!(without_rights.join().unwrap(), [false, true]);
    }
}
