//! The replicated state machine: the state, and the function that applies commands to it.
//!
//! - `State::apply` is total and deterministic. The same records give the same state, outcomes and hashes on
//!   every replica.
//! - A command is fully validated before anything changes, so a rejected command has no effect (see `apply`).
//! - The crate uses no clock, I/O, randomness, floats, logging or iteration in hash order. The lints below
//!   and `tests/architecture.rs` enforce this.
//!
//! `entities` has the types, `state` holds them, `log` has commands and outcomes, and `apply` executes the
//! commands. `indexes`, `capacity` and `figures` are derived data. `check`, `limits` and `invariants` state
//! the rules. `codec` encodes values with bincode, and `formats` has the forms of earlier feature levels. The
//! `collections` make a copy of the state cheap.
//!
//! This crate may use no other crate of Slotkeeper. It is internal, so any release may change it.

#![deny(
    clippy::float_arithmetic,
    clippy::as_conversions,
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::iter_over_hash_type
)]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod apply;
pub mod capacity;
mod charge;
pub mod check;
// Lengths become `u64` here, which loses nothing.
#[allow(clippy::as_conversions)]
pub mod codec;
mod collections;
mod entities;
pub mod figures;
mod forecast;
mod formats;
pub mod idempotency;
pub mod indexes;
pub mod invariants;
pub mod limits;
mod log;
mod queue_tree;
pub mod quota;
pub mod recovery;
mod shares;
pub mod slot_request;
pub mod state;
mod state_hash;

pub use entities::access::token;
pub use entities::capacity::{devices, pool, queue, resources, task_manager};
pub use entities::cluster::settings;
pub use entities::framework::{allocation, constraint, election};
pub use entities::ids;
pub use entities::workload::job;
pub use log::{command, event, hash, outcome};

pub use crate::codec::FeatureLevel;
pub use crate::collections::cow_map::CowMap;
pub use crate::collections::cow_queue::CowQueue;
pub use crate::collections::cow_set::CowSet;
pub use crate::collections::lookup_cache::LookupCache;
pub use allocation::{Allocation, AllocationPhase, EndReason, EndedAllocation, FailedWork, FailureCause};
pub use allocation::{Revocation, RevocationCause};
pub use apply::RoundInProgress;
pub use apply::workload::CRASH_LOOP_EXITS;
pub use charge::Charging;
pub use command::{Allocate, AllocationMode, Command, Fulfil, JobWrite, Placement, PutRequirements};
pub use constraint::{Constraint, LabelOperator, Labels, PlacementRules, Preference};
pub use devices::{Device, DeviceDemand, DeviceRoom, DeviceShare};
pub use entities::access::credentials::{
    Acceptor, CredentialCommand, Invitation, Invitee, NewToken, Owner, Unaccepted,
};
pub use entities::access::{people, sso};
pub use entities::capacity::cordons::{KeptCordon, KeptCordons};
pub use entities::capacity::kept_for::KeptFor;
pub use entities::capacity::machine_health::MachineHealth;
pub use entities::capacity::machine_kinds::MachineKind;
pub use entities::capacity::moves::SlotMove;
pub use entities::capacity::moves::{Migrate, MoveCommand, MoveStep, Moves};
pub use entities::capacity::queue_limits::{QueueLimits, QueueLimitsPatch};
pub use entities::capacity::resource_kind::{Resource, ResourceSum};
pub use entities::capacity::taken_slots::TakenSlots;
pub use entities::capacity::worker_status::{Capabilities, Health, StuckSlot, WorkerStatus};
pub use entities::cluster::dates::Dates;
pub use entities::cluster::scheduling_settings::Reclaim;
pub use entities::cluster::scheduling_settings::{Preemption, SchedulingPatch, SchedulingSettings};
pub use entities::cluster::store::{ClusterStore, StorePlace, StoreRecord};
pub use entities::monitoring::usage::{Amounts, DAY_MS, DayUse, HALF_LIFE_RANGE, Payer};
pub(crate) use entities::workload::attempt::Verdict;
pub use entities::workload::attempt::history::{
    AttemptOutcome, AttemptRecord, AttemptSize, JobAttempts, ProcessExit,
};
pub use entities::workload::attempt::{AttemptCause, ProcessEnd, StopNotice, StoppedBy};
pub use entities::workload::batch::array::TaskArray;
pub use entities::workload::batch::controls::{
    Awaited, AwaitedEnd, BatchControl, BatchOptions, Dependency, DependencyState, KnownEnd,
};
pub use entities::workload::batch::overrides::{Gpus, TaskOverride};
pub use entities::workload::batch::stage::StageStatus;
pub use entities::workload::batch::{
    AttemptResult, BatchAction, BatchCommand, BatchJob, BatchPhase, BatchSpec, EndedAttempt,
};
pub use entities::workload::disconnect::{Lingering, OnDisconnect, Resumption, Stopping};
pub use entities::workload::history;
pub use entities::workload::launchers::{ImageRule, LauncherRule, LauncherRules, is_variable_name};
pub use entities::workload::service::{
    CheckResult, Replica, ReplicaHealth, ReplicaHistory, Rollout, Service,
};
pub use entities::workload::service::{ServiceCommand, Standing, Trouble, Vacancy, Version};
pub use entities::workload::task::{Endpoint, FilesId, InputFile, Task, Upload};
pub use entities::workload::work::InputSource;
pub use entities::workload::work::{Exit, Launch, WorkSpec};
pub use entities::workload::{notifications, runs, schedules};
pub use event::Event;
pub use forecast::Forecast;
pub use ids::{
    AllocationId, ClusterId, Epoch, FencingToken, Generation, IdempotencyKey, JobId, JobMasterId,
    LogicalTime, Name, NameError, PoolName, QueueName, RequirementName, RequirementVersion, Revision,
    SessionNumber, StrategyName, TaskManagerId, TaskManagerSession,
};
pub use indexes::QueueLoad;
pub use indexes::{Indexes, PendingRequirement};
pub use invariants::{Checked, Violation};
pub use job::JobPatch;
pub use job::{Job, JobEnd, JobPhase, JobSummary, Requirement, RequirementState};
pub use log::election::{
    ElectionAction, ElectionChange, ElectionCommand, ElectionEvent, ElectionRejection, ElectionReply,
    LeaseEnd,
};
pub use log::pool::{PoolCommand, PoolEvent, WorkerReport};
pub use log::record::{Record, RequestKey, Round, SessionStart, Step};
pub use log::submission::{HistoryCommand, JobDetailsPatch, JobSubmission, TaskRetry};
pub use log::token::AllocationToken;
pub use log::token::{TokenCommand, TokenEvent, TokenRejection};
pub use outcome::{
    Applied, ChainHash, Grant, Outcome, RefusalCount, RefusalReason, Rejection, Reply, RequirementStatus,
    StaleDecision,
};
pub use queue::{JobOrdering, Meter, QueueConfig, QueuePatch, QueuePolicy};
pub use queue::{Queue, QueuePhase};
pub use queue_tree::Lineage;
pub use queue_tree::QueueChange;
pub use recovery::RecoveryRefused;
pub use resources::{ResourceLimit, ResourceProfile, Usage};
pub use settings::{FormerTimeout, SettingChanges, SettingError, Settings, SettingsPatch};
pub use shares::Holdings;
pub use state::{Counters, MintedNode, State};
pub use state_hash::StateHash;
pub use task_manager::{Condition, Offer, TaskManager};
