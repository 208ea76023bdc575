//! Tests of the scheduler's public API, on states built by applying commands.
//!
//! `choices` compares plans with a naive `reference`, `fixtures` has small examples including Flink's,
//! `batch_hints` checks batched placement, `requirements` covers declared requirements, and `sharing` the
//! `Scheduler`.

mod batch_hints;
mod choices;
mod fixtures;
mod reference;
mod requirements;
mod sharing;
mod world;
mod worlds;

use slotkeeper_testkit::{level_2, level_3, pools, start_rules, support};
