//! A point in time as people give it: a duration before now, or a date.

use std::fmt;
use std::str::FromStr;

use crate::units::{DurationText, Timestamp};
use jiff::fmt::temporal::Pieces;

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

        // Without this check, a time in a named zone would be read as one in UTC.
        let pieces = Pieces::parse(text).ok().filter(|pieces| pieces.time_zone_annotation().is_none());
        pieces.as_ref().and_then(Timestamp::from_pieces).map(Self::At).ok_or(InvalidMoment)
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
