//! Internal to Slotkeeper: the agent, its supervisor, and the daemon of Slurm's jobs.
//!
//! Any release may change this crate. Programs use the crate `slotkeeper`.

pub mod agent;
pub mod slurm;
