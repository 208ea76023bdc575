//! `slotkeeper flink`: runs Apache Flink applications and clusters.
//!
//! A cluster NAME is two jobs, `flink.NAME.jobmanagers` and `flink.NAME.taskmanagers`, and the election
//! `flink.NAME`. `up` declares the first job. The plug-in in `flink/` maintains the second and the election.
//! An application of `apply` also has a controller, which declares the first job in place of `up`.

mod apply;
mod archive;
mod artifact;
mod batch;
mod cluster;
mod controller;
mod convert;
mod down;
mod file;
mod get;
mod install;
mod lifecycle;
mod list;
mod logs;
mod offer;
mod options;
mod placement;
mod private_files;
mod progress;
mod resume;
mod site;
mod specification;
mod tls;
mod tree;
mod ui;
mod unsupported;
mod up;
mod upload;

use slotkeeper_agent::flink::FlinkError;

pub(crate) use self::offer::offer;
use crate::context::Context;
use crate::failure::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Flink {
    Apply(apply::Apply),
    /// Show an application or cluster, with its jobs, savepoints and scaling decisions
    Get(get::Get),
    Logs(logs::Logs),
    Ui(ui::Ui),
    /// List an application's versions
    History(get::Get),
    Rollback(lifecycle::Rollback),
    Savepoint(lifecycle::Savepoint),
    /// Stop an application with a savepoint, and free its slots
    Suspend(lifecycle::Named),
    /// Start a suspended or failed application from its newest state
    Resume(lifecycle::Named),
    /// Replace an application's processes; it keeps its version and its state
    Restart(lifecycle::Named),
    Convert(convert::Convert),
    Up(Box<options::Up>),
    List(list::List),
    Down(down::Down),
    Install(install::Install),
}

pub(crate) async fn run(verb: &Flink, context: &Context) -> Result<(), Failure> {
    match verb {
        Flink::Apply(verb) => apply::run(verb, context).await,
        Flink::Get(verb) => get::run(verb, context).await,
        Flink::Logs(verb) => logs::run(verb, context).await,
        Flink::Ui(verb) => ui::run(verb, context).await,
        Flink::History(verb) => get::history(verb, context).await,
        Flink::Rollback(verb) => lifecycle::rollback(verb, context).await,
        Flink::Savepoint(verb) => lifecycle::savepoint(verb, context).await,
        Flink::Suspend(verb) => lifecycle::suspend(verb, context).await,
        Flink::Resume(verb) => lifecycle::resume(verb, context).await,
        Flink::Restart(verb) => lifecycle::restart(verb, context).await,
        Flink::Convert(verb) => convert::run(verb, context),
        Flink::Up(up) => up::run(up, context).await,
        Flink::List(list) => list::run(list, context).await,
        Flink::Down(down) => down::run(down, context).await,
        Flink::Install(install) => install::run(install, context),
    }
}

impl From<FlinkError> for Failure {
    fn from(error: FlinkError) -> Self {
        Self::usage(error.to_string())
    }
}

/// With a remote storage directory, the reader opens none of the files that the input names.
#[cfg(fuzzing)]
pub(crate) fn file_failure(path: &std::path::Path) -> Option<crate::failure::Failure> {
    file::read(path, Some("s3://bucket")).err()
}
