//! `slotkeeper flink`: starts, lists and ends Apache Flink clusters.
//!
//! A cluster NAME is two jobs, `flink.NAME.jobmanagers` and `flink.NAME.taskmanagers`, and the election
//! `flink.NAME`. `up` declares the first job. The plug-in in `flink/` maintains the second and the election.

mod cluster;
mod down;
mod install;
mod list;
mod offer;
mod options;
mod resume;
mod site;
mod up;

pub(super) use self::offer::offer;
use super::context::Context;
use super::failure::Failure;
use crate::agent::flink::FlinkError;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Flink {
    Up(Box<options::Up>),
    List(list::List),
    Down(down::Down),
    Install(install::Install),
}

pub(super) async fn run(verb: &Flink, context: &Context) -> Result<(), Failure> {
    match verb {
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
