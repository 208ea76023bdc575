//! Drills: the procedures of `docs/operations.md`, run against real servers.
//!
//! The commands are read from the document, so a broken step fails here. For drills under load, the checker
//! of `chaos/` verifies the whole history.

mod audit;
mod backup;
mod certificates;
mod damaged_disk;
mod damaged_majority;
mod lost_member;
mod lost_quorum;
mod moving;
mod older_copy;
mod output;
mod pools;
mod replacement;
mod replica_differs;
mod roles;
#[allow(dead_code)]
mod runbook;
mod secured;
mod shares;
mod teams;
mod tls;
mod tokens;
