//! `slotkeeper flink down`.

use serde_json::json;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::units::DurationText;
use slotkeeper_client::{Client, ClientError};

use super::cluster::{self, Cluster, ClusterName};
use super::lifecycle;
use super::progress::Wait;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// Stop a Flink cluster's processes and forget its jobs; files in the storage directory stay
#[derive(Debug, clap::Args)]
pub(crate) struct Down {
    /// Name of the cluster
    #[arg(value_name = "NAME", value_parser = ClusterName::parse)]
    name: ClusterName,
    /// Keep the recovery data, so that the next `flink up` resumes the jobs from their last checkpoints
    #[arg(long)]
    keep_jobs: bool,
    /// Stop an application of `flink apply` with a savepoint first; if that fails, the application stays
    #[arg(long, conflicts_with = "keep_jobs")]
    savepoint: bool,
    /// How long to wait for that savepoint
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "30m")]
    wait: DurationText,
}

pub(super) async fn run(down: &Down, context: &Context) -> Result<(), Failure> {
    let (client, name) = (&context.client, &down.name);
    let mut cluster = Cluster::existing(context, name).await?;
    if cluster.has_controller && down.keep_jobs {
        let failure = Failure::new(Exit::Refused, format!("`{name}` is an application of `flink apply`"));
        return Err(
            failure.with_hint(format!("`slotkeeper flink suspend {name}` stops it and keeps its state"))
        );
    }
    if !cluster.is_declared && cluster.status.web_ui.is_some() {
        let message =
            format!("the Flink cluster `{name}` runs standalone; Slotkeeper did not start its processes");
        return Err(Failure::new(Exit::Refused, message).with_hint("stop its JobManagers first"));
    }
    if down.savepoint {
        cluster.applied()?;
    }
    let fate = if down.keep_jobs { "keep its jobs for the next start" } else { "forget its jobs" };
    context.confirm(&format!("Stop the Flink cluster `{name}` and {fate}?"))?;
    if down.savepoint {
        cluster = lifecycle::stop_with_savepoint(name, Wait { wait: down.wait }, context).await?;
    }
    end(down, &cluster, client).await.map_err(Failure::of_what_stands)?;
    if let Some(point) = cluster.status.restore.as_ref().filter(|_| cluster.has_controller) {
        context
            .printer
            .talk(&format!("its last known state is {}", slotkeeper_base::terminal::printable(&point.path)));
    }
    let mut done =
        json!({"name": name, "cluster_id": cluster.status.cluster_id, "jobs_kept": down.keep_jobs});
    if down.savepoint {
        done["savepoint"] = json!(cluster.status.restore.as_ref().map(|point| &point.path));
    }
    context.printer.done(&done, &format!("the Flink cluster `{name}` is down"));
    // The cluster has forgotten the path, so a script needs it on standard output.
    if let Some(path) = done["savepoint"].as_str().filter(|_| context.printer.is_for_people()) {
        context.printer.data(&done, |_| format!("{}\n", slotkeeper_base::terminal::printable(path)));
    }
    Ok(())
}

async fn end(down: &Down, cluster: &Cluster, client: &Client) -> Result<(), ClientError> {
    let name = &down.name;
    if cluster.has_controller {
        // The controller would start the JobManagers again.
        cluster::unless(ProblemCode::UnknownJob, client.delete_job(&name.controller()).await)?;
    }
    cluster::end_jobs(client, name).await?;
    if down.keep_jobs {
        return Ok(());
    }
    for election in [name.inbox(), name.controller()] {
        cluster::unless(ProblemCode::Forbidden, client.delete_election(&election).await)?;
    }
    client.delete_election(&name.election()).await.map(drop)
}
