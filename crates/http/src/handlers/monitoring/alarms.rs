//! The alarms of the other members, and those for unfit and slow servers, tokens that expire soon, unhealthy
//! TaskManagers, and what a restore has paused.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_raft::Fitness;
use slotkeeper_state::token::{Access, Token};
use slotkeeper_state::{QueueName, State};

use crate::access::names::{UnknownJobs, quoted_after};
use crate::access::{Actor, shares};
use crate::handlers::workload::services;
use crate::{App, AuthMode};

const EXCHANGE_EVERY: Duration = Duration::from_secs(1);
const DAY_MS: u64 = 86_400_000;

/// Keeps the leader's copy of the other members' alarms up to date, so that no request waits for a member.
pub(crate) async fn exchange(app: App) {
    loop {
        let own = if app.leads() { Vec::new() } else { super::overview::alarms(&app) };
        let own: Vec<_> = own.into_iter().map(|alarm| (alarm.code, alarm.detail)).collect();
        let mut all = Vec::new();
        for (node_id, alarms) in app.services.cluster.exchange_alarms(own).await {
            for (code, detail) in alarms {
                let detail = match detail.strip_prefix(&format!("node {node_id} ")) {
                    Some(rest) => format!("node {node_id}: this server {rest}"),
                    None => format!("node {node_id}: {detail}"),
                };
                all.push(Alarm { code, detail });
            }
        }
        app.alarms_of_members.send_replace(all);
        tokio::time::sleep(EXCHANGE_EVERY).await;
    }
}

/// The alarms whose details have only numbers, servers and queues. Any other detail can quote a pool's
/// worker, an object of the store or the output of a program, and so can name anything.
const DETAILS_FOR_ALL: [&str; 21] = [
    "certificate_expires",
    "disk_full",
    "history_dropped",
    "history_lost",
    super::overview::KEY_ALARM,
    "leader_unreachable",
    "limit_near",
    "mass_loss",
    "member_unreachable",
    "no_authentication",
    "no_tls",
    "notifications_dropped",
    "pools_paused",
    "slow_disk",
    "slow_link",
    "slow_processor",
    "store_damaged",
    "store_not_shared",
    "store_uploads_queued",
    "token_expires",
    "work_on_hold",
];

/// The `alarms` as a tenant or a worker gets them.
pub(crate) fn without_other_queues(
    app: &App,
    state: &State,
    actor: &Actor,
    alarms: Vec<Alarm>,
) -> Vec<Alarm> {
    let mut shown = Vec::new();
    for mut alarm in alarms {
        match alarm.code.as_str() {
            crate::handlers::workload::schedules::ALARM
            | services::CRASH_LOOP_ALARM
            | services::UPDATE_ALARM => continue,
            shares::ALARM => {
                let queues = quoted_after::<QueueName>(&alarm.detail, "queue `");
                if !queues.iter().all(|queue| actor.knows_queue(state, queue)) {
                    continue;
                }
            }
            code if DETAILS_FOR_ALL.contains(&code) => {
                actor.hide_names(state, &mut alarm.detail, UnknownJobs::Hide)
            }
            _ => "an operator sees the details in `slotkeeper status`".clone_into(&mut alarm.detail),
        }
        shown.push(alarm);
    }

    shown.dedup();
    if actor.is_tenant() {
        shown.extend(crate::handlers::workload::schedules::alarm(state, actor));
        shown.extend(services::alarms(app, state, actor));
    }
    shown
}

/// The alarms that follow from the replicated state. Only the leader raises them.
///
/// - Alarm `pools_paused`: Pools start and stop no workers [after a
///   restore](../operating/backups.md#after-a-restore).
pub(crate) fn of_state(app: &App) -> Vec<Alarm> {
    if !app.leads() {
        return Vec::new();
    }
    let paused = || Alarm {
        code: "pools_paused".to_owned(),
        detail: crate::handlers::capacity::pools::PAUSED.to_owned(),
    };
    let are_paused = app.state().pools().are_paused();
    let of_schedules = crate::handlers::workload::schedules::alarm(&app.state(), &Actor::default());
    let of_services = services::alarms(app, &app.state(), &Actor::default());
    are_paused
        .then(paused)
        .into_iter()
        .chain(restore_alarm(app))
        .chain(crate::handlers::capacity::pools::alarms(app))
        .chain(token_alarm(app))
        .chain(health_alarms(app))
        .chain(super::limits::alarms(app))
        .chain(crate::notifications::alarms(app))
        .chain(of_schedules)
        .chain(of_services)
        .collect()
}

/// - Alarm `work_on_hold`: Batches and schedules are on hold [after a
///   restore](../operating/backups.md#after-a-restore).
fn restore_alarm(app: &App) -> Option<Alarm> {
    let (batches, schedules) = app.state().waiting_since_restore();
    if batches + schedules == 0 {
        return None;
    }

    let detail = format!(
        "work from a backup is on hold, because it may have run since (batches: {batches}, schedules: {schedules}); \
         cancel the batches that must not run again, and run `slotkeeper resume-restored`"
    );
    Some(Alarm { code: "work_on_hold".to_owned(), detail })
}

/// The leader names each unfit server. A follower reports what keeps itself from serving.
///
/// - Alarm `server_unfit`: A server [is unhealthy](../operating/troubleshooting.md#a-server-is-unhealthy).
/// - Alarm `leader_unreachable`: A follower [cannot forward
///   requests](../operating/troubleshooting.md#a-server-is-unhealthy) to the leader.
pub(crate) fn of_fitness(app: &App) -> Vec<Alarm> {
    let Some(fitness) = app.fitness() else { return Vec::new() };
    let alarm = |code: &str, detail: String| Alarm { code: code.to_owned(), detail };
    if app.leads() {
        return fitness.faults().into_iter().map(|fault| alarm("server_unfit", fault)).collect();
    }

    let mut alarms = Vec::new();
    if fitness.is_disk_full() {
        let detail = "this server's disk is full, so it cannot lead and would not start again; free some bytes or inodes, see `df -h` and `df -i`";
        alarms.push(alarm("disk_full", detail.to_owned()));
    }
    if let Some(problem) = super::health::forwarding_problem(app) {
        let may_be_overload =
            fitness.is_overloaded() || app.leader_id().is_some_and(|leader| fitness.seems_overloaded(leader));
        let remedy = if may_be_overload {
            "one of the two is probably overloaded; give the servers more processor time"
        } else {
            "check the firewall, or run `slotkeeper transfer-leadership`"
        };
        alarms.push(alarm("leader_unreachable", format!("{problem}; {remedy}")));
    }
    alarms
}

/// Each server raises these for its own disk, processor and links.
///
/// - Alarm `slow_disk`: A server's disk [syncs slowly](../operating/troubleshooting.md#a-server-is-slow).
/// - Alarm `slow_processor`: A server [waits for a
///   processor](../operating/troubleshooting.md#a-server-is-slow).
/// - Alarm `slow_link`: The link between two servers [is
///   slow](../operating/troubleshooting.md#a-server-is-slow).
pub(crate) fn of_slowness(app: &App) -> Vec<Alarm> {
    let Some(report) = app.fitness().map(Fitness::slowness_report) else { return Vec::new() };
    let node_id = app.node_id();
    let mut alarms = Vec::new();

    if report.is_disk_slow() {
        let detail = format!(
            "the disk of node {node_id} takes {} ms or more for a sync, which can delay writes and elections; \
             check what else uses that disk, or move the server to a faster one",
            report.sync_time.as_millis()
        );
        alarms.push(Alarm { code: "slow_disk".to_owned(), detail });
    }

    if report.is_processor_slow() {
        let detail = format!(
            "node {node_id} has recently waited for a processor {:.0} % of the time: it is overloaded, limited by \
             a CPU quota, or was paused",
            report.processor_wait_share * 100.0
        );
        alarms.push(Alarm { code: "slow_processor".to_owned(), detail });
    }

    for (peer, round_trip) in report.slow_links() {
        let detail = format!(
            "a round trip from node {node_id} to node {peer} takes {} ms or more, which can delay writes and \
             elections; check the network between them",
            round_trip.as_millis()
        );
        alarms.push(Alarm { code: "slow_link".to_owned(), detail });
    }
    alarms
}

/// Each server raises it for itself, because each has its own ports and `--auth`.
///
/// - Alarm `any_command_without_authentication`: Any client can run commands on a worker. [Secure the
///   cluster](../operating/security.md#securing-a-running-cluster).
pub(crate) fn of_open_commands(app: &App) -> Option<Alarm> {
    let state = app.security.is_open_to_network().then(|| app.state())?;
    let (id, _) = state.task_managers().iter().find(|(_, known)| {
        let mut rules = known.launcher_rules.iter().flat_map(|rules| rules.values());
        !known.is_lost() && rules.any(|rule| rule.any_command)
    })?;
    let detail = format!(
        "any client that reaches this server can run any command on `{id}`, and read and change what its work can, \
         because this server needs no token and that agent has a launcher with `any_command`; secure the cluster \
         (docs/start/first-cluster.md), or listen on loopback only"
    );
    Some(Alarm { code: "any_command_without_authentication".to_owned(), detail })
}

/// - Alarm `task_manager_unhealthy`: A worker is unhealthy, and [gets no
///   slots](../operating/troubleshooting.md#a-worker-gets-no-slots).
fn health_alarms(app: &App) -> Vec<Alarm> {
    const NAMED_MAX: usize = 20;
    let state = app.state();
    let living = (state.doubtful_machines())
        .filter(|(id, _)| state.task_managers().get(id).is_some_and(|known| !known.is_lost()));
    let mut details = living.filter_map(|(id, health)| {
        Some(format!("`{id}`: {}", slotkeeper_api::render::machine_problem(id, health)?))
    });
    let mut named: Vec<_> = details.by_ref().take(NAMED_MAX).collect();
    let more = details.count();
    named.extend((more > 0).then(|| format!("{more} more; see `slotkeeper workers list`")));
    named.into_iter().map(|detail| Alarm { code: "task_manager_unhealthy".to_owned(), detail }).collect()
}

/// Only admins may list tokens, so this alarm names none.
///
/// - Alarm `token_expires`: [Tokens](../operating/security.md#tokens) expire soon, and have no successor.
fn token_alarm(app: &App) -> Option<Alarm> {
    let tokens = (app.security.auth != AuthMode::Off).then(|| app.state().tokens().all().clone())?;
    let now = app.services.clock.wall_ms();
    let mut ending = BTreeMap::<_, Vec<&Token>>::new();
    for token in tokens.values().filter(|token| ends_soon(token, now) && !app.state().is_renewed(token)) {
        ending.entry(holder(token)).or_default().push(token);
    }
    ending.first_key_value()?;
    let lasting = tokens
        .values()
        .filter(|token| token.expires_at.is_none_or(|end| now < end.0) && !ends_soon(token, now));
    for successor in lasting {
        if let Some(same_holder) = ending.get_mut(holder(successor)) {
            same_holder.retain(|token| token.access != successor.access);
        }
    }
    let ends: BTreeSet<_> =
        ending.values().flatten().filter_map(|token| Some((token.expires_at?, token.hash.id()))).collect();
    let first = slotkeeper_api::render::wall_timestamp(ends.first()?.0);
    let detail = format!(
        "tokens that expire soon and have no successor: {}, the first at {first}; see `slotkeeper tokens list`",
        ends.len()
    );
    Some(Alarm { code: "token_expires".to_owned(), detail })
}

fn holder(token: &Token) -> &str {
    match &token.access {
        Access::Worker(id) => id.as_str(),
        _ => token.name.as_str(),
    }
}

/// In the last seven days, or the second half of a shorter life. A client's token for a day is meant to end.
fn ends_soon(token: &Token, now: u64) -> bool {
    let Some(end) = token.expires_at.map(|end| end.0).filter(|end| now < *end) else { return false };
    let life = end.saturating_sub(token.created_at.0);
    (life > DAY_MS || matches!(token.access, Access::Worker(_))) && end - now <= (life / 2).min(7 * DAY_MS)
}
