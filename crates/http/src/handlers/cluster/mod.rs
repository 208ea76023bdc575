//! The handlers for the servers, their settings and their store.

pub(crate) mod backup;
pub(crate) mod members;
pub(crate) mod settings;
pub mod status;
pub mod store;
pub(super) mod transfers;
pub(crate) mod upgrade;
