//! The entities for the servers, their settings and their store.

pub(crate) mod dates;
pub mod scheduling_settings;
pub mod settings;
pub(crate) mod store;
