//! Runs each seed in its own process, and reports failures.
//!
//! `SLOTKEEPER_SEED` runs one seed and prints its whole trace. `SLOTKEEPER_SEEDS` sets the number of seeds,
//! starting at 1 or `SLOTKEEPER_FIRST_SEED`. `SLOTKEEPER_STOP_AT_FIRST` stops after a failure. A long run
//! prints its progress and how to resume it.
//!
//! Every 25th seed runs twice and must leave the same trace. A seed that hangs fails,
//! and so does a run with too little fault coverage.

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;
use std::process::{Command, Output};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use slotkeeper_testkit::counts::is_thorough;

use crate::commit::commit;
use crate::tally::{self, Coverage, Tally};
use crate::{entropy, planted, trace};

/// The environment variable that gives a child process its seed.
const CHILD: &str = "SLOTKEEPER_SIMULATED_SEED";
const REPEATED_EVERY: u64 = 25;
const EXTRA_SEEDS_AT_ONCE: u64 = 2;
const TOLD_EVERY: usize = 250;
/// In real time. A seed takes seconds, and minutes with the lowest priority on a busy machine.
const SEED_MAX: Duration = Duration::from_secs(600);
/// The exit status of `timeout` when the time ran out.
const TIMED_OUT: i32 = 124;
const PASSED: &str = "simulation passed:";

/// Runs a seed and returns a one-line summary.
pub type Run = fn(seed: u64) -> String;

/// The summary or failure of each finished seed.
type Ended = BTreeMap<u64, Result<String, String>>;

/// Runs `usual` seeds of the test that is called `test`, or those that the environment asks for, and checks
/// their fault coverage.
pub fn run_seeds(test: &str, usual: u64, run: Run, coverage: &Coverage) {
    if let Some(seed) = number(CHILD) {
        return run_here(seed, run);
    }
    planted::check();
    let asked = seeds(usual, number);
    assert!(!asked.is_empty(), "no seed is to be run");
    let mut seen = Tally::default();
    run_and_tally(test, &asked, asked.start, &mut seen);
    if number("SLOTKEEPER_SEED").is_some() {
        // One seed is too few to check coverage.
        return;
    }

    let count = asked.end - asked.start;
    // A quick run demands only the effects that so few seeds are expected to show several times.
    let mut least = coverage.least.to_vec();
    least.retain(|(_, least)| is_thorough() || least * count >= 5 * coverage.seeds);
    let coverage = &Coverage { seeds: coverage.seeds, least: &least };

    // A few seeds can miss a rare fault by chance, so more are run until every fault was seen.
    let (mut end, end_max) = (asked.end, asked.end + coverage.extra_seeds_max(count));
    while end < end_max && !seen.too_rare(coverage, count).is_empty() {
        let extra = end..end_max.min(end + EXTRA_SEEDS_AT_ONCE);
        run_and_tally(test, &extra, asked.start, &mut seen);
        end = extra.end;
    }
    println!("{} seeds passed and saw {seen}", end - asked.start);
    let rare = seen.too_rare(coverage, count);
    assert!(rare.is_empty(), "these faults had less effect than they should: {rare:?}; seen were {seen}");
}

/// Runs `seeds`, a part of the run that began with seed `first`. Panics if a seed fails.
fn run_and_tally(test: &str, seeds: &Range<u64>, first: u64, seen: &mut Tally) {
    let mut failures = Vec::new();
    for (seed, ended) in run_all(test, seeds, first) {
        match ended {
            Ok(line) => {
                println!("seed {seed}: {line}");
                seen.take(&line);
            }
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(failure) = failures.first() {
        panic!("{failure}\n{} of {} seeds failed", failures.len(), seeds.end - first);
    }
}

/// The seeds that are asked for.
fn seeds(usual: u64, asked: impl Fn(&str) -> Option<u64>) -> Range<u64> {
    let (first, count) = match asked("SLOTKEEPER_SEED") {
        Some(seed) => (seed, 1),
        None => (asked("SLOTKEEPER_FIRST_SEED").unwrap_or(1), asked("SLOTKEEPER_SEEDS").unwrap_or(usual)),
    };
    first..first.saturating_add(count)
}

/// Runs seeds side by side, the lowest first.
fn run_all(test: &str, seeds: &Range<u64>, first: u64) -> Ended {
    let (next, all) = (AtomicU64::new(seeds.start), Mutex::new(Ended::new()));
    // A quick run repeats its second seed, which only the brief simulation has.
    let first_repeated = u64::from(!is_thorough() && number("SLOTKEEPER_SEED").is_none());
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let is_repeated = (seed - first) % REPEATED_EVERY == first_repeated;
                    let ended = run_seed(test, seed, is_repeated);
                    if let Err(failure) = &ended {
                        println!("seed {seed} failed: {}", last_words(failure));
                        if env::var_os("SLOTKEEPER_STOP_AT_FIRST").is_some() {
                            next.store(seeds.end, Ordering::Relaxed);
                        }
                    }
                    let mut all = all.lock().unwrap();
                    all.insert(seed, ended);
                    if let Some(progress) = progress(seeds, &all) {
                        println!("{test}: {progress}");
                    }
                }
            });
        }
    });
    all.into_inner().unwrap()
}

/// A progress line with the variables that resume the run, every `TOLD_EVERY` seeds.
fn progress(seeds: &Range<u64>, ended: &Ended) -> Option<String> {
    if !ended.len().is_multiple_of(TOLD_EVERY) {
        return None;
    }
    // Seeds do not end in their order.
    let first_left = seeds.clone().find(|seed| !ended.contains_key(seed))?;
    let (all, left) = (seeds.end - seeds.start, seeds.end - first_left);
    let (count, failed) = (ended.len(), ended.values().filter(|ended| ended.is_err()).count());
    Some(format!(
        "{count} of {all} seeds have ended, {failed} failed; the rest: SLOTKEEPER_FIRST_SEED={first_left} SLOTKEEPER_SEEDS={left}"
    ))
}

fn run_seed(test: &str, seed: u64, is_repeated: bool) -> Result<String, String> {
    let first = run_in_a_process(test, seed, SEED_MAX)?;
    if is_repeated {
        let second = run_in_a_process(test, seed, SEED_MAX)?;
        if first != second {
            return Err(format!("{}\n  {first}\n  {second}", failed(test, seed, "it leaves two traces")));
        }
        return Ok(format!("{first}, twice"));
    }
    Ok(first)
}

fn run_in_a_process(test: &str, seed: u64, at_most: Duration) -> Result<String, String> {
    let mut command = Command::new("timeout");
    command.args(["--foreground", &at_most.as_secs_f64().to_string()]).arg(env::current_exe().unwrap());
    command.args(["--exact", test, "--nocapture", "--test-threads", "1"]).env(CHILD, seed.to_string());
    let output = command.output().expect("`timeout` belongs to every Linux");
    let text = String::from_utf8_lossy(&output.stdout);
    if number("SLOTKEEPER_SEED").is_some() {
        print!("{text}");
    }
    match text.lines().find_map(|line| line.split_once(PASSED)) {
        Some((_, line)) if output.status.success() => Ok(line.trim().to_owned()),
        _ => Err(failure(test, seed, &output)),
    }
}

fn failure(test: &str, seed: u64, output: &Output) -> String {
    let words = String::from_utf8_lossy(&output.stderr);
    let ending = match output.status.code() {
        Some(TIMED_OUT) => "it hangs and was killed".to_owned(),
        _ => output.status.to_string(),
    };
    format!("{}\n{words}", failed(test, seed, &ending))
}

/// Seed, commit and the command that repeats a failure.
fn failed(test: &str, seed: u64, how: &str) -> String {
    let cargo = format!("cargo test --test simulation {test} -- --exact --nocapture");
    let command = match env::var("SLOTKEEPER_PLANTED").ok().filter(|name| !name.is_empty()) {
        Some(name) if env::var_os("SLOTKEEPER_PATCHED").is_some() => format!("chaos/planted-bugs {name}"),
        Some(name) => format!("SLOTKEEPER_PLANTED={name} {cargo}"),
        None => cargo,
    };
    format!(
        "seed {seed} failed at commit {} ({how}); repeat it with\n  SLOTKEEPER_SEED={seed} {command}",
        commit()
    )
}

/// What the panic said, without the trace before it, in one line.
fn last_words(failure: &str) -> String {
    let words = failure.rsplit_once("panicked at").map_or(failure, |(_, words)| words.trim());
    let line = words.split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().take(300).collect()
}

fn number(variable: &str) -> Option<u64> {
    let text = env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} is not a number: {text}")))
}

/// Runs one seed on a new thread, whose hash keys are not initialized yet.
fn run_here(seed: u64, run: Run) {
    std::panic::set_hook(Box::new(|panic| {
        // A panic on any task ends the run, as it ends the program.
        eprintln!("{}\n{panic}", trace::tail());
        std::process::exit(101);
    }));
    let running = thread::Builder::new().stack_size(16 << 20).spawn(move || {
        entropy::seed_this_thread(seed);
        if number("SLOTKEEPER_SEED").is_some() {
            trace::print_all();
        }
        let line = run(seed);
        let ((lines, hash), seen) = (trace::summary(), tally::summary());
        println!("{PASSED} {line}, {lines} lines of trace {hash:016x}, saw {seen}");
    });
    running.unwrap().join().unwrap();
}

#[test]
fn a_seed_that_hangs_is_killed_and_named_with_the_command_that_repeats_it() {
    let test = "runner::a_seed_that_hangs_is_killed_and_named_with_the_command_that_repeats_it";
    if let Some(seed) = number(CHILD) {
        return run_here(seed, |_| {
            loop {
                thread::park();
            }
        });
    }
    let failure = run_in_a_process(test, 7, Duration::from_secs(1)).unwrap_err();
    let repeats = format!("SLOTKEEPER_SEED=7 cargo test --test simulation {test} -- --exact");
    assert!(failure.contains("it hangs and was killed") && failure.contains(&repeats), "{failure}");
}

#[test]
fn a_long_run_says_how_far_it_is_and_the_rest_begins_where_it_was_interrupted() {
    let seeds_of = |asked: &[(&str, u64)]| {
        let asked = |name: &str| asked.iter().find(|(asked, _)| *asked == name).map(|(_, number)| *number);
        seeds(500, asked)
    };
    assert_eq!(seeds_of(&[]), 1..501);
    assert_eq!(seeds_of(&[("SLOTKEEPER_SEEDS", 10_000)]), 1..10_001);
    assert_eq!(seeds_of(&[("SLOTKEEPER_SEED", 17), ("SLOTKEEPER_SEEDS", 10)]), 17..18);

    let all = 1..10_001;
    // Seed 249 takes longer than those behind it.
    let mut ended: Ended =
        (1..=250).filter(|seed| *seed != 249).map(|seed| (seed, Ok(String::new()))).collect();
    assert_eq!(progress(&all, &ended), None);
    ended.insert(251, Err(String::new()));
    let told = progress(&all, &ended).unwrap();
    assert!(told.starts_with("250 of 10000 seeds have ended, 1 failed; "), "{told}");
    assert!(told.ends_with(": SLOTKEEPER_FIRST_SEED=249 SLOTKEEPER_SEEDS=9752"), "{told}");
    let rest = seeds_of(&[("SLOTKEEPER_FIRST_SEED", 249), ("SLOTKEEPER_SEEDS", 9_752)]);
    assert_eq!(rest, 249..10_001);
}
