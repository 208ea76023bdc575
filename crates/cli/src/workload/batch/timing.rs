//! When a batch runs: `--begin`, `--every` and `--zone`.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, ZonedDateTime};
use slotkeeper_api::units::{DurationText, Timestamp};
use slotkeeper_base::clock::{Clock as _, SystemClock};
use slotkeeper_base::terminal::printable;
use slotkeeper_leader::schedules::time_zone;
use slotkeeper_slurm_daemon::text;

use crate::failure::Failure;

/// The times of day that Slurm knows by name.
const NAMED_TIMES: [(&str, i8); 5] =
    [("midnight", 0), ("elevenses", 11), ("noon", 12), ("fika", 15), ("teatime", 16)];

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct Timing {
    /// Start no earlier than this: a delay such as `2h`, a time of day such as `22:00`, or a date such as
    /// `2027-01-31T08:00`
    #[arg(long, value_name = "TIME")]
    pub(super) begin: Option<String>,
    /// Create or replace the schedule JOB, which submits this job again and again: crontab's five fields, as in
    /// `'0 2 * * *'`, or a period such as `15m`
    #[arg(long, value_name = "WHEN")]
    pub(super) every: Option<String>,
    /// The time zone of `--every` and `--begin`, for example `Europe/Berlin` [default: UTC for `--every`, and this
    /// machine's for `--begin`]
    #[arg(long, value_name = "ZONE")]
    pub(super) zone: Option<String>,
}

impl Timing {
    pub(super) fn begin_date(&self) -> Result<Option<Timestamp>, Failure> {
        let zone = match &self.zone {
            Some(_) if self.every.is_none() && self.begin.is_none() => {
                return Err(Failure::usage("`--zone` needs `--every` or `--begin`"));
            }
            Some(name) => {
                time_zone(name.trim()).map_err(|error| Failure::usage(format!("`--zone`: {error}")))?
            }
            None => TimeZone::system(),
        };
        let Some(text) = &self.begin else { return Ok(None) };

        // Slurm's `01/02/27` is another day in most countries.
        let date = begin_date(text, zone).filter(|_| !text.contains('/')).ok_or_else(|| {
            Failure::usage(format!("`--begin`: `{}` is no time", printable(text)))
                .with_hint("write a delay such as `2h`, a time of day such as `22:00`, or a date such as `2027-01-31T08:00`")
        })?;
        Ok(Some(date))
    }
}

/// Reads the time of `--begin`, also in the forms of Slurm.
pub(crate) fn begin_date(text: &str, zone: TimeZone) -> Option<Timestamp> {
    let now = jiff::Timestamp::from_millisecond(SystemClock.wall_ms().try_into().ok()?).ok()?;
    let date = parse(&text.trim().to_lowercase(), &now.to_zoned_datetime(zone))?;
    Some(Timestamp { unix_ms: date.as_millisecond().try_into().unwrap_or(0) })
}

fn parse(text: &str, now: &ZonedDateTime) -> Option<jiff::Timestamp> {
    let local = |time: DateTime| now.time_zone().to_timestamp(time).ok();
    if let Some(time) = time_of_day(text) {
        let today = local(now.date().to_datetime(time))?;
        return if today > now.timestamp() {
            Some(today)
        } else {
            local(now.date().tomorrow().ok()?.to_datetime(time))
        };
    }

    match text {
        "now" | "today" => Some(now.timestamp()),
        "tomorrow" => local(now.date().tomorrow().ok()?.into()),
        _ if text.starts_with("now+") => {
            // As in Slurm, a plain number is seconds.
            let delay = &text["now+".len()..];
            after(now, delay).or_else(|| after(now, &format!("{delay}s")))
        }
        _ if text.contains('/') => {
            jiff::Timestamp::from_second(text::date(text, text::now())?.try_into().ok()?).ok()
        }
        _ if text.contains('-') => text.parse().ok().or_else(|| local(text.parse().ok()?)),
        _ => after(now, text.trim_start_matches('+')),
    }
}

fn time_of_day(text: &str) -> Option<Time> {
    let named = NAMED_TIMES
        .iter()
        .find(|(name, _)| *name == text)
        .and_then(|(_, hour)| Time::new(*hour, 0, 0, 0).ok());
    let compact = text.replace(' ', "");
    named.or_else(|| {
        ["%H:%M", "%H:%M:%S", "%I:%M%p", "%I%p"].iter().find_map(|form| Time::strptime(form, &compact).ok())
    })
}

/// `25:00` is a wrong time of day, and no delay.
fn after(now: &ZonedDateTime, delay: &str) -> Option<jiff::Timestamp> {
    let delay = DurationText::parse(delay).ok().filter(|_| !delay.contains(':'))?;
    now.timestamp().checked_add(SignedDuration::from_millis(delay.ms.try_into().ok()?)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_begin_is_a_delay_a_time_of_day_or_a_date() {
        // The clocks go forward in the next night.
        let now: ZonedDateTime = "2027-03-27T14:00:00+01:00[Europe/Berlin]".parse().unwrap();
        for (text, meant) in [
            ("2h", "2027-03-27T15:00:00Z"),
            ("+90s", "2027-03-27T13:01:30Z"),
            ("now+60", "2027-03-27T13:01:00Z"),
            ("now+2days", "2027-03-29T13:00:00Z"),
            ("22:00", "2027-03-27T21:00:00Z"),
            ("9:30", "2027-03-28T07:30:00Z"),
            ("4 pm", "2027-03-27T15:00:00Z"),
            ("noon", "2027-03-28T10:00:00Z"),
            ("tomorrow", "2027-03-27T23:00:00Z"),
            ("2027-04-01", "2027-03-31T22:00:00Z"),
            ("2027-04-01 08:00", "2027-04-01T06:00:00Z"),
            ("2027-04-01t08:00:00-04:00", "2027-04-01T12:00:00Z"),
            ("2027-04-01t08:00:00z", "2027-04-01T08:00:00Z"),
        ] {
            assert_eq!(parse(text, &now), Some(meant.parse().unwrap()), "{text}");
        }
        for text in ["", "soon", "25:00", "2027-02-30", "90", "-2h"] {
            assert_eq!(parse(text, &now), None, "{text}");
        }
    }
}
