//! Logging setup: destination, format and filter.
//!
//! - Logs go to standard error; standard output is for data. Colours are used only on a terminal.
//! - An invalid filter is an error, never a silent default.
//! - Neither logging nor a panic blocks on the reader (`lines.rs`).
//! - Callers must not log secrets or request bodies.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::IsTerminal;
use std::panic::{self, PanicHookInfo};
use std::str::FromStr;
use std::thread;

use slotkeeper_base::logging;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt;

use crate::lines;
pub use crate::lines::{flush, say};

/// What is let through unless the operator says otherwise: our own lines from `info`, the libraries' from
/// `warn`.
pub const DEFAULT_FILTER: &str = "warn,slotkeeper=info";
/// openraft repeats messages many times a second while a peer is down, and Slotkeeper logs the important ones
/// itself. rustls warns whenever a Java client closes a connection. So only their errors are logged, unless
/// the filter names them.
const QUIET_CRATES: [&str; 2] = ["openraft", "rustls"];

/// The crates that a filter may name.
const LOGGING_CRATES: [&str; 15] = [
    "slotkeeper",
    "openraft",
    "sled",
    "axum",
    "h2",
    "hyper",
    "hyper_util",
    "mio",
    "reqwest",
    "tokio",
    "tokio_util",
    "tower",
    "tower_http",
    "want",
    "log",
];

/// How a line looks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Human,
    /// One JSON object a line, for log collectors.
    Json,
}

impl FromStr for LogFormat {
    type Err = LogError;

    fn from_str(text: &str) -> Result<Self, LogError> {
        match text.to_ascii_lowercase().as_str() {
            "human" => Ok(Self::Human),
            "json" => Ok(Self::Json),
            other => Err(LogError::Format(other.to_owned())),
        }
    }
}

/// Why the log can not be set up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// The filter does not parse.
    #[error("the log filter `{filter}` is not valid: {reason}")]
    Filter {
        /// What was given.
        filter: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The format has no such name.
    #[error("the log format `{0}` is not known; use `human` or `json`")]
    Format(String),
    /// The process has a log already.
    #[error("the log of this process is set up already")]
    AlreadySet,
}

/// Sets up logging for this process, including panics. Call [`flush`] before the process ends. `filter` is a
/// list such as `info,slotkeeper::raft=debug`; empty is [`DEFAULT_FILTER`].
///
/// # Errors
/// A filter that does not parse, or a process that has a log already.
pub fn init(format: LogFormat, filter: &str) -> Result<(), LogError> {
    let filter = parse_filter(filter)?;
    // A file or a collector would keep the colours' control characters as text.
    let colours =
        std::io::stderr().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let log = fmt()
        .with_env_filter(filter)
        .with_writer(|| lines::Said)
        .with_ansi(colours)
        .log_internal_errors(false);
    let set = match format {
        LogFormat::Human => log.try_init(),
        LogFormat::Json => log.json().flatten_event(true).try_init(),
    };
    set.map_err(|_| LogError::AlreadySet)?;
    lines::start(tell_lost);
    panic::set_hook(Box::new(tell_panic));
    Ok(())
}

fn tell_lost(lines: u64) {
    logging::warn!(lines, "log lines were dropped because the reader of standard error was too slow");
}

/// Prints a panic like the standard hook, which could block forever on a stalled reader.
fn tell_panic(info: &PanicHookInfo<'_>) {
    let (thread, trace) = (thread::current(), Backtrace::capture());
    let mut text = format!("\nthread '{}' {info}\n", thread.name().unwrap_or("<unnamed>"));
    if trace.status() == BacktraceStatus::Captured {
        text.push_str(&format!("{trace}\n"));
    }
    say(text.as_bytes());
    // A panic that can not unwind aborts the process next.
    flush();
}

/// Checks a filter without setting up the log.
///
/// # Errors
/// A filter that does not parse.
pub fn check_filter(filter: &str) -> Result<(), LogError> {
    parse_filter(filter).map(drop)
}

fn parse_filter(filter: &str) -> Result<EnvFilter, LogError> {
    let refused = |reason: String| LogError::Filter { filter: filter.to_owned(), reason };
    let given = filter.split(',').map(str::trim).filter(|text| !text.is_empty());
    let mut directives = given.map(directive).collect::<Result<Vec<_>, _>>().map_err(refused)?;
    // Without a general level, everything that the filter does not name would be off, errors included.
    if !directives.iter().any(|directive| level(directive).is_some()) {
        directives.insert(0, DEFAULT_FILTER.to_owned());
    }
    let quiet = QUIET_CRATES.into_iter().filter(|name| !filter.contains(name));
    directives.extend(quiet.map(|name| format!("{name}=error")));
    EnvFilter::try_new(directives.join(",")).map_err(|error| refused(error.to_string()))
}

/// Checks one part of a filter. `EnvFilter` takes any unknown word for a module, which then matches nothing.
fn directive(text: &str) -> Result<String, String> {
    const LEVELS: &str = "the levels are off, error, warn, info, debug and trace";
    if let Some(level) = level(text) {
        return Ok(level.to_string());
    }
    // A filter on spans has a syntax of its own.
    if text.contains(['[', ']']) {
        return Ok(text.to_owned());
    }
    let (target, wanted) =
        text.split_once('=').map_or((text, "trace"), |(target, level)| (target.trim(), level.trim()));
    let wanted = level(wanted).ok_or_else(|| format!("`{wanted}` is not a level; {LEVELS}"))?;
    let is_path = target.split("::").all(|part| part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'));
    let is_known = target.split("::").next().is_some_and(|name| LOGGING_CRATES.contains(&name));
    // Filters that are shared between programs often switch off a library that this one does not have.
    if is_path && (is_known || wanted == LevelFilter::OFF) {
        return Ok(format!("{target}={wanted}"));
    }
    Err(format!(
        "`{target}` is not a level or a module; {LEVELS}, and a module is written as `slotkeeper::leader=debug`"
    ))
}

fn level(text: &str) -> Option<LevelFilter> {
    match text.to_ascii_lowercase().as_str() {
        "" => None,
        "warning" => Some(LevelFilter::WARN),
        "err" => Some(LevelFilter::ERROR),
        other => other.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_does_not_parse_is_refused_with_its_text() {
        let error = parse_filter("slotkeeper=loudly").unwrap_err();
        assert!(matches!(error, LogError::Filter { filter, .. } if filter == "slotkeeper=loudly"));
    }

    #[test]
    fn an_empty_filter_means_the_default() {
        assert_eq!(parse_filter("").unwrap().to_string(), parse_filter(DEFAULT_FILTER).unwrap().to_string());
    }

    #[test]
    fn no_spelling_of_a_filter_switches_the_log_off() {
        let read = |filter| parse_filter(filter).unwrap().to_string();
        assert_eq!(read("warning"), read("warn"));
        assert_eq!(read(" INFO, slotkeeper::leader = Warning "), read("info,slotkeeper::leader=warn"));
        assert_eq!(read("slotkeeper::leader=debug"), read("warn,slotkeeper=info,slotkeeper::leader=debug"));
        assert_eq!(read("slotkeeper=debug"), read("warn,slotkeeper=debug"));
        for filter in
            ["verbose", "fatal", "leader=debug", "level=warn", "slotkeeper:debug", "slotkeeper=", "\"info\""]
        {
            assert!(parse_filter(filter).is_err(), "{filter} is taken");
        }
    }

    #[test]
    fn formats_have_names() {
        assert_eq!("json".parse(), Ok(LogFormat::Json));
        assert_eq!("human".parse(), Ok(LogFormat::Human));
        assert_eq!("xml".parse::<LogFormat>(), Err(LogError::Format("xml".to_owned())));
    }
}
