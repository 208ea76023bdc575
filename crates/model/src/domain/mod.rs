//! The replicated state machine: the state, and the function that applies commands to it.
//!
//! - `State::apply` is total and deterministic. The same records give the same state, outcomes and hashes on
//!   every replica.
//! - A command is fully validated before anything changes, so a rejected command has no effect (see `apply`).
//! - The module uses no clock, I/O, randomness, floats, logging or iteration in hash order. The lints below
//!   and `tests/architecture.rs` enforce this.
//!
//! `model` has the entities, `state` holds them, `log` has commands and outcomes, and `apply` executes the
//! commands. `indexes` and `capacity` are derived data. `check`, `limits` and `invariants` state the rules.
//! `extension` has the containers through which level 4 and later levels extend the state and the log.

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
mod extension;
mod forecast;
pub mod idempotency;
pub mod indexes;
pub mod invariants;
pub mod limits;
mod log;
mod model;
mod queue_tree;
pub mod quota;
pub mod recovery;
mod shares;
pub mod state;
mod state_hash;
pub mod testing;

pub use crate::collections::{cow_map as shared_map, lookup_cache as recurring};
pub use log::{command, event, hash, outcome};
pub use model::{
    allocation, constraint, devices, election, ids, job, pool, queue, resources, settings, task_manager,
    token,
};

pub use crate::codec::FeatureLevel;
pub use crate::collections::cow_map::CowMap;
pub use crate::collections::cow_queue::CowQueue;
pub use crate::collections::cow_set::CowSet;
pub use crate::collections::lookup_cache::LookupCache;
pub use allocation::{Allocation, AllocationPhase, EndReason, EndedAllocation, FailedWork, FailureCause};
pub use allocation::{Revocation, RevocationCause};
pub use apply::RoundInProgress;
pub(crate) use charge::Charging;
pub use command::JobWrite;
pub use command::{
    Allocate, AllocationMode, Batch, Command, Fulfil, KeyedCommand, Placement, PutRequirements, Record,
    RequestKey, RoundAfter, SessionStart,
};
pub use constraint::{Constraint, LabelOperator, Labels, PlacementRules, Preference};
pub use devices::{Device, DeviceDemand, DeviceRoom, DeviceShare};
pub use event::Event;
pub use extension::command::{ExtendedCommand, ExtendedReply, JobDetailsPatch};
pub use extension::command::{HistoryCommand, JobSubmission};
pub use extension::record::{LogRecord, Operation, Round, Step};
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
pub use log::token::AllocationToken;
pub use log::token::{TokenCommand, TokenEvent, TokenRejection};
pub(crate) use model::attempt::Verdict;
pub use model::attempt::history::{AttemptOutcome, AttemptRecord, JobAttempts, ProcessExit};
pub use model::attempt::{AttemptCause, ProcessEnd, StopNotice, StoppedBy};
pub use model::batch::array::TaskArray;
pub use model::batch::controls::{
    AwaitedEnd, BatchControl, BatchOptions, Dependency, DependencyState, KnownEnd,
};
pub use model::batch::{
    AttemptResult, BatchAction, BatchCommand, BatchJob, BatchPhase, BatchSpec, EndedAttempt,
};
pub use model::cordons::{KeptCordon, KeptCordons};
pub use model::credentials::{Acceptor, CredentialCommand, Invitation, Invitee, NewToken, Owner, Unaccepted};
pub use model::dates::Dates;
pub(crate) use model::disconnect::{Lingering, Stopping};
pub use model::disconnect::{OnDisconnect, Resumption};
pub use model::history;
pub use model::job_details::JobDetails;
pub use model::kept_for::KeptFor;
pub use model::launchers::{ImageRule, LauncherRule, LauncherRules, is_variable_name};
pub use model::machine_health::MachineHealth;
pub use model::moves::{Migrate, Moves};
pub(crate) use model::moves::{MoveCommand, MoveStep, SlotMove};
pub use model::people;
pub use model::resource_kind::{Resource, ResourceSum};
pub use model::scheduling_settings::Reclaim;
pub use model::scheduling_settings::{Preemption, SchedulingPatch, SchedulingSettings};
pub use model::taken_slots::TakenSlots;
pub(crate) use model::task::Endpoint;
pub use model::task::{FilesId, InputFile, Task, Upload};
pub use model::usage::{Amounts, DAY_MS, DayUse, HALF_LIFE_RANGE, Payer};
pub use model::work::{Exit, Launch, WorkSpec};
pub use model::worker_status::{Capabilities, Health, StuckSlot, WorkerStatus};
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

// Names of the first release.
#[doc(hidden)]
pub use self::{
    CowMap as SharedMap, CowQueue as SharedQueue, CowSet as SharedSet, LookupCache as Recurring,
    PendingRequirement as PendingLine,
};
