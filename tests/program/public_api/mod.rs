//! The Rust names that the manual shows, used as it shows them. If this program needs an edit, users'
//! programs do too, so the changelog needs an upgrade step.
//!
//! It imports Slotkeeper only through `slotkeeper` and `slotkeeper_client`. The kit starts the clusters.

mod agent;
mod client;
mod extensions;
