//! CPU affinity that separates the servers from the load, as separate machines would.
//!
//! After `part`, this process and new load generators share no core with new servers, given at least two
//! cores. Processes that already run are not changed.

use std::io;
use std::sync::OnceLock;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// More generator threads add no load on three servers.
const THREADS_MAX: usize = 8;

static PARTED: OnceLock<Parted> = OnceLock::new();

/// The division of the processors between the servers and the load.
#[derive(Debug)]
pub struct Parted {
    /// The processors of the servers, as `taskset` takes them.
    pub servers: String,
    /// The number of generator threads: one for each processor of the load.
    pub threads: String,
}

/// Pins this process to half of its processors, and reserves the others for the servers.
pub fn part() -> io::Result<()> {
    let allowed = sched_getaffinity(None)?;
    let all: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|processor| allowed.is_set(*processor)).collect();
    let (others, kept) = all.split_at(all.len() / 2);
    if others.is_empty() {
        println!("the servers and the load share one processor");
        return Ok(());
    }
    let mut own = CpuSet::new();
    kept.iter().for_each(|processor| own.set(*processor));
    sched_setaffinity(None, &own)?;
    let servers = others.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    println!("the servers have the processors {servers}, the load has the others");
    let threads = kept.len().min(THREADS_MAX).to_string();
    PARTED.set(Parted { servers, threads }).map_err(|_| io::Error::other("they are parted already"))
}

/// The division that [`part`] made, if any.
pub fn parted() -> Option<&'static Parted> {
    PARTED.get()
}
