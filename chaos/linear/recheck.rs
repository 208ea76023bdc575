//! Checks a saved history file: the verb `slotkeeper-chaos linearizability`.

use std::path::Path;
use std::time::Duration;

use super::check::check;
use super::file::{self, History};

/// Checks the history at `path` and gives each line of the report to `tell`. `Ok(false)` is a violation;
/// `Err` is an invalid history.
pub fn check_history(path: &Path, each_within: Duration, mut tell: impl FnMut(&str)) -> Result<bool, String> {
    let History { setting, operations, mut shortfalls, is_counted } = file::load(path)?;
    if !is_counted {
        tell("the history does not say how many operations it has: whether some are missing can not be told");
    }
    let report = check(&setting, operations, each_within);
    tell(&report.counts.to_string());
    for violation in &report.violations {
        tell(&format!("VIOLATION {violation}"));
    }
    for (part, account) in &report.undecided {
        shortfalls.push(format!("the search reached its limit in part {part}: {account}"));
    }
    if report.violations.is_empty() && !shortfalls.is_empty() {
        return Err(shortfalls.join("; "));
    }
    Ok(report.violations.is_empty())
}

/// The exit status for the result of any check: 0 sound, 1 a violation, 2 an invalid run.
pub fn exit_status(result: &Result<bool, String>) -> u8 {
    match result {
        Ok(true) => 0,
        Ok(false) => 1,
        Err(_) => 2,
    }
}
