//! `slotkeeper flink list`.

use std::collections::BTreeSet;

use slotkeeper_api::workload::jobs::Job;
use slotkeeper_client::{Client, ClientError};

use super::cluster::{Cluster, ClusterName};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::Table;
use crate::output::watch::{self, WatchOption};

/// List the Flink clusters, with each one's web UI, jobs and exceptions
///
/// From outside the cluster's network, `slotkeeper flink ui NAME` opens a web UI.
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    #[command(flatten)]
    watch: WatchOption,
}

pub(super) async fn run(list: &List, context: &Context) -> Result<(), Failure> {
    watch::show(context, list.watch, |context| async move {
        let client = &context.client;
        let jobs = running_jobs(client).await?;
        let elections = client.all_elections().await?;
        let declared = jobs.iter().filter_map(|job| ClusterName::of_job(job.job_id.as_str()));
        let elected = elections.iter().filter_map(|election| ClusterName::of_election(&election.name));
        let mut clusters = Vec::new();
        for name in declared.chain(elected).collect::<BTreeSet<_>>() {
            clusters.extend(Cluster::read(client, &context.servers, &name).await?);
        }
        context.printer.list(&clusters, |clusters| table(clusters).render() + &errors(clusters));
        Ok(())
    })
    .await
}

/// At least those of Flink. A server of 0.7.0 refuses the prefix.
async fn running_jobs(client: &Client) -> Result<Vec<Job>, ClientError> {
    let parameters = [("state", Some("running".to_owned())), ("id_prefix", Some("flink.".to_owned()))];
    match client.jobs_matching(&parameters).await {
        Err(ClientError::Refused(problem)) if problem.field.as_deref() == Some("id_prefix") => {
            client.jobs_matching(&parameters[..1]).await
        }
        answer => answer,
    }
}

fn errors(clusters: &[Cluster]) -> String {
    let lines = clusters.iter().flat_map(|cluster| {
        cluster.errors().into_iter().map(|error| format!("{}: {error}\n", cluster.status.name))
    });
    let text: String = lines.collect();
    if text.is_empty() { text } else { format!("\n{text}") }
}

fn table(clusters: &[Cluster]) -> Table {
    let mut table = Table::new(&[
        "CLUSTER",
        "STATE",
        "MODE",
        "FLINK",
        "QUEUE",
        "JOBMANAGERS",
        "TASKMANAGERS",
        "WEB UI",
        "JOBS",
    ]);
    for cluster in clusters {
        table.row([
            cluster.status.name.clone(),
            cluster.state_text(),
            cluster.status.mode.clone().unwrap_or_default(),
            cluster.status.flink_version.clone().unwrap_or_default(),
            cluster.queue.clone().unwrap_or_default(),
            cluster.jobmanagers.to_string(),
            cluster.taskmanagers.to_string(),
            cluster.web_ui_text().unwrap_or_default(),
            cluster.jobs_text().unwrap_or_default(),
        ]);
    }
    table
}
