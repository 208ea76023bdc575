//! What the owner of a machine allows jobs to run, and where it runs.

use std::collections::BTreeMap;
use std::io;
use std::num::NonZeroU32;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::images::{ImageRule, normalized_pattern};
use slotkeeper_api::workload::launchers::{LauncherRule, is_variable_name};

use super::container::Mount;
use super::process::link::Supervision;
use super::user::range::UserRange;

/// The `PATH` of launched processes if the agent has none.
const DEFAULT_PATH: &str = "/usr/local/bin:/usr/bin:/bin";
/// The highest limit that Linux accepts.
const PIDS_MAX: u32 = 1 << 22;

/// A program that jobs may start by name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Launcher {
    /// The program and its first arguments. A job's arguments are appended; no shell is involved.
    pub command: Vec<String>,
    /// Whether a job's first argument is the program, in place of `command`. It also allows any variable, and
    /// `exec`.
    pub any_command: bool,
    /// The queues, with those below them, that it is dedicated to. The default is all queues.
    pub queues: Vec<QueueName>,
    /// Whether each process gets a tenant's token for its job's queue, in `SLOTKEEPER_TOKEN_FILE`.
    pub token: bool,
    /// Whether `--flink-home` provides the command.
    pub is_flink: bool,
    /// Whether Flink's plug-in reads its options from a file.
    pub(crate) has_arguments_file: bool,
    /// The variables of `env` that describe this machine's Flink, and so do not hold in an image.
    pub(crate) machine_variables: Vec<String>,
    /// The variables that a job may set: names, or prefixes that end in `*`.
    pub env_allowed: Vec<String>,
    /// Variables that every process gets, without expanding `$NAME`. A job may replace those that
    /// `env_allowed` names.
    pub env: BTreeMap<String, String>,
    /// The time between SIGTERM and SIGKILL. The default is 10 s.
    pub stop_grace: Duration,
    /// The longest `stop_grace` that a job may ask for, unless `stop_grace` is longer. The default is 5 min.
    pub stop_grace_max: Duration,
    /// Whether SIGTERM goes to the first process alone, and to the others when that has ended.
    pub stop_first: bool,
    /// The user of its processes, as a name or `UID:GID`. The default is the agent's own.
    pub user: Option<String>,
    /// Whether its processes run as the user that owns their job, in place of `user`.
    pub as_owner: bool,
    /// The ids from which each owner of work gets a user of its own, in place of `user`.
    pub work_users: Option<UserRange>,
    /// Variables whose values the agent reads from these files at each start.
    pub env_files: BTreeMap<String, PathBuf>,
    /// The most processes and threads in one slot. It needs cgroups. The default is a quarter of the
    /// machine's limit, and at most 65,536.
    pub pids_max: Option<NonZeroU32>,
    /// Whether `exec` and `port-forward` may enter its slots.
    pub exec: bool,
    /// The images that jobs may name: repositories, single images, or prefixes that end in `*`.
    pub images: Vec<String>,
    /// Whether the launcher refuses work without an image, which would run directly on the machine.
    pub images_only: bool,
    /// Whether commands go to the image's `ENTRYPOINT`, as in Docker.
    pub use_entrypoint: bool,
    /// The paths of the machine that its containers see, each as `SOURCE[:DESTINATION][:ro]`.
    pub mounts: Vec<String>,
    /// The credentials file of `docker login` or `podman login`.
    pub registry_auth_file: Option<PathBuf>,
    /// CA certificates to trust in addition to the machine's, as PEM.
    pub registry_ca_file: Option<PathBuf>,
    /// Registries beyond loopback that may speak plain HTTP, as `HOST` or `HOST:PORT`.
    pub insecure_registries: Vec<String>,
}

impl Launcher {
    /// A launcher that allows no variables and has a grace of 10 seconds.
    pub fn new(command: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            command: command.into_iter().map(Into::into).collect(),
            any_command: false,
            queues: Vec::new(),
            token: false,
            is_flink: false,
            has_arguments_file: false,
            machine_variables: Vec::new(),
            env_allowed: Vec::new(),
            env: BTreeMap::new(),
            stop_grace: Duration::from_secs(10),
            stop_grace_max: Duration::from_secs(300),
            stop_first: false,
            user: None,
            as_owner: false,
            work_users: None,
            env_files: BTreeMap::new(),
            pids_max: None,
            exec: false,
            images: Vec::new(),
            images_only: false,
            use_entrypoint: false,
            mounts: Vec::new(),
            registry_auth_file: None,
            registry_ca_file: None,
            insecure_registries: Vec::new(),
        }
    }

    /// A launcher that runs the words of a job as they are, without a shell.
    pub fn for_any_command() -> Self {
        Self { any_command: true, ..Self::new(Vec::<String>::new()) }
    }

    /// Whether the launcher is valid and its program exists.
    pub fn is_usable(&self) -> bool {
        self.check().is_ok()
    }

    /// Checks the launcher and returns the absolute path of its program, which is empty with `any_command`.
    pub(super) fn check(&self) -> Result<PathBuf, String> {
        let is_pattern = |text: &str| text == "*" || is_variable_name(text.strip_suffix('*').unwrap_or(text));
        if let Some(pattern) = self.env_allowed.iter().find(|pattern| !is_pattern(pattern)) {
            return Err(format!(
                "`{pattern}` in `env_allowed` is neither a name nor a prefix such as `APP_*`"
            ));
        }
        if let Some(name) = self.env.keys().find(|name| !is_variable_name(name)) {
            return Err(format!("`{name}` in `env` is not a variable name"));
        }
        if let Some(name) =
            self.env_files.keys().find(|name| !is_variable_name(name) || self.env.contains_key(*name))
        {
            return Err(format!("`{name}` in `env_files` is not a variable name, or is also in `env`"));
        }
        super::plan::secrets::check(&self.env_files)?;
        if self.pids_max.is_some_and(|count| count.get() > PIDS_MAX) {
            return Err(format!("`pids_max` is at most {PIDS_MAX}"));
        }
        if self.as_owner && self.user.is_some() {
            return Err("`as_owner` excludes `user`".to_owned());
        }
        if self.work_users.is_some() && (self.as_owner || self.user.is_some()) {
            return Err("`work_users` excludes `user` and `as_owner`".to_owned());
        }
        self.check_images()?;
        if self.any_command {
            return self
                .command
                .is_empty()
                .then(PathBuf::new)
                .ok_or("`any_command` excludes `command`".to_owned());
        }
        let program = self.command.first().filter(|program| !program.is_empty());
        let program = program.ok_or("`command` is empty")?;
        let found = if program.contains('/') {
            Some(PathBuf::from(program)).filter(|path| is_executable(path))
        } else {
            std::env::split_paths(&self.path()).map(|dir| dir.join(program)).find(|path| is_executable(path))
        };
        // Absolute, because the process starts in another directory.
        let found = found.and_then(|path| std::path::absolute(path).ok());
        // It may be a program of the images alone.
        found.or_else(|| (!self.images.is_empty()).then(|| program.into())).ok_or_else(|| {
            let hint = if program.contains(' ') { "; give each argument as an item of its own" } else { "" };
            format!("the program `{program}` does not exist or is not executable{hint}")
        })
    }

    fn check_images(&self) -> Result<(), String> {
        let has_registry_keys = self.registry_auth_file.is_some() || self.registry_ca_file.is_some();
        let has_other_keys = self.images_only
            || self.use_entrypoint
            || !self.mounts.is_empty()
            || !self.insecure_registries.is_empty();
        if self.images.is_empty() && (has_registry_keys || has_other_keys) {
            return Err("its keys for containers need `images`".to_owned());
        }
        self.images.iter().try_for_each(|pattern| normalized_pattern(pattern).map(drop))?;
        self.mounts.iter().try_for_each(|mount| Mount::parse(mount).map(drop))?;
        super::images::Access::of(self, None).map(drop)
    }

    pub(super) fn rule(&self) -> LauncherRule {
        LauncherRule {
            any_command: self.any_command,
            // Otherwise a job could write any file of the launcher's user, or choose what a relative path
            // runs.
            takes_paths: self.any_command || super::plan::arguments::awaits_script(&self.command),
            env_allowed: self.env_allowed.clone(),
            env_reserved: self.env_files.keys().cloned().collect(),
            stop_grace_max_ms: DurationText::from(self.stop_grace_max.max(self.stop_grace)).ms,
            images: ImageRule {
                patterns: self.images.iter().flat_map(|pattern| normalized_pattern(pattern)).collect(),
                is_required: self.images_only,
            },
            no_containers: None,
            as_owner: self.as_owner,
        }
    }

    pub(super) fn variables(&self, has_image: bool) -> impl Iterator<Item = (String, String)> {
        self.env
            .clone()
            .into_iter()
            .filter(move |(name, _)| !(has_image && self.machine_variables.contains(name)))
    }

    /// The `PATH` of this launcher's processes.
    pub(super) fn path(&self) -> String {
        let given = self.env.get("PATH").cloned().or_else(|| std::env::var("PATH").ok());
        given.unwrap_or_else(|| DEFAULT_PATH.to_owned())
    }
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// The launchers of one agent.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LaunchConfig {
    /// The launchers by name.
    pub launchers: BTreeMap<Name, Launcher>,
    /// Holds one directory per allocation. Only one agent may use it, and a restarted agent needs the same
    /// one to adopt the processes of the earlier one.
    pub work_dir: PathBuf,
    /// The size at which an output file is rotated.
    pub output_file_bytes: u64,
    /// How many rotated files are kept for each of stdout and stderr.
    pub output_files_kept: usize,
    /// Whether those two also apply to tasks, which otherwise keep at least the last GiB of each stream.
    pub rotates_tasks: bool,
    /// How many directories of ended allocations are kept.
    pub ended_kept: usize,
    /// Whether cgroups limit CPU and memory, where they are available.
    pub isolate: bool,
    /// How much disk space the directories of ended allocations may take together.
    pub ended_kept_bytes: u64,
    /// How much disk space the images may take together.
    pub image_cache_bytes: u64,
    /// The program that sets up containers. The default is the first of crun and runc that works.
    pub container_runtime: Option<PathBuf>,
    /// The directories with the CDI specifications of devices. A later one takes precedence.
    pub cdi_dirs: Vec<PathBuf>,
    /// How long work stays frozen after its lease and `keep_for`, before it is killed. Zero kills it at once.
    pub frozen_max: Duration,
    /// The files with the agent's token and invitation. The agent closes them to the users of its work.
    pub credential_files: Vec<PathBuf>,
    /// The free space below which old results go. The default depends on the size of the disk.
    pub min_free_disk_bytes: Option<u64>,
    /// Whether the agent refuses to start without cgroups.
    pub requires_isolation: bool,
    pub supervision: Supervision,
    /// A pool never restarts an agent, so the work must stop with this one.
    pub is_pool_worker: bool,
    /// The devices that the agent offers.
    pub(crate) devices: Vec<slotkeeper_api::capacity::devices::Device>,
}

impl LaunchConfig {
    /// The default limits, without launchers.
    pub fn new(work_dir: impl Into<PathBuf>) -> Self {
        Self {
            launchers: BTreeMap::new(),
            work_dir: work_dir.into(),
            output_file_bytes: 10 << 20,
            output_files_kept: 3,
            rotates_tasks: false,
            ended_kept: 20,
            isolate: true,
            ended_kept_bytes: 10 << 30,
            image_cache_bytes: 50 << 30,
            container_runtime: None,
            cdi_dirs: vec!["/etc/cdi".into(), "/var/run/cdi".into()],
            frozen_max: Duration::from_secs(120),
            credential_files: Vec::new(),
            min_free_disk_bytes: None,
            requires_isolation: false,
            supervision: Supervision::Embedded,
            is_pool_worker: false,
            devices: Vec::new(),
        }
    }

    /// The container runtimes to try; none if no launcher has images.
    pub(super) fn runtimes(&self) -> Vec<PathBuf> {
        match &self.container_runtime {
            _ if self.launchers.values().all(|launcher| launcher.images.is_empty()) => Vec::new(),
            Some(named) => vec![named.clone()],
            None => vec!["crun".into(), "runc".into()],
        }
    }

    /// Adds a launcher.
    #[must_use]
    pub fn with(mut self, name: Name, launcher: Launcher) -> Self {
        self.launchers.insert(name, launcher);
        self
    }
}

/// Why an agent cannot use its launchers.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LaunchSetupError {
    /// A launcher is not valid.
    #[error("launcher `{name}`: {problem}")]
    Launcher {
        /// Its name.
        name: Name,
        /// What is wrong.
        problem: String,
    },
    /// The work directory cannot be used.
    #[error("the work directory `{}` cannot be used: {error}", path.display())]
    WorkDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// Work could read the agent's token or invitation.
    #[error("all work could read `{}`, and the agent cannot close it ({error}); give it the mode 600", path.display())]
    ExposedCredentials {
        /// The file.
        path: PathBuf,
        /// Why its mode cannot be changed.
        error: io::Error,
    },
    /// The local socket cannot be served.
    #[error("the socket `{}` can not be served: {error}", path.display())]
    Socket {
        /// Where it should be.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
    /// The work directory has a supervisor whose work cannot be adopted.
    #[error("the supervisor of an earlier agent cannot be adopted: {0}")]
    EarlierSupervisor(io::Error),
    /// No supervisor can be started.
    #[error("the supervisor cannot be started: {0}")]
    Supervisor(io::Error),
    /// Limits are required, and cannot be enforced.
    #[error("isolation is required, but cgroups are not available: {0}")]
    Isolation(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_may_set_only_the_named_variables_and_prefixes() {
        let mut launcher = Launcher::new(["true"]);
        assert!(!launcher.rule().allows("APP_MODE"));
        launcher.env_allowed = vec!["APP_*".to_owned(), "TZ".to_owned()];
        assert!(launcher.rule().allows("APP_MODE") && launcher.rule().allows("TZ"));
        for name in ["TZDIR", "app_mode", "MY_APP_MODE", "APP_A=B", ""] {
            assert!(!launcher.rule().allows(name), "{name}");
        }
    }

    #[test]
    fn a_launcher_that_cannot_work_is_refused_with_the_cause() {
        assert!(Launcher::new(["sh"]).check().unwrap().is_absolute());
        let inner_star = Launcher { env_allowed: vec!["A*B".to_owned()], ..Launcher::new(["sh"]) };
        for (launcher, cause) in [
            (Launcher::new([""]), "`command` is empty"),
            (Launcher::new(["/"]), "not executable"),
            (Launcher::new(["sleep 10"]), "an item of its own"),
            (inner_star, "`A*B` in `env_allowed`"),
        ] {
            assert!(launcher.check().unwrap_err().contains(cause), "{cause}");
        }
    }
}
