//! Overload benchmark: goodput, refusals, elections, memory and recovery time.
//!
//! Capacity is measured in the same run. Each step gets fresh servers, so none inherits idempotency keys.
//! Requests that the generator could not send are reported separately from refusals.

use std::cell::RefCell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use crate::aftermath::Aftermath;
use crate::figures::median;
use crate::overload_step::Step;
use crate::prober::{Refusals, probe};
use crate::processes::load_average;
use crate::processors;
use crate::slotkeeper::{CONNECTIONS_MAX, Slotkeeper, figures};

type Failed = Box<dyn Error>;

/// Clients of the load with which the capacity is found.
const CAPACITY_CLIENTS: u32 = 256;
/// A fleet that no step fills, because half of the requests are releases.
const FLEET: [&str; 4] = ["--task-managers", "200", "--task-manager-slots", "512"];
/// Minutes of full load take more keys than servers remember by default.
const MANY_KEYS: [&str; 1] = ["idempotency_keys_max=4000000"];
/// Turns of a step, each right after the capacity is measured.
const TURNS: u32 = 5;
/// Shorter turns would mostly measure noise.
const TURN_SECONDS_MIN: u32 = 2;
const CAPACITY_SECONDS_MAX: u32 = 4;
/// Requests a second of the light load that shows whether a cluster has recovered.
const CALM_RATE: f64 = 1_000.0;
/// The time from the end of an overload until the light load is measured.
const CALM_WITHIN: Duration = Duration::from_secs(10);
/// How long one request may take.
const TIMEOUT: &str = "15s";
/// The longest turn of the interference benchmarks.
const SHORT_SECONDS_MAX: u32 = 8;

/// Options of the overload benchmark.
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
    /// Connections that the clients share, as behind a gateway
    #[arg(long, default_value_t = 64)]
    pub(crate) connections: u32,
    /// Seconds of each step
    #[arg(long, default_value_t = 60)]
    pub(crate) seconds: u32,
    /// Idle connections during the interference step
    #[arg(long, default_value_t = 10_000)]
    pub(crate) idle: usize,
    /// Connections that never finish their request during the interference step
    #[arg(long, default_value_t = 2_000)]
    pub(crate) slow: usize,
    /// Turns of the same load alone and beside a crowd of connections, and beside a greedy tenant
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) turns: u32,
}

impl Overload {
    /// Runs all steps and prints them; fails if a check does.
    pub async fn run(&self) -> Result<(), Failed> {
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
        let mut aftermath = Aftermath::default();
        let mut failures = Vec::new();
        for (number, factor) in self.factors.iter().copied().enumerate() {
            let (mut cluster, term) = self.cluster().await?;
            let is_last = number + 1 == self.factors.len();
            let calm_ms = if is_last { Some(self.calm_before_ms(&mut cluster).await?) } else { None };
            for factor in [factor].into_iter().chain(is_last.then_some(1)) {
                let step = self.by_turns(&mut cluster, factor).await?;
                let capacity = step.goodput / step.of_capacity.max(1e-3);
                step.print(&factor.to_string(), capacity);
                let at = format!("{factor} times the capacity");
                failures.extend(step.failures(&at));
                if step.serves_too_little(factor) {
                    failures.push(format!("at {at} only {:.2} of it was served", step.of_capacity));
                }
            }
            if let Some(before_ms) = calm_ms {
                let ended = Instant::now();
                while ended.elapsed() < CALM_WITHIN {
                    self.calm_turn_ms(&mut cluster).await?;
                }
                let after_ms = self.calm_p99_ms(&mut cluster).await?;
                println!("p99 of a light load: {before_ms:.1} ms before, {after_ms:.1} ms ten seconds after");
            }
            aftermath.look_at(&mut cluster, term).await?;
        }
        let (mut cluster, term) = self.cluster().await?;
        let now = short.capacity(&cluster).await?;
        failures.extend(short.beside_a_crowd(&mut cluster, now).await?);
        let now = short.capacity(&cluster).await?;
        failures.extend(short.beside_a_greedy_tenant(&mut cluster, now).await?);
        aftermath.look_at(&mut cluster, term).await?;
        failures.extend(aftermath.failures());
        if failures.is_empty() { Ok(()) } else { Err(failures.join("; ").into()) }
    }

    /// Runs one step in turns. Each measures the capacity anew, because a shared machine's speed drifts.
    async fn by_turns(&self, cluster: &mut Slotkeeper, factor: u32) -> Result<Step, Failed> {
        let turn = Self { seconds: (self.seconds / TURNS).max(TURN_SECONDS_MIN), ..self.clone() };
        let brief = Self { seconds: turn.seconds.min(CAPACITY_SECONDS_MAX), ..self.clone() };
        let mut turns = Vec::new();
        for _ in 0..TURNS {
            let capacity = brief.capacity(cluster).await?;
            let step = turn.step(cluster, capacity * f64::from(factor), self.clients).await?;
            turns.push(Step { of_capacity: step.goodput / capacity, ..step });
        }
        Ok(Step::of_turns(turns))
    }

    /// New servers, and their term.
    async fn cluster(&self) -> Result<(Slotkeeper, u64), Failed> {
        let binary = Path::new(&self.slotkeeper).canonicalize()?;
        let folder = tempfile::Builder::new().prefix("overload-").tempdir_in(&self.folder)?;
        let cluster = Slotkeeper::start(binary, folder, &MANY_KEYS).await?;
        let term = cluster.term().await?;
        Ok((cluster, term))
    }

    /// Requests a second in a closed loop.
    async fn capacity(&self, cluster: &Slotkeeper) -> Result<f64, Failed> {
        let (clients, duration) = (CAPACITY_CLIENTS.to_string(), format!("{}s", self.seconds));
        let connections = CONNECTIONS_MAX.to_string();
        let more = ["--clients", &clients, "--connections", &connections, "--duration", &duration];
        let alone = cluster.bench(&self.arguments(&more)).await?;
        // Half of the requests are allocations.
        Ok(figures(&alone).per_second * 2.0)
    }

    /// The p99 of a light load before an overload. Warms the cluster up first, because a new one is slower.
    async fn calm_before_ms(&self, cluster: &mut Slotkeeper) -> Result<f64, Failed> {
        let brief = Self { seconds: self.seconds.min(CAPACITY_SECONDS_MAX), ..self.clone() };
        brief.capacity(cluster).await?;
        self.calm_p99_ms(cluster).await
    }

    /// The p99 of a light load. It is a median of turns, because a shared machine stalls now and then.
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
        // The memory checks need a key table that grows.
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
        // Clients that obey `Retry-After` would not overload the cluster.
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
}
