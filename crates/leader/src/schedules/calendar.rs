//! The dates of a schedule. All dates are milliseconds since the Unix epoch.
//!
//! Only the leader computes them, because servers can have different time zone data.

use std::cmp::Ordering;
use std::sync::Arc;

use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use croner::{CivilDate, CivilDateTime, CivilTime, Cron, CronDateTime, CronError, Resolution, Weekday};
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};
use slotkeeper_state::JobId;
use slotkeeper_state::schedules::{PERIOD_MIN_MS, Recurrence, Schedule, ScheduleName, ScheduleSpec};

/// Why a schedule has no dates.
#[derive(Debug, thiserror::Error)]
pub enum CalendarError {
    #[error("the period is shorter than 5s")]
    ShortPeriod,
    #[error("it is neither a period such as `15m` nor crontab's five fields, such as `0 2 * * *`: {0}")]
    InvalidFields(CronError),
    #[error("the time zone is unknown; use an IANA name such as `Europe/Berlin` or `UTC`")]
    UnknownZone,
    #[error("no future date matches the schedule")]
    NoDate,
    #[error("write a day such as `2027-01-31`, or a date and time such as `2027-01-31T02:00`")]
    InvalidDate,
}

/// The zone with this IANA name. The system's data come first, because they get updates.
pub fn time_zone(name: &str) -> Result<TimeZone, CalendarError> {
    let zone = TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name));
    zone.ok().filter(|zone| !zone.is_unknown()).ok_or(CalendarError::UnknownZone)
}

pub enum Calendar {
    Period { ms: u64 },
    Cron { cron: Box<Cron>, zone: TimeZone },
}

impl Calendar {
    pub fn of(recurrence: &Recurrence) -> Result<Self, CalendarError> {
        match recurrence {
            Recurrence::Period { ms: ..PERIOD_MIN_MS } => Err(CalendarError::ShortPeriod),
            Recurrence::Period { ms } => Ok(Self::Period { ms: *ms }),
            Recurrence::Cron { fields, zone } => {
                // As in cron, a fixed time runs once on the day of a clock change, and `*` follows the clock.
                let parser = CronParser::builder()
                    .seconds(Seconds::Disallowed)
                    .year(Year::Disallowed)
                    .fixed_time_rule(FixedTimeRule::NoWildcard);
                let cron = parser.build().parse(fields).map_err(CalendarError::InvalidFields)?;
                Ok(Self::Cron { cron: Box::new(cron), zone: time_zone(zone)? })
            }
        }
    }

    /// The first date after `after_ms`. A period has `phase_ms` among its dates.
    pub fn date_after(&self, after_ms: u64, phase_ms: u64) -> Result<u64, CalendarError> {
        match self {
            Self::Period { ms } => {
                let since_last_ms = (after_ms % ms + ms - phase_ms % ms) % ms;
                after_ms.checked_add(ms - since_last_ms).ok_or(CalendarError::NoDate)
            }
            Self::Cron { cron, zone } => {
                let start = LocalTime(instant(after_ms - after_ms % 1_000)?.to_zoned_datetime(zone.clone()));
                let LocalTime(next) =
                    cron.find_next_occurrence(&start, false).map_err(|_| CalendarError::NoDate)?;
                u64::try_from(next.timestamp().as_millisecond()).map_err(|_| CalendarError::NoDate)
            }
        }
    }

    /// The date of a new schedule's first run. A period starts at `begin_ms`, or else now.
    pub fn first_run(&self, begin_ms: Option<u64>, now_ms: u64) -> Result<u64, CalendarError> {
        let phase_ms = begin_ms.unwrap_or(now_ms - now_ms % 1_000);
        self.date_after(not_before(begin_ms, now_ms), phase_ms)
    }

    /// The first date after `now_ms` that the schedule has not served.
    pub fn upcoming_run(&self, schedule: &Schedule, now_ms: u64) -> Result<u64, CalendarError> {
        let mut after_ms = not_before(schedule.spec.begin_ms, now_ms);
        loop {
            let date_ms = self.date_after(after_ms, schedule.next_ms)?;
            match schedule.served_span(date_ms) {
                Some(span) => after_ms = span.until_ms - 1,
                None => return Ok(date_ms),
            }
        }
    }
}

/// The date after which the search for a run starts.
fn not_before(begin_ms: Option<u64>, now_ms: u64) -> u64 {
    now_ms.max(begin_ms.unwrap_or(0).saturating_sub(1))
}

fn instant(date_ms: u64) -> Result<Timestamp, CalendarError> {
    let instant = i64::try_from(date_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    instant.ok_or(CalendarError::NoDate)
}

/// `nightly-20270103T010000Z`. The date is in UTC, so that no hour occurs twice.
pub fn run_id(name: &ScheduleName, date_ms: u64) -> Result<JobId, CalendarError> {
    let date = instant(date_ms)?.strftime("%Y%m%dT%H%M%SZ");
    Ok(JobId::new(&format!("{name}-{date}")).expect("the name leaves room for a date"))
}

/// The value of `SLOTKEEPER_RUN_AT`, such as `2027-01-03T02:00:00+01:00`.
pub fn run_date(spec: &ScheduleSpec, date_ms: u64) -> Result<Arc<str>, CalendarError> {
    let local = instant(date_ms)?.to_zoned_datetime(zone_of(spec)?);
    Ok(local.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string().into())
}

fn zone_of(spec: &ScheduleSpec) -> Result<TimeZone, CalendarError> {
    time_zone(spec.zone().unwrap_or("UTC"))
}

/// Reads the date of a run that is made up. Without an offset, it is in the schedule's zone. A day alone
/// means the schedule's first date on that day, or else the start of the day.
pub fn parse_run_date(schedule: &Schedule, text: &str) -> Result<u64, CalendarError> {
    let text = text.trim();
    let zone = zone_of(&schedule.spec)?;
    let as_ms =
        |date: Timestamp| u64::try_from(date.as_millisecond()).map_err(|_| CalendarError::InvalidDate);
    if let Ok(date) = text.parse() {
        return as_ms(date);
    }

    // `schedules get` prints the zone's abbreviation after the time.
    let (time, abbreviation) = match text.split(' ').collect::<Vec<_>>()[..] {
        [day, time, abbreviation] => (format!("{day}T{time}"), Some(abbreviation)),
        _ => (text.to_owned(), None),
    };
    let time: jiff::civil::DateTime = time.parse().map_err(|_| CalendarError::InvalidDate)?;
    let candidates = zone.to_ambiguous_zoned_datetime(time);
    let has_abbreviation =
        |date: &ZonedDateTime| abbreviation.is_none_or(|own| date.strftime("%Z").to_string() == own);
    let date =
        [candidates.clone().compatible(), candidates.later()].into_iter().flatten().find(has_abbreviation);
    let date = date.ok_or(CalendarError::InvalidDate)?;

    let date_ms = as_ms(date.timestamp())?;
    let is_day_alone = text.len() <= "2027-01-31".len();
    if !is_day_alone {
        return Ok(date_ms);
    }
    let first_ms =
        Calendar::of(&schedule.spec.recurrence)?.date_after(date_ms.saturating_sub(1), schedule.next_ms)?;
    let is_on_that_day = instant(first_ms)?.to_zoned_datetime(zone).date() == date.date();
    Ok(if is_on_that_day { first_ms } else { date_ms })
}

/// Lets croner search in a time zone of our version of jiff.
#[derive(Clone)]
struct LocalTime(ZonedDateTime);

impl CronDateTime for LocalTime {
    fn to_civil(&self) -> CivilDateTime {
        let time = &self.0;
        let [month, day, hour, minute, second] =
            [time.month(), time.day(), time.hour(), time.minute(), time.second()]
                .map(|part| part.unsigned_abs().into());
        CivilDateTime::new(
            CivilDate::from_parts_unchecked(time.year().into(), month, day),
            CivilTime::from_parts_unchecked(hour, minute, second),
        )
    }

    fn civil_weekday(&self) -> Weekday {
        Weekday::from_days_from_sunday(self.0.weekday().to_sunday_zero_offset().unsigned_abs().into())
    }

    fn resolve_civil(&self, civil: CivilDateTime) -> Result<Resolution<Self>, CronError> {
        let zone = self.0.time_zone();
        let candidates = zone.to_ambiguous_timestamp(date_time(civil).ok_or(CronError::InvalidDate)?);
        let local = |found: Result<Timestamp, jiff::Error>| {
            found
                .map(|instant| Self(instant.to_zoned_datetime(zone.clone())))
                .map_err(|_| CronError::InvalidTime)
        };

        Ok(match candidates.offset() {
            AmbiguousOffset::Gap { .. } => Resolution::Gap,
            AmbiguousOffset::Unambiguous { .. } => Resolution::Single(local(candidates.earlier())?),
            AmbiguousOffset::Fold { .. } => {
                Resolution::Ambiguous(local(candidates.earlier())?, local(candidates.later())?)
            }
        })
    }

    fn checked_add_seconds(&self, seconds: i64) -> Option<Self> {
        self.0.checked_add(SignedDuration::from_secs(seconds)).ok().map(Self)
    }

    fn cmp_instant(&self, other: &Self) -> Ordering {
        self.0.cmp(&other.0)
    }
}

fn date_time(civil: CivilDateTime) -> Option<jiff::civil::DateTime> {
    let parts = [civil.month(), civil.day(), civil.hour(), civil.minute(), civil.second()];
    let [month, day, hour, minute, second] = parts.map(|part| i8::try_from(part).ok());
    jiff::civil::DateTime::new(civil.year().try_into().ok()?, month?, day?, hour?, minute?, second?, 0).ok()
}
