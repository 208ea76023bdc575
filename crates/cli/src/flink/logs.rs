//! `slotkeeper flink logs`: `slotkeeper logs` for one of a cluster's jobs.

use super::cluster::{Cluster, ClusterName};
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::logs;

/// Print the log of a Flink cluster's JobManagers, or of its other processes
#[derive(Debug, clap::Args)]
pub(crate) struct Logs {
    /// Name of the application or cluster
    #[arg(value_name = "NAME", value_parser = ClusterName::parse)]
    name: ClusterName,
    /// Print the TaskManagers' logs, with what the job prints
    #[arg(long)]
    taskmanagers: bool,
    /// Print the log of the application's controller
    #[arg(long, conflicts_with = "taskmanagers")]
    controller: bool,
    /// Include the processes that have ended [default: only if none runs]
    #[arg(long)]
    all: bool,
    /// Print standard error instead of standard output
    #[arg(long)]
    stderr: bool,
    /// Print standard output and standard error together
    #[arg(long, conflicts_with = "stderr")]
    all_streams: bool,
    /// Start with the last N lines of each process
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    tail: Option<u64>,
    /// Wait for more output, also across failovers and upgrades
    #[arg(long, short)]
    follow: bool,
}

pub(super) async fn run(verb: &Logs, context: &Context) -> Result<(), Failure> {
    let cluster = Cluster::existing(context, &verb.name).await?;
    let subject = match (verb.taskmanagers, verb.controller) {
        (true, _) => verb.name.taskmanagers_job(),
        (_, true) if cluster.has_controller => verb.name.controller(),
        (_, true) => return cluster.applied().map(drop),
        _ => verb.name.jobmanagers_job(),
    };
    let Logs { stderr, all_streams, tail, follow, .. } = *verb;
    logs::run(
        &logs::Logs {
            subject,
            task: None,
            stderr,
            setup: false,
            attempt: None,
            all_streams,
            tail,
            follow,
            is_service: true,
            skips_ended: !verb.all,
        },
        context,
    )
    .await
}
