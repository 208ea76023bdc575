//! `slotkeeper-chaos`: scenarios, storms, the verifying workload, and failover measurements.
//!
//! Exit status: 0 pass, 1 violation, 2 invalid run (which is not a pass).

mod failover_time;
mod hand_over;
mod linear;
mod outcome;
mod runner;
mod scenarios;
mod storm;

use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use slotkeeper_testkit::{
    cluster, control_group, faketime, history, http, processes, strace, task_managers, verdict, workload,
};
use tokio::signal::unix::{Signal, SignalKind};

use crate::failover_time::Ending;
use crate::linear::recheck::{check_history, exit_status};

#[derive(Parser)]
#[command(about = "Checks a Slotkeeper cluster from outside while faults are injected")]
struct Arguments {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Runs one fault against three servers under load, and checks that no guarantee was broken.
    Scenario(scenarios::Options),
    /// Runs TaskManagers and clients against a cluster and writes what they saw.
    Workload {
        /// API addresses of the servers, separated by commas.
        #[arg(long, value_delimiter = ',', required = true)]
        servers: Vec<String>,
        /// How long the clients run. SIGTERM ends the run early, after their current operations.
        #[arg(long, default_value = "30s", value_parser = humantime::parse_duration)]
        duration: Duration,
        /// How many clients, each with a job of its own.
        #[arg(long, default_value_t = 8)]
        clients: usize,
        /// How many TaskManagers with four slots each.
        #[arg(long, default_value_t = 8)]
        task_managers: usize,
        /// After how long one TaskManager goes silent for good.
        #[arg(long, value_parser = humantime::parse_duration)]
        lose_one_after: Option<Duration>,
        /// Where the history goes.
        #[arg(long)]
        report: PathBuf,
        /// Seed of the clients' choices.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Judges a history against the cluster's final state.
    Verdict {
        /// API addresses of the servers, separated by commas.
        #[arg(long, value_delimiter = ',', required = true)]
        servers: Vec<String>,
        /// The history.
        #[arg(long)]
        report: PathBuf,
    },
    /// Runs servers in network namespaces, clients and faults, and checks that the history is linearizable.
    Storm(storm::Options),
    /// Checks the history of a storm again.
    Linearizability {
        /// The history.
        history: PathBuf,
        /// How long the search of each part may take.
        #[arg(long, default_value = "5m", value_parser = humantime::parse_duration)]
        each_within: Duration,
    },
    /// Measures the longest time without an acknowledged write while leadership changes.
    FailoverTime {
        /// The program to measure.
        #[arg(long, default_value_os_t = server_program())]
        binary: PathBuf,
        /// How many fail-overs.
        #[arg(long, default_value_t = 30)]
        runs: usize,
        /// What ends, and how.
        #[arg(long, value_enum, default_value_t = Ending::Kill)]
        signal: Ending,
        /// Clients that allocate and release meanwhile.
        #[arg(long, default_value_t = 8)]
        clients: usize,
        /// A longer median is a violation.
        #[arg(long, value_parser = humantime::parse_duration)]
        median_within: Option<Duration>,
        /// A longer maximum is a violation.
        #[arg(long, value_parser = humantime::parse_duration)]
        all_within: Option<Duration>,
    },
    /// Measures how leadership transfers affect users of the typed client.
    HandOver(HandOverArguments),
}

/// The options of `hand-over`.
#[derive(clap::Args)]
struct HandOverArguments {
    /// The program to measure.
    #[arg(long, default_value_os_t = server_program())]
    binary: PathBuf,
    /// How many hand-overs.
    #[arg(long, default_value_t = 30)]
    runs: usize,
    /// Clients that allocate and release meanwhile.
    #[arg(long, default_value_t = 64)]
    clients: usize,
}

/// Cargo builds this program into `examples/`, one folder below the server.
fn server_program() -> PathBuf {
    std::env::current_exe().unwrap_or_default().with_file_name("../slotkeeper")
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();

    // A scenario or a storm sets up its own log, which also goes into its folder.
    if !matches!(arguments.command, Verb::Scenario(_) | Verb::Storm(_)) {
        let colours = std::io::stderr().is_terminal();
        tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(colours).init();
    }

    match arguments.command {
        Verb::Scenario(options) => outcome::exit(scenarios::run(&options).await),
        Verb::Storm(options) => outcome::exit(storm::run(&options).await),
        Verb::Workload { servers, duration, clients, task_managers, lose_one_after, report, seed } => {
            let stop = Arc::new(AtomicBool::new(false));
            let plan = workload::Plan {
                servers,
                stop: stop.clone(),
                is_throttled: Arc::default(),
                clients,
                task_managers,
                lose_one_after,
                report,
                seed,
            };
            let asked = match tokio::signal::unix::signal(SignalKind::terminate()) {
                Ok(asked) => asked,
                Err(error) => return finish(Err(format!("SIGTERM can not be listened to: {error}"))),
            };
            tokio::spawn(stop_in_time(stop, duration, asked));
            finish(workload::run(plan).await.map(|violations| violations == 0))
        }
        Verb::Verdict { servers, report } => finish(verdict::judge(&servers, &report).await.map(|verdict| {
            for (what, count) in &verdict.counts {
                tell(&format!("{count:>8} {what}"));
            }
            for violation in &verdict.violations {
                tell(&format!("VIOLATION {violation}"));
            }
            verdict.violations.is_empty()
        })),
        Verb::Linearizability { history, each_within } => finish(check_history(&history, each_within, tell)),
        Verb::HandOver(arguments) => finish(unless_ended(run_hand_overs(&arguments)).await),
        Verb::FailoverTime { binary, runs, signal, clients, median_within, all_within } => {
            let gaps = unless_ended(failover_time::run(&binary, runs, signal, clients)).await;
            finish(gaps.map(|gaps| judge_gaps(&gaps, median_within, all_within)))
        }
    }
}

/// Prints a line, ignoring a closed pipe (`| head`).
fn tell(line: &str) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// A value as the command line spells it.
fn value_name(value: &impl ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Prints the minimum, median and maximum of the sorted `gaps`. Returns whether they meet the given limits.
fn judge_gaps(gaps: &[Duration], median_within: Option<Duration>, all_within: Option<Duration>) -> bool {
    let median = gaps.get(gaps.len() / 2).copied().unwrap_or_default();
    let least = gaps.first().copied().unwrap_or_default();
    let most = gaps.last().copied().unwrap_or_default();
    println!("{} runs: minimum {least:.1?}, median {median:.1?}, maximum {most:.1?}", gaps.len());
    let mut are_met = true;
    for (what, time, bar) in [("median", median, median_within), ("maximum", most, all_within)] {
        let Some(bar) = bar else { continue };
        println!("{what} within {bar:?}: {}", if time <= bar { "met" } else { "NOT MET" });
        are_met &= time <= bar;
    }
    are_met
}

async fn run_hand_overs(arguments: &HandOverArguments) -> Result<bool, String> {
    let seen = hand_over::run(&arguments.binary, arguments.runs, arguments.clients).await?;
    println!(
        "{} hand-overs: gap median {:.1} ms, maximum {:.1} ms; longest call {:.1} ms; {} calls done, {} failed {}",
        arguments.runs,
        seen["gap_ms_median"].as_f64().unwrap_or_default(),
        seen["gap_ms_max"].as_f64().unwrap_or_default(),
        seen["call_ms_max"].as_f64().unwrap_or_default(),
        seen["done"],
        seen["failed"],
        seen["failures"],
    );
    Ok(seen["failed"] == 0)
}

/// Runs `work` until it ends or SIGINT or SIGTERM arrives. Dropping it kills its servers.
async fn unless_ended<T>(work: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let mut terminated =
        tokio::signal::unix::signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    tokio::select! {
        done = work => done,
        _ = tokio::signal::ctrl_c() => Err("ended early".to_owned()),
        _ = terminated.recv() => Err("ended early".to_owned()),
    }
}

async fn stop_in_time(stop: Arc<AtomicBool>, duration: Duration, mut asked: Signal) {
    tokio::select! {
        () = tokio::time::sleep(duration) => {}
        _ = asked.recv() => {}
    }
    stop.store(true, Ordering::SeqCst);
}

fn finish(result: Result<bool, String>) -> ExitCode {
    if let Err(why) = &result {
        tracing::error!("invalid run: {why}");
    }
    ExitCode::from(exit_status(&result))
}
