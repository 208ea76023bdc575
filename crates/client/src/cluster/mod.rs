//! Client calls for the servers, their settings and their store.

pub(crate) mod backup;
pub mod chunks;
pub(crate) mod health;
pub(crate) mod settings;
pub(crate) mod status;
pub(crate) mod store;
