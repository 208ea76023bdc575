//! The commands that run, change, back up and recover the servers.

pub(super) mod backup;
pub(super) mod finalize_upgrade;
pub(super) mod members;
pub(super) mod recover;
pub(super) mod resume_restored;
pub(super) mod server;
pub(super) mod settings;
pub(super) mod store;
mod store_download;
pub(super) mod transfer_leadership;
