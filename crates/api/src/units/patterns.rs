//! The grammar of names and units as regular expressions (ECMA-262), for OpenAPI.
//!
//! `tests/services/http/openapi.rs` compares each with its parser. Ranges are beyond a pattern.

use super::{MEMORY_UNITS, clock_time};

/// The spellings of each unit of time, from the largest.
const TIME_UNITS: [&str; 8] = [
    "w|wks?|weeks?",
    "d|days?",
    "h|hrs?|hours?",
    "m|mins?|minutes?",
    "s|secs?|seconds?",
    "ms|msecs?|millis?|milliseconds?",
    "us|µs|usecs?|µsecs?|micros?|microseconds?",
    "ns|nsecs?|nanos?|nanoseconds?",
];
const NUMBER: &str = r"([0-9]+|[0-9]*\.[0-9]+)";

/// An idempotency key, bare or in quotes.
pub const IDEMPOTENCY_KEY: &str = "^([!-~]{1,128}|\"[!-~]{1,256}\")$";

/// A name with letters, digits, `.`, `_`, `-` and the characters of `more`, except `.` and `..`.
pub fn name(more: &str) -> String {
    format!("^{}$", part(more))
}

/// A label key or the name of an extended resource.
pub fn key() -> String {
    format!("^{0}(/{0})*$", part(":"))
}

/// One or more of `item`, separated by commas.
pub fn list(item: &str) -> String {
    format!("^ *({0}) *(, *({0}) *)*$", item.trim_matches(['^', '$']))
}

fn part(more: &str) -> String {
    format!(r"(\.{{0,2}}[A-Za-z0-9_{more}-]|\.{{3}})[A-Za-z0-9._{more}-]*")
}

/// An amount of CPU.
pub fn cpu() -> String {
    r"^ *(([0-9]+|[0-9]*\.[0-9]{1,3}0*) *(cores?)?|[0-9]+(\.0+)? *m) *$".to_owned()
}

/// An amount of memory.
pub fn memory() -> String {
    let (bytes, larger) = (MEMORY_UNITS[0][1..].join("|"), MEMORY_UNITS[1..].concat().join("|"));
    in_any_case(&format!("^ *([0-9]+ *({bytes})?|{NUMBER} *({larger})) *$"))
}

/// A duration.
pub fn duration() -> String {
    let number = r"[0-9]+(\.[0-9]+)?";
    let iso = format!("p([0-9]+(w|d))*([0-9]+(w|d)|t({number}(h|m|s))+)");
    in_any_case(&format!("^ *(0|({number} *({}) *)+|{iso}|{}) *$", TIME_UNITS.join("|"), clock_time::PATTERN))
}

/// JSON Schema has no flag for case-insensitive patterns. `pattern` has no letter inside a character class,
/// because JavaScript and Python do not nest classes.
fn in_any_case(pattern: &str) -> String {
    let both = |letter: char| match letter {
        'a'..='z' => format!("[{letter}{}]", letter.to_ascii_uppercase()),
        other => other.to_string(),
    };
    pattern.chars().map(both).collect()
}
