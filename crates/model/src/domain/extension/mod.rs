//! The containers through which feature level 4 and later levels extend the state and the log.
//!
//! Programs build and match `Job`, `Command` and the other released types, so those gain no field or variant.
//! No caller can name the types of this module, so they may grow.
//!
//! - A new stored fact is a field in `state`. Its type is in `entities`, and its rules are in `apply`.
//! - A new command, or a new member of a released one, is a variant or a field in `command`.
//! - `record` carries both kinds of commands through the log.

pub(super) mod command;
pub(super) mod record;
pub(super) mod state;
