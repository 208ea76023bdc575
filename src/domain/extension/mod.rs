//! What feature level 4 and later levels add to the state and the log.
//!
//! Programs build and match `Job`, `Command` and the other released types, so those gain no field or variant.
//! No caller can name the types of this module, so they may grow.
//!
//! - A new stored fact is a field in `state`. `attempts`, `credentials`, `machines` and `usage` have the
//!   larger ones.
//! - A new command, or a new member of a released one, is a variant or a field in `command`.
//! - `record` carries both kinds of commands through the log.

pub(super) mod attempts;
pub(super) mod command;
pub(super) mod credentials;
pub(super) mod launchers;
pub(super) mod machines;
pub(super) mod record;
pub(super) mod state;
pub(super) mod usage;
