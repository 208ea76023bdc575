//! Cost of heartbeats: the leader's CPU time, and a check that they add nothing to the log.
//!
//! The measured window starts after all TaskManagers have registered. An earlier idle window is the baseline.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::processes::load_average;
use crate::slotkeeper::Slotkeeper;

type Failed = Box<dyn Error>;

/// How long registering may take.
const PATIENCE: Duration = Duration::from_secs(600);
/// Seconds that the load goes on beyond the window, on either side of it.
const MARGIN: u32 = 3;

/// Options of the heartbeat benchmark.
#[derive(Debug, clap::Args)]
pub struct Heartbeats {
    /// The program `slotkeeper`
    #[arg(long, value_name = "FILE")]
    slotkeeper: PathBuf,
    /// Folder for the data
    #[arg(long, value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// TaskManagers
    #[arg(long, default_value_t = 10_000)]
    task_managers: u32,
    /// Seconds between a TaskManager's heartbeats
    #[arg(long, default_value_t = 5)]
    interval: u32,
    /// Connections that the TaskManagers share
    #[arg(long, default_value_t = 256)]
    clients: u32,
    /// Seconds of a window
    #[arg(long, default_value_t = 30)]
    seconds: u32,
}

/// The leader's work during one window.
struct Window {
    core_share: f64,
    entries: u64,
    heartbeats: u64,
}

impl Heartbeats {
    /// Runs all windows and prints them.
    pub async fn run(&self) -> Result<(), Failed> {
        let binary = Path::new(&self.slotkeeper).canonicalize()?;
        let folder = tempfile::Builder::new().prefix("heartbeats-").tempdir_in(&self.folder)?;
        let interval = format!("heartbeat_interval={}s", self.interval);
        let timeout = format!("heartbeat_timeout={}s", self.interval * 10);
        let mut cluster = Slotkeeper::start(binary, folder, &[&interval, &timeout]).await?;
        let leader = cluster.leader().await?;
        let idle = self.window(&mut cluster, leader).await?;
        println!("idle: {}", idle.text());
        let busy = self.under_heartbeats(&mut cluster, leader).await?;
        let asked = f64::from(self.task_managers) / f64::from(self.interval);
        println!(
            "{} TaskManagers, one heartbeat each in {} s ({asked:.0} a second): {}, load average {}",
            self.task_managers,
            self.interval,
            busy.text(),
            load_average()
        );
        if busy.entries > idle.entries { Err("heartbeats added entries to the log".into()) } else { Ok(()) }
    }

    /// Measures a window in the middle of a load of heartbeats.
    async fn under_heartbeats(&self, cluster: &mut Slotkeeper, leader: usize) -> Result<Window, Failed> {
        let rate = (self.task_managers / self.interval.max(1)).max(1);
        // Each connection must be used within a second, because a server closes unused ones.
        let (clients, rate) = (self.clients.min(rate).to_string(), rate.to_string());
        let fleet = self.task_managers.to_string();
        let duration = format!("{}s", self.seconds + 2 * MARGIN);
        let mut args = vec!["heartbeats", "--clients", &clients, "--task-managers", &fleet, "--rate", &rate];
        args.extend(["--task-manager-slots", "16", "--duration", &duration, "--keep", "--timeout", "60s"]);
        let load = cluster.started_bench(&args)?;
        self.wait_until_beating(cluster, leader).await?;
        let window = self.window(cluster, leader).await?;
        let report = Slotkeeper::report_of(load).await?;
        if report["errors"].as_object().is_some_and(|errors| !errors.is_empty()) {
            return Err(format!("heartbeats failed: {}", report["errors"]).into());
        }
        Ok(window)
    }

    /// Waits until all TaskManagers are registered and have sent heartbeats for some seconds.
    async fn wait_until_beating(&self, cluster: &Slotkeeper, leader: usize) -> Result<(), Failed> {
        let begun = Instant::now();
        let enough = u64::from(self.task_managers / self.interval.max(1) * MARGIN).max(1);
        loop {
            let registered = cluster.metric_at(leader, "slotkeeper_leases_tracked").await?;
            let came = cluster.metric_at(leader, "slotkeeper_heartbeats_total").await?;
            if registered >= u64::from(self.task_managers) && came >= enough {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                return Err(
                    format!("{registered} registered and {came} heartbeats after {PATIENCE:?}").into()
                );
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    async fn window(&self, cluster: &mut Slotkeeper, leader: usize) -> Result<Window, Failed> {
        let heartbeats = cluster.metric_at(leader, "slotkeeper_heartbeats_total").await?;
        let entries = cluster.metric_at(leader, "slotkeeper_raft_last_log_index").await?;
        let (cpu, begun) = (cpu(cluster, leader), Instant::now());
        tokio::time::sleep(Duration::from_secs(u64::from(self.seconds))).await;
        let took = cpu_since(cluster, leader, cpu);
        let core_share = took.as_secs_f64() / begun.elapsed().as_secs_f64();
        let entries_after = cluster.metric_at(leader, "slotkeeper_raft_last_log_index").await?;
        let heartbeats_after = cluster.metric_at(leader, "slotkeeper_heartbeats_total").await?;
        Ok(Window { core_share, entries: entries_after - entries, heartbeats: heartbeats_after - heartbeats })
    }
}

impl Window {
    fn text(&self) -> String {
        let Self { core_share, entries, heartbeats } = self;
        format!(
            "{:.1} % of a core on the leader, {entries} log entries, {heartbeats} heartbeats",
            core_share * 100.0
        )
    }
}

fn cpu(cluster: &mut Slotkeeper, leader: usize) -> Duration {
    cluster.nodes()[leader].process.as_ref().map(crate::processes::Process::cpu).unwrap_or_default()
}

fn cpu_since(cluster: &mut Slotkeeper, leader: usize, before: Duration) -> Duration {
    cpu(cluster, leader).saturating_sub(before)
}
