//! How answers are printed, and how the user is asked.

pub(super) mod allocations;
pub(super) mod amounts;
pub(super) mod columns;
pub(super) mod confirm;
pub(super) mod printer;
pub(super) mod table;
pub(super) mod watch;
