//! Slurm's spellings of sizes, times, signals, job ids and file names.

use std::collections::BTreeSet;

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use rustix::process::Signal;
use slotkeeper_api::workload::job_options::{TaskIndexes, TimeLimit};
use slotkeeper_base::clock::{Clock as _, SystemClock};

use crate::variable;

/// Slurm gives each task of an array a job id of its own, from which programs make folders and ports. Here it
/// is the job times this, plus the task. A prime, so that the last digits differ between jobs too.
const TASK_ID_FACTOR: u128 = 10_000_000_019;
/// What Slurm prints for the task of a job that is no array.
pub(crate) const NO_TASK: u32 = 4_294_967_294;

/// In MiB, which is also the default unit.
pub fn memory(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let number: u64 = digits.parse().ok()?;
    let mebibytes = match text[digits.len()..].to_uppercase().trim_end_matches('B') {
        "K" => Some(number.div_ceil(1024)),
        "" | "M" => Some(number),
        "G" => number.checked_mul(1 << 10),
        "T" => number.checked_mul(1 << 20),
        _ => None,
    };
    mebibytes.filter(|mebibytes| *mebibytes < 1 << 40)
}

pub fn memory_text(mebibytes: u64) -> String {
    if mebibytes > 0 && mebibytes.is_multiple_of(1024) {
        format!("{}G", mebibytes / 1024)
    } else {
        format!("{mebibytes}M")
    }
}

/// In seconds, rounded up to minutes as in Slurm. 0 is no limit.
pub fn time_limit(text: &str) -> Option<u64> {
    if ["unlimited", "infinite", "-1"].contains(&text.to_lowercase().as_str()) {
        return Some(0);
    }
    let numbers =
        |text: &str| text.split(':').map(|part| part.parse::<u32>().ok()).collect::<Option<Vec<_>>>();
    // Unlike a native duration, `0:90:00` is allowed.
    let native = match text.split_once('-').map(|(days, rest)| (days, numbers(rest))) {
        Some((days, Some(parts))) if parts.len() <= 3 => {
            let part = |place: usize| parts.get(place).copied().unwrap_or(0);
            format!("{}d{}h{}m{}s", days.parse::<u32>().ok()?, part(0), part(1), part(2))
        }
        _ => match numbers(text)?[..] {
            [hours, minutes, seconds] => format!("{hours}h{minutes}m{seconds}s"),
            _ => text.to_owned(),
        },
    };
    TimeLimit::parse(&native).ok().map(|limit| limit.0.ms.div_ceil(60_000) * 60)
}

/// `1-02:03:04`. With `is_short`, zero hours and a leading zero are left out.
pub fn duration_text(seconds: u64, is_short: bool) -> String {
    let days = seconds / 86_400;
    let hours = seconds / 3600 % 24;
    let minutes = seconds / 60 % 60;
    let seconds = seconds % 60;
    match (days, hours) {
        (0, 0) if is_short => format!("{minutes}:{seconds:02}"),
        (0, _) if is_short => format!("{hours}:{minutes:02}:{seconds:02}"),
        (0, _) => format!("{hours:02}:{minutes:02}:{seconds:02}"),
        _ => format!("{days}-{hours:02}:{minutes:02}:{seconds:02}"),
    }
}

/// Seconds since 1970.
pub fn now() -> u64 {
    SystemClock.wall_ms() / 1000
}

fn local(seconds: u64) -> DateTime {
    let time = i64::try_from(seconds).ok().and_then(|seconds| jiff::Timestamp::from_second(seconds).ok());
    TimeZone::system().to_datetime(time.unwrap_or_default())
}

pub fn date_text(seconds: u64) -> String {
    local(seconds).strftime("%Y-%m-%dT%H:%M:%S").to_string()
}

/// The line above a long listing.
pub fn date_line() -> String {
    format!("{}\n", local(now()).strftime("%a %b %d %H:%M:%S %Y"))
}

/// Reads `now-2days`, `today`, `2026-12-29T09:00`, `12/29/26` or `09:00`.
pub fn date(text: &str, now: u64) -> Option<u64> {
    if let Some(offset) = text.strip_prefix("now") {
        let number = offset.trim_end_matches(char::is_alphabetic);
        let units = [("seconds", 1), ("minutes", 60), ("hours", 3600), ("days", 86_400), ("weeks", 604_800)];
        let (_, unit) = units.iter().find(|(name, _)| name.starts_with(&offset[number.len()..]))?;
        let count = if number.is_empty() { 0 } else { number.parse::<i32>().ok()? };
        return Some(now.saturating_add_signed(i64::from(count) * unit));
    }
    let today = local(now).date();
    let american = |text: &str| jiff::civil::Date::strptime("%m/%d/%y", text).ok().map(DateTime::from);
    let time = match text {
        "today" | "midnight" => today.into(),
        _ if text.contains('/') => {
            american(text).or_else(|| american(&format!("{text}/{}", today.year() % 100)))?
        }
        _ if text.contains('-') => {
            let (day, time) = text.split_at_checked(10)?;
            format!("{day}{}", time.replacen('-', "T", 1)).parse().ok()?
        }
        _ if text.contains(':') => today.to_datetime(text.parse::<Time>().ok()?),
        _ => jiff::civil::Date::strptime("%m%d%y", text).ok()?.into(),
    };
    Some(TimeZone::system().to_timestamp(time).ok()?.as_second().try_into().unwrap_or(0))
}

pub fn signal(text: &str) -> Option<Signal> {
    let upper = text.to_uppercase();
    Some(match upper.strip_prefix("SIG").unwrap_or(&upper) {
        "KILL" => Signal::KILL,
        "ABRT" => Signal::ABORT,
        "STOP" => Signal::STOP,
        "CONT" => Signal::CONT,
        "TSTP" => Signal::TSTP,
        name => {
            slotkeeper_agent::signal_named(name).or_else(|| Signal::from_named_raw(name.parse().ok()?))?
        }
    })
}

/// A job, or some tasks of an array.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobName {
    pub job: String,
    pub tasks: Option<BTreeSet<u32>>,
}

impl JobName {
    /// Reads `5`, `5_3`, `5_[1-3%2]`, or the id of a task.
    pub fn parse(text: &str) -> Option<Self> {
        let (job, tasks) = text.split_once('_').map_or((text, None), |(job, tasks)| (job, Some(tasks)));
        let number: u128 = job.parse().ok()?;
        let tasks = match tasks {
            None | Some("*") if number < TASK_ID_FACTOR => None,
            None => {
                let task = u32::try_from(number % TASK_ID_FACTOR).ok()?;
                return Some(Self { job: (number / TASK_ID_FACTOR).to_string(), tasks: Some([task].into()) });
            }
            Some(tasks) => Some(TaskIndexes::parse(tasks.trim_matches(['[', ']'])).ok()?.indexes),
        };
        Some(Self { job: number.to_string(), tasks })
    }

    pub fn only_task(&self) -> Option<u32> {
        self.tasks.as_ref().filter(|tasks| tasks.len() == 1)?.first().copied()
    }
}

/// The job id of one task of an array. As in Slurm, an only task has that of the array.
pub fn task_id(job: &str, task: u32, task_count: usize) -> String {
    let number = job.parse::<u64>().ok().filter(|_| task_count > 1);
    number.map_or_else(
        || job.to_owned(),
        |job| (u128::from(job) * TASK_ID_FACTOR + u128::from(task)).to_string(),
    )
}

/// `1-3,5`.
pub fn ranges(indexes: &[u32]) -> String {
    let range = |run: &[u32]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    indexes.chunk_by(|a, b| a + 1 == *b).map(range).collect::<Vec<_>>().join(",")
}

/// Fills a pattern such as `%x-%4a.out`. A backslash turns that off, and an unknown letter stays.
pub fn file_name(pattern: &str, value_of: impl Fn(char) -> Option<String>) -> String {
    if pattern.contains('\\') {
        return pattern.replace('\\', "");
    }
    let mut name = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        name.push_str(before);
        let mut letters = after.trim_start_matches(|letter: char| letter.is_ascii_digit()).chars();
        let width = after[..after.len() - letters.as_str().len()].parse().unwrap_or(0_usize).min(10);
        let letter = letters.next();
        match letter.and_then(|letter| if letter == '%' { Some("%".to_owned()) } else { value_of(letter) }) {
            Some(value) => {
                let width = if matches!(letter, Some('x' | 'u' | 'N' | '%')) { 0 } else { width };
                name.push_str(&format!("{value:0>width$}"));
                rest = letters.as_str();
            }
            None => {
                name.push('%');
                rest = after;
            }
        }
    }
    name + rest
}

pub fn unix_user() -> String {
    let id = rustix::process::getuid().as_raw().to_string();
    let accounts = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    let own = accounts.lines().find(|line| line.split(':').nth(2) == Some(&id));
    own.and_then(|line| line.split(':').next()).map(str::to_owned).or_else(|| variable("USER")).unwrap_or(id)
}

pub fn host_name() -> String {
    slotkeeper_base::procfs::host_name().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_limits_have_slurms_units() {
        assert_eq!(
            ["500", "1GB", "2g", "1025K", "1.5G", "G"].map(memory),
            [Some(500), Some(1024), Some(2048), Some(2), None, None]
        );
        let limits = ["5", "0:10", "0:90:00", "1-2", "1-0:30", "UNLIMITED", "1h", "1:2:3:4"].map(time_limit);
        assert_eq!(
            limits,
            [Some(300), Some(60), Some(5400), Some(93_600), Some(88_200), Some(0), None, None]
        );
        assert_eq!(
            [7, 3723, 90_000].map(|seconds| duration_text(seconds, true)),
            ["0:07", "1:02:03", "1-01:00:00"]
        );
    }

    #[test]
    fn dates_are_read_as_they_are_written() {
        let now = 1_800_000_000;
        assert_eq!(
            [date(&date_text(now), 0), date("now-2days", now), date("now", now)],
            [Some(now), Some(now - 172_800), Some(now)]
        );
        assert_eq!(date("2026-12-29-09:00:01", now), date("2026-12-29T09:00:01", now));
        assert!(date("12/29/26", now).is_some() && date("12/29/26", now) == date("2026-12-29", now));
        assert_eq!([date("soon", now), date("é-é", now)], [None, None]);
    }

    #[test]
    fn the_id_of_a_task_leads_back_to_it() {
        assert_eq!(JobName::parse(&task_id("57", 999_999_999, 2)), JobName::parse("57_999999999"));
        assert_eq!(JobName::parse("5_[2-3,5%2]").unwrap().tasks, Some([2, 3, 5].into()));
        assert_eq!(JobName::parse("5.0"), None);
    }

    #[test]
    fn a_file_pattern_pads_numbers_and_keeps_what_it_does_not_know() {
        let fill = |pattern| file_name(pattern, |letter| matches!(letter, 'a' | 'x').then(|| "7".to_owned()));
        assert_eq!(["%3a-%3x-%%-%q-%", "a\\%a"].map(fill), ["007-7-%-%q-%", "a%a"]);
    }
}
