//! The options of `slotkeeper flink up`, and the JobManager's arguments that they give.

use slotkeeper_api::flink::FlinkRestorePoint;
use slotkeeper_api::framework::constraints::Constraint;
use slotkeeper_api::ids::{Name, QueueName};
use slotkeeper_api::units::{CpuCores, DurationText, MemorySize};

use super::cluster::ClusterName;
use super::site::Site;
use super::tls;

/// Flink options that `flink up` sets itself, each with what to use instead.
pub(super) const RESERVED: [(&str, &str); 11] = [
    ("jobmanager.memory.process.size", "`--jobmanager-memory`"),
    ("high-availability.type", "nothing: it is always Slotkeeper"),
    ("high-availability.cluster-id", "the cluster's name"),
    ("slotkeeper.cluster", "the cluster's name"),
    ("slotkeeper.queue", "`--queue`"),
    ("slotkeeper.launcher", "`--launcher`"),
    ("slotkeeper.keep-for", "`--keep-for`"),
    ("slotkeeper.priority", "`--priority`"),
    ("slotkeeper.flink-version", "`--flink-version`"),
    (tls::OPTION, "`--tls`"),
    ("taskmanager.resource-id", "nothing: it is the allocation id"),
];

pub(super) const SPARES_MAX: u32 = 64;
pub(super) const KEEP_FOR_MAX: DurationText = DurationText { ms: 30 * 86_400_000 };

/// Flink's option for the savepoint or checkpoint that a job starts from, and its older name.
const RECOVERY_PATH: [&str; 2] = ["execution.state-recovery.path", "execution.savepoint.path"];

/// Start a Flink session cluster, or with --jar an application cluster
#[derive(Debug, clap::Args)]
pub(crate) struct Up {
    /// Name of the cluster
    #[arg(value_name = "NAME", value_parser = ClusterName::parse)]
    pub(super) name: ClusterName,
    /// Number of JobManagers; the second is a standby on another agent
    #[arg(long, value_name = "COUNT", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=2))]
    pub(super) jobmanagers: u32,
    /// Directory that all machines share, as an absolute path or a URI [default: high-availability.storageDir
    /// of the agents' Flink]
    #[arg(long, value_name = "DIR", value_parser = location)]
    pub(super) storage_dir: Option<String>,
    /// Queue that the cluster's processes are charged to [default: a tenant's first queue, or else `default`]
    #[arg(long)]
    pub(super) queue: Option<QueueName>,
    /// Launcher of the cluster's processes [default: `flink`, or else the only `flink-*` that the queue may
    /// use]
    #[arg(long, value_name = "NAME", value_parser = Name::new)]
    pub(super) launcher: Option<Name>,
    /// Priority of the TaskManagers; the JobManagers get the next higher one
    #[arg(
        long,
        default_value_t = 0,
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(i32).range(..i64::from(i32::MAX))
    )]
    pub(super) priority: i32,
    /// Flink slots of each TaskManager, which gets one core for each [default: as in the agents' Flink]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) slots: Option<u32>,
    /// Warm TaskManagers beyond those that the jobs need, up to 64; one takes over when another fails
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 0,
        allow_negative_numbers = true,
        value_parser = clap::value_parser!(u32).range(..=i64::from(SPARES_MAX))
    )]
    pub(super) spare_taskmanagers: u32,
    /// Memory of each TaskManager process [default: as in the agents' Flink]
    #[arg(long, value_name = "SIZE", value_parser = MemorySize::parse)]
    pub(super) taskmanager_memory: Option<MemorySize>,
    /// Memory of each JobManager process
    #[arg(long, value_name = "SIZE", value_parser = MemorySize::parse, default_value = "1600MiB")]
    pub(super) jobmanager_memory: MemorySize,
    /// Cores of each JobManager process
    #[arg(long, value_name = "CORES", value_parser = CpuCores::parse, default_value = "1")]
    pub(super) jobmanager_cpu: CpuCores,
    /// Flink version, such as 2.4.0 [default: the only one that the agents offer]
    #[arg(long, value_name = "VERSION")]
    pub(super) flink_version: Option<String>,
    /// Flink option for all processes of the cluster; may be repeated
    #[arg(short = 'D', value_name = "KEY=VALUE", value_parser = flink_option)]
    pub(super) options: Vec<String>,
    /// Jar of an application, as a path that all machines share or a URI; the cluster ends with the
    /// application
    #[arg(long, value_name = "JAR", value_parser = location)]
    jar: Option<String>,
    /// Main class of the application [default: the one in the jar's manifest]
    #[arg(long, value_name = "CLASS", requires = "jar")]
    class: Option<String>,
    /// Do not resume the jobs and the state that an earlier cluster of this name has kept
    #[arg(long)]
    pub(super) fresh: bool,
    /// How long the processes and their tasks keep running while they cannot reach the servers
    #[arg(long, value_name = "DURATION", value_parser = keep_for, default_value = "10m")]
    pub(super) keep_for: DurationText,
    /// Whether Flink's ports use mutual TLS, and so refuse strangers [default: true on a cluster with tokens]
    #[arg(long, value_name = "BOOL")]
    pub(super) tls: Option<bool>,
    /// How long to wait for a leading JobManager, and for an application's job; 0s returns at once
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "3m")]
    pub(super) wait: DurationText,
    /// Arguments of the application
    #[arg(last = true, value_name = "ARGS", requires = "jar")]
    pub(super) arguments: Vec<String>,
    /// Only the file of `flink apply` names one.
    #[arg(skip)]
    pub(super) image: Option<String>,
    /// From `placement` in the file of `flink apply`.
    #[arg(skip)]
    pub(super) jobmanager_constraints: Vec<Constraint>,
}

impl Up {
    /// All options at their defaults.
    pub(super) fn named(name: ClusterName) -> Self {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("up"));
        let defaults =
            <Self as clap::FromArgMatches>::from_arg_matches(&command.get_matches_from(["up", "name"]));
        Self { name, ..defaults.expect("only the name is required") }
    }

    pub(super) fn is_application(&self) -> bool {
        self.jar.is_some()
    }

    /// The savepoint or checkpoint that `-D` names for an application.
    pub(super) fn recovery_path(&self) -> Option<&str> {
        let mut options = self.options.iter().filter_map(|option| option.split_once('='));
        let (_, path) = options.rfind(|(key, _)| RECOVERY_PATH.contains(key))?;
        self.is_application().then_some(path)
    }

    /// The arguments of the `flink` launcher, which the plug-in's `Launch.java` reads. Later options win.
    pub(super) fn launch_arguments(
        &self,
        site: &Site,
        cluster_id: &str,
        restore: Option<&FlinkRestorePoint>,
    ) -> Vec<String> {
        let bytes = |size: MemorySize| format!("{}b", size.bytes);
        let claim_mode = restore.filter(|point| point.claim).map(|_| "CLAIM".to_owned());
        let spares = (self.spare_taskmanagers > 0).then(|| self.spare_taskmanagers.to_string());
        let own = [
            ("slotkeeper.cluster", Some(self.name.to_string())),
            ("slotkeeper.queue", Some(site.queue.to_string())),
            ("slotkeeper.launcher", Some(site.launcher.to_string())),
            ("slotkeeper.priority", Some(self.priority.to_string())),
            ("slotkeeper.keep-for", Some(format!("{}ms", self.keep_for.ms))),
            ("slotkeeper.flink-version", site.version.clone()),
            (tls::OPTION, site.tls.map(|is_on| is_on.to_string())),
            ("slotkeeper.image", self.image.clone()),
            ("slotkeeper.spare-taskmanagers", spares),
            ("slotkeeper.application.jar", self.jar.clone()),
            ("slotkeeper.application.class", self.class.clone()),
            ("high-availability.cluster-id", Some(cluster_id.to_owned())),
            ("high-availability.storageDir", self.storage_dir.clone()),
            ("jobmanager.memory.process.size", Some(bytes(self.jobmanager_memory))),
            ("taskmanager.memory.process.size", self.taskmanager_memory.map(bytes)),
            ("taskmanager.numberOfTaskSlots", self.slots.map(|slots| slots.to_string())),
            (RECOVERY_PATH[0], restore.map(|point| point.path.clone())),
            ("execution.state-recovery.claim-mode", claim_mode),
        ];
        let mut arguments = vec![if self.is_application() { "application" } else { "session" }.to_owned()];
        arguments.extend(own.into_iter().filter_map(|(key, value)| Some(format!("{key}={}", value?))));
        arguments.extend(self.options.iter().cloned());
        arguments.push("--".to_owned());
        arguments.extend(self.arguments.iter().cloned());
        arguments
    }
}

/// Checks the servers' limit here, because `up` changes records before it declares anything.
fn keep_for(text: &str) -> Result<DurationText, String> {
    let duration = DurationText::parse(text)?;
    if duration > KEEP_FOR_MAX { Err("at most 30 days".to_owned()) } else { Ok(duration) }
}

fn flink_option(text: &str) -> Result<String, String> {
    let key = text.split_once('=').map(|(key, _)| key);
    let Some(key) = key.filter(|key| !key.is_empty() && !key.contains(char::is_whitespace)) else {
        return Err("an option is KEY=VALUE, for example `jobmanager.scheduler=adaptive`".to_owned());
    };
    match RESERVED.iter().find(|(reserved, _)| *reserved == key) {
        Some((_, instead)) => Err(format!("`flink up` sets `{key}` itself; use {instead}")),
        None => Ok(text.to_owned()),
    }
}

/// Flink prints a local path as `file:/PATH`.
pub(super) fn is_uri(text: &str) -> bool {
    text.contains("://") || ["file:/", "hdfs:/"].iter().any(|start| text.starts_with(start))
}

/// Keeps a URI, and makes a path absolute because the processes start in other directories.
pub(super) fn location(text: &str) -> Result<String, String> {
    if is_uri(text) {
        return Ok(text.to_owned());
    }
    std::path::absolute(text).map(|path| path.display().to_string()).map_err(|error| error.to_string())
}
