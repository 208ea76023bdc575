//! Measures how slow this server's disk, links and processor are. Timeouts and alarms follow the figures.
//!
//! - A timeout follows the recent peak, so that a slow answer still counts.
//! - An alarm follows the lowest of the latest samples, so that one slow answer raises none.
//! - Only liveness depends on these figures.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use slotkeeper_base::sync::locked;
use tokio::time::{Instant, sleep};

use crate::timing::Timing;
use slotkeeper_raft_log::LogStatistics;

/// The time in which a peak falls by half.
const PEAK_HALF_LIFE: Duration = Duration::from_secs(5);
/// Older samples say nothing about the present.
const SAMPLES_VALID_FOR: Duration = Duration::from_secs(30);
const ROUND_TRIP_SAMPLES: usize = 6;
/// An idle server syncs rarely.
const SYNC_SAMPLES: usize = 3;
/// A shorter wait for the disk may be one slow sync.
const STALL_MIN: Duration = Duration::from_secs(2);
/// The most time that an election is granted for the disk. After a stall, the last sync overstates the next.
const DISK_ALLOWANCE_MAX: Duration = Duration::from_secs(10);
/// How often the processor is sampled, and the period over which the samples are averaged.
const PROCESSOR_INTERVAL: Duration = Duration::from_millis(130);
const PROCESSOR_PERIOD: Duration = Duration::from_secs(10);
/// The share of the time spent waiting for a processor from which a server counts as overloaded.
const OVERLOAD_SHARE: f64 = 0.2;

/// The figures of one server at one moment.
#[derive(Debug, Clone, Default)]
pub struct SlownessReport {
    /// How long each of the latest syncs took at least, or for how long the present one has stalled.
    pub sync_time: Duration,
    /// The shortest of the latest round trips to each member that answers.
    pub round_trips: BTreeMap<u64, Duration>,
    /// The share of the time in which work that was due had to wait for a processor.
    pub processor_wait_share: f64,
    timing: Timing,
}

impl SlownessReport {
    pub fn is_disk_slow(&self) -> bool {
        self.sync_time >= Duration::from_millis(self.timing.election_min_ms)
    }

    pub fn is_processor_slow(&self) -> bool {
        self.processor_wait_share >= OVERLOAD_SHARE
    }

    /// The members with a slow link. A slow processor delays every answer, so it hides the links.
    pub fn slow_links(&self) -> Vec<(u64, Duration)> {
        if self.is_processor_slow() {
            return Vec::new();
        }
        let limit = self.timing.heartbeat() * 2;
        self.round_trips.iter().filter(|(_, time)| **time >= limit).map(|(id, time)| (*id, *time)).collect()
    }
}

#[derive(Debug)]
pub(crate) struct Slowness {
    timing: Timing,
    measured: Mutex<Measured>,
}

#[derive(Debug, Default)]
struct Measured {
    links: BTreeMap<u64, Link>,
    /// The term and the time of the leader's last heartbeat.
    last_heartbeat: Option<(u64, Instant)>,
    heartbeat_gap: Peak,
    /// Whether the link to the leader is slow, although a majority is near.
    is_leader_remote: bool,
    disk: Disk,
    processor_wait_share: f64,
}

#[derive(Debug, Default)]
struct Link {
    peak: Peak,
    latest: Latest,
}

#[derive(Debug, Default)]
struct Disk {
    /// The log's statistics at the last sample.
    seen: LogStatistics,
    latest: Latest,
    /// For how long requests have waited without a completed sync.
    stalled_for: Duration,
}

impl Slowness {
    pub(crate) fn new(timing: Timing) -> Self {
        Self { timing, measured: Mutex::default() }
    }

    fn measured(&self) -> MutexGuard<'_, Measured> {
        locked(&self.measured)
    }

    /// Records an answer of a peer that needed no disk write.
    pub(crate) fn note_round_trip(&self, node_id: u64, took: Duration) {
        let mut measured = self.measured();
        let link = measured.links.entry(node_id).or_default();
        link.peak.record(took, self.timing.lease());
        link.latest.record(took, ROUND_TRIP_SAMPLES);
    }

    /// Records a heartbeat that this follower has accepted. The gap between two leaders does not count.
    pub(crate) fn note_heartbeat(&self, term: u64) {
        let mut measured = self.measured();
        if let Some((last_term, last_at)) = measured.last_heartbeat.replace((term, Instant::now()))
            && last_term == term
        {
            measured.heartbeat_gap.record(last_at.elapsed(), self.timing.lease());
        }
    }

    pub(crate) fn note_remote_leader(&self, is_remote: bool) {
        self.measured().is_leader_remote = is_remote;
    }

    /// Records the log's statistics, for which this process has run for `elapsed` since the last call.
    pub(crate) fn note_log(&self, log: LogStatistics, elapsed: Duration) {
        let disk = &mut self.measured().disk;
        let has_synced = log.syncs > disk.seen.syncs;
        if has_synced {
            disk.latest.record(log.latest_sync, SYNC_SAMPLES);
        }

        let is_stalled = !has_synced && log.queue_length > 0;
        disk.stalled_for = if is_stalled { disk.stalled_for + elapsed } else { Duration::ZERO };
        disk.seen = log;
    }

    /// Measures how late a timer fires on the calling runtime. Never returns.
    pub(crate) async fn watch_processor(&self) {
        loop {
            let began = Instant::now();
            sleep(PROCESSOR_INTERVAL).await;
            let elapsed = began.elapsed();

            let share = elapsed.saturating_sub(PROCESSOR_INTERVAL).div_duration_f64(elapsed);
            let weight = 1.0 - (-elapsed.div_duration_f64(PROCESSOR_PERIOD)).exp();
            let average = &mut self.measured().processor_wait_share;
            *average += (share - *average) * weight;
        }
    }

    pub(crate) fn is_overloaded(&self) -> bool {
        self.measured().processor_wait_share >= OVERLOAD_SHARE
    }

    /// The recent peak of the round trips to one peer.
    pub(crate) fn round_trip_to(&self, node_id: u64) -> Duration {
        self.measured().links.get(&node_id).map_or(Duration::ZERO, |link| link.peak.current())
    }

    pub(crate) fn last_round_trip_to(&self, node_id: u64) -> Option<Duration> {
        self.measured().links.get(&node_id)?.latest.lowest_of(1)
    }

    /// The recent peak of the round trips to all peers.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        self.measured().links.values().map(|link| link.peak.current()).max().unwrap_or_default()
    }

    /// The latency of the slowest link, without single outliers. A link may have become slow only just now.
    pub(crate) fn usual_round_trip(&self) -> Duration {
        self.measured().links.values().filter_map(|link| link.latest.lowest_of(2)).max().unwrap_or_default()
    }

    /// How long a follower counts its leader as alive after a message. A leader that alone has slow links
    /// gets no extra time, because the others are faster without it.
    pub(crate) fn follower_lease(&self) -> Duration {
        let measured = self.measured();
        if measured.is_leader_remote {
            return self.timing.lease();
        }
        let delay = measured.heartbeat_gap.current().saturating_sub(self.timing.heartbeat());
        (self.timing.lease() + delay).min(self.timing.follower_lease_max())
    }

    /// How long a leader counts on a quorum, from sending a heartbeat that the quorum has answered. One
    /// heartbeat is in flight at a time, so the next answer arrives after two round trips.
    pub(crate) fn leader_lease(&self) -> Duration {
        (self.timing.lease() + self.longest_round_trip() * 3).min(self.timing.lease_max())
    }

    /// What slowness adds to an election: the syncs of the candidate's vote, the voter's vote and the
    /// winner's vote, and the round trips for the vote, a new connection and the first heartbeat.
    pub(crate) fn election_allowance(&self) -> Duration {
        let for_disk = (self.measured().disk.seen.latest_sync * 3).min(DISK_ALLOWANCE_MAX);
        for_disk + self.longest_round_trip() * 4
    }

    pub(crate) fn report(&self) -> SlownessReport {
        let measured = self.measured();
        let Disk { latest, stalled_for, .. } = &measured.disk;
        let sync_time =
            if *stalled_for >= STALL_MIN { *stalled_for } else { latest.lowest().unwrap_or_default() };
        let round_trips = measured.links.iter().filter_map(|(id, link)| Some((*id, link.latest.lowest()?)));

        SlownessReport {
            sync_time,
            round_trips: round_trips.collect(),
            processor_wait_share: measured.processor_wait_share,
            timing: self.timing,
        }
    }
}

/// The highest recent sample, which decays exponentially.
#[derive(Debug, Default)]
struct Peak(Option<(Duration, Instant)>);

impl Peak {
    /// One sample raises the peak at most to twice its value, or twice `base`. So one long pause does not
    /// delay the next failover by as long.
    fn record(&mut self, sample: Duration, base: Duration) {
        let current = self.current();
        let limited = sample.min(current.max(base) * 2);
        self.0 = Some((current.max(limited), Instant::now()));
    }

    fn current(&self) -> Duration {
        let Some((peak, at)) = self.0 else { return Duration::ZERO };
        peak.mul_f64((-at.elapsed().div_duration_f64(PEAK_HALF_LIFE)).exp2())
    }
}

/// The latest samples.
#[derive(Debug, Default)]
struct Latest {
    samples: VecDeque<Duration>,
    recorded_at: Option<Instant>,
}

impl Latest {
    /// Missing samples count as zero, so that the first sample alone decides nothing.
    fn record(&mut self, sample: Duration, count: usize) {
        self.samples.push_front(sample);
        self.samples.resize(count, Duration::ZERO);
        self.recorded_at = Some(Instant::now());
    }

    fn lowest(&self) -> Option<Duration> {
        self.lowest_of(self.samples.len())
    }

    fn lowest_of(&self, newest: usize) -> Option<Duration> {
        let is_valid = self.recorded_at?.elapsed() < SAMPLES_VALID_FOR;
        if is_valid { self.samples.iter().take(newest).min().copied() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    async fn heartbeats(slowness: &Slowness, term: u64, gap: Duration, count: usize) {
        for _ in 0..count {
            advance(gap).await;
            slowness.note_heartbeat(term);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_followers_lease_follows_slow_heartbeats_and_returns_to_its_base() {
        let slowness = Slowness::new(Timing::LAN);
        heartbeats(&slowness, 1, 75 * MS, 10).await;
        assert_eq!(slowness.follower_lease(), Timing::LAN.lease());

        heartbeats(&slowness, 1, 1_000 * MS, 3).await;
        assert!(slowness.follower_lease() > 1_000 * MS);

        heartbeats(&slowness, 1, 75 * MS, 300).await;
        assert_eq!(slowness.follower_lease(), Timing::LAN.lease());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failover_does_not_lengthen_the_lease_and_one_pause_lengthens_it_little() {
        let slowness = Slowness::new(Timing::LAN);
        heartbeats(&slowness, 1, 75 * MS, 2).await;
        heartbeats(&slowness, 2, 800 * MS, 1).await;
        assert_eq!(slowness.follower_lease(), Timing::LAN.lease());

        heartbeats(&slowness, 2, 60_000 * MS, 1).await;
        assert!(slowness.follower_lease() < Timing::LAN.lease() * 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_is_slow_only_while_all_its_latest_round_trips_are() {
        let slowness = Slowness::new(Timing::LAN);
        for _ in 0..ROUND_TRIP_SAMPLES {
            assert_eq!(slowness.report().slow_links(), []);
            slowness.note_round_trip(2, 320 * MS);
            slowness.note_round_trip(3, MS);
        }
        assert_eq!(slowness.report().slow_links(), [(2, 320 * MS)]);

        advance(SAMPLES_VALID_FOR).await;
        assert_eq!(slowness.report().slow_links(), []);
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_is_slow_after_several_slow_syncs_or_during_a_stall() {
        let slowness = Slowness::new(Timing::LAN);
        let log = |syncs, latest_sync, queue_length| LogStatistics {
            syncs,
            latest_sync,
            queue_length,
            ..LogStatistics::default()
        };
        for syncs in 1..=3 {
            assert!(!slowness.report().is_disk_slow());
            slowness.note_log(log(syncs, 300 * MS, 0), 75 * MS);
        }
        assert!(slowness.report().is_disk_slow());

        slowness.note_log(log(4, MS, 0), 75 * MS);
        assert!(!slowness.report().is_disk_slow());
        slowness.note_log(log(4, MS, 1), STALL_MIN);
        assert_eq!(slowness.report().sync_time, STALL_MIN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_process_counts_as_overloaded_for_a_while() {
        let slowness = Slowness::new(Timing::LAN);
        let checks = async {
            sleep(PROCESSOR_PERIOD).await;
            assert!(!slowness.is_overloaded());
            advance(8_000 * MS).await;
            sleep(PROCESSOR_INTERVAL).await;
            assert!(slowness.is_overloaded());
            sleep(PROCESSOR_PERIOD * 2).await;
            assert!(!slowness.is_overloaded());
        };
        tokio::select! {
            () = slowness.watch_processor() => unreachable!(),
            () = checks => {}
        }
    }
}
