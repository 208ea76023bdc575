//! Tests of the storage module against real files: model, quarantine, faults, order of durability.
//!
//! Each file says what it proves. `store.rs` holds the set-up that they share.

mod basics;
#[allow(dead_code)]
mod child;
mod durability;
mod faults;
mod foreign_files;
mod kill;
mod model;
mod opener;
mod quarantine;
mod remains;
mod script;
mod snapshots;
mod steps;
mod store;
mod watched_disk;
