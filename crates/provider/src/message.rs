//! Turns errors and output of outside systems into messages for operators.

use std::error::Error;
use std::fmt::Display;

use crate::ProviderError;

/// How much of an outside system's text a message quotes.
pub(crate) const QUOTE_BYTES_MAX: usize = 800;

pub(crate) trait Context<T> {
    /// Says what failed, then the error and its sources.
    fn context(self, what: impl Display) -> Result<T, ProviderError>;
}

impl<T, E: Error> Context<T> for Result<T, E> {
    fn context(self, what: impl Display) -> Result<T, ProviderError> {
        self.map_err(|error| failed(what, &error))
    }
}

pub(crate) fn failed(what: impl Display, error: &dyn Error) -> ProviderError {
    let mut text = what.to_string();
    for cause in std::iter::successors(Some(error), |&error| error.source()).map(ToString::to_string) {
        // Many errors repeat their source.
        if !text.contains(&cause) {
            text = format!("{text}: {}", head(&cause));
        }
    }
    ProviderError(text)
}

/// The start of `text`, on one line.
pub(crate) fn head(text: &str) -> String {
    one_line(&text[..text.floor_char_boundary(QUOTE_BYTES_MAX)])
}

/// `cause`, then the end of a worker's output if there is any.
pub(crate) fn with_output(cause: &str, output: &str) -> String {
    let end = one_line(&output[output.ceil_char_boundary(output.len().saturating_sub(QUOTE_BYTES_MAX))..]);
    if end.is_empty() { cause.to_owned() } else { format!("{cause}: {end}") }
}

fn one_line(text: &str) -> String {
    let words = text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|word| !word.is_empty());
    words.collect::<Vec<_>>().join(" ")
}
