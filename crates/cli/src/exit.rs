//! Exit statuses of the CLI. Scripts rely on them, so their meanings never change.

use std::process::ExitCode;

/// How a run ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// Success.
    Done,
    /// The cluster refused the request.
    Refused,
    /// The command line is invalid.
    Usage,
    /// No server was available, or the outcome is unknown.
    Unavailable,
    /// A bug in this program.
    Bug,
}

impl Exit {
    /// The status as a number.
    pub(crate) fn status(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Refused => 1,
            Self::Usage => 2,
            Self::Unavailable => 3,
            Self::Bug => 70,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.status())
    }
}
