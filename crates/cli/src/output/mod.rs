//! How answers are printed, and how the user is asked.

pub(crate) mod allocations;
pub(crate) mod amounts;
pub(crate) mod columns;
pub(crate) mod confirm;
pub(crate) mod printer;
pub(crate) mod table;
pub(crate) mod watch;
