//! Comparison with etcd, in alternating runs on one disk: throughput, latency and failover time.
//!
//! Both systems have default settings. Each client allocates and releases in turn, so the fleet never fills.
//! Rates and latencies are those of the allocations; the CPU time of one includes its release.

use std::error::Error;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::certificates::Certificates;
use crate::etcd::Etcd;
use crate::figures::{Figures, median};
use crate::processes::load_average;
use crate::slotkeeper::{CONNECTIONS_MAX, Slotkeeper};

type Failed = Box<dyn Error>;

/// The number of clients that gets a second row, with [`Calls::Client`].
const CLIENT_CALLERS: usize = 256;

/// How Slotkeeper is called.
#[derive(Clone, Copy)]
enum Calls {
    /// By `slotkeeper bench`.
    Pipelined,
    /// Through one ordinary `Client`.
    Client,
}

/// Options of the comparison.
#[derive(Debug, clap::Args)]
pub struct Compare {
    /// The program `slotkeeper`
    #[arg(long, value_name = "FILE")]
    slotkeeper: PathBuf,
    /// The program `client-load`
    #[arg(long, value_name = "FILE")]
    client_load: PathBuf,
    /// Folder for the data of both systems
    #[arg(long, value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// How many clients, one row each
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256,1000")]
    #[arg(default_value_if("secure", "true", "256"))]
    clients: Vec<usize>,
    /// Turns of each system for a row
    #[arg(long, default_value_t = 5, default_value_if("secure", "true", "3"))]
    rounds: usize,
    /// Seconds of a turn
    #[arg(long, default_value_t = 5.0, default_value_if("secure", "true", "2"))]
    seconds: f64,
    /// Leader kills for each system
    #[arg(long, default_value_t = 30, default_value_if("secure", "true", "0"))]
    kills: usize,
    /// Most connections that Slotkeeper's pipelined clients share; etcd's share up to 100
    #[arg(long, default_value_t = CONNECTIONS_MAX)]
    connections: usize,
    /// Give both TLS and authentication; the defaults are then 256 clients, 3 turns of 2 s, and no kills
    #[arg(long)]
    secure: bool,
    /// Leave out the row with 100 slots a request
    #[arg(long)]
    without_100_slots: bool,
}

/// The turns of both systems for one number of clients.
struct Row {
    calls: Calls,
    clients: usize,
    slots: u32,
    theirs: Vec<Figures>,
    ours: Vec<Figures>,
    load: String,
}

/// The longest time without a success of each fail-over, in milliseconds.
#[derive(Default)]
struct FailOvers {
    theirs_ms: Vec<f64>,
    ours_ms: Vec<f64>,
}

impl Compare {
    fn seconds_text(&self) -> String {
        format!("{}ms", (self.seconds * 1e3).round())
    }

    fn temporary(&self, name: &str) -> Result<TempDir, Failed> {
        Ok(tempfile::Builder::new().prefix(name).tempdir_in(&self.folder)?)
    }

    async fn clusters(&self, certificates: Option<&Certificates>) -> Result<(Etcd, Slotkeeper), Failed> {
        let binary = Path::new(&self.slotkeeper).canonicalize()?;
        let etcd = Etcd::start(self.temporary("compare-etcd-")?, certificates).await?;
        let folder = self.temporary("compare-slotkeeper-")?;
        let slotkeeper = Slotkeeper::start_with(binary, folder, &[], certificates).await?;
        Ok((etcd, slotkeeper))
    }

    async fn certificates(&self) -> Result<Option<Certificates>, Failed> {
        if !self.secure {
            return Ok(None);
        }
        println!("both with TLS and authentication");
        Ok(Some(Certificates::make(&self.slotkeeper.canonicalize()?, self.temporary("compare-tls-")?).await?))
    }

    fn bench_args<'a>(&self, clients: &'a str, slots: &'a str, duration: &'a str) -> Vec<&'a str> {
        vec!["allocate", "--releases", "50", "--clients", clients, "--slots", slots, "--duration", duration]
    }

    /// Runs everything and prints it.
    pub async fn run(&self) -> Result<(), Failed> {
        let certificates = self.certificates().await?;
        println!(
            "allocations, each followed by its release; medians of {} turns of {} s each, load average {}",
            self.rounds,
            self.seconds,
            load_average()
        );
        println!(
            "{:<9} {:>8} {:>5} | {:>9} {:>8} {:>8} {:>7} | {:>9} {:>8} {:>8} {:>7} | {:>7} {:>7} {:>7} | load",
            "calls",
            "clients",
            "slots",
            "etcd/s",
            "p50 ms",
            "p99 ms",
            "µs cpu",
            "ours/s",
            "p50 ms",
            "p99 ms",
            "µs cpu",
            "ratio",
            "p50",
            "p99"
        );
        let batched = (!self.without_100_slots).then_some((64, 100));
        for (clients, slots) in self.clients.iter().map(|clients| (*clients, 1)).chain(batched) {
            self.row(Calls::Pipelined, clients, slots, certificates.as_ref()).await?.print();
            if (clients, slots) == (CLIENT_CALLERS, 1) {
                self.row(Calls::Client, clients, slots, certificates.as_ref()).await?.print();
            }
        }
        self.fail_overs(certificates.as_ref()).await?.print();
        Ok(())
    }

    async fn row(
        &self,
        calls: Calls,
        clients: usize,
        slots: u32,
        certificates: Option<&Certificates>,
    ) -> Result<Row, Failed> {
        // New clusters for each row, so that no row pays for what an earlier one left behind.
        let (etcd, slotkeeper) = self.clusters(certificates).await?;
        let (clients_text, slots_text, duration) =
            (clients.to_string(), slots.to_string(), self.seconds_text());
        let connections = clients.min(self.connections).to_string();
        let mut args = self.bench_args(&clients_text, &slots_text, &duration);
        args.extend(["--connections", &connections]);
        let (mut theirs, mut ours) = (Vec::new(), Vec::new());
        for _ in 0..self.rounds {
            theirs.push(etcd.load(clients, self.seconds).await?);
            let mut figures = match calls {
                Calls::Pipelined => slotkeeper.load(&args, self.seconds).await?,
                Calls::Client => slotkeeper.client_load(&self.client_load, clients, self.seconds).await?,
            };
            figures.per_second *= f64::from(slots);
            ours.push(figures);
        }
        Ok(Row { calls, clients, slots, theirs, ours, load: load_average() })
    }

    async fn fail_overs(&self, certificates: Option<&Certificates>) -> Result<FailOvers, Failed> {
        let mut measured = FailOvers::default();
        if self.kills == 0 {
            return Ok(measured);
        }
        let (mut etcd, mut slotkeeper) = self.clusters(certificates).await?;
        let args = self.bench_args("16", "1", "6s");
        for _ in 0..self.kills {
            measured.theirs_ms.push(etcd.fail_over(16, 6.0).await?.longest_gap_ms);
            let figures = slotkeeper.fail_over(&args).await?;
            measured.ours_ms.push(figures.longest_gap_ms);
        }
        Ok(measured)
    }
}

fn cpu_us(figures: &Figures) -> f64 {
    figures.server_cpu.as_secs_f64() * 1e6 / figures.count.max(1) as f64
}

impl Row {
    /// The median ratio of Slotkeeper's figure to etcd's, over adjacent turns.
    fn ratio(&self, value: fn(&Figures) -> f64) -> f64 {
        median(self.ours.iter().zip(&self.theirs).map(|(ours, theirs)| value(ours) / value(theirs)))
    }

    fn errors(&self) -> u64 {
        self.ours.iter().chain(&self.theirs).map(|figures| figures.errors).sum()
    }

    fn print(&self) {
        let calls = match self.calls {
            Calls::Pipelined => "pipelined",
            Calls::Client => "Client",
        };

        print!("{calls:<9} {:>8} {:>5} |", self.clients, self.slots);
        for figures in [&self.theirs, &self.ours] {
            let of = |value: fn(&Figures) -> f64| median(figures.iter().map(value));
            print!(
                " {:>9.0} {:>8.2} {:>8.2} {:>7.0} |",
                of(|f| f.per_second),
                of(|f| f.p50_ms),
                of(|f| f.p99_ms),
                of(cpu_us),
            );
        }
        print!(
            " {:>7.2} {:>7.2} {:>7.2} | {}",
            self.ratio(|f| f.per_second),
            self.ratio(|f| f.p50_ms),
            self.ratio(|f| f.p99_ms),
            self.load,
        );
        println!("{}", if self.errors() > 0 { format!(", {} ERRORS", self.errors()) } else { String::new() });
    }
}

impl FailOvers {
    fn print(&self) {
        if self.ours_ms.is_empty() {
            return;
        }
        println!(
            "kill -9 of the leader under 16 clients: longest time without a success, {} kills",
            self.ours_ms.len()
        );
        for (name, gaps) in [("etcd", &self.theirs_ms), ("slotkeeper", &self.ours_ms)] {
            let all: Vec<String> = gaps.iter().map(|gap| format!("{gap:.0}")).collect();
            let least = gaps.iter().copied().fold(f64::MAX, f64::min);
            println!(
                "  {name:10} median {:.0} ms, {least:.0} to {:.0}: {}",
                median(gaps.iter().copied()),
                largest(gaps),
                all.join(" ")
            );
        }
    }
}

fn largest(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}
