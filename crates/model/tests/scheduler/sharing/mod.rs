//! Tests of the `Scheduler`: worked examples by topic, and seeded `properties`.
//!
//! All run on a `cluster`, which checks the `rules` on every decision.

mod cluster;
mod defrag;
mod devices;
#[allow(dead_code, reason = "the simulation uses the rest")]
#[path = "../../simulation/draw.rs"]
mod draw;
mod exact;
mod explain;
mod fleets;
mod gangs;
mod launched;
mod limits;
mod optimal;
mod order;
mod past_use;
mod preemption;
mod properties;
mod reservations;
#[path = "../../support/sharing_rules/mod.rs"]
mod rules;
mod shares;
