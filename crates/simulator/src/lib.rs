//! The simulator: replays a trace through the real `Scheduler` and `State::apply`, on a simulated clock.
//!
//! It does no I/O and reads no clock, so the same input gives the same result. `formats` reads a [`Trace`]
//! and `generate` makes one. `replay` runs it on a `cluster` under one [`Configuration`], `measures` and
//! `summary` compute the figures, and `report` shows them. `pools` adds the autoscaler, and `scaling`
//! proposes its thresholds. `packing` fills a fleet without time. `docs/operating/simulator.md` is the
//! reference.
//!
//! This crate may use `api`, `scheduler` and `state`. It is internal, so any release may change it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types, missing_docs)]

mod cluster;
mod formats;
mod generate;
mod measures;
mod packing;
mod pools;
mod replay;
mod report;
pub mod scaling;
mod summary;
mod trace;

pub use cluster::Configuration;
pub use formats::{ReadError, read_nodes, read_shapes, read_trace};
pub use generate::{Load, generate};
pub use packing::{Packing, pack};
pub use pools::Pools;
pub use replay::{ReplayError, replay};
pub use report::{figure_rows, html};
pub use summary::{Costs, Summary, TenantSummary};
pub use trace::{JOBS_MAX, Job, NodeGroup, Trace};
