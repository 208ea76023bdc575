//! The commands that run, change, back up and recover the servers.

pub(crate) mod backup;
pub(crate) mod finalize_upgrade;
pub(crate) mod members;
pub(crate) mod recover;
pub(crate) mod resume_restored;
pub(crate) mod server;
pub(crate) mod settings;
pub(crate) mod store;
mod store_download;
pub(crate) mod transfer_leadership;
