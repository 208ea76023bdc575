//! Durability of real `slotkeeper server` processes: what they promise about disks, seen from outside.
//!
//! Restarts, lost data directories and unusable configurations. Where a cluster is under load, the checker of
//! `chaos/` must find no violation. Faults that need root or `strace` are in `tests/privileged`.

mod configuration;
mod lost_disk;
mod restart;
mod start;
