//! Hard limits on the state, each with the behaviour when it is exceeded.
//!
//! Everything in the state is bounded. These limits protect the format and the machine and are fixed for a
//! release. Adjustable limits are settings (`entities/settings.rs`).

/// Bytes of a name. Beyond it: `invalid_request`.
pub const NAME_BYTES_MAX: usize = 128;
/// Bytes of a job's name. Beyond it: `invalid_request`.
pub const JOB_NAME_BYTES_MAX: usize = 256;
/// Bytes of an idempotency key. Beyond it: `invalid_request`.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 128;
/// Bytes of an address. Beyond it: `invalid_request`.
pub const ADDRESS_BYTES_MAX: usize = 512;
/// Bytes of a label's value. Beyond it: `invalid_request`.
pub const LABEL_VALUE_BYTES_MAX: usize = 256;
/// Labels of a worker. Beyond it: `invalid_request`.
pub const LABELS_MAX: usize = 64;
/// Kinds of extended resources in one profile. Beyond it: `invalid_request`.
pub const EXTENDED_RESOURCES_MAX: usize = 16;
/// Slots of a worker. Beyond it: `invalid_request` or the next TaskManager.
pub const SLOTS_PER_TASK_MANAGER_MAX: u32 = 1024;
/// Slots of a request, `min` of a requirement, and tasks of a gang. Beyond it: `invalid_request`.
pub const SLOTS_PER_REQUEST_MAX: u32 = 10_000;
/// Allocation ids in one release, confirmation or heartbeat. Beyond it: `invalid_request`.
pub const ALLOCATIONS_PER_REQUEST_MAX: usize = 10_000;
/// Requirements of a job. Beyond it: `invalid_request`.
pub const REQUIREMENTS_PER_JOB_MAX: usize = 256;
/// `desired` of a requirement. Beyond it: `invalid_request`.
pub const DESIRED_SLOTS_MAX: u32 = 100_000;
/// Constraints of one request or requirement. Beyond it: `invalid_request`.
pub const CONSTRAINTS_MAX: usize = 32;
/// Values of one constraint, and entries of one preference. Beyond it: `invalid_request`.
pub const CONSTRAINT_VALUES_MAX: usize = 256;
/// Workers, including lost ones (`taskmanagers`). Beyond it: `limit_reached`.
pub const TASK_MANAGERS_MAX: usize = 200_000;
/// Cordons of TaskManagers that are not registered. Beyond it the oldest is forgotten.
pub const KEPT_CORDONS_MAX: usize = 100_000;
/// Unfinished jobs (`jobs`). Beyond it: `limit_reached`.
pub const JOBS_MAX: usize = 200_000;
/// Queues (`queues`). Beyond it: `limit_reached`.
pub const QUEUES_MAX: usize = 1_000;
/// Ended allocations that are remembered with their reason. Beyond it the oldest is forgotten.
pub const ENDED_ALLOCATIONS_MAX: usize = 65_536;
/// Bytes of a reason that an agent gives. Beyond it the reason is cut.
pub const REASON_BYTES_MAX: usize = 256;
/// Commands of one batch. Beyond it: the next batch.
pub const COMMANDS_PER_BATCH_MAX: usize = 1024;
/// Things that one `ExpireDue` command ends. Beyond it: the next command.
pub const EXPIRED_PER_COMMAND_MAX: usize = 1024;
/// The largest step of logical time in one entry, in milliseconds, so that one bad timestamp cannot expire
/// everything. Leaders stay within it (`leader/state_clock.rs`).
pub const TIME_STEP_MAX_MS: u64 = 60_000;
/// How long a leader may wait for the outcome of a proposal, in milliseconds, before its session ends. Beyond
/// it the timing of consensus is refused.
pub const PROPOSAL_TIMEOUT_MAX_MS: u64 = 60_000;
/// Servers that have ever joined (`node_ids`). Beyond it: `limit_reached`.
pub const MINTED_NODES_MAX: usize = 10_000;
/// Kinds of reasons in one refusal. Beyond it the decision is refused.
pub const REFUSAL_REASONS_MAX: usize = 64;

/// Queues that a worker, a launcher or a pool is dedicated to. Beyond it: `invalid_request`.
pub const KEPT_QUEUES_MAX: usize = 64;
/// Launchers of a worker. Beyond it: `invalid_request`.
pub const LAUNCHERS_MAX: usize = 64;
/// Arguments, or environment variables, of a workload, of `exec` or of a health check. Beyond it:
/// `invalid_request`.
pub const LAUNCH_ITEMS_MAX: usize = 1024;
/// Size of the arguments and variables of a workload or of `exec`. Beyond it: `invalid_request`.
pub const LAUNCH_BYTES_MAX: usize = 64 << 10;
/// Size of the arguments and variables, times the slots of the request or requirement. Each slot stores a
/// copy. Beyond it: `invalid_request`.
pub const LAUNCH_BYTES_TOTAL_MAX: usize = 16 << 20;
/// End of standard error that is kept with an exit. Beyond it the start is cut.
pub const STDERR_TAIL_BYTES_MAX: usize = 2048;
/// Bytes of the termination message of one attempt.
pub const TERMINATION_MESSAGE_BYTES_MAX: usize = 8 << 10;
/// Displaced sessions that a TaskManager remembers. Beyond it the oldest is forgotten.
pub const DISPLACED_SESSIONS_MAX: usize = 4;
/// Levels of the queue tree. Beyond it: `invalid_request`.
pub const QUEUE_DEPTH_MAX: usize = 8;
/// Weight of a queue. Beyond it: `invalid_request`.
pub const QUEUE_WEIGHT_MAX: u32 = 1_000_000;
/// Bytes of the explanation of a refusal. Beyond it the decision is refused.
pub const SHORTFALL_BYTES_MAX: usize = 2048;

/// Sum of `min` over a job's requirements. One log entry must hold them all. Beyond it: `invalid_request`.
pub const GANG_SLOTS_MAX: u64 = 25_000;
/// Devices of a worker, and devices of one kind in a slot. Beyond it: `invalid_request`.
pub const DEVICES_MAX: usize = 64;
/// Kinds of devices of a worker or a slot. Beyond it: `invalid_request`.
pub const DEVICE_KINDS_MAX: usize = 8;
/// Name of a kind of device. Beyond it: `invalid_request`.
pub const DEVICE_KIND_BYTES_MAX: usize = 64;

/// How long work may outlive its lease, in milliseconds: 30 days. Beyond it: `invalid_request`.
pub const KEEP_FOR_MAX_MS: u64 = 30 * 86_400_000;
/// Earlier sessions that a registration names. Beyond it: `invalid_request`.
pub const RESUMED_SESSIONS_MAX: usize = 16;
/// `max_parallel` of a requirement. Beyond it: `invalid_request`.
pub const MOVES_PARALLEL_MAX: u32 = 1_000;
/// Replicas of one service.
pub const REPLICAS_MAX: u32 = 10_000;
/// Queues in a service's `visible_to`.
pub const VISIBLE_TO_MAX: usize = 256;

/// Tasks of a batch, and rows of its table. Beyond it: `invalid_request`.
pub const TASKS_MAX: u32 = 100_000;
/// An index in `--array`. Beyond it: `invalid_request`.
pub const TASK_INDEX_MAX: u32 = 999_999_999;
/// Ranges in `--array`. Beyond it: `invalid_request`.
pub(crate) const ARRAY_RANGES_MAX: usize = 10_000;
/// Jobs that one batch waits for. Beyond it: `invalid_request`.
pub const DEPENDENCIES_MAX: usize = 1_000;
/// All variable names in `env_allowed` and `env_files` of one agent. Beyond it: `invalid_request`.
pub(crate) const LAUNCHER_RULES_BYTES_MAX: usize = 64 << 10;
/// Retries of one task. Beyond it: `invalid_request`.
pub(crate) const RETRIES_MAX: u32 = 1_000;
/// Different sizes, time limits and folders in the retries of one batch. Beyond it: `limit_reached`.
pub(crate) const OVERRIDES_MAX: usize = 200;
/// Failed attempts that a batch keeps in detail. Beyond it the oldest is forgotten.
pub(crate) const FAILED_ATTEMPTS_MAX: usize = 50;
/// How long the job of an ended batch stays, in milliseconds: 30 days.
pub const BATCH_RETENTION_MS: u64 = 30 * 86_400_000;
/// The lease with which `run` and `shell` leave a job behind for its files, in milliseconds: 30 days.
pub const ENDED_RUN_LEASE_MS: u64 = 30 * 86_400_000;
/// Input files (`--file`) of one upload. Beyond it: `invalid_request`.
pub const INPUT_FILES_MAX: usize = 1_000;
/// Total size of the input files of one upload. Beyond it: `invalid_request`.
pub const INPUT_BYTES_MAX: usize = 1 << 20;
/// Uploads that one job has at a time. Beyond it: `limit_reached`.
pub(crate) const UPLOADS_PER_JOB_MAX: usize = 1_000;
/// Size of all input files (`bytes_of_input_files`). Beyond it: `limit_reached`.
pub const INPUT_BYTES_TOTAL_MAX: u64 = 256 << 20;
/// How long an upload stays that no work needs, in milliseconds.
pub(crate) const UPLOAD_RETENTION_MS: u64 = 600_000;
/// How long a batch that has not succeeded keeps its upload for a retry, in milliseconds: 3 days.
pub const RETRY_INPUTS_RETENTION_MS: u64 = 3 * 86_400_000;

/// Name or digest of an image. Beyond it: `invalid_request`.
pub const IMAGE_BYTES_MAX: usize = 512;
/// The digests that a job keeps of images that none of its slots uses. Beyond it they are forgotten.
pub(crate) const UNUSED_IMAGES_MAX: usize = 16;

pub(crate) fn to_u64(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}
