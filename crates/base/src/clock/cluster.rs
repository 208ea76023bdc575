//! A server's wall clock, checked against the clocks of the voters.
//!
//! Clocks are compared by their *origin*: the date that they give to the moment at which this clock was made.
//! An origin does not age, and it shows a step of the machine's clock at the very next reading.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::sync::locked;

use super::Clock;

/// Clocks agree if they differ by at most this.
const TOLERANCE_MS: u64 = 30_000;
/// How long the agreed time stays in use while no voter confirms it. It is wrong after a suspend, and must
/// not make this server refuse the certificates of the others for ever.
const UNCONFIRMED_MAX: Duration = Duration::from_secs(60);
const NOT_AGREED: i64 = i64::MIN;

/// Gives the machine's time, unless that is far from the time of a majority of the voters.
#[derive(Debug)]
pub struct ClusterClock {
    machine: Arc<dyn Clock>,
    made_at: Instant,
    /// Atomic, because every request reads it.
    agreed_origin: AtomicI64,
    confirmed_at: Mutex<Instant>,
}

impl ClusterClock {
    pub fn new(machine: Arc<dyn Clock>) -> Self {
        let made_at = machine.now();
        Self { machine, made_at, agreed_origin: NOT_AGREED.into(), confirmed_at: Mutex::new(made_at) }
    }

    /// The machine's wall clock, without a correction.
    pub fn machine_ms(&self) -> u64 {
        self.machine.wall_ms()
    }

    /// The origin of a clock that shows `wall_ms` now.
    pub fn origin_of(&self, wall_ms: u64) -> i64 {
        let elapsed = self.now().saturating_duration_since(self.made_at);
        wall_ms.cast_signed().saturating_sub(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX))
    }

    /// Takes the known origins of the voters' clocks, out of `voter_count` in all.
    pub fn compare(&self, origins: &[i64], voter_count: usize) {
        let support =
            |origin: i64| origins.iter().filter(|other| other.abs_diff(origin) <= TOLERANCE_MS).count();
        let of_majority = origins.iter().find(|origin| support(**origin) > voter_count / 2);
        let mut confirmed_at = locked(&self.confirmed_at);

        if voter_count <= 1 {
            self.agreed_origin.store(NOT_AGREED, Ordering::Relaxed);
        } else if let Some(origin) = of_majority {
            self.agreed_origin.store(*origin, Ordering::Relaxed);
            *confirmed_at = self.now();
        } else if support(self.agreed_origin.load(Ordering::Relaxed)) > 0 {
            *confirmed_at = self.now();
        } else if self.now() > *confirmed_at + UNCONFIRMED_MAX {
            self.agreed_origin.store(NOT_AGREED, Ordering::Relaxed);
        }
    }

    /// How far the machine's clock is ahead of the agreed time; 0 within the tolerance.
    pub fn error_ms(&self) -> i64 {
        self.error_of(self.machine_ms())
    }

    fn error_of(&self, machine_ms: u64) -> i64 {
        let agreed = self.agreed_origin.load(Ordering::Relaxed);
        if agreed == NOT_AGREED {
            return 0;
        }

        let error_ms = self.origin_of(machine_ms).saturating_sub(agreed);
        if error_ms.unsigned_abs() > TOLERANCE_MS { error_ms } else { 0 }
    }
}

impl Clock for ClusterClock {
    fn now(&self) -> Instant {
        self.machine.now()
    }

    fn wall_ms(&self) -> u64 {
        let machine_ms = self.machine_ms();
        machine_ms.saturating_sub_signed(self.error_of(machine_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::super::ManualClock;
    use super::*;

    const RIGHT: i64 = 1_700_000_000_000;
    const WRONG: i64 = RIGHT + 3_600_000;

    /// The machine's clock has jumped after all voters agreed.
    fn after_jump(voter_count: usize) -> (Arc<ManualClock>, ClusterClock) {
        let machine = Arc::new(ManualClock::new(RIGHT as u64));
        let clock = ClusterClock::new(machine.clone());
        clock.compare(&vec![RIGHT; voter_count], voter_count);
        machine.set_wall_ms(WRONG as u64);
        (machine, clock)
    }

    #[test]
    fn a_jump_has_no_effect_until_a_majority_shares_it() {
        let (_, clock) = after_jump(3);
        assert_eq!((clock.wall_ms(), clock.error_ms()), (RIGHT as u64, WRONG - RIGHT));
        clock.compare(&[WRONG, RIGHT, RIGHT], 3);
        assert_eq!(clock.wall_ms(), RIGHT as u64);
        clock.compare(&[WRONG, WRONG, RIGHT], 3);
        assert_eq!((clock.wall_ms(), clock.error_ms()), (WRONG as u64, 0));
    }

    #[test]
    fn a_lone_server_follows_its_machine() {
        assert_eq!(after_jump(1).1.wall_ms(), WRONG as u64);
    }

    #[test]
    fn the_agreed_time_lasts_while_one_voter_confirms_it() {
        let (machine, clock) = after_jump(3);
        for (origins, error_ms) in [(&[WRONG, RIGHT][..], WRONG - RIGHT), (&[WRONG], 0)] {
            machine.advance(UNCONFIRMED_MAX * 2);
            clock.compare(origins, 3);
            assert_eq!(clock.error_ms(), error_ms);
        }
    }
}
