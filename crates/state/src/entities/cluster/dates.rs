//! Turns the state's time, which measures durations, into dates of the wall clock.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::{LogicalTime, State, limits};

/// Beyond it, the smallest correction is dropped.
pub(crate) const CORRECTIONS_MAX: usize = 1_000;
/// How far dates may be from the leader's wall clock.
const ERROR_MAX_MS: u64 = 500;

/// From which time on the wall clock is ahead by how many milliseconds, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Dates(pub(crate) Arc<[(LogicalTime, i64)]>);

impl Dates {
    /// In milliseconds since the Unix epoch.
    pub fn of(&self, time: LogicalTime) -> u64 {
        let earlier = &self.0[..self.0.partition_point(|(from, _)| *from <= time)];
        time.0.saturating_add_signed(earlier.last().map_or(0, |(_, offset)| *offset))
    }

    pub fn offset_ms(&self) -> i64 {
        self.0.last().map_or(0, |(_, offset)| *offset)
    }

    /// The offset that gives `time` the date `wall_ms`. `None` if the present offset is close enough.
    pub fn corrected_offset_ms(&self, time: LogicalTime, wall_ms: u64) -> Option<i64> {
        let offset_ms = wall_ms.checked_signed_diff(time.0)?;
        (offset_ms.abs_diff(self.offset_ms()) > ERROR_MAX_MS).then_some(offset_ms)
    }

    /// The time that has this date, if the present correction stays.
    pub(crate) fn time_of(&self, date_ms: u64) -> LogicalTime {
        LogicalTime(date_ms.saturating_sub_signed(self.offset_ms()))
    }

    /// No earlier time has this date or a later one.
    pub fn first_time_at(&self, date_ms: u64) -> LogicalTime {
        let mut found = LogicalTime(date_ms);
        for (from, offset) in self.0.iter() {
            if found < *from {
                break;
            }
            found = LogicalTime(date_ms.saturating_sub_signed(*offset)).max(*from);
        }
        found
    }

    pub(crate) fn correct(&mut self, from: LogicalTime, offset_ms: i64) {
        let mut all: Vec<_> = self.0.iter().copied().filter(|(earlier, _)| *earlier < from).collect();
        if all.len() >= CORRECTIONS_MAX {
            let smallest = (1..all.len()).min_by_key(|place| all[*place].1.abs_diff(all[place - 1].1));
            all.remove(smallest.unwrap_or(0));
        }
        all.push((from, offset_ms));
        self.0 = all.into();
    }
}

impl State {
    pub fn dates(&self) -> &Dates {
        &self.dates
    }

    /// The date of the last confirmed backup.
    pub fn last_backup_ms(&self) -> Option<u64> {
        self.last_backup_at.map(|time| self.dates().of(time))
    }

    /// The state's time at `wall_ms`. Its clock stands still between two records, for up to one step.
    pub fn time_at(&self, wall_ms: u64) -> LogicalTime {
        self.dates().time_of(wall_ms).clamp(self.now, self.now.after(limits::TIME_STEP_MAX_MS))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_correction_leaves_earlier_dates_and_the_search_misses_no_time() {
        let mut dates = Dates::default();
        for (from, offset) in [(10, 50), (20, -15), (30, 5)] {
            dates.correct(LogicalTime(from), offset);
        }
        assert_eq!([9, 10, 25, 40].map(|time| dates.of(LogicalTime(time))), [9, 60, 10, 45]);

        for date in 0..100 {
            assert_eq!(
                Some(dates.first_time_at(date)),
                (0..200).map(LogicalTime).find(|time| dates.of(*time) >= date)
            );
        }
    }
}
