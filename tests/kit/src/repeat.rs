//! The seed of a test's random choices.
//!
//! `SLOTKEEPER_SEED` or `SLOTKEEPER_FIRST_SEED` sets it; otherwise each run draws one. A failing test prints
//! the seed, the commit and the command that repeats it. Keep the value on the test's thread for as long as
//! the test may fail.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::commit::commit;
use crate::counts::by_tier;

/// The seed, printed when the test fails. It does not determine how threads interleave.
pub struct Repeat {
    pub seed: u64,
}

impl Repeat {
    pub fn new() -> Self {
        let given = std::env::var("SLOTKEEPER_SEED").or_else(|_| std::env::var("SLOTKEEPER_FIRST_SEED"));
        let given = given.ok().map(|seed| seed.parse().expect("a seed is a number"));
        let fresh =
            || SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |now| u64::from(now.subsec_micros()));
        Self { seed: given.unwrap_or_else(fresh) }
    }
}

impl Default for Repeat {
    fn default() -> Self {
        Self::new()
    }
}

/// The name for `--test`. Cargo appends a hash to it.
fn test_program() -> String {
    let path = std::env::current_exe().unwrap_or_default();
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    file.rsplit_once('-').map_or(&*file, |(name, _)| name).to_owned()
}

impl Drop for Repeat {
    fn drop(&mut self) {
        let thread = std::thread::current();
        if let (true, Some(test)) = (std::thread::panicking(), thread.name()) {
            let seed = self.seed;
            let program = test_program();
            let commit = commit();
            // Includes settings such as the case count, without which the failed case may not run.
            let given: String = std::env::vars_os()
                .filter_map(|(name, value)| {
                    Some((name.into_string().ok()?, value.to_str()?.parse::<u64>().ok()?))
                })
                .filter(|(name, _)| name.starts_with("SLOTKEEPER_") && !name.ends_with("_SEED"))
                .map(|(name, number)| format!("{name}={number} "))
                .collect();
            let tier = by_tier("", "SLOTKEEPER_TESTS=thorough ");
            eprintln!(
                "seed {seed} failed at commit {commit}; repeat it with\n  {tier}{given}SLOTKEEPER_SEED={seed} cargo test --test {program} -- --exact {test}"
            );
        }
    }
}
