//! Applies the commands for the servers, their settings and their store.

pub(super) mod restore;
pub(super) mod sessions;
pub(super) mod settings;
