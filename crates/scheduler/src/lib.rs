//! Scheduling: which demand is served next, on which TaskManagers, and which workers a pool needs for it.
//!
//! - Every decision passes the checks of `apply` against the same state.
//! - A refusal accounts for every TaskManager.
//! - Decisions are deterministic: no clock, I/O, randomness or iteration in hash order. Only the `solver` has
//!   a time limit.
//! - Only decisions are replicated, so the algorithms may change between releases.
//!
//! `sharing` has the [`Scheduler`]: the order, reservations and preemption. `placer` and `planner` place its
//! demand: they compile the constraints (`filter`) and place slots tentatively (`context`). A `Strategy` from
//! the `registry` picks each TaskManager. `explain` counts the reasons for a refusal, and `shortfall` puts
//! them in words. `forecast` places on assumed changes. `exact` searches when the greedy pass fails.
//! `sharing/optimal` and `defrag` state an integer `programme` through `packing`. The `autoscaler` decides
//! which workers to start and stop.
//!
//! This crate may use `state`. It is internal, so any release may change it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type, missing_docs)]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

pub mod autoscaler;
mod blocklist;
mod candidate;
mod context;
mod defrag;
mod exact;
mod explain;
mod filter;
mod forecast;
mod free_index;
mod packing;
mod placer;
mod planner;
mod programme;
mod registry;
mod request;
mod sharing;
mod shortfall;
// The solver reads the clock for its time limit.
#[allow(clippy::disallowed_methods)]
pub mod solver;
mod strategies;
mod strategy;
mod supply;
mod topology;
mod workload;

pub use blocklist::Blocklist;
pub use defrag::{DefragGoal, Defragmentation, MOVES_MAX, Move, Rearrangement, defragment};
pub(crate) use filter::Part;
pub use filter::PendingDemand;
pub use planner::explain_requirement;
pub use programme::{Programme, Row, Solution, Solver, Variable};
pub use registry::Registry;
pub use request::{Plan, SlotRequest};
pub(crate) use sharing::Provision;
pub use sharing::{
    Advice, Cause, Certainty, Decision, ExpectedStart, Explanation, MissingSlots, Outlook, PlanAnswer,
    PlanQuestion, Question, Scheduler, StartQuestion, Ticket, UnmetDemand, UnmetPart, VictimAnswer,
    VictimQuestion,
};
pub use strategies::{
    AnyFit, BestFit, DotProduct, LeastFragmentation, LeastUtilization, MostUtilization, Optimal,
};
pub use strategy::{BatchHint, Candidate, Order, Strategy, View};
pub(crate) use supply::Supply;
