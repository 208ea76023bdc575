//! The replicated state machine: the state, and the function that applies commands to it.
//!
//! - `State::apply` is total and deterministic. The same records give the same state, outcomes and hashes on
//!   every replica.
//! - A command is fully validated before anything changes, so a rejected command has no effect (see `apply`).
//! - The module uses no clock, I/O, randomness, floats, logging or iteration in hash order. The lints below
//!   and `tests/architecture.rs` enforce this.
//!
//! `entities` has the types, `state` holds them, `log` has commands and outcomes, and `apply` executes the
//! commands. `indexes` and `capacity` are derived data. `check`, `limits` and `invariants` state the rules.
//! `formats` reads and writes the forms of earlier feature levels.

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
mod entities;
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

pub use entities::{
    allocation, constraint, devices, election, ids, job, pool, queue, resources, settings, task_manager,
    token,
};
pub use log::{command, event, hash, outcome};

pub use crate::codec::FeatureLevel;
pub use crate::collections::cow_map::CowMap;
pub use crate::collections::cow_queue::CowQueue;
pub use crate::collections::cow_set::CowSet;
pub use crate::collections::lookup_cache::LookupCache;
pub use allocation::{Allocation, AllocationPhase, EndReason, EndedAllocation, FailedWork, FailureCause};
pub use allocation::{Revocation, RevocationCause};
pub use apply::RoundInProgress;
pub(crate) use charge::Charging;
pub use command::{Allocate, AllocationMode, Command, Fulfil, JobWrite, Placement, PutRequirements};
pub use constraint::{Constraint, LabelOperator, Labels, PlacementRules, Preference};
pub use devices::{Device, DeviceDemand, DeviceRoom, DeviceShare};
pub(crate) use entities::attempt::Verdict;
pub use entities::attempt::history::{AttemptOutcome, AttemptRecord, AttemptSize, JobAttempts, ProcessExit};
pub use entities::attempt::{AttemptCause, ProcessEnd, StopNotice, StoppedBy};
pub use entities::batch::array::TaskArray;
pub use entities::batch::controls::{
    AwaitedEnd, BatchControl, BatchOptions, Dependency, DependencyState, KnownEnd,
};
pub use entities::batch::overrides::{Gpus, TaskOverride};
pub use entities::batch::{
    AttemptResult, BatchAction, BatchCommand, BatchJob, BatchPhase, BatchSpec, EndedAttempt,
};
pub use entities::cordons::{KeptCordon, KeptCordons};
pub use entities::credentials::{
    Acceptor, CredentialCommand, Invitation, Invitee, NewToken, Owner, Unaccepted,
};
pub use entities::dates::Dates;
pub use entities::disconnect::{Lingering, OnDisconnect, Resumption, Stopping};
pub use entities::history;
pub use entities::kept_for::KeptFor;
pub use entities::launchers::{ImageRule, LauncherRule, LauncherRules, is_variable_name};
pub use entities::machine_health::MachineHealth;
pub use entities::machine_kinds::MachineKind;
pub(crate) use entities::moves::SlotMove;
pub use entities::moves::{Migrate, MoveCommand, MoveStep, Moves};
pub use entities::queue_limits::{QueueLimits, QueueLimitsPatch};
pub use entities::resource_kind::{Resource, ResourceSum};
pub use entities::scheduling_settings::Reclaim;
pub use entities::scheduling_settings::{Preemption, SchedulingPatch, SchedulingSettings};
pub use entities::store::{ClusterStore, StorePlace, StoreRecord};
pub use entities::taken_slots::TakenSlots;
pub use entities::task::{Endpoint, FilesId, InputFile, Task, Upload};
pub use entities::usage::{Amounts, DAY_MS, DayUse, HALF_LIFE_RANGE, Payer};
pub use entities::work::InputSource;
pub use entities::work::{Exit, Launch, WorkSpec};
pub use entities::worker_status::{Capabilities, Health, StuckSlot, WorkerStatus};
pub use entities::{notifications, people, runs, schedules, sso};
pub use event::Event;
pub(crate) use forecast::Forecast;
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
pub(crate) use queue_tree::Lineage;
pub use queue_tree::QueueChange;
pub use recovery::RecoveryRefused;
pub use resources::{ResourceLimit, ResourceProfile, Usage};
pub use settings::{FormerTimeout, SettingChanges, SettingError, Settings, SettingsPatch};
pub use shares::Holdings;
pub use state::{Counters, MintedNode, State};
pub use state_hash::StateHash;
pub use task_manager::{Condition, Offer, TaskManager};
