//! The options of `slotkeeper agent`.

use std::path::PathBuf;
use std::time::Duration;

use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::ids::{QueueName, TaskManagerId};
use slotkeeper_api::units::{DurationText, MemorySize};
use slotkeeper_telemetry::log::LogFormat;

use super::ca;
use super::overcommit::Factor;
use crate::capacity::devices;
use crate::values;

/// Run a worker: register its slots, and run the work that is placed in them
#[derive(Debug, Clone, clap::Args)]
#[command(name = "agent")]
pub(crate) struct AgentVerb {
    /// TOML file with launchers and any of these options, named with `_` for `-`
    #[arg(long, env = "SLOTKEEPER_AGENT_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Only check the options, the file and the launchers
    #[arg(long)]
    pub(crate) check: bool,
    /// File with an invitation from `slotkeeper invite worker`; SLOTKEEPER_INVITE may hold the invitation itself
    #[arg(long, env = "SLOTKEEPER_INVITE_FILE", value_name = "FILE")]
    pub(crate) invite_file: Option<PathBuf>,
    /// The worker's id [default: the name of this host]
    #[arg(long, env = "SLOTKEEPER_ID", value_name = "WORKER")]
    pub(crate) id: Option<TaskManagerId>,
    /// Where jobs reach the worker [default: the id]
    #[arg(long, env = "SLOTKEEPER_ADDRESS", value_name = "ADDRESS")]
    pub(crate) address: Option<String>,
    /// Number of slots [default: 1, or as many as fit into the total profile]
    #[arg(long, env = "SLOTKEEPER_SLOTS", value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) slots: Option<u32>,
    /// The resources that slots are cut from, for example `cpu=4,mem=4GiB`; `auto` is all cores and four
    /// fifths of the memory
    #[arg(long, env = "SLOTKEEPER_TOTAL_PROFILE", value_name = "PROFILE", value_parser = total_profile)]
    pub(crate) total_profile: Option<Profile>,
    /// Resources of a default slot [default: an equal share of the total profile]
    #[arg(long, env = "SLOTKEEPER_SLOT_PROFILE", value_name = "PROFILE", value_parser = values::profile)]
    pub(crate) slot_profile: Option<Profile>,
    /// Offer the CPU of the total profile this many times, 1 to 10. Memory is never overcommitted
    #[arg(long, env = "SLOTKEEPER_CPU_OVERCOMMIT", value_name = "FACTOR", value_parser = Factor::parse, default_value = "1")]
    pub(crate) cpu_overcommit: Factor,
    /// Label for placement constraints; may be repeated
    #[arg(
        long = "label",
        env = "SLOTKEEPER_LABELS",
        value_name = "KEY=VALUE",
        value_parser = values::labels
    )]
    pub(crate) labels: Vec<values::Labels>,
    /// Keep the worker for this queue and those below it; may be repeated [default: all queues]
    #[arg(long = "queue", env = "SLOTKEEPER_QUEUES", value_name = "QUEUE", value_delimiter = ',')]
    pub(crate) queues: Vec<QueueName>,
    /// The ids of its devices of one kind, for example `gpu=0,1`; may be repeated
    #[arg(long = "device", env = "SLOTKEEPER_OFFERED_DEVICES", value_name = "KIND=ID,...", value_delimiter = ';', value_parser = devices::offered)]
    pub(crate) devices: Vec<devices::Offered>,
    /// Add the launcher `command`, with which jobs run any command or image; without a profile, offer the whole machine
    #[arg(long, env = "SLOTKEEPER_ALLOW_COMMANDS", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) allow_commands: bool,
    /// Let the launcher of `--allow-commands` run each job as the Unix user that owns it
    #[arg(long, env = "SLOTKEEPER_AS_OWNER", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) as_owner: bool,
    /// Command that starts the work of a slot; its exit status tells whether it did
    #[arg(long, env = "SLOTKEEPER_ON_START", value_name = "COMMAND")]
    pub(crate) on_start: Option<String>,
    /// Command that stops the work of a slot; the slot is free once it has succeeded
    #[arg(long, env = "SLOTKEEPER_ON_STOP", value_name = "COMMAND")]
    pub(crate) on_stop: Option<String>,
    /// Command that checks this machine; while it fails, the agent gets no new work
    #[arg(long, env = "SLOTKEEPER_HEALTH_CHECK", value_name = "COMMAND")]
    pub(crate) health_check: Option<String>,
    /// Time between two runs of the health check
    #[arg(
        long,
        env = "SLOTKEEPER_HEALTH_INTERVAL",
        value_name = "DURATION",
        value_parser = DurationText::parse,
        default_value = "30s"
    )]
    pub(crate) health_interval: DurationText,
    /// How long a command may take before it is killed
    #[arg(
        long,
        env = "SLOTKEEPER_HOOK_TIMEOUT",
        value_name = "DURATION",
        value_parser = DurationText::parse,
        default_value = "30s"
    )]
    pub(crate) hook_timeout: DurationText,
    /// How long the work may take to stop when the agent exits, before it deregisters anyway
    #[arg(
        long,
        env = "SLOTKEEPER_STOP_DEADLINE",
        value_name = "DURATION",
        value_parser = DurationText::parse,
        default_value = "30s"
    )]
    pub(crate) stop_deadline: DurationText,
    /// How long launched work stays frozen without an answer from the servers, before it is killed; with 0s it
    /// is killed at once [default: 2m]
    #[arg(long, env = "SLOTKEEPER_FROZEN_MAX", value_name = "DURATION", value_parser = DurationText::parse)]
    pub(crate) frozen_max: Option<DurationText>,
    /// What SIGTERM does to launched work
    #[arg(long, env = "SLOTKEEPER_ON_EXIT", value_enum, value_name = "ACTION", default_value_t = OnExit::Stop)]
    pub(crate) on_exit: OnExit,
    /// Stop all launched work whenever the agent exits, also if it is killed; pools set it
    #[arg(long, env = "SLOTKEEPER_POOL_WORKER", value_parser = clap::builder::BoolishValueParser::new())]
    pub(crate) pool_worker: bool,
    /// Socket of `slotkeeper supervisor --listen`, which then runs launched work outside this agent's service
    #[arg(long, env = "SLOTKEEPER_SUPERVISOR_SOCKET", value_name = "PATH")]
    pub(crate) supervisor_socket: Option<PathBuf>,
    /// Flink installation that this agent offers to `flink apply` and `flink up`; without a profile, it
    /// offers the whole machine
    #[arg(long, env = "SLOTKEEPER_FLINK_HOME", value_name = "DIR")]
    pub(crate) flink_home: Option<PathBuf>,
    /// File with a tenant token that the Flink processes of its queues use [default: a token for each
    /// process]
    #[arg(long, env = "SLOTKEEPER_FLINK_TOKEN_FILE", value_name = "FILE")]
    pub(crate) flink_token_file: Option<PathBuf>,
    /// Directory for the output and the files of launched processes [default:
    /// ~/.local/state/slotkeeper/agent-ID]
    #[arg(long, env = "SLOTKEEPER_WORK_DIR", value_name = "DIR")]
    pub(crate) work_dir: Option<PathBuf>,
    /// User of the processes of launchers that name none, shared by all owners, as a name or UID:GID
    #[arg(long, env = "SLOTKEEPER_WORK_USER", value_name = "USER")]
    pub(crate) work_user: Option<String>,
    /// Unix user ids from which each owner of work gets one, for launchers that name no user [default with
    /// a token: 1879048192-2147352575]
    #[arg(long, env = "SLOTKEEPER_WORK_USERS", value_name = "FIRST-LAST", conflicts_with = "work_user")]
    pub(crate) work_users: Option<slotkeeper_agent::UserRange>,
    /// Size at which the stdout or stderr file of a launched process is rotated; at least 1KiB [default:
    /// 10MiB; without this option and the next, a task keeps 1GiB of each stream]
    #[arg(long, env = "SLOTKEEPER_OUTPUT_FILE_SIZE", value_name = "SIZE", value_parser = file_size)]
    pub(crate) output_file_size: Option<MemorySize>,
    /// How many rotated files to keep for each of stdout and stderr; at most 100 [default: 3]
    #[arg(long, env = "SLOTKEEPER_OUTPUT_FILES_KEPT", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(0..=100))]
    pub(crate) output_files_kept: Option<u16>,
    /// How many directories of ended allocations to keep; at most 10000 [default: 20]
    #[arg(long, env = "SLOTKEEPER_ENDED_KEPT", value_name = "COUNT", value_parser = clap::value_parser!(u16).range(0..=10_000))]
    pub(crate) ended_kept: Option<u16>,
    /// How much disk space the directories of ended allocations may take together [default: 10GiB]
    #[arg(long, env = "SLOTKEEPER_ENDED_KEPT_SIZE", value_name = "SIZE", value_parser = MemorySize::parse)]
    pub(crate) ended_kept_size: Option<MemorySize>,
    /// Free space on the disk of the work directory below which the oldest results are removed; 0 is never
    /// [default: 5 % of the disk, at most 1GiB]
    #[arg(long, env = "SLOTKEEPER_MIN_FREE_DISK", value_name = "SIZE", value_parser = MemorySize::parse)]
    pub(crate) min_free_disk: Option<MemorySize>,
    /// How much disk space the unpacked images and the environments of set-ups may take together [default: 50GiB]
    #[arg(long, env = "SLOTKEEPER_IMAGE_CACHE_SIZE", value_name = "SIZE", value_parser = MemorySize::parse)]
    pub(crate) image_cache_size: Option<MemorySize>,
    /// crun or runc, as a name or a path [default: the first of the two that works]
    #[arg(long, env = "SLOTKEEPER_CONTAINER_RUNTIME", value_name = "PROGRAM")]
    pub(crate) container_runtime: Option<PathBuf>,
    /// Directory with the CDI specifications of GPUs; may be repeated [default: /etc/cdi and /var/run/cdi]
    #[arg(long = "cdi-dir", env = "SLOTKEEPER_CDI_DIR", value_name = "DIR")]
    pub(crate) cdi_dirs: Vec<PathBuf>,
    /// Whether the CPU and memory of launched processes are limited
    #[arg(long, env = "SLOTKEEPER_ISOLATION", value_enum, value_name = "MODE", default_value_t = Isolation::Auto)]
    pub(crate) isolation: Isolation,
    /// Fetch the cluster's CAs at this interval, and trust them in place of SLOTKEEPER_TLS_CA_PEM; pools set
    /// it
    #[arg(long, env = "SLOTKEEPER_REFRESH_CA", value_name = "DURATION", value_parser = ca::interval)]
    pub(crate) refresh_ca: Option<Duration>,
    /// Unix socket that shows the current view as one line of JSON
    #[arg(long, env = "SLOTKEEPER_SOCKET", value_name = "PATH")]
    pub(crate) socket: Option<PathBuf>,
    /// Log format: human or json
    #[arg(long, env = "SLOTKEEPER_LOG_FORMAT", value_name = "FORMAT", default_value = "human")]
    pub(crate) log_format: LogFormat,
    /// Log filter, for example `info,slotkeeper::agent=debug`
    #[arg(long, env = "SLOTKEEPER_LOG", value_name = "FILTER", default_value = "")]
    pub(crate) log: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Isolation {
    /// By cgroups, where the agent can create them
    Auto,
    /// Never
    Off,
    /// By cgroups; without them the agent does not start
    Required,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OnExit {
    /// Stop it, and deregister
    Stop,
    /// Leave it to the next agent with the same work directory
    Keep,
}

pub(crate) fn total_profile(text: &str) -> Result<Profile, String> {
    if !text.trim().eq_ignore_ascii_case("auto") {
        return values::profile(text);
    }
    slotkeeper_agent::flink::machine_profile()
        .ok_or_else(|| "the size of this machine cannot be read".to_owned())
}

fn file_size(text: &str) -> Result<MemorySize, String> {
    let size = MemorySize::parse(text)?;
    if size.bytes < 1024 {
        Err("the size is at least 1KiB; for example `10MiB`".to_owned())
    } else {
        Ok(size)
    }
}
