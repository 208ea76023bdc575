//! A point in time as people give it: a duration before now, or a date.

use std::fmt;
use std::str::FromStr;
use std::time::UNIX_EPOCH;

use crate::units::{DurationText, Timestamp};

#[derive(Debug, Clone, Copy)]
pub enum Moment {
    Ago(DurationText),
    At(Timestamp),
}

#[derive(Debug, thiserror::Error)]
#[error("it is a duration such as `7d`, or a date in UTC such as `2026-01-31` or `2026-01-31T08:00:00Z`")]
pub struct InvalidMoment;

impl Moment {
    pub fn unix_ms(self, now_ms: u64) -> u64 {
        match self {
            Self::Ago(duration) => now_ms.saturating_sub(duration.ms),
            Self::At(date) => date.unix_ms,
        }
    }
}

impl FromStr for Moment {
    type Err = InvalidMoment;

    fn from_str(text: &str) -> Result<Self, InvalidMoment> {
        if let Ok(duration) = DurationText::parse(text) {
            return Ok(Self::Ago(duration));
        }

        let date = ["", ":00", "T00:00:00"]
            .iter()
            .find_map(|rest| humantime::parse_rfc3339_weak(&format!("{text}{rest}")).ok());
        let since = date.and_then(|date| date.duration_since(UNIX_EPOCH).ok()).ok_or(InvalidMoment)?;
        Ok(Self::At(Timestamp { unix_ms: DurationText::from(since).ms }))
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ago(duration) => duration.fmt(f),
            Self::At(date) => date.fmt(f),
        }
    }
}
