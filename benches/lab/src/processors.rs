//! CPU affinity that separates the servers from the load, as separate machines would.
//!
//! After `part`, this process and new load generators share no core with new servers, given at least two
//! cores. Processes that already run are not changed.

use std::io;
use std::sync::OnceLock;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// More threads than that offer no more to three servers.
const THREADS_MAX: usize = 8;

static PARTED: OnceLock<Parted> = OnceLock::new();

/// The two halves.
#[derive(Debug)]
pub struct Parted {
    /// The processors of the servers, as `taskset` takes them.
    pub servers: String,
    /// Threads of a load generator, which find a processor each.
    pub threads: String,
}

/// Keeps this process to half of its processors and leaves the others to the servers, from now on. Says so.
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

/// The halves, if there are any.
pub fn parted() -> Option<&'static Parted> {
    PARTED.get()
}
