//! `slotkeeper flink up`: declares a cluster's JobManagers, and waits for a leader and an application's job.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotkeeper_agent::flink::{self, AGENT_LABEL, VERSION_LABEL};
use slotkeeper_api::ProblemCode;
use slotkeeper_api::flink::{FlinkState, TLS_VARIABLE};
use slotkeeper_api::framework::allocations::{AllocationDetails, EndedAllocation};
use slotkeeper_api::framework::constraints::{Constraint, LabelOperator};
use slotkeeper_api::framework::requirements::{Declaration, Migrate, RequirementSpec};
use slotkeeper_api::ids::{AllocationId, RequirementName};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::jobs::PutJob;
use slotkeeper_api::workload::launch::{Launch, OnDisconnect};
use slotkeeper_base::shell::quoted;
use slotkeeper_client::{Client, ClientError};

use super::cluster::{self, Cluster, ClusterName};
use super::options::Up;
use super::resume::{self, Start};
use super::site::Site;
use super::tls;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::Details;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(up: &Up, context: &Context) -> Result<(), Failure> {
    // The command makes several writes, which cannot share one key.
    if context.idempotency_key.is_some() {
        return Err(Failure::usage("`flink up` takes no `--idempotency-key`; it is safe to run it again"));
    }
    warn_of_options(up, context);
    let earlier = resume::read_earlier(up, context).await?;
    let site = Site::choose(up, &context.client).await?;
    let declare_with = async |start| declare(up, context, &site, start).await;
    match earlier {
        Some(earlier) => {
            resume::take_over(up, context, earlier, site.version.as_deref().unwrap_or_default(), declare_with)
                .await?
        }
        None => declare_with(Start::default()).await?,
    }
    let mut cluster = wait_for_start(up, &site, context).await?;
    if !up.is_application() || !context.printer.is_for_people() {
        tls::equip_client(&mut cluster, &up.name, context).await;
    }
    context.printer.data(&cluster, summary);
    application_failure(&cluster).map_or(Ok(()), Err)
}

pub(super) fn warn_of_options(up: &Up, context: &Context) {
    let keys = up.options.iter().filter_map(|option| Some(option.split_once('=')?.0));
    let keys = keys.filter(|key| !(up.image.is_some() && key.ends_with(".ENABLE_BUILT_IN_PLUGINS")));
    for warning in super::unsupported::warnings(keys) {
        context.printer.talk(&format!("warning: {warning}"));
    }
}

fn application_failure(cluster: &Cluster) -> Option<Failure> {
    let has_job = |state| {
        cluster.is_application()
            && cluster.status.result.is_none()
            && cluster.status.jobs.iter().any(|job| job.state == state)
    };
    let (what, hint) = if cluster.status.result.as_deref() == Some("FAILED") || has_job("failed") {
        let hint = match cluster.status.restore {
            Some(_) => "the next `flink up` resumes from the kept state, and with `--fresh` it starts empty",
            None => "the JobManager's log is in its agent's work directory",
        };
        ("has failed", hint)
    } else if has_job("restarting") {
        ("is restarting", "it keeps trying; `slotkeeper flink down --keep-jobs` stops it and keeps its state")
    } else {
        return None;
    };
    let failure = Failure::new(Exit::Refused, format!("the application `{}` {what}", cluster.status.name));
    Some(Failure { causes: cluster.errors(), ..failure.with_hint(hint) })
}

async fn declare(up: &Up, context: &Context, site: &Site, start: Start) -> Result<(), Failure> {
    let (client, job_id) = (&context.client, up.name.jobmanagers_job());
    // Preemption must take a cluster's TaskManagers before its JobManagers.
    let job = PutJob { queue: Some(site.queue.clone()), priority: up.priority + 1, ..PutJob::default() };
    let job = client.put_job(&job_id, &job).await?;
    let declaration = Declaration::new(job.requirements_version.next(), vec![jobmanagers(up, site, start)]);
    let started = start_jobmanagers(up, context, site, declaration).await;
    if started.is_err() {
        // Best effort: an empty job would make the next `flink up` refuse.
        let _ = abandon(client, &up.name).await;
    }
    started
}

/// The job exists already, and so makes the key private.
async fn start_jobmanagers(
    up: &Up,
    context: &Context,
    site: &Site,
    declaration: Declaration,
) -> Result<(), Failure> {
    let (client, job_id) = (&context.client, up.name.jobmanagers_job());
    if site.tls.is_some() {
        // An earlier cluster's inbox may belong to another queue.
        client.delete_election(&up.name.inbox()).await?;
        tls::replace_key(client, &up.name, Some(site.queue.clone())).await?;
    }

    client.declare(&job_id, &declaration).await?;
    Ok(())
}

/// Removes a cluster that has not started. Its inbox would keep the name from other users.
async fn abandon(client: &Client, name: &ClusterName) -> Result<(), ClientError> {
    cluster::end_jobs(client, name).await?;
    cluster::unless(ProblemCode::Forbidden, client.delete_election(&name.inbox()).await).map(drop)
}

pub(super) fn jobmanagers(up: &Up, site: &Site, start: Start) -> RequirementSpec {
    // A new id gives the cluster a new folder, so that it does not meet the files of an earlier one.
    let id = start.kept_id.unwrap_or_else(|| format!("{}-{:08x}", up.name, rand::random::<u32>()));
    let args = up.launch_arguments(site, &id, start.restore.as_ref());
    let mut spec =
        RequirementSpec::new(RequirementName::new("jobmanagers").expect("the name is valid"), up.jobmanagers);
    spec.profile = Some(flink::profile(up.jobmanager_cpu, up.jobmanager_memory));
    // The cluster works without its standby.
    spec.min = 1;
    spec.constraints.extend(site.version.clone().map(|version| Constraint::Label {
        label: flink::name(VERSION_LABEL),
        op: LabelOperator::Equal,
        values: vec![version],
    }));
    spec.constraints.push(Constraint::SpreadBy { spread_by: flink::name(AGENT_LABEL), max_per: 1 });
    spec.constraints.extend_from_slice(&up.jobmanager_constraints);
    spec.image.clone_from(&up.image);
    let mut env = BTreeMap::new();
    if site.tls == Some(true) {
        env.insert(TLS_VARIABLE.to_owned(), "1".to_owned());
    }
    spec.launch = Some(Launch { launcher: site.launcher.clone(), args, env });
    // The leader ends a move itself, once the replacements are ready and its jobs have a checkpoint.
    spec.migrate = Some(Migrate::new(2, DurationText { ms: 86_400_000 }));
    // The election fences a JobManager, so its replacement need not wait for its end.
    spec.on_disconnect = Some(OnDisconnect::new(up.keep_for, true));
    spec
}

/// Whether the cluster has ended or has a leader, and an application's job has got past its start.
fn has_started(up: &Up, site: &Site, cluster: &Cluster) -> bool {
    match cluster.status.state {
        // The description says whether clients need the key.
        FlinkState::Running if site.tls.is_some() && !cluster.status.is_described => false,
        FlinkState::Running if up.is_application() && cluster.status.may_report_jobs => {
            // The cluster ends soon after such a job, and only then can it be started again.
            let is_ending = |state| matches!(state, "failed" | "canceled");
            cluster.status.jobs.iter().any(|job| job.state != "starting" && !is_ending(job.state.as_str()))
        }
        state => state != FlinkState::Starting,
    }
}

/// Returns the cluster once it has started, or at once with `--wait 0s`.
async fn wait_for_start(up: &Up, site: &Site, context: &Context) -> Result<Cluster, Failure> {
    let (client, name) = (&context.client, &up.name);
    let deadline = tokio::time::Instant::now() + Duration::from_millis(up.wait.ms);
    let (mut seen, mut reported) = (BTreeSet::new(), String::new());
    loop {
        let failed = failed_process(client, &name.jobmanagers_job(), &mut seen).await?;
        let cluster = Cluster::read(client, &context.servers, name).await?;
        let Some(cluster) =
            cluster.filter(|cluster| cluster.is_declared || cluster.status.state == FlinkState::Ended)
        else {
            return Err(Failure::new(
                Exit::Refused,
                format!("the Flink cluster `{name}` was stopped meanwhile"),
            ));
        };
        if has_started(up, site, &cluster) || up.wait.ms == 0 {
            return Ok(cluster);
        }
        if let Some(ended) = failed {
            abandon(client, name).await?;
            return Err(start_failure("a JobManager", &ended));
        }
        if tokio::time::Instant::now() >= deadline {
            if cluster.status.state == FlinkState::Running {
                context.printer.talk(&format!("no job runs after {}; see `slotkeeper flink list`", up.wait));
                return Ok(cluster);
            }
            let message = format!("the Flink cluster `{name}` has no leader after {}", up.wait);
            let hint =
                format!("it keeps trying; see `slotkeeper flink list`, or stop it with `flink down {name}`");
            return Err(Failure::new(Exit::Unavailable, message).with_hint(hint));
        }
        let progress = match cluster.status.state {
            FlinkState::Running if up.is_application() => "waiting for the application's job".to_owned(),
            _ => progress(client, name).await?,
        };
        if progress != reported {
            context.printer.talk(&progress);
            reported = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn progress(client: &Client, name: &ClusterName) -> Result<String, Failure> {
    let declared = client.requirements(&name.jobmanagers_job()).await?;
    if declared.requirements.iter().all(|requirement| requirement.granted == 0)
        && let Some(ended) = cluster::failed_start(client, &name.jobmanagers_job()).await?
        && tls::needs_newer_agent(&ended)
    {
        return Ok(format!(
            "`{}` is too old for TLS; upgrade it, or use `--tls false`",
            ended.task_manager_id
        ));
    }

    let reasons = declared.requirements.iter().flat_map(|requirement| &requirement.reasons);
    let reasons: Vec<String> =
        reasons.map(|counted| format!("{} on {} agents", counted.reason, counted.task_managers)).collect();
    if reasons.is_empty() {
        return Ok(format!("starting the Flink cluster `{name}`"));
    }
    Ok(format!("waiting for room for a JobManager: {}", reasons.join(", ")))
}

/// Returns a process in `seen` that has failed by itself, and puts the current ones in `seen`.
async fn failed_process(
    client: &Client,
    job: &str,
    seen: &mut BTreeSet<AllocationId>,
) -> Result<Option<EndedAllocation>, Failure> {
    let current = client.all_allocations_of_job(job).await?;
    let earlier = std::mem::replace(seen, current.iter().map(|held| held.allocation_id).collect());
    for id in earlier.difference(seen) {
        if let AllocationDetails::Ended(ended) = client.allocation(&id.to_string()).await?
            && (ended.exit.is_some() || ended.has_failed())
            && !tls::needs_newer_agent(&ended)
        {
            return Ok(Some(ended));
        }
    }
    Ok(None)
}

pub(super) fn start_failure(process: &str, ended: &EndedAllocation) -> Failure {
    let mut failure = Failure::new(Exit::Refused, format!("{process} failed on `{}`", ended.task_manager_id));
    let tail = ended.exit.iter().flat_map(|exit| exit.stderr_tail.lines());
    let lines = ended.reason_detail.as_deref().into_iter().chain(tail).filter(|line| !line.trim().is_empty());
    failure.causes = lines.map(|line| line.replace(char::is_control, " ")).collect();
    failure.with_hint(format!("`slotkeeper logs {}` shows its log", ended.allocation_id))
}

fn summary(cluster: &Cluster) -> String {
    let details = Details::default()
        .with("cluster", &cluster.status.name)
        .with("state", cluster.state_text())
        .with_some("Flink", cluster.status.flink_version.as_ref())
        .with_some("web UI", cluster.web_ui_text())
        .with_some("jobs", cluster.jobs_text());
    let Some(web_ui) = cluster.status.web_ui.as_ref().filter(|_| !cluster.is_application()) else {
        return details.render();
    };
    let address = web_ui.split_once("://").map_or(web_ui.as_str(), |(_, address)| address);
    let options_with = |prefix: &str| -> String {
        let chosen = cluster.client_configuration.iter().filter(|(key, _)| key.starts_with(prefix));
        chosen.map(|(key, value)| format!(" \\\n    -D {key}={}", quoted(value))).collect()
    };
    format!(
        "{}\nSubmit a job:\n  flink run -d -m {}{} JOB.jar\n\n\
         Or let the client follow a failover, after `slotkeeper flink install FLINK_HOME`:\n  \
         flink run -d -t remote{} JOB.jar\n",
        details.render(),
        address.replace(char::is_control, "?"),
        options_with("security."),
        options_with(""),
    )
}
