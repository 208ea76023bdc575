//! Overload benchmark: goodput, refusals, elections, memory and recovery time.
//!
//! Capacity is measured in the same run. Each step gets fresh servers, so none inherits idempotency keys.
//! Requests that the generator could not send are reported separately from refusals.

use std::cell::RefCell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::aftermath::{Aftermath, KEYS_BY_DEFAULT};
use crate::bars::Verdict;
use crate::figures::median;
use crate::overload_step::{Step, verdicts};
use crate::prober::{Refusals, probe};
use crate::processes::load_average;
use crate::processors;
use crate::record::Recording;
use crate::slotkeeper::{CONNECTIONS_MAX, Slotkeeper, figures};

type Failed = Box<dyn Error>;

/// Clients of the load with which the capacity is found.
const CAPACITY_CLIENTS: u32 = 256;
/// A fleet that no step fills, because half of the requests give back.
const FLEET: [&str; 4] = ["--task-managers", "200", "--task-manager-slots", "512"];
/// Minutes of full load take more keys than servers remember by default.
const MANY_KEYS: [&str; 1] = ["idempotency_keys_max=4000000"];
/// How long servers with default settings are overloaded, in times of what their keys last at the capacity.
const OF_DEFAULT_KEYS: f64 = 1.5;
/// Turns of a step, each right after the capacity is measured.
const TURNS: u32 = 5;
/// How long each takes at least: less would be judged by the moment.
const TURN_SECONDS_MIN: u32 = 2;
const CAPACITY_SECONDS_MAX: u32 = 4;
/// The light load that tells whether a cluster is itself, in requests a second.
const CALM_RATE: f64 = 1_000.0;
/// How long it may take to be that again after an overload.
const CALM_WITHIN: Duration = Duration::from_secs(10);
/// How long one request may take.
const TIMEOUT: &str = "15s";

const GOODPUT_OF_CAPACITY_MIN: f64 = 0.8;
const ACCEPTED_P99_MS_MAX: f64 = 500.0;
const REFUSED_P99_MS_MAX: f64 = 50.0;
/// The seconds of what is compared and not judged by itself: the capacity, and each turn beside something.
const SHORT_SECONDS_MAX: u32 = 8;

/// What is offered.
#[derive(Debug, Clone, clap::Args)]
pub struct Overload {
    /// The program `slotkeeper`
    #[arg(long, value_name = "FILE")]
    slotkeeper: PathBuf,
    /// Folder for the data
    #[arg(long, value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Multiples of the capacity, one step each
    #[arg(long, value_delimiter = ',', default_value = "1,2,5,10")]
    factors: Vec<u32>,
    /// Clients of the open loop, each with one request at a time
    #[arg(long, default_value_t = 3_000)]
    pub(crate) clients: u32,
    /// Connections that they share, as behind gateways or in job masters that ask for many
    #[arg(long, default_value_t = 64)]
    pub(crate) connections: u32,
    /// Seconds of each step
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u32,
    /// Connections that ask nothing during one more step
    #[arg(long, default_value_t = 10_000)]
    pub(crate) idle: usize,
    /// Connections that take for ever to ask, in the same step
    #[arg(long, default_value_t = 2_000)]
    pub(crate) slow: usize,
    /// Turns of the same load alone and beside a crowd of connections, and beside a greedy tenant
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) turns: u32,
    /// Judges what was lost and broken, elections and memory, and with some slack what was served of the capacity, and only prints what depends on
    /// the speed of the machine
    #[arg(long)]
    pub(crate) without_speed_bars: bool,
    /// Where to write what was measured, as JSON
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

impl Overload {
    /// Runs all steps and prints them; fails if a bar is not met.
    pub async fn run(&self) -> Result<(), Failed> {
        let recording = Recording::begin("overload", self.record.as_deref(), Some(&self.folder));
        println!("load average {}", load_average());
        processors::part()?;
        println!(
            "{:>6} {:>9} {:>9} {:>8} {:>13} {:>9} {:>12} {:>7} {:>8}",
            "FACTOR",
            "OFFERED/S",
            "GOODPUT/S",
            "OF CAP.",
            "ACCEPT P99 MS",
            "REFUSED",
            "REFUSE P99MS",
            "BROKEN",
            "GAP MS"
        );
        let short = Self { seconds: self.seconds.min(SHORT_SECONDS_MAX), ..self.clone() };
        let mut aftermath = Aftermath::new(!self.without_speed_bars);
        let (mut missed, mut steps, mut capacities) = (Vec::new(), Vec::new(), Vec::new());
        for (number, factor) in self.factors.iter().copied().enumerate() {
            let (mut cluster, term) = self.cluster(&MANY_KEYS).await?;
            let is_last = number + 1 == self.factors.len();
            let calm_ms = if is_last { Some(self.calm_before_ms(&mut cluster).await?) } else { None };
            for factor in [factor].into_iter().chain(is_last.then_some(1)) {
                let step = self.by_turns(&mut cluster, factor, &mut capacities).await?;
                let capacity = step.goodput / step.of_capacity.max(1e-3);
                step.print(&factor.to_string(), capacity);
                let at = format!("{factor} times the capacity");
                missed.extend(self.missed_bars(&step, &at, capacity));
                if self.without_speed_bars && step.serves_too_little(factor) {
                    missed.push(format!("at {at} only {:.2} of it was served", step.of_capacity));
                }
                steps.push((factor, step));
            }
            if let Some(before_ms) = calm_ms {
                let ended = Instant::now();
                while ended.elapsed() < CALM_WITHIN {
                    self.calm_turn_ms(&mut cluster).await?;
                }
                aftermath.note_calm(before_ms, self.calm_p99_ms(&mut cluster).await?);
            }
            aftermath.look_at(&mut cluster, term).await?;
        }
        let (mut cluster, term) = self.cluster(&MANY_KEYS).await?;
        let now = short.capacity(&cluster).await?;
        let crowd = short.beside_a_crowd(&mut cluster, now).await?;
        let now = short.capacity(&cluster).await?;
        let tenant = short.beside_a_greedy_tenant(&mut cluster, now).await?;
        aftermath.look_at(&mut cluster, term).await?;
        drop(cluster);
        let capacity = median(capacities);
        if !self.without_speed_bars {
            missed.extend(self.with_default_settings(capacity, &mut aftermath).await?);
        }
        let memory_peak_bytes = aftermath.memory_peak_bytes;
        let (after, last) = aftermath.end();
        let beside =
            json!({ "crowd_p99_ratios": crowd.p99_ratios, "greedy_tenant_p99_ratios": tenant.p99_ratios });
        missed.extend(crowd.missed.into_iter().chain(tenant.missed).chain(after));
        let results = json!({
            "capacity_per_second": capacity,
            "steps": steps.iter().map(|(factor, step)| step.json(&factor.to_string())).collect::<Vec<_>>(),
            "beside": beside,
            "memory_peak_bytes": memory_peak_bytes,
            "missed": missed,
        });
        let all: Vec<Verdict> = verdicts(&steps).into_iter().chain(last).collect();
        recording.end(&self.samples(), &results, &all)?;
        if missed.is_empty() { Ok(()) } else { Err(missed.join("; ").into()) }
    }

    /// The highest multiple of the capacity in one go, until all keys are taken and beyond, when little can be served. Gives the other bars
    /// that were not met.
    async fn with_default_settings(
        &self,
        capacity: f64,
        aftermath: &mut Aftermath,
    ) -> Result<Vec<String>, Failed> {
        let (mut cluster, term) = self.cluster(&[]).await?;
        let long =
            Self { seconds: (KEYS_BY_DEFAULT as f64 / capacity * OF_DEFAULT_KEYS) as u32, ..self.clone() };
        let factor = self.factors.iter().copied().max().unwrap_or(1);
        println!("with default settings, {factor} times the capacity for {} s:", long.seconds);
        let step = long.step(&mut cluster, capacity * f64::from(factor), self.clients).await?;
        step.print(&factor.to_string(), capacity);
        aftermath.look_at_default(&mut cluster, term).await?;
        Ok(self.missed_bars(&step, "default settings", 0.0))
    }

    fn samples(&self) -> Value {
        json!({
            "seconds_of_a_step": self.seconds,
            "clients": self.clients,
            "connections": self.connections,
            "turns_beside": self.turns,
            "processors_of_the_servers": processors::parted().map(|parted| &parted.servers),
        })
    }

    /// One step, in turns with the capacity: a shared machine does not do in a minute what it does now.
    async fn by_turns(
        &self,
        cluster: &mut Slotkeeper,
        factor: u32,
        capacities: &mut Vec<f64>,
    ) -> Result<Step, Failed> {
        let turn = Self { seconds: (self.seconds / TURNS).max(TURN_SECONDS_MIN), ..self.clone() };
        let brief = Self { seconds: turn.seconds.min(CAPACITY_SECONDS_MAX), ..self.clone() };
        let mut turns = Vec::new();
        for _ in 0..TURNS {
            let capacity = brief.capacity(cluster).await?;
            capacities.push(capacity);
            let step = turn.step(cluster, capacity * f64::from(factor), self.clients).await?;
            let (of_capacity, offered_of_capacity) = (step.goodput / capacity, step.offered / capacity);
            turns.push(Step { of_capacity, offered_of_capacity, ..step });
        }
        Ok(Step::of_turns(turns))
    }

    /// New servers, and their term.
    async fn cluster(&self, settings: &[&str]) -> Result<(Slotkeeper, u64), Failed> {
        let binary = Path::new(&self.slotkeeper).canonicalize()?;
        let folder = tempfile::Builder::new().prefix("overload-").tempdir_in(&self.folder)?;
        let cluster = Slotkeeper::start(binary, folder, settings).await?;
        let term = cluster.term().await?;
        Ok((cluster, term))
    }

    /// Requests that the cluster serves in a second when it is asked for as many as it can do.
    async fn capacity(&self, cluster: &Slotkeeper) -> Result<f64, Failed> {
        let (clients, duration) = (CAPACITY_CLIENTS.to_string(), format!("{}s", self.seconds));
        let connections = CONNECTIONS_MAX.to_string();
        let more = ["--clients", &clients, "--connections", &connections, "--duration", &duration];
        let alone = cluster.bench(&self.arguments(&more)).await?;
        // Half of the requests are allocations.
        Ok(figures(&alone).per_second * 2.0)
    }

    /// The p99 of a light load before an overload. The cluster has served as much as it can by then, as it will have after the overload: one
    /// that has just been started may be slower.
    async fn calm_before_ms(&self, cluster: &mut Slotkeeper) -> Result<f64, Failed> {
        let brief = Self { seconds: self.seconds.min(CAPACITY_SECONDS_MAX), ..self.clone() };
        brief.capacity(cluster).await?;
        self.calm_p99_ms(cluster).await
    }

    /// The p99 of a light load: the median of some turns, because a machine that others share stands still for some tens of milliseconds
    /// now and then.
    async fn calm_p99_ms(&self, cluster: &mut Slotkeeper) -> Result<f64, Failed> {
        let mut turns = Vec::new();
        for _ in 0..TURNS {
            turns.push(self.calm_turn_ms(cluster).await?);
        }
        Ok(median(turns))
    }

    async fn calm_turn_ms(&self, cluster: &mut Slotkeeper) -> Result<f64, Failed> {
        let brief = Self { seconds: TURN_SECONDS_MIN, ..self.clone() };
        Ok(brief.step(cluster, CALM_RATE, CAPACITY_CLIENTS).await?.accepted_p99_ms)
    }

    fn arguments<'a>(&'a self, more: &[&'a str]) -> Vec<&'a str> {
        let mut arguments = vec!["allocate", "--releases", "50", "--timeout", TIMEOUT, "--jobs", "64"];
        arguments.extend(FLEET);
        // The bars on memory are about a table of keys that fills.
        arguments.push("--plain-keys");
        if let Some(parted) = processors::parted() {
            arguments.extend(["--threads", &parted.threads]);
        }
        arguments.extend(more);
        arguments
    }

    pub(crate) async fn step(
        &self,
        cluster: &mut Slotkeeper,
        rate: f64,
        clients: u32,
    ) -> Result<Step, Failed> {
        let rate = format!("{:.0}", rate.clamp(1.0, 1e6));
        let connections = self.connections.min(clients).to_string();
        let (clients, duration) = (clients.to_string(), format!("{}s", self.seconds));
        // Who stays away after a refusal asks for no more than can be served.
        let mut more = vec!["--impatient", "--rate", &rate, "--duration", &duration];
        more.extend(["--clients", &clients, "--connections", &connections]);
        let before = cluster.term().await?;
        let leader = cluster.leader().await?;
        let address = cluster.nodes()[leader].api_addr.clone();
        let arguments = self.arguments(&more);
        let probed = Rc::new(RefCell::new(Refusals::default()));
        let report = tokio::select! {
            report = cluster.bench(&arguments) => report?,
            () = probe(&address, &probed) => return Err("the clients beside the load have stopped".into()),
        };
        let had_election = cluster.term().await? != before;
        Ok(Step { had_election, probed: probed.take(), ..Step::of(&report) })
    }

    pub(crate) fn missed_bars(&self, step: &Step, at: &str, capacity: f64) -> Vec<String> {
        let is_slow = !self.without_speed_bars;
        let bars = [
            (
                is_slow && step.goodput < capacity * GOODPUT_OF_CAPACITY_MIN,
                "goodput is below 80 % of the capacity",
            ),
            (
                is_slow && step.accepted_p99_ms > ACCEPTED_P99_MS_MAX,
                "p99 of what was accepted is above 500 ms",
            ),
            (is_slow && step.probed.p99_ms() > REFUSED_P99_MS_MAX, "p99 of refusals is above 50 ms"),
            (
                step.broken > 0 && (is_slow || !step.had_election),
                "connections broke or outcomes were unknown",
            ),
            (step.goodput == 0.0, "nothing was served"),
            (step.probed.without_retry_after > 0, "a refusal did not say when to come again"),
        ];
        let missed = bars.into_iter().filter(|(is_missed, _)| *is_missed);
        missed.map(|(_, bar)| format!("at {at} {bar}")).collect()
    }
}
