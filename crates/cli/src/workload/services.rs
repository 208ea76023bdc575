//! The options and commands for services, and the table of a job's replicas.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::QueueName;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::batches::BatchRequest;
use slotkeeper_api::workload::services::{Endpoints, Port, Replica, Replicas, ReplicasStatus};
use slotkeeper_base::terminal::printable;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::allocations::stderr_text;
use crate::output::table::Table;

/// The options of `submit` for a service.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Service")]
pub(crate) struct ServiceOptions {
    /// Keep this many copies of the command running, up to 10,000; submitting it again updates them in turn
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    replicas: Option<u32>,
    /// Port of each replica, which the process finds in PORT: `auto` or a number
    #[arg(long, value_name = "PORT")]
    port: Option<Port>,
    /// A replica is ready while this path answers with a status from 200 to 399 [default: while its port
    /// takes connections]
    #[arg(long, value_name = "PATH")]
    health_http: Option<String>,
    /// Time from the start of a replica until its first passed check [default: 10m]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    start_within: Option<DurationText>,
    /// A further queue that may read the endpoints; may be repeated
    #[arg(long, value_name = "QUEUE", value_delimiter = ',')]
    visible_to: Vec<QueueName>,
    /// Replace this many replicas at a time [default: 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=1000))]
    max_parallel: Option<u32>,
    /// Stop an old replica when its replacement has been ready this long [default: 10s]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    ready_after: Option<DurationText>,
}

impl ServiceOptions {
    /// Flags take precedence over the file, and add to its lists.
    pub(crate) fn add_to(&self, request: &mut BatchRequest) {
        request.replicas = self.replicas.or(request.replicas);
        request.port = self.port.or(request.port);
        request.visible_to.extend_from_slice(&self.visible_to);

        if let Some(path) = &self.health_http {
            let health = request.health.get_or_insert_default();
            (health.http, health.command) = (Some(path.clone()), None);
        }
        if let Some(start_within) = self.start_within {
            request.health.get_or_insert_default().start_within = start_within;
        }
        if let Some(max_parallel) = self.max_parallel {
            request.migrate.get_or_insert_default().max_parallel = max_parallel;
        }
        if let Some(ready_after) = self.ready_after {
            request.migrate.get_or_insert_default().ready_after = ready_after;
        }
    }
}

/// List the addresses of a service's replicas that are ready for requests
#[derive(Debug, clap::Args)]
pub(crate) struct ListEndpoints {
    /// Name of the service
    #[arg(value_name = "JOB")]
    id: String,
    /// Print all addresses on one line, and a new line after each change, until Ctrl-C
    #[arg(long, short)]
    watch: bool,
}

/// A change of a service's replicas.
#[derive(Debug, clap::Args)]
pub(crate) struct Change {
    /// Name of the service
    #[arg(value_name = "JOB")]
    id: String,
    /// Then wait until all replicas serve, as `wait job` does
    #[arg(long)]
    wait: bool,
}

fn addresses(endpoints: &Endpoints) -> impl Iterator<Item = String> {
    endpoints.items.iter().map(|endpoint| printable(&endpoint.to_string()))
}

pub(super) async fn list_endpoints(verb: &ListEndpoints, context: &Context) -> Result<(), Failure> {
    let mut known = context.client.endpoints(&verb.id).await?;
    if known.last_known {
        context.printer.talk("warning: the server hears no leader, so this is its last known list");
    }
    if !verb.watch {
        context.printer.data(&known, |known| addresses(known).map(|address| address + "\n").collect());
        return Ok(());
    }

    context.printer.begin_stream();
    let print =
        |list: &Endpoints| context.printer.line(list, |list| addresses(list).collect::<Vec<_>>().join(" "));
    while print(&known) {
        known = context.client.changed_endpoints(&verb.id, &known).await.inspect_err(|error| {
            // The reader must not keep the addresses of a deleted service, because their ports are used again.
            if matches!(error.code(), Some(ProblemCode::UnknownJob | ProblemCode::NotFound)) {
                print(&Endpoints { items: Vec::new(), ..known.clone() });
            }
        })?;
    }
    Ok(())
}

pub(super) async fn restart(change: &Change, context: &Context) -> Result<(), Failure> {
    finish(&context.client.restart_service(&change.id).await?, change.wait, context).await
}

pub(super) async fn roll_back(change: &Change, context: &Context) -> Result<(), Failure> {
    finish(&context.client.roll_service_back(&change.id).await?, change.wait, context).await
}

/// Reports a change that the cluster has taken, or waits for its result.
pub(super) async fn finish(replicas: &Replicas, waits: bool, context: &Context) -> Result<(), Failure> {
    let id = replicas.job_id.as_str();
    if waits {
        super::wait::for_service(id, context).await?;
        let replicas = context.client.replicas(id).await?;
        context.printer.done(&replicas, &format!("service {id}: {}", progress(&replicas)));
    } else if replicas.status == ReplicasStatus::Serving {
        context.printer.done(replicas, &format!("service {id}: {}", progress(replicas)));
    } else {
        let sentence =
            format!("service {id}: {}; `slotkeeper wait job {id}` waits for all", progress(replicas));
        context.printer.done(replicas, &sentence);
    }
    Ok(())
}

/// For example `1 of 3 replicas serve version 2; still to be replaced: 2`.
pub(super) fn progress(replicas: &Replicas) -> String {
    let Replicas { serving, desired, outdated, .. } = replicas;
    let mut text = format!("{serving} of {desired} replicas serve");
    if let Some(version) = replicas.version {
        text += &format!(" version {version}");
    }
    if *outdated > 0 {
        text += &format!("; still to be replaced: {outdated}");
    }
    text
}

/// What has failed, with the end of the process's standard error.
pub(super) fn failure(replicas: &Replicas) -> Option<String> {
    let failure = printable(replicas.failure.as_ref()?);
    Some(match &replicas.stderr_tail {
        Some(tail) => format!("{failure}; its standard error ends with:\n{}", stderr_text(tail).trim_end()),
        None => failure,
    })
}

pub(super) fn described(replicas: &Replicas) -> String {
    let mut table =
        Table::new(&["TASK", "REPLICA", "WORKER", "ENDPOINT", "VERSION", "HEALTH", "RESTARTS", "LAST END"]);
    for (place, replica) in replicas.items.iter().enumerate() {
        let is_numbered = replicas.version.is_some() && replica.allocation_id.is_some();
        let task = if is_numbered { place.to_string() } else { "-".to_owned() };
        table.row([task].into_iter().chain(row(replica)));
    }

    let mut text =
        format!("replicas: {}; {}\n", replicas.status.as_str().replace('_', " "), progress(replicas));
    text.extend(failure(replicas).map(|failure| format!("failure: {failure}\n")));
    if !replicas.items.is_empty() {
        text += &format!("\n{}", table.render());
    }
    text
}

fn row(replica: &Replica) -> [String; 7] {
    fn or_dash(value: Option<impl ToString>) -> String {
        value.map_or_else(|| "-".to_owned(), |value| printable(&value.to_string()))
    }

    let health = match &replica.problem {
        Some(problem) => format!("{} ({})", replica.health, printable(problem)),
        None => replica.health.clone(),
    };
    [
        or_dash(replica.allocation_id),
        or_dash(replica.task_manager_id.as_ref()),
        or_dash(replica.endpoint.as_ref()),
        or_dash(replica.version),
        health,
        replica.restarts.to_string(),
        or_dash(replica.last_end.as_ref()),
    ]
}
