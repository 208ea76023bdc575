//! Every public path of the first release (commit bdb4f87) still resolves. The compiler checks this file.
//!
//! The list was generated from that release's source, and no line may be removed. A moved or renamed item keeps a re-export.

#![allow(unused_imports, deprecated)]

mod agent {
    use slotkeeper::agent::{
        Agent, AgentConfig, AgentEnd, AgentHandle, AgentStartError, AgentState, AgentView, CommandHooks,
        HookFailure, Hooks, NoHooks, SlotState, SlotView, StopReason, Surroundings, Work, new_session_id,
    };
}

mod api {
    use slotkeeper::api::{Object, Page, Problem, ProblemCode, ids};
}

mod api_allocations {
    use slotkeeper::api::allocations::{
        ALLOCATION_WAIT_MS_MAX, Allocation, AllocationDetails, AllocationMode, AllocationRequest,
        AllocationState, AllocationsGranted, Ended, EndedAllocation, Preference, Release, Released,
    };
}

mod api_cluster {
    use slotkeeper::api::cluster::{
        AddMember, Cluster, LeadershipTransferred, Member, MemberChanged, MemberRole, MemberState,
        PromoteMember, Readiness, StateHash, TransferLeadership,
    };
}

mod api_constraints {
    use slotkeeper::api::constraints::{Constraint, ConstraintError, ConstraintMembers, LabelOperator};
}

mod api_headers {
    use slotkeeper::api::headers::{
        FORWARD, FORWARD_NEVER, FORWARDED_BY, FORWARDED_IN, IDEMPOTENCY_KEY, LEADER, NODE, REPLAYED, REVISION,
    };
}

mod api_jobs {
    use slotkeeper::api::jobs::{
        DEFAULT_QUEUE, Job, JobDeleted, JobEndReason, JobHeartbeat, JobHeartbeatAnswer, JobState, PutJob,
    };
}

mod api_overview {
    use slotkeeper::api::overview::{Alarm, Overview, TaskManagerCounts};
}

mod api_pages {
    use slotkeeper::api::pages::{PAGE_LIMIT_DEFAULT, PAGE_LIMIT_MAX, Page};
}

mod api_plan {
    use slotkeeper::api::plan::{Plan, PlanDecision, PlanRequest, PlannedSlot};
}

mod api_problem {
    use slotkeeper::api::problem::{
        LeaderHint, PROBLEM_MEDIA_TYPE, PROBLEM_PAGE_PREFIX, Problem, ProblemCode,
    };
}

mod api_queues {
    use slotkeeper::api::queues::{PutQueue, Queue, QueueDeleted, QueueState};
}

mod api_reasons {
    use slotkeeper::api::reasons::RefusalReasonCount;
}

mod api_requirements {
    use slotkeeper::api::requirements::{PutRequirements, Requirement, RequirementStatus, Requirements};
}

mod api_resources {
    use slotkeeper::api::resources::{Ceiling, Profile, Used, UsedProfile};
}

mod api_settings {
    use slotkeeper::api::settings::{PatchSettings, SettingValues, Settings};
}

mod api_task_managers {
    use slotkeeper::api::task_managers::{
        AssignedAllocations, Confirm, Confirmed, Drain, FailedAllocation, FailureCause, Heartbeat,
        HeartbeatAnswer, LONG_POLL_WAIT_MS_MAX, RegisterTaskManager, TaskManager, TaskManagerChanged,
        TaskManagerRegistered, TaskManagerState,
    };
}

mod api_units {
    use slotkeeper::api::units::{
        CPU_CORES_MAX, CpuCores, DURATION_MS_MAX, DurationText, INTEGER_MAX, MemorySize, Timestamp,
    };
}

mod cli {
    use slotkeeper::cli::main;
}

mod client {
    use slotkeeper::client::{
        AllocationFilter, Client, ClientError, ClientOptions, Failure, JobFilter, Lane, LaneAnswer,
        LaneRequest, Seams, ServerAddressError, TaskManagerFilter,
    };
}

mod clock {
    use slotkeeper::clock::{Clock, ManualClock, ProcessorTimes, SystemClock, WakingClock, thread_time};
}

mod codec {
    use slotkeeper::codec::{
        CodecError, ENVELOPE_BYTES, Format, LARGEST_DECODABLE_BYTES, Pieces, check_version, compress, decode,
        decode_resting, decompress, encode, encode_onto, encoded_bytes, open, open_bytes, open_known, seal,
        seal_bytes, seal_into, sealed_bytes,
    };
}

mod consensus {
    use slotkeeper::consensus::{
        Answering, AppliedChain, BarrierError, Bootstrap, BoxedStream, ByteStream, Consensus,
        ConsensusOptions, FIRST_MEMBERS_MAX, FreshBits, LogAdapter, Member, MemberRole, MembershipConflict,
        MembershipError, NodeIdMinter, PEER_CONNECTIONS_MAX, PeerListener, PeerReport, ProposeError,
        RECORD_BYTES_MAX, ReceivedCounts, Recovery, RecoveryError, RecoveryPlan, Refusal, RequestMembership,
        Role, SNAPSHOT_INTERVAL_ENTRIES, StartError, StateMachine, Status, StopReason, Survivor,
        TcpTransport, Timing, TimingError, Transport, TypeConfig, WhoAnswers, recover,
    };
}

mod domain {
    use slotkeeper::domain::{
        Allocate, Allocation, AllocationId, AllocationMode, AllocationPhase, Applied, Batch, ChainHash,
        Checked, ClusterId, Command, Condition, Constraint, Counters, EndReason, EndedAllocation, Epoch,
        Event, FailedWork, FailureCause, FencingToken, FormerTimeout, Fulfil, Generation, Grant,
        IdempotencyKey, Indexes, Job, JobEnd, JobId, JobMasterId, JobPhase, JobSummary, KeyedCommand,
        LabelOperator, Labels, LogicalTime, MintedNode, Name, NameError, Offer, Outcome, PendingLine,
        Placement, PlacementRules, Preference, PutRequirements, Queue, QueueName, QueuePhase, Record,
        RecoveryRefused, Recurring, RefusalCount, RefusalReason, Rejection, Reply, RequestKey, Requirement,
        RequirementName, RequirementState, RequirementStatus, RequirementVersion, ResourceLimit,
        ResourceProfile, Revision, RoundAfter, RoundInProgress, SessionNumber, SessionStart, SettingChanges,
        SettingError, Settings, SettingsPatch, SharedMap, SharedQueue, SharedSet, StaleDecision, State,
        StateHash, StrategyName, TakenSlots, TaskManager, TaskManagerId, TaskManagerSession, Usage,
        Violation, hash,
    };
}

mod domain_allocation {
    use slotkeeper::domain::allocation::{
        Allocation, AllocationPhase, EndReason, EndedAllocation, FailedWork, FailureCause,
    };
}

mod domain_apply {
    use slotkeeper::domain::apply::RoundInProgress;
}

mod domain_capacity {
    use slotkeeper::domain::capacity::{
        Capacity, Group, Groups, Load, Seat, Shape, Shared, Standing, Totals, add_all,
    };
}

mod domain_check {
    use slotkeeper::domain::check::{Room, accepts, effective_profile, queue_admits, stale_decision};
}

mod domain_command {
    use slotkeeper::domain::command::{
        Allocate, AllocationMode, Batch, Command, Fulfil, KeyedCommand, Placement, PutRequirements, Record,
        RequestKey, RoundAfter, SessionStart,
    };
}

mod domain_constraint {
    use slotkeeper::domain::constraint::{Constraint, LabelOperator, Labels, PlacementRules, Preference};
}

mod domain_event {
    use slotkeeper::domain::event::Event;
}

mod domain_idempotency {
    use slotkeeper::domain::idempotency::{IdempotencyTable, Remembered};
}

mod domain_ids {
    use slotkeeper::domain::ids::{
        AllocationId, ClusterId, Epoch, FencingToken, Generation, IdempotencyKey, JobId, JobMasterId,
        LogicalTime, Name, NameError, QueueName, RequirementName, RequirementVersion, Revision,
        SessionNumber, StrategyName, TaskManagerId, TaskManagerSession,
    };
}

mod domain_indexes {
    use slotkeeper::domain::indexes::{Indexes, PendingLine};
}

mod domain_invariants {
    use slotkeeper::domain::invariants::{Checked, INVARIANTS, Invariant, Violation};
}

mod domain_job {
    use slotkeeper::domain::job::{Job, JobEnd, JobPhase, JobSummary, Requirement, RequirementState};
}

mod domain_limits {
    use slotkeeper::domain::limits::{
        ADDRESS_BYTES_MAX, ALLOCATIONS_PER_REQUEST_MAX, COMMANDS_PER_BATCH_MAX, CONSTRAINT_VALUES_MAX,
        CONSTRAINTS_MAX, DESIRED_SLOTS_MAX, ENDED_ALLOCATIONS_MAX, EXPIRED_PER_COMMAND_MAX,
        EXTENDED_RESOURCES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, JOBS_MAX, LABEL_VALUE_BYTES_MAX, LABELS_MAX,
        MINTED_NODES_MAX, NAME_BYTES_MAX, PROPOSAL_TIMEOUT_MAX_MS, QUEUES_MAX, REASON_BYTES_MAX,
        REFUSAL_REASONS_MAX, REQUIREMENTS_PER_JOB_MAX, SLOTS_PER_REQUEST_MAX, SLOTS_PER_TASK_MANAGER_MAX,
        TASK_MANAGERS_MAX, TIME_STEP_MAX_MS,
    };
}

mod domain_outcome {
    use slotkeeper::domain::outcome::{
        Applied, ChainHash, Grant, Outcome, RefusalCount, RefusalReason, Rejection, Reply, RequirementStatus,
        StaleDecision,
    };
}

mod domain_queue {
    use slotkeeper::domain::queue::{Queue, QueuePhase};
}

mod domain_recovery {
    use slotkeeper::domain::recovery::{RECOVERY_GAP, RecoveryRefused};
}

mod domain_recurring {
    use slotkeeper::domain::recurring::Recurring;
}

mod domain_resources {
    use slotkeeper::domain::resources::{PLAIN_NAMES, ResourceLimit, ResourceProfile, Usage};
}

mod domain_settings {
    use slotkeeper::domain::settings::{
        FormerTimeout, SettingChanges, SettingError, Settings, SettingsPatch,
    };
}

mod domain_shared_map {
    use slotkeeper::domain::shared_map::{Finder, Iter, SharedMap};
}

mod domain_state {
    use slotkeeper::domain::state::{Counters, DEFAULT_QUEUE, MintedNode, State};
}

mod domain_task_manager {
    use slotkeeper::domain::task_manager::{Condition, Offer, TaskManager};
}

mod http {
    use slotkeeper::http::{
        App, BarrierFailure, CONTACT_AGE_MAX, ClusterFigures, ClusterMember, ClusterPicture, ClusterView,
        HttpOptions, MemberReport, MembershipFailure, Panicked, Services, contain, is_contained,
        openapi_json, serve, serve_unsettled,
    };
}

mod leader {
    use slotkeeper::leader::{
        Alarm, AllocationRequest, BarrierFailed, ChainText, ConsensusLog, Heartbeat, HeartbeatAnswer,
        HeartbeatError, Intent, Leader, LeaderAddress, LeaderFault, LeaderOptions, LeaderSeams, LeaderTask,
        Leadership, Log, LogMinter, NodeIdentity, ProposalError, Submission, SubmitError, WAIT_MAX_MS,
    };
}

mod replica {
    use slotkeeper::replica::{
        PreparedState, RECORD_FORMAT, Replica, ReplicaError, STATE_FORMAT, SnapshotView, check_release,
        command_bytes, open, seal,
    };
}

mod scheduler {
    use slotkeeper::scheduler::{
        AllocationRequest, AnyFit, Avoidance, Candidate, Explains, Habit, LeastUtilization, MostUtilization,
        Order, Plan, Planner, Registry, RequirementWalk, Strategy, View, WalkBudget, explain_requirement,
        plan_allocation,
    };
}

mod server {
    use slotkeeper::server::{
        ClusterStart, ConfigError, DevServer, Endpoint, Listeners, Node, NodeSeams, ServerConfig,
        ServerError, ServerOptions, run,
    };
}

mod server_config {
    use slotkeeper::server::config::{
        ClusterStart, ConfigError, Endpoint, INITIAL_MEMBERS_MAX, ServerConfig,
    };
}

mod server_dev {
    use slotkeeper::server::dev::{Dev, DevCluster, DevOptions, run};
}

mod server_exit {
    use slotkeeper::server::exit::{
        BROKEN, CLEAN, DIVERGENCE, QUARANTINE, RELEASE, STORAGE, ServerError, UNAVAILABLE, USAGE,
    };
}

mod server_node {
    use slotkeeper::server::node::{Listeners, Node, NodeSeams};
}

mod server_open_files {
    use slotkeeper::server::open_files::raise;
}

mod server_options {
    use slotkeeper::server::options::{LogFormatOption, ProfileOption, ServerOptions};
}

mod server_panic_hook {
    use slotkeeper::server::panic_hook::install;
}

mod server_recover {
    use slotkeeper::server::recover::{RecoverOptions, Recovery, RecoveryError, Survivor, run};
}

mod server_signals {
    use slotkeeper::server::signals::StopSignals;
}

mod server_values {
    use slotkeeper::server::values::{ByteSizeText, DurationText, host_and_port, is_wildcard};
}

mod storage {
    use slotkeeper::storage::{
        Damage, DataDir, DataDirOptions, Disk, DiskStores, Done, Identity, IncomingSnapshot, LogBounds,
        LogEntry, LogOptions, LogStatistics, LogStorage, LogStore, NewBody, OpenStores, Quarantine,
        RECORD_CAP_BYTES, RealDisk, RemainingEntry, Remains, SavedSnapshot, Snapshot, SnapshotId,
        SnapshotStorage, SnapshotStore, Space, SpaceState, StorageError, Stores, WriteBody,
    };
}

mod telemetry {
    use slotkeeper::telemetry::{
        COUNT_BUCKETS, ConsensusMetrics, Counter, FloatGauge, Gauge, Histogram, HttpMetrics, LATENCY_BUCKETS,
        LeaseMetrics, Metrics, RoundMetrics, StateMetrics, StorageMetrics,
    };
}

mod telemetry_log {
    use slotkeeper::telemetry::log::{DEFAULT_FILTER, LogError, LogFormat, flush, init, say};
}

mod api_ids {
    use slotkeeper::api::ids::{
        AllocationId, ClusterId, Epoch, FencingToken, Generation, IdempotencyKey, JobId, JobMasterId,
        LogicalTime, Name, NameError, QueueName, RequirementName, RequirementVersion, Revision,
        SessionNumber, StrategyName, TaskManagerId, TaskManagerSession,
    };
}
