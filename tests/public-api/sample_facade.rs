//! Exports the items of `sample.rs`, as `slotkeeper` exports those of its internal crates.

#[cfg(new_closed_type)]
pub use slotkeeper_sample::Later;
#[cfg(not(lost_export))]
pub use slotkeeper_sample::Tuple;
pub use slotkeeper_sample::{Closed, ClosedKind, Hooks, Open, OpenKind, hidden};
