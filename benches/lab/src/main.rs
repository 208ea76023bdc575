//! Benchmark driver for real processes: the comparison with etcd, overload, a million slots, and heartbeats.
//!
//! The scripts in `benches/` build and start it.

mod aftermath;
mod certificates;
mod compare;
mod crowd;
mod etcd;
mod figures;
mod heartbeats;
mod memory;
mod others;
mod overload;
mod overload_beside;
mod overload_step;
mod prober;
mod processes;
mod processors;
mod scale;
mod slotkeeper;
mod wire;

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

#[derive(clap::Parser)]
enum Line {
    /// Compare with etcd
    CompareEtcd(compare::Compare),
    /// More requests than a cluster can serve
    Overload(overload::Overload),
    /// A cluster of a million slots
    Scale(scale::Scale),
    /// The cost of heartbeats
    Heartbeats(heartbeats::Heartbeats),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    // A signal drops the benchmark's future, which kills its servers.
    let ended = tokio::select! {
        ended = run(Line::parse()) => ended,
        () = told_to_end() => Err("ended early".into()),
    };
    let Err(problem) = ended else { return ExitCode::SUCCESS };
    eprintln!("{problem}");
    ExitCode::FAILURE
}

/// Waits for Ctrl-C, or for the signal that `timeout` sends.
async fn told_to_end() {
    let Ok(mut terminated) = signal(SignalKind::terminate()) else { return std::future::pending().await };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated.recv() => {}
    }
}

async fn run(line: Line) -> Result<(), Box<dyn Error>> {
    match line {
        Line::CompareEtcd(compare) => compare.run().await,
        Line::Overload(overload) => overload.run().await,
        Line::Scale(scale) => scale.run().await,
        Line::Heartbeats(heartbeats) => heartbeats.run().await,
    }
}
