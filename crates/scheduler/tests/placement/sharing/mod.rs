//! Tests of the `Scheduler`: worked examples by topic, and seeded `properties`.
//!
//! All run on a `cluster`, which checks the `rules` on every decision.

mod cluster;
mod defrag;
mod devices;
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
mod shares;

use slotkeeper_testkit::{draw, sharing_rules as rules};
