//! Autoscaling: which workers to start and stop, and which provider calls to make.
//!
//! It is pure, so the server and the simulator run the same code. What must outlive a leader is in the
//! replicated state.
//!
//! `scaler` decides. `needs` has the scheduler's answer on the waiting demand, and `cheapest` lowers its
//! price. `reconciler` turns committed decisions into provider calls, and their results into commands.

#![deny(clippy::disallowed_methods, clippy::disallowed_types, clippy::iter_over_hash_type, missing_docs)]
#![cfg_attr(not(test), deny(clippy::unwrap_used))]

mod cheapest;
mod needs;
mod orders;
mod reconciler;
mod scaler;

pub use reconciler::{Action, Call, CallResult, Observed, Reconciler};
pub use scaler::Scaler;
