//! The autoscaler with the real scheduler and state, against a provider in memory.
//!
//! `sizing` has worked examples and compares the cheapest set with brute force. `crashes` changes the leader
//! at any step.

mod crashes;
mod scaling_model;
mod sizing;
mod world;
