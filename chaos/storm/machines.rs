//! Host faults: a failing or slow disk, a skewed clock, and CPU starvation.
//!
//! A fault counts only if `strace`, the server's log or the kernel shows its effect, and it is removed
//! afterwards. A server that keeps serving on a failed disk is a violation, not an invalid run.

use std::ops::Range;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::IndexedRandom;
use rustix::process::Signal;

use super::disk::{FaultyDisk, SLOW_SYNC_MS, SYNCS};
use super::faults::{Evidence, Scene};
use crate::cluster::SETTLE;
use crate::control_group::Tenth;
use crate::{faketime, strace};

/// The system calls that a broken disk fails, with their error.
const REFUSALS: [(&str, &str); 3] =
    [(SYNCS, "EIO"), ("pwrite64,pwritev", "EIO"), ("pwrite64,pwritev", "ENOSPC")];
/// The exit status after a storage error (`docs/operating/troubleshooting.md`).
const STORAGE: i32 = 74;
/// The time limit for that exit, with room for a busy machine.
const ENDS_WITHIN: Duration = Duration::from_secs(20);

/// How much longer a sync takes on a slow disk.
const SYNC_DELAY_MS: Range<u64> = 50..300;
/// Syncs that must have been slow.
const SLOW_SYNCS_MIN: usize = 3;

/// The largest offset of a wrong wall clock.
const HOURS_MAX: i32 = 48;
const RATES: [f64; 2] = [0.9, 1.1];

/// The duration of these faults, which exceeds the allowed outage.
const HOLD_MS: Range<u64> = 5_500..8_000;

impl Scene {
    /// Fails one server's writes or syncs until it exits, and then restarts it.
    pub(super) async fn break_disk(&mut self, victim: usize) -> Evidence {
        let (calls, error) = *REFUSALS.choose(&mut self.random).expect("the list has entries");
        let pid = self.cluster.pid(victim);
        let disk = FaultyDisk::broken(pid, self.cluster.folder(), calls, error)?;
        let deadline = Instant::now() + ENDS_WITHIN;
        while !strace::has_exited(pid) && Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let has_exited = strace::has_exited(pid);
        // The process cannot be reaped while it is traced.
        let refused = disk.kill_tracer();
        if !has_exited && refused == 0 {
            return Err(format!("server {victim} asked for no {calls} in {ENDS_WITHIN:?}"));
        }
        if !has_exited {
            self.blame(format!("server {victim} lives on {ENDS_WITHIN:?} after its disk refused {calls}"));
            self.cluster.signal(victim, Signal::KILL);
        }
        let status = self.cluster.wait_exit(victim);
        if has_exited && (status != Some(STORAGE) || refused == 0) {
            let log = self.cluster.log_tail(victim);
            self.blame(format!(
                "server {victim} ended with {status:?}, not {STORAGE}, after its disk refused {calls} \
                 {refused} times:\n{log}"
            ));
        }
        self.hold().await;
        self.cluster.start_server(victim);
        Ok(format!(
            "the disk of {victim} refused {calls} {refused} times with {error}, it ended with {status:?}"
        ))
    }

    /// Every sync of one server takes longer.
    pub(super) async fn slow_disk(&mut self, victim: usize) -> Evidence {
        let delay_ms = self.random.random_range(SYNC_DELAY_MS);
        let disk = FaultyDisk::slow(self.cluster.pid(victim), self.cluster.folder(), delay_ms)?;
        self.hold_long().await;
        let slow = disk.detach()?;
        if slow < SLOW_SYNCS_MIN {
            return Err(format!("only {slow} syncs of server {victim} were slow"));
        }
        Ok(format!("{slow} syncs of {victim} took {delay_ms} ms longer"))
    }

    /// Every sync of the followers takes longer, and they must replace the leader.
    pub(super) async fn slow_disks(&mut self, leader: usize, followers: &[usize]) -> Evidence {
        let slow_down = |follower: &usize| {
            FaultyDisk::slow(self.cluster.pid(*follower), self.cluster.folder(), SLOW_SYNC_MS)
        };
        let disks: Vec<_> = followers.iter().map(slow_down).collect::<Result<_, _>>()?;
        let election = self.demand_successor(leader).await;

        let slow = disks.into_iter().map(FaultyDisk::detach).sum::<Result<usize, _>>()?;
        if slow < SLOW_SYNCS_MIN {
            return Err(format!("only {slow} syncs were slow"));
        }
        Ok(format!("{slow} syncs took {SLOW_SYNC_MS} ms longer; {}", election?))
    }

    /// Runs a server for a while with a wall clock that is off by hours, or with fast or slow clocks. Makes
    /// it the leader if `leads`.
    pub(super) async fn give_wrong_clock(&mut self, victim: usize, leads: bool) -> Evidence {
        let library = faketime::library().ok_or("libfaketime is missing")?;
        let is_wall_clock = self.random.random();
        let (offset, rate) = if is_wall_clock {
            let hours = self.random.random_range(1..=HOURS_MAX);
            (f64::from(3_600 * if self.random.random() { hours } else { -hours }), 1.0)
        } else {
            (0.0, *RATES.choose(&mut self.random).expect("the list has entries"))
        };
        let clock = format!("FAKETIME={offset:+} x{rate}");
        let monotonic = format!("FAKETIME_DONT_FAKE_MONOTONIC={}", u8::from(is_wall_clock));
        self.ask_to_end(victim).await;
        self.cluster.run_under(victim, &faketime::words(&library, &[clock.clone(), monotonic]));
        self.cluster.start_server(victim);
        let began = Instant::now();
        if let Some(address) = self.cluster.not_ready_within(SETTLE).await {
            return Err(self.blame(format!("{address} is not ready with {clock} at server {victim}")));
        }
        if leads {
            self.hand_over_to(victim).await?;
        }
        if leads && is_wall_clock {
            self.expect_handover(victim).await;
        }
        self.hold_long().await;
        let due = offset + (rate - 1.0) * began.elapsed().as_secs_f64();
        // The timestamp of its last log line shows its clock.
        self.ask_to_end(victim).await;
        let ahead = faketime::ahead(self.cluster.log_file(victim)).ok_or("its log tells no time")?;
        self.cluster.run_under::<&str>(victim, &[]);
        self.cluster.start_server(victim);
        if (ahead - due).abs() > due.abs() / 2.0 {
            return Err(format!("with {clock}, server {victim} was {ahead:.1} s ahead in place of {due:.1}"));
        }
        let role = if leads { "leader" } else { "follower" };
        Ok(format!("{victim} was {ahead:.1} s ahead as a {role}, by {clock}"))
    }

    /// One server gets a tenth of a processor.
    pub(super) async fn starve(&mut self, victim: usize) -> Evidence {
        let tenth = Tenth::of(self.cluster.pid(victim));
        self.hold_long().await;
        let (times, how) = (tenth.times(), tenth.how());
        if times == 0 {
            return Err(format!("server {victim} was not held back by {how}"));
        }
        Ok(format!("{victim} was held back {times} times by {how}"))
    }

    pub(super) async fn hold_long(&mut self) {
        tokio::time::sleep(Duration::from_millis(self.random.random_range(HOLD_MS))).await;
    }
}
