//! How many seeds, cases and repetitions a test runs.
//!
//! Plain `cargo test` uses the quick counts. `SLOTKEEPER_TESTS=thorough` selects the larger ones, as
//! `.ci/full` does.

use std::env;
use std::str::FromStr;

pub fn is_thorough() -> bool {
    match env::var("SLOTKEEPER_TESTS").unwrap_or_default().as_str() {
        "" | "quick" => false,
        "thorough" => true,
        other => panic!("SLOTKEEPER_TESTS is `quick` or `thorough`, not `{other}`"),
    }
}

/// The value for this run.
pub fn by_tier<T>(quick: T, thorough: T) -> T {
    if is_thorough() { thorough } else { quick }
}

/// Like [`by_tier`], for a count that a long run sets through its own variable.
pub fn count_from<T: FromStr>(variable: &str, quick: T, thorough: T) -> T {
    let Ok(text) = env::var(variable) else { return by_tier(quick, thorough) };
    text.parse().unwrap_or_else(|_| panic!("{variable} is not a count: `{text}`"))
}
