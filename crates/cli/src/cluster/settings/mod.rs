//! `slotkeeper settings`: the replicated settings.

mod get;
mod set;

use crate::context::Context;
use crate::failure::Failure;

/// Shows and changes the replicated settings
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Settings {
    Get(get::Get),
    Set(set::Set),
}

pub(crate) async fn run(verb: &Settings, context: &Context) -> Result<(), Failure> {
    match verb {
        Settings::Get(get) => get::run(get, context).await,
        Settings::Set(set) => set::run(set, context).await,
    }
}
