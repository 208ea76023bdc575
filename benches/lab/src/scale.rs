//! Scale benchmark: fills a cluster, and measures the cost per slot and which operations stay as fast.
//!
//! Memory is measured before and after filling a new cluster, without idempotency keys.

use std::cell::Cell;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::memory::Memory;
use crate::processes::load_average;
use crate::slotkeeper::{Slotkeeper, figures};

type Failed = Box<dyn Error>;

/// Long leases, because the filled TaskManagers send no heartbeats.
const SETTINGS: [&str; 2] = ["heartbeat_interval=1m", "heartbeat_timeout=1h"];
const SNAPSHOT_INDEX: &str = "slotkeeper_raft_snapshot_index";
const APPLIED_INDEX: &str = "slotkeeper_raft_applied_index";
/// Entries that a learner which has caught up may be behind: less than a second of the load.
const LAG_MAX: u64 = 200;
/// Writes of clients that the leader has answered.
const ANSWERED: &str = "slotkeeper_http_express_total";
/// How long the rate is measured before a learner joins.
const BEFORE_SECONDS: u32 = 5;
/// The polling interval for the snapshot index.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
const KILLS: usize = 3;
/// Slots of each TaskManager.
const TASK_MANAGER_SLOTS: u32 = 16;
/// How long a replica or a learner may take.
const PATIENCE: Duration = Duration::from_secs(300);

/// Options of the scale benchmark.
#[derive(Debug, clap::Args)]
pub struct Scale {
    /// The program `slotkeeper`
    #[arg(long, value_name = "FILE")]
    slotkeeper: PathBuf,
    /// Folder for the data
    #[arg(long, value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Slots to fill
    #[arg(long, default_value_t = 1_000_000)]
    slots: u32,
    /// Jobs that share the slots
    #[arg(long, default_value_t = 1)]
    jobs: u32,
    /// Clients of the loads
    #[arg(long, default_value_t = 64)]
    clients: u32,
    /// Seconds of each load; several snapshots should fit in
    #[arg(long, default_value_t = 30)]
    seconds: u32,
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
        let small = {
            let cluster = self.cluster().await?;
            self.load(&cluster, "at 1,000 slots").await?
        };
        let mut cluster = self.cluster().await?;
        self.fill(&cluster).await?;
        let large = self.load(&cluster, "filled").await?;
        println!("rate of the filled cluster against the small one: {:.2}", large / small);
        self.restart(&mut cluster).await?;
        self.fail_over(&mut cluster).await?;
        self.learn(&mut cluster).await?;
        if let Some((bytes, took_ms)) = last_snapshot(&cluster.log_of(cluster.leader().await?)?) {
            println!("the leader's last snapshot: {} MiB, written in {took_ms} ms", bytes >> 20);
        }
        Ok(())
    }

    async fn cluster(&self) -> Result<Slotkeeper, Failed> {
        let binary = Path::new(&self.slotkeeper).canonicalize()?;
        let folder = tempfile::Builder::new().prefix("scale-").tempdir_in(&self.folder)?;
        Slotkeeper::start(binary, folder, &SETTINGS).await
    }

    /// Fills the cluster, and says what a slot costs in memory.
    async fn fill(&self, cluster: &Slotkeeper) -> Result<(), Failed> {
        let before = Memory::of(cluster).await?;
        let (fill, fleet) = (self.slots.to_string(), self.slots.div_ceil(TASK_MANAGER_SLOTS).to_string());
        let slots = TASK_MANAGER_SLOTS.to_string();
        let begin = Instant::now();
        let mut args = vec!["heartbeats", "--fill", &fill, "--task-managers", &fleet];
        args.extend(["--task-manager-slots", &slots, "--keep", "--duration", "1s", "--clients", "1"]);
        let jobs = self.jobs.to_string();
        args.extend(["--timeout", "60s", "--fill-jobs", &jobs, "--without-keys"]);
        cluster.bench(&args).await?;
        println!("filled in {:.1} s", begin.elapsed().as_secs_f64());
        let after = Memory::of(cluster).await?;
        Memory::print_growth(&before, &after, self.slots);
        Ok(())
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

    /// Prints the figures of a load, and returns its allocations a second.
    async fn load(&self, cluster: &Slotkeeper, name: &str) -> Result<f64, Failed> {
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
        Ok(figures.per_second)
    }

    /// Kills a follower and starts it again.
    async fn restart(&self, cluster: &mut Slotkeeper) -> Result<(), Failed> {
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
        Ok(())
    }

    /// Kills the leader under the load of 16 clients, and starts it again.
    async fn fail_over(&self, cluster: &mut Slotkeeper) -> Result<(), Failed> {
        let mut gaps = Vec::new();
        for _ in 0..KILLS {
            gaps.push(format!("{:.0}", cluster.fail_over(&self.load_args("16", "3s")).await?.longest_gap_ms));
        }
        println!("kill -9 of the leader, longest time without a success: {} ms", gaps.join(", "));
        Ok(())
    }

    /// Adds an empty server under load. Prints its time to catch up, and the clients' rate meanwhile.
    async fn learn(&self, cluster: &mut Slotkeeper) -> Result<(), Failed> {
        // The load must outlast the learner's catch-up.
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
        Ok(())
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

fn patience(begin: Instant, problem: &str) -> Result<(), Failed> {
    if begin.elapsed() > PATIENCE { Err(problem.into()) } else { Ok(()) }
}

/// Whether the learner lags by less than `LAG_MAX`. Reads the metrics, because `members list` makes each
/// member hash its state, which would slow the load.
async fn has_caught_up(cluster: &Slotkeeper, leader: usize, learner: usize) -> Result<bool, Failed> {
    // The learner has no metrics until it has started.
    let Ok(applied) = cluster.metric_at(learner, APPLIED_INDEX).await else { return Ok(false) };
    Ok(applied > 0 && cluster.metric_at(leader, APPLIED_INDEX).await?.saturating_sub(applied) < LAG_MAX)
}

/// Bytes and milliseconds of the last snapshot in a server's log.
fn last_snapshot(log: &str) -> Option<(u64, u64)> {
    let line = log.lines().rfind(|line| line.contains("snapshot saved"))?;
    let field = |name| line.split(' ').find_map(|word| word.strip_prefix(name)?.parse().ok());
    Some((field("bytes=")?, field("took_ms=")?))
}
