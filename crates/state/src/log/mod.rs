//! What the Raft log holds and what applying it produces: commands, outcomes, events and hashes.

pub mod command;
pub mod election;
pub mod event;
pub mod hash;
pub mod outcome;
pub mod pool;
pub mod record;
pub mod submission;
pub mod token;
