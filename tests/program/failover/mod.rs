//! Failover verification with real `slotkeeper server` processes on loopback.
//!
//! Each test runs the verifying workload of the harness against three servers, does one thing to them, waits
//! until they have healed, and asks for the verdict over the whole history: no slot with two owners at any
//! revision, every acknowledged allocation present or ended with a recorded reason, tokens only grew, reads
//! never went back, equal state hashes on all replicas. The workload sends a part of its writes twice under
//! the same key, across each fault. A fleet of a thousand TaskManagers and an agent that sleeps are tried
//! without that workload.

#[path = "../../../chaos/storm"]
mod storm {
    pub mod clients;
    pub mod elections;
    pub mod parts;
}

mod checks;
mod elections;
mod faults;
mod feature_level;
mod fleet;
mod linearizable;
mod membership;
mod sleeping_agent;
mod unfit;
