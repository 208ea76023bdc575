//! Scale benchmark: fills a cluster, and measures the cost per slot and which operations stay as fast.
//!
//! Memory is measured before and after filling a fresh cluster, by default without idempotency keys. The log
//! cache and stored answers are reported separately. A target is evaluated only at its stated size.

use std::cell::Cell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::bars::Verdict;
use crate::figures::{Figures, medians};
use crate::memory::Memory;
use crate::processes::load_average;
use crate::record::Recording;
use crate::slotkeeper::{Slotkeeper, figures};

type Failed = Box<dyn Error>;

/// Long leases, because nobody sends heartbeats for the slots that stay.
const SETTINGS: [&str; 3] = ["heartbeat_interval=1m", "heartbeat_timeout=1h", "idempotency_keys_max=4000000"];
const SNAPSHOT_INDEX: &str = "slotkeeper_raft_snapshot_index";
const APPLIED_INDEX: &str = "slotkeeper_raft_applied_index";
/// Entries that a learner which has caught up may be behind: less than a second of the load.
const LAG_MAX: u64 = 200;
/// Writes of clients that the leader has answered.
const ANSWERED: &str = "slotkeeper_http_express_total";
/// For which the rate is taken before a learner joins.
const BEFORE_SECONDS: u32 = 5;
/// Between two looks at it.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// Slots of each TaskManager.
const TASK_MANAGER_SLOTS: u32 = 16;
/// What the bars ask for.
const SLOTS_WANTED: u32 = 1_000_000;
/// What no state may exceed, however many jobs it has: where it stands among the results, what it is, and its bound.
const BOUNDS: [(&str, &str, f64); 3] = [
    ("/filled/longest_gap_ms", "milliseconds of the longest stall", 200.0),
    ("/restart_seconds", "seconds of a restart", 10.0),
    ("/learner_seconds", "seconds until a learner has caught up", 60.0),
];
/// How long a replica or a learner may take.
const PATIENCE: Duration = Duration::from_secs(300);

/// What is measured.
#[derive(Debug, clap::Args)]
pub struct Scale {
    /// The program `slotkeeper`
    #[arg(long, value_name = "FILE")]
    slotkeeper: PathBuf,
    /// Folder for the data
    #[arg(long, value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Slots to fill
    #[arg(long, default_value_t = SLOTS_WANTED)]
    slots: u32,
    /// Jobs that share them
    #[arg(long, default_value_t = 1)]
    jobs: u32,
    /// Clients of the loads
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Seconds of each load; several snapshots should fit in
    #[arg(long, default_value_t = 30)]
    seconds: u32,
    /// How often all is measured, each time on new clusters; the bars go by the medians
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Fill under idempotency keys: the cluster then remembers the last answer of each concurrent request
    #[arg(long)]
    with_keys: bool,
    /// Where to write what was measured, as JSON
    #[arg(long, value_name = "FILE")]
    record: Option<PathBuf>,
}

/// A load, and what the leader did beside it.
struct Loaded {
    figures: Figures,
    snapshots: usize,
}

impl Scale {
    /// Runs everything and prints it.
    pub async fn run(&self) -> Result<(), Failed> {
        println!(
            "{} slots of {} jobs, {} clients, load average {}",
            self.slots,
            self.jobs,
            self.clients,
            load_average()
        );
        let recording = Recording::begin("scale", self.record.as_deref(), Some(&self.folder));
        let mut rounds = Vec::new();
        for round in 1..=self.rounds {
            println!("round {round} of {}", self.rounds);
            rounds.push(self.round().await?);
        }
        let mut results = medians(&rounds);
        let verdicts = self.verdicts(&results);
        let beyond = beyond_any_bound(&results);
        results["rounds"] = rounds.into();
        let samples = json!({ "seconds_of_a_load": self.seconds, "rounds": self.rounds });
        recording.end(&samples, &results, &verdicts)?;
        if beyond.is_empty() { Ok(()) } else { Err(beyond.join("; ").into()) }
    }

    async fn round(&self) -> Result<Value, Failed> {
        let small = {
            let cluster = self.cluster().await?;
            self.load(&cluster, "at 1,000 slots").await?
        };
        let mut cluster = self.cluster().await?;
        let memory = self.fill(&mut cluster).await?;
        let large = self.load(&cluster, "filled").await?;
        let large_rate = large.figures.per_second / small.figures.per_second;
        println!("rate of the filled cluster against the small one: {large_rate:.2}");
        let restart_seconds = self.restart(&mut cluster).await?;
        let (learner_seconds, learner_rate) = self.learn(&mut cluster).await?;
        let snapshot = last_snapshot(&cluster.log_of(cluster.leader().await?)?);
        if let Some((bytes, took_ms)) = snapshot {
            println!("the leader's last snapshot: {} MiB, written in {took_ms} ms", bytes >> 20);
        }
        Ok(json!({
            "slots": self.slots,
            "jobs": self.jobs,
            "clients": self.clients,
            "small": small.json(),
            "filled": large.json(),
            "large_rate": large_rate,
            "memory": memory,
            "snapshot_bytes": snapshot.map(|(bytes, _)| bytes),
            "snapshot_ms": snapshot.map(|(_, took_ms)| took_ms),
            "restart_seconds": restart_seconds,
            "learner_seconds": learner_seconds,
            "learner_rate": learner_rate,
        }))
    }

    fn verdicts(&self, medians: &Value) -> Vec<Verdict> {
        let number =
            |pointer| medians.pointer(pointer).and_then(Value::as_f64).expect("every round measures it");
        let (is_large, snapshots) = (self.slots >= SLOTS_WANTED, number("/filled/snapshots"));
        let why = format!("at {} slots with {snapshots} snapshots", self.slots);
        let bars = [
            ("snapshot-stall", "/filled/longest_gap_ms", is_large && snapshots > 0.0),
            ("restart", "/restart_seconds", is_large),
            ("learner-time", "/learner_seconds", is_large),
            ("large-rate", "/large_rate", is_large),
        ];
        let verdicts =
            bars.map(|(id, pointer, is_judged)| Verdict::if_so(is_judged, id, number(pointer), &why));
        verdicts.map(|verdict| verdict.over(self.rounds as usize)).into()
    }

    async fn cluster(&self) -> Result<Slotkeeper, Failed> {
        let binary = Path::new(&self.slotkeeper).canonicalize()?;
        let folder = tempfile::Builder::new().prefix("scale-").tempdir_in(&self.folder)?;
        Slotkeeper::start(binary, folder, &SETTINGS).await
    }

    /// Fills the cluster, and says what a slot costs in memory.
    async fn fill(&self, cluster: &mut Slotkeeper) -> Result<Value, Failed> {
        let before = Memory::of(cluster).await?;
        let (fill, fleet) = (self.slots.to_string(), self.slots.div_ceil(TASK_MANAGER_SLOTS).to_string());
        let slots = TASK_MANAGER_SLOTS.to_string();
        let begin = Instant::now();
        let mut args = vec!["heartbeats", "--fill", &fill, "--task-managers", &fleet];
        args.extend(["--task-manager-slots", &slots, "--keep", "--duration", "1s", "--clients", "1"]);
        let jobs = self.jobs.to_string();
        args.extend(["--timeout", "60s", "--fill-jobs", &jobs]);
        if !self.with_keys {
            args.push("--without-keys");
        }
        cluster.bench(&args).await?;
        println!("filled in {:.1} s", begin.elapsed().as_secs_f64());
        let after = Memory::of(cluster).await?;
        Ok(Memory::told(&before, &after, self.slots, self.with_keys))
    }

    fn load_args<'a>(&self, clients: &'a str, duration: &'a str) -> Vec<&'a str> {
        let mut args = vec!["allocate", "--clients", clients, "--duration", duration, "--releases", "50"];
        args.extend([
            "--task-managers",
            "63",
            "--task-manager-slots",
            "16",
            "--jobs",
            "64",
            "--timeout",
            "60s",
        ]);
        args
    }

    async fn load(&self, cluster: &Slotkeeper, name: &str) -> Result<Loaded, Failed> {
        let (clients, duration) = (self.clients.to_string(), format!("{}s", self.seconds));
        let args = self.load_args(&clients, &duration);
        let leader = cluster.leader().await?;
        let before = cluster.metric_at(leader, SNAPSHOT_INDEX).await?;
        let snapshots = Cell::new(0);
        let report = tokio::select! {
            report = cluster.bench(&args) => report,
            never = snapshots_of(cluster, leader, before, &snapshots) => match never {},
        };
        let (figures, snapshots) = (figures(&report?), snapshots.get());
        println!(
            "{name}: {:.0} allocations/s, p50 {:.2} ms, p99 {:.2} ms, longest gap {:.0} ms, {snapshots} snapshots, {} errors, \
             load average {}",
            figures.per_second,
            figures.p50_ms,
            figures.p99_ms,
            figures.longest_gap_ms,
            figures.errors,
            load_average(),
        );
        Ok(Loaded { figures, snapshots })
    }

    /// Kills a follower and starts it again.
    async fn restart(&self, cluster: &mut Slotkeeper) -> Result<f64, Failed> {
        let follower = (cluster.leader().await? + 1) % 3;
        if let Some(mut process) = cluster.nodes()[follower].process.take() {
            process.kill();
        }
        let begin = Instant::now();
        cluster.start_node(follower)?;
        let address = cluster.nodes()[follower].api_addr.clone();
        while cluster.command_at(&address, &["status", "--local"]).await.is_err() {
            patience(begin, "the restarted server does not serve")?;
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let took = begin.elapsed().as_secs_f64();
        println!("restart of a follower until it is ready: {took:.2} s");
        Ok(took)
    }

    /// Joins an empty server while clients write: how long it takes to catch up, and which part of their rate they keep until then.
    async fn learn(&self, cluster: &mut Slotkeeper) -> Result<(f64, f64), Failed> {
        // Long enough for a learner that takes longer than it may.
        let (clients, duration) =
            (self.clients.to_string(), format!("{}s", self.seconds + 2 * BEFORE_SECONDS));
        let leader = cluster.leader().await?;
        let load = cluster.counting_bench(&self.load_args(&clients, &duration)).await?;
        let (first, begin) = (cluster.metric_at(leader, ANSWERED).await?, Instant::now());
        tokio::time::sleep(Duration::from_secs(u64::from(BEFORE_SECONDS))).await;
        let (at_start, before) = (cluster.metric_at(leader, ANSWERED).await?, begin.elapsed());
        let begin = Instant::now();
        let learner = cluster.join()?;
        while !has_caught_up(cluster, leader, learner).await? {
            patience(begin, "the learner does not catch up")?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let caught_up = begin.elapsed().as_secs_f64();
        let rate_before = (at_start - first) as f64 / before.as_secs_f64();
        let rate = (cluster.metric_at(leader, ANSWERED).await? - at_start) as f64 / caught_up;
        let figures = figures(&Slotkeeper::report_of(load).await?);
        println!(
            "an empty learner caught up after {caught_up:.1} s under load; until then {rate:.0} requests/s were answered, just before \
             {rate_before:.0}: {:.2} of the rate; longest gap {:.0} ms",
            rate / rate_before,
            figures.longest_gap_ms,
        );
        Ok((caught_up, rate / rate_before))
    }
}

impl Loaded {
    fn json(&self) -> Value {
        json!({
            "allocations_per_second": self.figures.per_second,
            "p50_ms": self.figures.p50_ms,
            "p99_ms": self.figures.p99_ms,
            "longest_gap_ms": self.figures.longest_gap_ms,
            "count": self.figures.count,
            "errors": self.figures.errors,
            "snapshots": self.snapshots,
        })
    }
}

/// Counts the snapshots that a server takes, until this is dropped.
async fn snapshots_of(
    cluster: &Slotkeeper,
    number: usize,
    before: u64,
    count: &Cell<usize>,
) -> std::convert::Infallible {
    let mut last = before;
    loop {
        tokio::time::sleep(LOOK_PAUSE).await;
        if let Ok(index) = cluster.metric_at(number, SNAPSHOT_INDEX).await
            && index > last
        {
            last = index;
            count.set(count.get() + 1);
        }
    }
}

/// Prints how the medians stand to the bounds, and gives those that they exceed in words.
fn beyond_any_bound(medians: &Value) -> Vec<String> {
    let beyond = |(pointer, what, bound): (&str, &str, f64)| {
        let measured = medians.pointer(pointer).and_then(Value::as_f64).expect("every round measures it");
        println!("{what}: {measured:.1}, at most {bound} are allowed at any size");
        (measured > bound).then(|| format!("{what}: {measured:.1}, where {bound} is the bound"))
    };
    BOUNDS.into_iter().filter_map(beyond).collect()
}

fn patience(begin: Instant, problem: &str) -> Result<(), Failed> {
    if begin.elapsed() > PATIENCE { Err(problem.into()) } else { Ok(()) }
}

/// Whether the learner is at most a moment of entries behind. Read from the metrics: a program that is started ten times a second to list the
/// members, each of which hashes its state for that, would take from the writers what is then put down to the learner.
async fn has_caught_up(cluster: &Slotkeeper, leader: usize, learner: usize) -> Result<bool, Failed> {
    // It tells nothing until it has started.
    let Ok(applied) = cluster.metric_at(learner, APPLIED_INDEX).await else { return Ok(false) };
    Ok(applied > 0 && cluster.metric_at(leader, APPLIED_INDEX).await?.saturating_sub(applied) < LAG_MAX)
}

/// Bytes and milliseconds of the last snapshot that a server tells of in its log.
fn last_snapshot(log: &str) -> Option<(u64, u64)> {
    let line = log.lines().rfind(|line| line.contains("snapshot saved"))?;
    let field = |name| line.split(' ').find_map(|word| word.strip_prefix(name)?.parse().ok());
    Some((field("bytes=")?, field("took_ms=")?))
}

#[cfg(test)]
mod tests {
    use super::{beyond_any_bound, json};

    #[test]
    fn a_bound_that_is_exceeded_is_named() {
        let medians =
            json!({"filled": {"longest_gap_ms": 200.0}, "restart_seconds": 10.5, "learner_seconds": 3});
        assert_eq!(beyond_any_bound(&medians), ["seconds of a restart: 10.5, where 10 is the bound"]);
    }
}
