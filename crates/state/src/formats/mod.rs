//! The stored forms of the feature levels before 8. No other module converts between formats.
//!
//! | Level | Release | What it added |
//! |---|---|---|
//! | 1 | 0.1 | TaskManagers, jobs, queues, allocations, settings and idempotency keys |
//! | 2 | 0.2 | launched work, devices, the queue tree, preemption, elections, pools and tokens |
//! | 3 | 0.3 | batches, input files, planned moves, work that survives a restart, and sequences of keys |
//! | 4 | 0.4 | owners, attempts, the health and launchers of machines, invitations, and past use |
//! | 5 | 0.5 | the history of ended batches, people, corrected dates, and submissions in one command |
//! | 6 | 0.6 | the store, the limits of queues, schedules, notifications and single sign-on |
//! | 7 | 0.7 | pipelines, secrets, takeovers with a term, and changed time limits |
//! | 8 | 0.8 | one list of commands, and every fact of an entity in that entity |
//!
//! - A field or variant that a level added has a `level_N` mark where it is declared (`codec/level.rs`).
//! - A field that levels 4 to 7 stored in another place has the mark `moved_in_8`. `commands` and `snapshots`
//!   move it from and to that place.
//! - `answers` encodes each remembered answer at the level at which it was given.
//!
//! A log must replay to the answers that were acknowledged, so `apply` keeps the behaviour of every level.
//! All other code may assume [`FeatureLevel::OLDEST_SERVED`](crate::codec::FeatureLevel::OLDEST_SERVED).
//! The types here are frozen, and `tests/golden` pins their bytes and hashes.

mod answers;
mod commands;
mod snapshots;

pub(crate) use commands::Wrapper;
pub(crate) use snapshots::{OldTables, StoredJob};
