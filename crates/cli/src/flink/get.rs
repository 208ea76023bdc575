//! `slotkeeper flink get` and `history`.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::flink::{FlinkFailedCommit, FlinkSavepoint, FlinkScaling, FlinkVersion};
use slotkeeper_api::framework::requirements::RequirementSpec;
use slotkeeper_api::units::Timestamp;
use slotkeeper_base::terminal::printable;
use slotkeeper_client::{Client, ClientError, normalized_address};

use super::cluster::{Cluster, ClusterName, unless};
use super::specification::{Policy, Specification};
use super::{placement, tls};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::table::{Details, Table};
use crate::output::watch::{self, WatchOption};

/// The file's keys that `get` shows, each with its title.
const SETTINGS: [(&str, &str); 5] = [
    ("spare_taskmanagers", "spares wanted"),
    ("commit", "commit"),
    (placement::SPREAD, "spread by"),
    (placement::JOBMANAGER_LABELS, "JobManager labels"),
    (placement::TASKMANAGER_LABELS, "TaskManager labels"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Name of the application or cluster
    #[arg(value_name = "NAME", value_parser = ClusterName::parse)]
    name: ClusterName,
    #[command(flatten)]
    watch: WatchOption,
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    watch::show(context, get.watch, |context| async move {
        let mut cluster = Cluster::existing(&context, &get.name).await?;
        if let Some(specification) = specification(&context.client, &get.name, &cluster).await? {
            cluster.settings = specification.fields();
            cluster.settings.retain(|field, _| SETTINGS.iter().any(|(shown, _)| shown == field));
        }
        if cluster.settings.contains_key("spare_taskmanagers") {
            cluster.spares_ready = spares_ready(&context.client, &get.name).await?;
        }
        // Only the JSON has the client's options.
        if !context.printer.is_for_people() {
            tls::equip_client(&mut cluster, &get.name, &context).await;
        }

        context.printer.data(&cluster, |cluster| {
            let parts = cluster.application().map(|application| {
                savepoints(&application.savepoints)
                    + &application.scaling.as_ref().map(scaling).unwrap_or_default()
            });
            summary(cluster, &context) + &parts.unwrap_or_default()
        });
        Ok(())
    })
    .await
}

/// An application's current version, or what `flink up` has declared.
async fn specification(
    client: &Client,
    name: &ClusterName,
    cluster: &Cluster,
) -> Result<Option<Specification>, ClientError> {
    if let Some(application) = cluster.application() {
        let key = format!("version.{}", application.version);
        let read = unless(ProblemCode::UnknownRecord, client.record(&name.controller(), &key).await)?;
        return Ok(read.and_then(|read| serde_json::from_str(&read.record.value).ok()));
    }
    if !cluster.is_declared {
        return Ok(None);
    }

    let declared = client.requirements(&name.jobmanagers_job()).await?;
    Ok(declared.requirements.into_iter().next().map(|requirement| {
        let mut jobmanagers = RequirementSpec::new(requirement.name, requirement.desired);
        jobmanagers.launch = requirement.launch;
        Specification { jobmanagers, policy: Policy::default() }
    }))
}

/// Counts the TaskManagers whose mark in the inbox is `ready`; see `Inbox.java`.
async fn spares_ready(client: &Client, name: &ClusterName) -> Result<Option<usize>, ClientError> {
    let Some(marks) = unless(ProblemCode::Forbidden, client.records(&name.inbox(), "ready.").await)? else {
        return Ok(None);
    };
    let held =
        unless(ProblemCode::UnknownJob, client.all_allocations_of_job(&name.taskmanagers_job()).await)?;

    let keys: Vec<_> = held.iter().flatten().map(|held| format!("ready.{}", held.allocation_id)).collect();
    let ready = marks.items.iter().filter(|mark| mark.value == "ready");
    Ok(Some(ready.filter(|mark| keys.iter().any(|key| key == mark.key.as_str())).count()))
}

pub(super) async fn history(get: &Get, context: &Context) -> Result<(), Failure> {
    watch::show(context, get.watch, |context| async move {
        let cluster = Cluster::existing(&context, &get.name).await?;
        let application = cluster.applied()?;
        context.printer.list(&application.history, |history| {
            versions(history, application.version, cluster.status.restore.is_some())
        });
        Ok(())
    })
    .await
}

pub(super) fn summary(cluster: &Cluster, context: &Context) -> String {
    let (status, application) = (&cluster.status, cluster.application());
    let command = status.web_ui.as_ref().map(|_| cluster.ui_command());
    let (web_ui, from_outside) = if status.web_ui_needs_key {
        (command, None)
    } else {
        (status.web_ui.as_ref().and(stable_address(&status.name, context)), command)
    };
    let mut details = Details::default()
        .with("name", &status.name)
        .with("state", cluster.state_text())
        .with_some("version", application.map(|known| known.version).filter(|version| *version > 0))
        .with_some("Flink", status.flink_version.as_ref())
        .with_some("queue", cluster.queue.as_ref())
        .with("JobManagers", cluster.jobmanagers)
        .with("TaskManagers", cluster.taskmanagers)
        .with_some("spares ready", cluster.spares_ready)
        .with_some("web UI", web_ui)
        .with_some("  from outside", from_outside)
        .with_some("newest state", status.restore.as_ref().map(|point| &point.path))
        .with_some("next start", application.and_then(|known| known.restart_at).map(time));
    for (field, title) in SETTINGS {
        details = details.with_some(title, cluster.settings.get(field));
    }

    let notes = application.into_iter().flat_map(|known| known.error.iter().chain(&known.warning));
    for line in notes.flat_map(|text| text.lines()) {
        details = details.with("last change", line);
    }
    for line in application.and_then(|known| known.problem.as_deref()).unwrap_or_default().lines() {
        details = details.with("problem", line);
    }

    let commit = |failed: &FlinkFailedCommit| format!("{} {}", time(failed.at), failed.sink);
    details = details
        .with_some("lost commit", application.and_then(|known| known.lost_commit.as_ref()).map(commit))
        .with_some(
            "unconfirmed commit",
            application.and_then(|known| known.unconfirmed_commit.as_ref()).map(commit),
        )
        .with_some("error", status.error.as_ref());

    for job in &status.jobs {
        let exception = job.last_error.as_ref().zip(job.last_error_at);
        let first = job.first_error.as_ref().filter(|_| job.first_error != job.last_error);
        details = details
            .with("job", format!("{} ({})", job.name, job.state))
            .with_some("  parallelism", job.parallelism)
            .with_some("  last checkpoint", job.checkpoint_at.map(time))
            .with("  restarts", job.restarts)
            .with_some("  first exception", first)
            .with_some("  last exception", exception.map(|(text, at)| format!("{} {text}", time(at))));
    }
    details.render()
}

fn stable_address(name: &str, context: &Context) -> Option<String> {
    Some(format!("{}/flink/{name}/", normalized_address(context.servers.first()?).ok()?))
}

fn time(unix_ms: u64) -> String {
    Timestamp { unix_ms }.to_string()
}

fn versions(history: &[FlinkVersion], current: u32, has_state: bool) -> String {
    let mut table = Table::new(&["VERSION", "TIME", "OUTCOME", "CHANGE", "STARTED FROM", "ROLLBACK FROM"]);
    let mut errors = String::new();
    for version in history {
        let number =
            format!("{}{}", version.number, if version.number == current { " (current)" } else { "" });
        let from = version.from.clone().unwrap_or_default();
        let usual = match version.outcome.as_str() {
            "stable" if version.number != current && has_state => "the newest state",
            "stable" if version.number != current => "no state",
            _ => "",
        };
        let rollback = version.rollback_from.as_deref().unwrap_or(usual).to_owned();
        table.row([
            number,
            time(version.at),
            version.outcome.clone(),
            version.change.clone(),
            from,
            rollback,
        ]);
        errors.extend(
            version.error.iter().map(|error| format!("\nversion {}: {}\n", version.number, printable(error))),
        );
    }
    table.render() + &errors
}

fn savepoints(all: &[FlinkSavepoint]) -> String {
    let mut table = Table::new(&["SAVEPOINT", "TIME", "VERSION", "PATH"]);
    for savepoint in all {
        let failure = savepoint.error.as_ref().map(|error| format!("failed: {error}"));
        let outcome = savepoint.path.clone().or(failure).unwrap_or_else(|| "under way".to_owned());
        table.row([savepoint.kind.clone(), time(savepoint.at), savepoint.version.to_string(), outcome]);
    }
    if all.is_empty() { String::new() } else { format!("\n{}", table.render()) }
}

fn scaling(scaling: &FlinkScaling) -> String {
    let mut lines = vec![String::new(), format!("Autoscaler: {}", scaling.status)];
    for decision in &scaling.decisions {
        let kind = if decision.applied { "rescaled" } else { "advice" };
        lines.push(format!("{} {kind}: {}", time(decision.at), decision.reason));
        for vertex in &decision.vertices {
            lines.push(format!("  {} from {} to {}: {}", vertex.name, vertex.from, vertex.to, vertex.reason));
        }
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}
