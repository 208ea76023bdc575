//! Drills: what `docs/operations.md` tells a person to do at night, done by its own words to real servers.
//!
//! The commands are read out of the document, so that a step that does not work fails here. Where the cluster is under load,
//! the verdict of `chaos/` is over its whole history; a replica that differs is tried without.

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
