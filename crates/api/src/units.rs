//! Amounts, durations and timestamps: the one grammar of the API, flags, the environment and files.
//!
//! Values are whole millicores, bytes and milliseconds. Every amount stays below 2^53, so no JSON reader
//! rounds it. `docs/reference/cli.md` describes the grammar, and `patterns.rs` states it for OpenAPI.

mod clock_time;
pub mod patterns;

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo};
use serde::de::{self, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The largest integer of the API in a request: 2^53 - 1, which every JSON reader holds exactly.
pub const INTEGER_MAX: u64 = (1 << 53) - 1;
/// The most CPU cores of one profile.
pub const CPU_CORES_MAX: u64 = 1_000_000_000;
/// The longest duration in a request, in milliseconds: ten years of 365 days.
pub const DURATION_MS_MAX: u64 = 10 * 365 * 86_400_000;

/// CPU in thousandths of a core; in JSON a decimal number of cores with at most three places, or in requests
/// also a string such as `"500m"`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CpuCores {
    /// Thousandths of a core.
    pub millis: u64,
}

impl CpuCores {
    /// Reads `"2"`, `"1.5"` or `"500m"`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let millis = Decimal::split(text).and_then(|(number, unit)| match unit {
            "" | "core" | "cores" => number.times_exactly(1000),
            "m" => number.times_exactly(1),
            _ => None,
        });
        millis.filter(|millis| *millis <= CPU_CORES_MAX * 1000).map(|millis| Self { millis }).ok_or_else(
            || {
                format!(
                    "`{}` is not an amount of CPU; write cores with at most three decimal places (`1.5`) or \
                 millicores (`500m`), at most {CPU_CORES_MAX} cores",
                    shortened(text)
                )
            },
        )
    }
}

impl Serialize for CpuCores {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.millis.is_multiple_of(1000) {
            return serializer.serialize_u64(self.millis / 1000);
        }
        serializer.serialize_f64(self.millis as f64 / 1000.0)
    }
}

impl<'de> Deserialize<'de> for CpuCores {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(CpuCoresVisitor)
    }
}

struct CpuCoresVisitor;

impl Visitor<'_> for CpuCoresVisitor {
    type Value = CpuCores;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a number of CPU cores from 0 to {CPU_CORES_MAX} with at most three decimal places")
    }

    fn visit_u64<E: de::Error>(self, cores: u64) -> Result<CpuCores, E> {
        if cores > CPU_CORES_MAX {
            return Err(E::invalid_value(Unexpected::Unsigned(cores), &self));
        }
        Ok(CpuCores { millis: cores * 1000 })
    }

    fn visit_i64<E: de::Error>(self, cores: i64) -> Result<CpuCores, E> {
        match u64::try_from(cores) {
            Ok(cores) => self.visit_u64(cores),
            Err(_) => Err(E::invalid_value(Unexpected::Signed(cores), &self)),
        }
    }

    /// Accepts a float only if it equals its thousandths divided by 1000. That holds just for decimals with
    /// at most three places, where both are the nearest float to one number. So no amount is rounded.
    fn visit_f64<E: de::Error>(self, cores: f64) -> Result<CpuCores, E> {
        let millis = (cores * 1000.0).round();
        let exact = cores >= 0.0 && cores <= CPU_CORES_MAX as f64 && millis / 1000.0 == cores;
        if !exact {
            return Err(E::invalid_value(Unexpected::Float(cores), &self));
        }
        Ok(CpuCores { millis: millis as u64 })
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<CpuCores, E> {
        CpuCores::parse(text).map_err(E::custom)
    }
}

/// Memory in bytes; in JSON an integer, or in requests also a string such as `"1GiB"` or `"512m"`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct MemorySize {
    /// Bytes.
    pub bytes: u64,
}

/// The spellings of each power of 1024, in any case. All units are binary, as in Flink.
const MEMORY_UNITS: [&[&str]; 6] = [
    &["", "b", "byte", "bytes"],
    &["k", "kb", "ki", "kib", "kibibytes"],
    &["m", "mb", "mi", "mib", "mebibytes"],
    &["g", "gb", "gi", "gib", "gibibytes"],
    &["t", "tb", "ti", "tib", "tebibytes"],
    &["p", "pb", "pi", "pib", "pebibytes"],
];

impl MemorySize {
    /// Reads `"1024"`, `"512m"`, `"1 GB"` or `"1.5Gi"`. A fraction of a unit is rounded down to whole bytes.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bytes = Decimal::split(text).and_then(|(number, unit)| {
            let is_unit = |names: &&[&str]| names.iter().any(|name| name.eq_ignore_ascii_case(unit));
            match MEMORY_UNITS.iter().position(is_unit)? {
                // `1.024` without a unit may be meant as a thousand.
                0 => number.times_exactly(1).filter(|_| number.places == 0),
                power => number.times(1 << (10 * power)),
            }
        });
        bytes.filter(|bytes| *bytes <= INTEGER_MAX).map(|bytes| Self { bytes }).ok_or_else(|| {
            format!(
                "`{}` is not an amount of memory; write whole bytes, or a number and a unit such as `512m`, \
                 `1.5g` or `1GiB`, at most {INTEGER_MAX} bytes",
                shortened(text)
            )
        })
    }
}

impl<'de> Deserialize<'de> for MemorySize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(MemorySizeVisitor)
    }
}

struct MemorySizeVisitor;

impl Visitor<'_> for MemorySizeVisitor {
    type Value = MemorySize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "bytes as an integer up to {INTEGER_MAX}, or a text such as \"1GiB\" or \"512m\"")
    }

    fn visit_u64<E: de::Error>(self, bytes: u64) -> Result<MemorySize, E> {
        if bytes > INTEGER_MAX {
            return Err(E::invalid_value(Unexpected::Unsigned(bytes), &self));
        }
        Ok(MemorySize { bytes })
    }

    fn visit_i64<E: de::Error>(self, bytes: i64) -> Result<MemorySize, E> {
        match u64::try_from(bytes) {
            Ok(bytes) => self.visit_u64(bytes),
            Err(_) => Err(E::invalid_value(Unexpected::Signed(bytes), &self)),
        }
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<MemorySize, E> {
        MemorySize::parse(text).map_err(E::custom)
    }
}

/// A duration in milliseconds; in JSON a string such as `"500ms"`, `"30s"`, `"10m"`, `"2h"`, `"1d"`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurationText {
    /// Milliseconds.
    pub ms: u64,
}

const DURATION_RANGE: &str = "the range is 0s to 3650d";
const DURATION_UNITS: [(&str, u64); 5] =
    [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];

impl DurationText {
    /// Reads `"500ms"`, `"10 s"`, `"5min"`, `"1h30m"`, `"1.5h"`, Slurm's `"1:30:00"` or ISO 8601
    /// (`"PT30S"`). A day has 24 hours.
    pub fn parse(text: &str) -> Result<Self, String> {
        let ms = milliseconds(text.trim());
        ms.map(|ms| Self { ms }).map_err(|cause| format!("`{}` is not a duration; {cause}", shortened(text)))
    }
}

fn milliseconds(text: &str) -> Result<u64, &'static str> {
    const FORM: &str = "write a number and a unit, such as `500ms`, `10s`, `5min`, `1h30m` or `PT30S`";
    // A shortcut, because most allocation requests contain `0s`.
    if matches!(text, "0" | "0s") {
        return Ok(0);
    }
    if let Some(read) = clock_time::milliseconds(text) {
        return read;
    }
    // jiff also reads signs and clock times, and `1,000ms` as one millisecond.
    if !text.chars().all(|character| character.is_alphanumeric() || matches!(character, ' ' | '.')) {
        return Err(FORM);
    }
    let is_iso = text.starts_with(['P', 'p']);
    if !is_iso && text.split(|character: char| !character.is_alphabetic()).any(|unit| unit == "M") {
        return Err("`M` could be minutes or months, so write `min`");
    }
    // jiff has a range of its own, and reports a number beyond it as it reports a typo.
    let is_huge = text.strip_suffix(['d', 'h']).is_some_and(|count| count.parse::<u128>().is_ok());
    let span: Span = text.to_lowercase().parse().map_err(|_| if is_huge { DURATION_RANGE } else { FORM })?;
    let duration = span.to_duration(SpanRelativeTo::days_are_24_hours());
    let duration = duration.map_err(|_| "months and years have no fixed length, so write days")?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err("the smallest step is 1ms");
    }
    in_range(duration.as_millis())
}

fn in_range(ms: i128) -> Result<u64, &'static str> {
    u64::try_from(ms).ok().filter(|ms| *ms <= DURATION_MS_MAX).ok_or(DURATION_RANGE)
}

impl fmt::Display for DurationText {
    /// Uses the largest unit that represents the value exactly.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.ms == 0 {
            return f.write_str("0s");
        }
        let exact = DURATION_UNITS.iter().rev().find(|(_, unit_ms)| self.ms.is_multiple_of(*unit_ms));
        let (unit, unit_ms) = exact.expect("every duration is a whole number of milliseconds");
        write!(f, "{}{unit}", self.ms / unit_ms)
    }
}

impl From<Duration> for DurationText {
    fn from(duration: Duration) -> Self {
        Self { ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX) }
    }
}

impl Serialize for DurationText {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for DurationText {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct TextVisitor;

        impl Visitor<'_> for TextVisitor {
            type Value = DurationText;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a duration such as \"500ms\", \"30s\" or \"10m\"")
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<DurationText, E> {
                DurationText::parse(text).map_err(E::custom)
            }
        }

        deserializer.deserialize_str(TextVisitor)
    }
}

/// A point in time in milliseconds since the Unix epoch; in JSON RFC 3339 in UTC with milliseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    /// Milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// The last millisecond of the year 9999, where RFC 3339 ends; later times are written as this one.
const LAST_RFC3339_MS: u64 = 253_402_300_799_999;

/// Dates are civil ones in UTC, because `jiff::Timestamp` ends a day before RFC 3339 does.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

impl Timestamp {
    /// `None` before 1970. A date without a time is its midnight, and one without an offset is in UTC.
    pub(crate) fn from_pieces(pieces: &Pieces<'_>) -> Option<Self> {
        let written = pieces.date().to_datetime(pieces.time().unwrap_or_default());
        let offset = pieces.to_numeric_offset().unwrap_or(Offset::UTC);
        let since = written.duration_since(EPOCH) - offset.duration_since(Offset::UTC);
        Some(Self { unix_ms: u64::try_from(since.as_millis()).ok()? })
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = SignedDuration::from_millis(self.unix_ms.min(LAST_RFC3339_MS).cast_signed());
        write!(f, "{:.3}Z", EPOCH + since)
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let pieces = Pieces::parse(&text).ok().filter(|pieces| pieces.offset().is_some());
        let time = pieces.as_ref().and_then(Self::from_pieces);
        time.ok_or_else(|| de::Error::custom("expected a date such as `2027-01-31T08:00:00Z`"))
    }
}

/// A decimal number without a sign: `digits / 10^places`.
#[derive(Clone, Copy)]
struct Decimal {
    digits: u128,
    places: u32,
}

impl Decimal {
    /// Splits `"1.5 g"` into 1.5 and `g`.
    fn split(text: &str) -> Option<(Self, &str)> {
        let text = text.trim();
        let (number, unit) =
            text.split_at(text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count());
        if number.is_empty() || number.ends_with('.') {
            return None;
        }
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = whole.chars().chain(fraction.chars()).try_fold(0_u128, |sum, digit| {
            sum.checked_mul(10)?.checked_add(u128::from(digit.to_digit(10)?))
        })?;
        Some((Self { digits, places: u32::try_from(fraction.len()).ok()? }, unit.trim_start()))
    }

    /// The product, rounded down.
    fn times(self, factor: u128) -> Option<u64> {
        u64::try_from(self.digits.checked_mul(factor)? / 10_u128.checked_pow(self.places)?).ok()
    }

    /// The product, if it is a whole number.
    fn times_exactly(self, factor: u128) -> Option<u64> {
        let is_whole = self.digits.checked_mul(factor)?.is_multiple_of(10_u128.checked_pow(self.places)?);
        self.times(factor).filter(|_| is_whole)
    }
}

/// Rewrites a serde message that names a Rust type, which the caller does not know.
pub fn in_words_of_json(message: &str) -> Cow<'_, str> {
    let Some((problem, expected)) = message.rsplit_once(", expected ") else { return message.into() };
    let expected = match expected {
        "u16" => "a whole number from 0 to 65535",
        "u32" => "a whole number from 0 to 4294967295",
        "u64" => "a whole number from 0 to 18446744073709551615",
        "i32" => "a whole number from -2147483648 to 2147483647",
        "f64" => "a number",
        "a boolean" => "true or false",
        "a sequence" => "a list",
        "a map" => "an object",
        _ => return message.into(),
    };
    format!("{problem}, expected {expected}").into()
}

/// The first characters of a text that is quoted in a message.
pub(super) fn shortened(text: &str) -> String {
    text.chars().take(40).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cpu(json: &str) -> Result<u64, String> {
        serde_json::from_str::<CpuCores>(json).map(|cpu| cpu.millis).map_err(|error| error.to_string())
    }

    fn memory(json: &str) -> Result<u64, String> {
        serde_json::from_str::<MemorySize>(json).map(|size| size.bytes).map_err(|error| error.to_string())
    }

    #[test]
    fn cpu_is_read_to_the_millicore_or_refused() {
        assert_eq!(cpu("1.5"), Ok(1500));
        assert_eq!(cpu("2"), Ok(2000));
        assert_eq!(cpu("0.001"), Ok(1));
        assert_eq!(cpu("999999999.999"), Ok(999_999_999_999));
        for refused in ["1.2345", "0.0001", "-1", "-0.5", "1e300", "\"1,5\"", "null", "true", "1000000001"] {
            assert!(cpu(refused).is_err(), "{refused} is taken");
        }
    }

    #[test]
    fn cpu_may_be_a_text_of_cores_or_millicores() {
        for (text, millis) in [("500m", 500), ("1500 m", 1500), ("1.5", 1500), (".5", 500), ("2 cores", 2000)]
        {
            assert_eq!(cpu(&format!("\"{text}\"")), Ok(millis), "{text}");
        }
        for refused in ["", "m", "0.5m", "500M", "1.2345", "1.2.3", "1.", "-1", "1g", "1000000001"] {
            assert!(CpuCores::parse(refused).is_err(), "{refused} is taken");
        }
    }

    #[test]
    fn every_millicore_comes_back_as_it_was_written() {
        for millis in (0..2_000_000).chain([999_999_999_999, 123_456_789_001]) {
            let text = format!("{}.{:03}", millis / 1000, millis % 1000);
            assert_eq!(cpu(&text), Ok(millis), "{text}");
        }
        let written = serde_json::to_string(&CpuCores { millis: 1500 }).unwrap();
        assert_eq!(written, "1.5");
        assert_eq!(serde_json::to_string(&CpuCores { millis: 3000 }).unwrap(), "3");
    }

    #[test]
    fn memory_is_bytes_or_a_number_with_a_unit() {
        assert_eq!(memory("1024"), Ok(1024));
        assert_eq!(memory("\"1GiB\""), Ok(1 << 30));
        assert_eq!(memory("\"512m\""), Ok(512 << 20));
        assert_eq!(memory("\"64KiB\""), Ok(64 << 10));
        assert_eq!(memory("\"7B\""), Ok(7));
        assert_eq!(memory("\"2t\""), Ok(2 << 40));
        for text in ["1G", "1g", "1 gb", "1GB", "1Gi", "1 GiB", " 1024mb ", "1.0g", "1 gibibytes"] {
            assert_eq!(MemorySize::parse(text), Ok(MemorySize { bytes: 1 << 30 }), "{text}");
        }
        assert_eq!(memory("\"1.5g\""), Ok(3 << 29));
        assert_eq!(memory("\"0.1k\""), Ok(102));
        for refused in ["-1", "1.5", "9007199254740992"] {
            assert!(memory(refused).is_err(), "{refused} is taken");
        }
        for refused in ["", "GiB", "1,5g", "1.024", "1.000", "1 000", "1e9", "1g 512m", "-1g", "99999999TiB"]
        {
            assert!(MemorySize::parse(refused).is_err(), "{refused} is taken");
        }
    }

    #[test]
    fn durations_are_read_as_flink_go_and_iso_8601_write_them() {
        for (texts, ms) in [
            (["10 s", "10S", "10 seconds", "PT10S", "10000 ms"], 10_000),
            (["5min", "5 MIN", "5 minutes", "PT5M", "300s"], 300_000),
            (["1h30m", "1h 30min", "1.5h", "pt1h30m", " 90m\r"], 5_400_000),
            (["7d", "1w", "7 days", "P7D", "P6DT24H"], 604_800_000),
        ] {
            for text in texts {
                assert_eq!(DurationText::parse(text), Ok(DurationText { ms }), "{text}");
            }
        }
    }

    #[test]
    fn durations_are_written_in_one_unit_and_ambiguous_ones_are_refused() {
        for (text, ms) in [("500ms", 500), ("30s", 30_000), ("10m", 600_000), ("2h", 7_200_000), ("0s", 0)] {
            let read = DurationText::parse(text).unwrap();
            assert_eq!(read.ms, ms);
            assert_eq!(read.to_string(), text);
        }
        for refused in [
            "",
            "10",
            "s",
            "-1s",
            "1M",
            "P1M",
            "1y",
            "1,000ms",
            "1:30",
            "1s ago",
            "1us",
            "1h30",
            "4000d",
            "99999999999999999999s",
        ] {
            assert!(DurationText::parse(refused).is_err(), "{refused} is taken");
        }
    }

    #[test]
    fn times_are_written_in_utc_and_read_again() {
        let time = Timestamp { unix_ms: 1_700_000_000_123 };
        assert_eq!(time.to_string(), "2023-11-14T22:13:20.123Z");
        let json = serde_json::to_string(&time).unwrap();
        assert_eq!(serde_json::from_str::<Timestamp>(&json).unwrap(), time);
        assert_eq!(Timestamp { unix_ms: u64::MAX }.to_string(), "9999-12-31T23:59:59.999Z");
    }
}
