//! Tests of the tools in `chaos/`: the linearizability checker, the link model, and the counts of outages and
//! terms.
//!
//! Legal histories come from a generator. Illegal ones are small examples, or legal ones with one altered
//! response.

#[path = "../../../chaos/storm/fault_kind.rs"]
#[allow(dead_code)]
mod fault_kind;
#[path = "../../../chaos/storm/late.rs"]
#[allow(dead_code)]
mod late;
#[path = "../../../chaos/storm/leaders.rs"]
#[allow(dead_code)]
mod leaders;
#[path = "../../../chaos/storm/service.rs"]
#[allow(dead_code)]
mod service;

mod altered;
mod bad_link;
mod by_hand;
mod elections;
mod generator;
mod kept;
