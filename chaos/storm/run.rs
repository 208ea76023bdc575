//! Driver of one nemesis run.
//!
//! Faults are drawn without replacement, so every requested kind runs before any repeats. The run lasts until
//! its time is up and each kind has run, followed by a period without faults. Finally it heals everything,
//! reads the whole state and compares the replicas. A run with too little evidence is not a pass.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::clients::{Client, Shared};
use super::fault_kind::FaultKind;
use super::faults::Scene;
use super::leaders::Leaders;
use super::network::Network;
use super::samples::Samples;
use super::service::{Dealt, Service};
use super::{parts, unfit};
use crate::cluster::{Cluster, SETTLE};
use crate::history::Recorder;
use crate::http::Caller;
use crate::linear::check::{SEARCH_TIME_MAX, check};
use crate::linear::file::{self, Coverage, HistoryWriter};
use crate::processes;
use crate::verdict::{self, Verdict};

/// The minimum number of leader changes in a valid run with faults.
const LEADER_CHANGES_MIN: usize = 2;
/// The minimum number of completed operations in a valid run.
const COMPLETED_MIN: usize = 2_000;
const COMPLETED_IN_FAULT_MIN: usize = 300;
/// Snapshots are frequent, so that new and lagging servers receive one.
const SERVER_OPTIONS: [&str; 6] = ["--auth", "off", "--log", "info", "--snapshot-interval", "500"];
/// How long nothing happens after the last fault, and how many terms may begin meanwhile.
const CALM: Duration = Duration::from_secs(10);
const TERMS_IN_CALM_MAX: u64 = 3;

/// What to run.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The server's program.
    pub binary: PathBuf,
    /// How many servers.
    pub servers: usize,
    /// How many extra namespaces there are for servers that join.
    pub spares: usize,
    /// How many clients.
    pub clients: u16,
    pub parts: u16,
    /// How long each client waits after an operation.
    pub pause: Duration,
    /// The minimum duration of the run.
    pub duration: Duration,
    /// The faults to inject, each at least as often as it is listed.
    pub faults: Vec<FaultKind>,
    /// The longest allowed gap between acknowledged writes, after a fault or during one that leaves a
    /// majority.
    pub service_within: Duration,
    /// Asks for reads that may be stale, to see that the check finds them.
    pub stale_reads: bool,
    /// Seed of faults and clients.
    pub seed: u64,
    /// Where history and logs go.
    pub folder: PathBuf,
}

/// The outcome of a storm.
#[derive(Debug, Default)]
pub struct Result {
    pub violations: Vec<String>,
    /// Why the run has too little coverage, or could not finish.
    pub shortfalls: Vec<String>,
    /// The figures, in one line.
    pub summary: String,
}

/// Runs a storm. `Err` is an invalid run. A run that aborts after a violation still reports it as `Ok`.
pub async fn run_storm(plan: Plan) -> std::result::Result<Result, String> {
    let addresses =
        (0..plan.servers + plan.spares).map(|number| format!("{}:7400", Network::local_address(number)));
    let shared = Arc::new(shared(&plan, addresses.collect())?);
    let ended = blow(&plan, &shared).await;
    let violations = std::mem::take(&mut *shared.violations.lock().unwrap_or_else(PoisonError::into_inner));
    match ended {
        Err(why) if !violations.is_empty() => {
            Ok(Result { violations, shortfalls: vec![why], ..Result::default() })
        }
        ended => ended,
    }
}

async fn blow(plan: &Plan, shared: &Arc<Shared>) -> std::result::Result<Result, String> {
    let network = Network::create(plan.servers + plan.spares).await?;
    let mut cluster = Cluster::empty_on(Network::ground(), &plan.binary, &SERVER_OPTIONS);
    cluster.keep_folder();
    let peers = cluster.initial_cluster(plan.servers);
    for _ in 0..plan.servers {
        unfit::add_server(&mut cluster, ["--initial-cluster", &peers])?;
    }
    cluster.wait_until_ready(SETTLE).await;

    let recorder = Arc::new(Recorder::create(&plan.folder.join("fleet.jsonl")).map_err(|e| e.to_string())?);
    let over = Arc::new(AtomicBool::new(false));
    let fleet = parts::prepare(&shared.servers, &shared.setting, &recorder, &over).await?;
    let leaders = Arc::new(Leaders::default());
    let samples = Arc::new(Samples::default());
    let (led, sampled) = (leaders.clone(), samples.clone());
    let (addresses, folder) = (shared.servers.clone(), cluster.folder().to_owned());
    let watch = tokio::spawn(async move { tokio::join!(led.watch(&addresses), sampled.watch(&folder)) });
    let clients: Vec<_> =
        (0..plan.clients).map(|number| tokio::spawn(Client::new(shared, number).run())).collect();

    let random = StdRng::seed_from_u64(plan.seed);
    let mut scene = Scene { cluster, network, random, spares: plan.spares, findings: Vec::new() };
    let dealt = deal(plan, &mut scene, shared).await?;
    let term = leaders.newest_term(&shared.servers).await;
    // Observes a fixed period without faults.
    tokio::time::sleep(CALM).await;
    let terms_in_calm = leaders.newest_term(&shared.servers).await - term;
    let calm_ended_ns = shared.history.now_ns();
    shared.stop.store(true, Ordering::SeqCst);
    for client in clients {
        client.await.map_err(|error| format!("a client ended badly: {error}"))?;
    }
    Client::new(shared, plan.clients).read_all().await?;
    over.store(true, Ordering::SeqCst);
    let fleet_violations = fleet.finish().await;
    watch.abort();

    let mut result = Result::default();
    if fleet_violations > 0 {
        result.violations.push(format!("TaskManagers saw {fleet_violations} violations, see fleet.jsonl"));
    }
    compare_replicas(&scene.cluster, &mut result).await?;
    result.violations.extend(processes::violations(&mut scene.cluster));
    result.violations.extend(samples.violations());
    result.violations.extend(leaders.conflicts());
    if terms_in_calm > TERMS_IN_CALM_MAX {
        result.violations.push(format!("{terms_in_calm} terms began in {CALM:?} without a fault"));
    }
    result.violations.append(&mut shared.violations.lock().expect("the clients have ended"));
    shared.history.finish(shortfalls(plan, &dealt, &leaders)).map_err(|error| error.to_string())?;
    judge(plan, (&dealt, calm_ended_ns), &leaders, &mut result).await?;
    result.summary = format!("{}; {}", result.summary, samples.summary(scene.cluster.folder()));
    Ok(result)
}

fn shared(plan: &Plan, servers: Vec<String>) -> std::result::Result<Shared, String> {
    let setting = parts::setting(plan.parts);
    let in_fault = if plan.faults.is_empty() { 0 } else { COMPLETED_IN_FAULT_MIN };
    let asks_for = Coverage { completed: COMPLETED_MIN, in_fault };
    let history = HistoryWriter::create(&plan.folder.join("history.jsonl"), &setting, asks_for);
    Ok(Shared {
        servers,
        library: None,
        seed: plan.seed,
        history: history.map_err(|error| format!("the history can not be written: {error}"))?,
        pause: plan.pause,
        stale_reads: plan.stale_reads,
        stop: AtomicBool::new(false),
        in_fault: AtomicBool::new(false),
        known: (0..plan.parts).map(|_| Mutex::default()).collect(),
        violations: Mutex::default(),
        setting,
    })
}

/// Injects faults in shuffled order until the time is over and every listed fault has run.
async fn deal(plan: &Plan, scene: &mut Scene, shared: &Shared) -> std::result::Result<Vec<Dealt>, String> {
    let until = Instant::now() + plan.duration;
    let mut dealt: Vec<Dealt> = Vec::new();
    let mut deck = Vec::new();
    while Instant::now() < until || dealt.len() < plan.faults.len() {
        let pause = scene.random.random_range(300..1_500);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        if deck.is_empty() {
            deck = plan.faults.clone();
            deck.shuffle(&mut scene.random);
        }
        let Some(kind) = deck.pop() else { continue };
        if kind == FaultKind::Replace && scene.spares == 0 {
            continue;
        }
        let began_ns = shared.history.now_ns();
        shared.in_fault.store(true, Ordering::SeqCst);
        let evidence = scene.happen(kind).await;
        let findings = scene.findings.drain(..).map(|what| format!("{kind:?}: {what}"));
        shared.violations.lock().unwrap_or_else(PoisonError::into_inner).extend(findings);
        let evidence = evidence.map_err(|why| format!("{kind:?}: {why}"))?;
        shared.in_fault.store(false, Ordering::SeqCst);
        let ended_ns = shared.history.now_ns();
        tracing::info!(at_ms = ended_ns / 1_000_000, "{kind:?}: {evidence}");
        dealt.push(Dealt { kind, began_ns, ended_ns });
        if let Some(found) = trouble_after(kind, &mut scene.cluster).await {
            shared.violations.lock().unwrap_or_else(PoisonError::into_inner).push(found);
            return Err("the cluster is not whole any more".to_owned());
        }
    }
    Ok(dealt)
}

/// Describes a server that has exited or is not ready after a fault.
async fn trouble_after(kind: FaultKind, cluster: &mut Cluster) -> Option<String> {
    let not_ready = cluster.not_ready_within(SETTLE).await;
    for number in cluster.running() {
        if cluster.has_ended(number) {
            let log = cluster.log_tail(number);
            return Some(format!("server {number} ended by itself after {kind:?} was over:\n{log}"));
        }
    }
    let address = not_ready?;
    Some(format!("{address} is not ready {} s after {kind:?}\n{}", SETTLE.as_secs(), cluster.all_logs()))
}

fn has_come(kind: FaultKind, dealt: &[Dealt]) -> bool {
    dealt.iter().any(|fault| fault.kind == kind)
}

async fn compare_replicas(cluster: &Cluster, result: &mut Result) -> std::result::Result<(), String> {
    let servers = cluster.api_addrs();
    let mut verdict = Verdict::default();
    verdict::check_replicas(&mut Caller::new(&servers, 0), &servers, &mut verdict).await?;
    result.violations.append(&mut verdict.violations);
    Ok(())
}

/// The coverage gaps that the history does not show: missing faults and too few leader changes.
fn shortfalls(plan: &Plan, dealt: &[Dealt], leaders: &Leaders) -> Vec<String> {
    let missing = plan.faults.iter().filter(|kind| !has_come(**kind, dealt));
    let mut shortfalls: Vec<String> =
        missing.map(|kind| format!("the fault {kind:?} did not come")).collect();
    if !plan.faults.is_empty() && leaders.changes() < LEADER_CHANGES_MIN {
        shortfalls.push(format!("fewer than {LEADER_CHANGES_MIN} leader changes were seen"));
    }
    shortfalls
}

/// Checks the history, and whether it shows enough.
async fn judge(
    plan: &Plan,
    (dealt, calm_ended_ns): (&[Dealt], u64),
    leaders: &Leaders,
    result: &mut Result,
) -> std::result::Result<(), String> {
    let history = file::load(&plan.folder.join("history.jsonl"))?;
    result.shortfalls.extend(history.shortfalls);
    let service = Service::of(dealt, calm_ended_ns, &history.operations);
    let bar_ms = u64::try_from(plan.service_within.as_millis()).unwrap_or(u64::MAX);
    result.violations.extend(service.longer_than(bar_ms));

    // The search can take minutes, during which an interrupt must still end the run.
    let search =
        tokio::task::spawn_blocking(move || check(&history.setting, history.operations, SEARCH_TIME_MAX));
    let mut report = search.await.map_err(|error| format!("the search failed: {error}"))?;
    result.violations.append(&mut report.violations);
    for (part, account) in &report.undecided {
        let what = format!("the search in part {part} reached its limit, which is no pass: {account}");
        result.shortfalls.push(what);
    }
    result.summary = format!(
        "{}; {} leader changes; {}; faults: {}",
        report.counts,
        leaders.changes(),
        service.summary(),
        times(dealt)
    );
    Ok(())
}

/// How often each kind came.
fn times(dealt: &[Dealt]) -> String {
    let mut times = BTreeMap::<FaultKind, usize>::new();
    for fault in dealt {
        *times.entry(fault.kind).or_default() += 1;
    }
    let faults: Vec<String> = times.iter().map(|(kind, times)| format!("{kind:?} {times}")).collect();
    faults.join(", ")
}
