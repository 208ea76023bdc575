//! `slotkeeper status`: a cluster summary, also used as the container health check.
//!
//! - It exits with 0 only if the cluster has a leader and the answering server is ready, and with 3
//!   otherwise.
//! - Without a leader it shows that server's applied state and says so.
//! - It takes at most four seconds by default.

use std::time::Duration;

use serde::Serialize;
use slotkeeper_api::cluster::{Cluster, Member, MemberRole, MemberState, Readiness};
use slotkeeper_api::monitoring::overview::{Alarm, Overview};
use slotkeeper_client::{Client, ClientError};
use tokio::time::Instant;

use crate::cluster::members::list::members_table;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{Details, Table};
use crate::output::watch::{self, WatchOption};

/// The limit of all requests together, so that a health check ends before its caller's timeout.
const TIME_LIMIT: Duration = Duration::from_secs(3);
/// Longer than a server waits for a leader to appear, and short enough for the next server when one is
/// frozen.
const TRY_LIMIT: Duration = Duration::from_millis(1_300);

/// Show a summary of the cluster; exit with 0 only if it has a leader and the answering server is ready
#[derive(Debug, clap::Args)]
pub(crate) struct Status {
    /// Check only that the first server is ready
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    watch: WatchOption,
}

#[derive(Serialize)]
struct Shown {
    /// `None` if the server did not answer the readiness request.
    ready: Option<Readiness>,
    cluster: Cluster,
    /// `None` if the server has not heard from a leader since it started.
    overview: Option<Overview>,
}

pub(crate) async fn run(status: &Status, context: &Context) -> Result<(), Failure> {
    if status.local {
        return watch::show(context, status.watch, local).await;
    }
    watch::show(context, status.watch, cluster).await
}

async fn local(context: Context) -> Result<(), Failure> {
    let first = context.servers.first().cloned().into_iter().collect();
    let client = context.client_of(first)?;
    let ready = within(&client, TIME_LIMIT.min(context.deadline)).readiness().await?;
    context.printer.data(&ready, |ready| readiness(ready).render());
    ready_or_failure(&ready)
}

async fn cluster(context: Context) -> Result<(), Failure> {
    let shown = match look(&context.client, TIME_LIMIT.min(context.deadline)).await {
        Ok(shown) => shown,
        Err(error) => return stale(&context, error).await,
    };
    show(&context, &shown);
    if shown.cluster.leader_id.is_none() {
        return Err(Failure::new(Exit::Unavailable, "the cluster has no leader"));
    }
    shown.ready.as_ref().map_or(Ok(()), ready_or_failure)
}

fn within(client: &Client, limit: Duration) -> Client {
    client.with_limits(limit, TRY_LIMIT)
}

/// A client with the short time limits of `status`.
pub(crate) fn client_for_a_look(context: &Context) -> Client {
    within(&context.client, TIME_LIMIT.min(context.deadline))
}

/// Fetches everything that is shown. The requests share `limit`.
async fn look(client: &Client, limit: Duration) -> Result<Shown, ClientError> {
    let until = Instant::now() + limit;
    let rest = || within(client, until.saturating_duration_since(Instant::now()));
    let cluster = rest().cluster().await?;
    let client = rest();
    let (overview, ready) = tokio::try_join!(client.overview(), client.readiness())?;
    Ok(Shown { ready: Some(ready), cluster, overview: Some(overview) })
}

/// One server's own view. If it has heard no leader since it started, it knows only the members.
async fn look_without_leader(client: Client) -> Result<Shown, ClientError> {
    let (cluster, ready, overview) = tokio::join!(client.cluster(), client.readiness(), client.overview());
    Ok(Shown { ready: ready.ok(), cluster: cluster?, overview: overview.ok() })
}

/// Shows a server's applied state because no leader answered, and still fails with `error`.
async fn stale(context: &Context, error: ClientError) -> Result<(), Failure> {
    if let Some(shown) = context.stale(look_without_leader, |shown| &shown.cluster).await {
        context
            .printer
            .talk("status: there is no leader to ask; this is what one server knows, perhaps from long ago");
        show(context, &shown);
        lost_majority(&shown.cluster).iter().flatten().for_each(|line| context.printer.talk(line));
    }
    Err(error.into())
}

/// The voters that answer, and all voters.
pub(super) fn count_voters(cluster: &Cluster) -> (usize, usize) {
    let voters = || cluster.members.iter().filter(|member| member.role == MemberRole::Voter);
    (voters().filter(|member| member.state != MemberState::Unreachable).count(), voters().count())
}

/// What to do and what still runs, if no majority answers.
pub(super) fn lost_majority(cluster: &Cluster) -> Option<[String; 2]> {
    let (up, total) = count_voters(cluster);
    (total > 0 && up * 2 <= total).then(|| {
        [
            format!(
                "MAJORITY LOST: {up} of {total} servers up. Start the others; nothing is granted until then."
            ),
            "Work runs until its lease and its `keep_for` have passed, and is then frozen.".to_owned(),
        ]
    })
}

fn show(context: &Context, shown: &Shown) {
    context.printer.data(shown, |shown| {
        let members = format!(
            "{}\n{}",
            head(&shown.cluster, shown.ready.as_ref()).render(),
            members_table(&shown.cluster).render()
        );
        let state = match &shown.overview {
            Some(overview) => format!("{members}\n{}{}", counts(overview).render(), alarms(overview)),
            None => members,
        };
        state + &upgrade_notice(&shown.cluster)
    });
}

fn ready_or_failure(ready: &Readiness) -> Result<(), Failure> {
    if ready.ready {
        return Ok(());
    }
    let mut failure = Failure::new(Exit::Unavailable, format!("node {} is not ready", ready.node_id));
    failure.causes.clone_from(&ready.reasons);
    Err(failure)
}

fn readiness(ready: &Readiness) -> Details {
    Details::default()
        .with("node", ready.node_id)
        .with("ready", if ready.ready { "yes" } else { "no" })
        .with_some("reasons", (!ready.reasons.is_empty()).then(|| ready.reasons.join(", ")))
        .with("leader", ready.leader_id.map_or("none".to_owned(), |leader| leader.to_string()))
        .with("revision", ready.revision)
}

fn head(cluster: &Cluster, ready: Option<&Readiness>) -> Details {
    let leader = cluster.leader_id.map(|leader| {
        let member = cluster.members.iter().find(|member| member.node_id == leader);
        member.map_or(leader.to_string(), |member| format!("{leader} at {}", member.api_addr))
    });
    Details::default()
        .with_some("cluster", cluster.cluster_id)
        .with("leader", leader.unwrap_or_else(|| "none".to_owned()))
        .with("term", cluster.term)
        .with_some("revision", ready.map(|ready| ready.revision))
        .with_some("failover", cluster.last_failover.map(|last| format!("{last}, at {}", last.at)))
}

/// A notice while some member supports more than the cluster's feature level.
fn upgrade_notice(cluster: &Cluster) -> String {
    let level = cluster.feature_level;
    if let Some(next) = cluster.finalizable_level() {
        return format!(
            "\nThe cluster is at feature level {level}, and every member supports {next}: run `slotkeeper finalize-upgrade`.\n"
        );
    }
    let notice = |members| format!("\nThe cluster stays at feature level {level}: {members}.\n");
    members_behind(cluster).map(notice).unwrap_or_default()
}

/// The members that keep the cluster below a level that another member supports.
pub(crate) fn members_behind(cluster: &Cluster) -> Option<String> {
    let newest = cluster.members.iter().filter_map(|member| member.feature_level_max).max();
    if newest <= Some(cluster.feature_level) {
        return None;
    }

    let behind = cluster.members.iter().filter(|member| member.feature_level_max < newest);
    let cause = |member: &Member| match &member.release {
        Some(release) => format!("member {} runs {release}", member.node_id),
        None => format!("member {} does not answer", member.node_id),
    };
    let causes: Vec<String> = behind.map(cause).collect();
    (!causes.is_empty()).then(|| causes.join(", "))
}

/// Names an alarm once, also if several servers raise it.
fn alarms(overview: &Overview) -> String {
    let mut groups: Vec<(&Alarm, Vec<&str>)> = Vec::new();
    for alarm in &overview.alarms {
        let (node, detail) = node_and_detail(alarm);
        match groups
            .iter_mut()
            .find(|(first, _)| first.code == alarm.code && node_and_detail(first).1 == detail)
        {
            Some((_, others)) => others.extend(node),
            None => groups.push((alarm, Vec::new())),
        }
    }

    let lines = groups.iter().map(|(alarm, others)| {
        let also =
            if others.is_empty() { String::new() } else { format!(" (also on node {})", others.join(", ")) };
        format!("\nALARM {}: {}{also}\n", alarm.code, alarm.detail)
    });
    lines.collect()
}

/// The leader begins the alarm of another server with `node ID: `.
fn node_and_detail(alarm: &Alarm) -> (Option<&str>, &str) {
    match alarm.detail.strip_prefix("node ").and_then(|rest| rest.split_once(": ")) {
        Some((node, detail)) if node.parse::<u64>().is_ok() => (Some(node), detail),
        _ => (None, &alarm.detail),
    }
}

fn counts(overview: &Overview) -> Table {
    let task_managers = &overview.task_managers;
    let mut columns = vec![
        ("TASK MANAGERS", task_managers.total),
        ("ACTIVE", task_managers.active),
        ("LOST", task_managers.lost),
        ("SLOTS", overview.slots_total),
        ("FREE", overview.slots_free),
        ("ALLOCATED", overview.slots_allocated),
        ("JOBS", overview.jobs_active),
        ("PENDING", overview.pending_slots),
    ];
    if overview.jobs_waiting > 0 {
        columns.push(("WAITING JOBS", overview.jobs_waiting));
    }
    if overview.slots_unavailable > 0 {
        columns.push(("UNAVAILABLE", overview.slots_unavailable));
    }

    let (headers, values): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    let mut table = Table::new(&headers);
    table.row(values);
    table
}
