//! Raft timing profiles: heartbeat intervals and the shortest timeouts.
//!
//! The timeouts grow with the measured `slowness`. The `lan` values were measured: smaller ones cause
//! spurious elections when CPU is scarce. TaskManager leases are separate, replicated settings.

use std::str::FromStr;
use std::time::Duration;

use openraft::SnapshotPolicy;
use slotkeeper_state::limits;
use thiserror::Error;

/// A timing that is not used, and why.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum TimingError {
    /// No profile has this name.
    #[error("no timing profile is called `{0}`; there are `lan`, `wan` and `slow`")]
    UnknownProfile(String),
    /// The figures do not fit together.
    #[error(
        "{0}; use a named profile or keep heartbeat + heartbeat/4 below half of the smallest election timeout"
    )]
    Inconsistent(String),
}

/// How long nodes wait for each other. All in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// Interval between two heartbeats of the leader.
    pub heartbeat_ms: u64,
    /// The least time without a leader before a follower stands for election, after the lease.
    pub election_min_ms: u64,
    /// The largest election timeout; also the leader's lease.
    pub election_max_ms: u64,
    /// Time after which a further attempt to connect to a peer begins.
    pub connect_timeout_ms: u64,
    /// Timeout for a peer's response; long enough for a slow disk.
    pub answer_timeout_ms: u64,
    /// Interval between two tries to reach a peer.
    pub retry_ms: u64,
    /// Timeout of a read barrier.
    pub barrier_timeout_ms: u64,
    /// Timeout of a proposal, after which its outcome is unknown. It is extended while a quorum answers.
    pub proposal_timeout_ms: u64,
}

impl Timing {
    /// One data centre. Failover takes tens of milliseconds if the leader's process ends, and about 0.6 s if
    /// it stops responding.
    pub const LAN: Self = Self {
        heartbeat_ms: 75,
        election_min_ms: 200,
        election_max_ms: 300,
        connect_timeout_ms: 500,
        answer_timeout_ms: 5_000,
        retry_ms: 20,
        barrier_timeout_ms: 1_000,
        proposal_timeout_ms: 5_000,
    };
    /// Machine rooms up to about 100 ms apart: fail-over in about two seconds.
    pub const WAN: Self = Self {
        heartbeat_ms: 250,
        election_min_ms: 900,
        election_max_ms: 1_300,
        connect_timeout_ms: 2_000,
        answer_timeout_ms: 15_000,
        retry_ms: 100,
        barrier_timeout_ms: 3_000,
        proposal_timeout_ms: 30_000,
    };
    /// Machines that share too little processor time, or long distances: fail-over in about six seconds.
    pub const SLOW: Self = Self {
        heartbeat_ms: 800,
        election_min_ms: 2_500,
        election_max_ms: 3_500,
        connect_timeout_ms: 5_000,
        answer_timeout_ms: 30_000,
        retry_ms: 250,
        barrier_timeout_ms: 8_000,
        proposal_timeout_ms: 60_000,
    };

    /// The leader's lease: a leader that a quorum has not answered for this long takes nothing new.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.election_max_ms)
    }

    /// The longest lease of a leader on slow links, and the lease that openraft is configured with.
    pub(crate) fn lease_max(&self) -> Duration {
        self.lease().saturating_mul(3).max(LEASE_MAX_LEAST)
    }

    /// A leader needs two round trips within its lease, so followers replace one with longer gaps.
    pub(crate) fn follower_lease_max(&self) -> Duration {
        self.lease_max() / 2
    }

    /// How long a leader without a quorum sends no heartbeats, so that every follower can campaign.
    pub(crate) fn quiet_period(&self) -> Duration {
        self.follower_lease_max() + self.lease() * 2
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    pub fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }

    pub(crate) fn answer_timeout(&self) -> Duration {
        Duration::from_millis(self.answer_timeout_ms)
    }

    /// The next heartbeat waits for this one, so a connection that lost it is replaced soon.
    pub(crate) fn heartbeat_timeout(&self, round_trip: Duration) -> Duration {
        self.answer_timeout().min((self.lease() + round_trip) * HEARTBEAT_LEASES)
    }

    pub(crate) fn retry(&self) -> Duration {
        Duration::from_millis(self.retry_ms)
    }

    /// Checks that the figures fit together.
    ///
    /// # Errors
    /// [`TimingError::Inconsistent`] names the figures that do not.
    pub fn check(&self) -> Result<(), TimingError> {
        let refuse = |reason: &str| Err(TimingError::Inconsistent(reason.to_owned()));
        if self.heartbeat_ms == 0 || self.retry_ms == 0 || self.connect_timeout_ms == 0 {
            return refuse("heartbeat, retry and connect timeout must not be zero");
        }
        if self.election_min_ms >= self.election_max_ms {
            return refuse("the smallest election timeout must be below the largest");
        }
        let latest_heartbeat_ms = self.heartbeat_ms.saturating_add(self.heartbeat_ms / 4);
        if latest_heartbeat_ms.saturating_mul(2) > self.election_min_ms {
            return refuse("two heartbeats must fit into the smallest election timeout");
        }
        if self.barrier_timeout_ms < self.election_max_ms || self.proposal_timeout_ms < self.election_max_ms {
            return refuse("barrier and proposal timeouts must not be below the largest election timeout");
        }
        if self.proposal_timeout_ms > limits::PROPOSAL_TIMEOUT_MAX_MS {
            return refuse("the proposal timeout must not be above one minute");
        }
        Ok(())
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::LAN
    }
}

impl FromStr for Timing {
    type Err = TimingError;

    fn from_str(name: &str) -> Result<Self, TimingError> {
        match name {
            "lan" => Ok(Self::LAN),
            "wan" => Ok(Self::WAN),
            "slow" => Ok(Self::SLOW),
            other => Err(TimingError::UnknownProfile(other.to_owned())),
        }
    }
}

/// Leases for which a heartbeat's response may be outstanding.
const HEARTBEAT_LEASES: u32 = 4;

/// It allows round trips of 1.5 s. Beyond those, no TaskManager could renew its default lease in time.
const LEASE_MAX_LEAST: Duration = Duration::from_secs(3);

/// openraft's configuration.
///
/// # Errors
/// [`TimingError::Inconsistent`] for figures that do not fit together.
pub(crate) fn engine_config(
    timing: &Timing,
    snapshot_interval_entries: u64,
) -> Result<openraft::Config, TimingError> {
    timing.check()?;
    let lease_max_ms = u64::try_from(timing.lease_max().as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: "slotkeeper".to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        // `election/timer.rs` applies the shorter timeouts, starts the elections and pauses the heartbeats.
        election_timeout_min: lease_max_ms / 2,
        election_timeout_max: lease_max_ms,
        enable_elect: false,
        quorum_loss_probe_interval: None,
        enable_pre_vote: Some(true),
        // A restarted leader has to win an election: its state machine may be behind, and if its disk lost
        // the tail it would hand out the same log ids again.
        enable_leader_restore: Some(false),
        allow_log_reversion: None,
        max_payload_entries: 64,
        max_append_entries: Some(4_096),
        api_batch_linger_ms: Some(0),
        // `snapshot/policy.rs` asks for snapshots, and for the log behind them to be purged.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // A learner that is no further behind counts as caught up.
        replication_lag_threshold: snapshot_interval_entries.saturating_mul(2),
        install_snapshot_timeout: 10_000,
        ..openraft::Config::default()
    };
    config.validate().map_err(|error| TimingError::Inconsistent(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_named_profile_fits_together() {
        for name in ["lan", "wan", "slow"] {
            let timing: Timing = name.parse().unwrap();
            let config = engine_config(&timing, 5_000).unwrap();
            assert_eq!(config.enable_leader_restore, Some(false), "{name}");
            assert_eq!(config.enable_pre_vote, Some(true), "{name}");
            assert_eq!(config.allow_log_reversion, None, "{name}");
        }
        assert!(matches!("lab".parse::<Timing>(), Err(TimingError::UnknownProfile(_))));
    }

    #[test]
    fn figures_that_would_depose_a_healthy_leader_are_refused() {
        let with = |change: fn(&mut Timing)| {
            let mut timing = Timing::LAN;
            change(&mut timing);
            timing.check()
        };
        assert!(with(|timing| timing.heartbeat_ms = 90).is_err());
        assert!(with(|timing| timing.election_max_ms = 200).is_err());
        assert!(with(|timing| timing.heartbeat_ms = 0).is_err());
        assert!(with(|timing| timing.barrier_timeout_ms = 10).is_err());
        assert!(with(|timing| timing.proposal_timeout_ms = 60_001).is_err());
        assert!(with(|timing| timing.heartbeat_ms = 30).is_ok());
    }
}
