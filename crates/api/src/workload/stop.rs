//! How work is told to stop: the early signal that a job asks for, and the notices that agents get.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::units::DurationText;

pub const SIGNAL_BYTES_MAX: usize = 64;
const SIGNALS: [&str; 9] = ["HUP", "INT", "QUIT", "USR1", "USR2", "ALRM", "TERM", "URG", "XCPU"];
const LEAD_DEFAULT: DurationText = DurationText { ms: 60_000 };

/// A signal for the first process, and how long before a time limit it comes: `USR1@90s`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
#[non_exhaustive]
pub struct StopSignal {
    pub name: String,
    pub lead: DurationText,
}

impl StopSignal {
    pub fn new(name: String, lead: DurationText) -> Self {
        Self { name, lead }
    }

    /// Reads `USR1@90s`. Like Slurm, it also takes `SIGUSR1`, `B:USR1@90` for seconds, and `USR1` for a
    /// minute.
    ///
    /// # Errors
    /// What is wrong with the text.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (name, lead) =
            text.split_once('@').map_or((text, None), |(name, lead)| (name, Some(lead.trim())));
        let name = signal_name(name).ok().filter(|_| text.len() <= SIGNAL_BYTES_MAX);
        let name =
            name.ok_or_else(|| format!("the signal is one of {}, as in `USR1@90s`", SIGNALS.join(", ")))?;
        let lead = match lead.map(|lead| (lead, lead.parse::<u64>())) {
            None => LEAD_DEFAULT,
            Some((_, Ok(seconds))) => DurationText::parse(&format!("{seconds}s"))?,
            Some((lead, Err(_))) => DurationText::parse(lead)?,
        };
        Ok(Self { name, lead })
    }
}

/// Reads `USR1`, `sigusr1` or `B:USR1`.
pub fn signal_name(text: &str) -> Result<String, String> {
    let name = text.trim().to_ascii_uppercase();
    let name = name.strip_prefix("B:").unwrap_or(&name);
    let name = name.strip_prefix("SIG").unwrap_or(name);
    SIGNALS
        .contains(&name)
        .then(|| name.to_owned())
        .ok_or_else(|| format!("it is one of {}", SIGNALS.join(", ")))
}

impl fmt::Display for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.name, self.lead)
    }
}

impl TryFrom<String> for StopSignal {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        Self::parse(&text)
    }
}

impl From<StopSignal> for String {
    fn from(signal: StopSignal) -> Self {
        signal.to_string()
    }
}

/// Why a running task is going to be stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum StopNotice {
    /// Another job gets its slot.
    Preemption,
    /// Its TaskManager, or that of another member of its gang, is draining.
    #[serde(other)]
    Drain,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_is_read_in_our_spelling_and_in_slurms() {
        for text in ["USR1@90s", "sigusr1@90", "B:SIGUSR1@90000ms"] {
            let signal = StopSignal::parse(text).unwrap();
            assert_eq!((signal.name.as_str(), signal.lead.ms), ("USR1", 90_000), "{text}");
            assert_eq!(StopSignal::parse(&signal.to_string()).unwrap(), signal);
        }
        assert_eq!(StopSignal::parse("TERM").unwrap().lead.ms, 60_000);
        assert!(StopSignal::parse("KILL@1s").unwrap_err().contains("USR1"));
        assert!(StopSignal::parse("USR1@soon").is_err());
        assert!(StopSignal::parse("USR1@1009640095").unwrap_err().contains("3650d"));
    }
}
