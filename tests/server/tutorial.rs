//! Runs the `console` blocks of the tutorial and of the first job against `slotkeeper dev`, and checks their
//! output.
//!
//! The cluster uses free ports instead of the page's, so that it can run beside other tests.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use slotkeeper_testkit::dev;
use slotkeeper_testkit::process::apart;
use slotkeeper_testkit::wait::DEADLINE;

use crate::tutorial::{FIRST_JOB, REPEATED, TUTORIAL, output_matches, page, steps_of};

/// Runs a command in a shell. Returns its exit status and all that a terminal would show.
fn type_in(command: &str, servers: &str, home: &Path) -> (Option<i32>, String) {
    let folder = Path::new(env!("CARGO_BIN_EXE_slotkeeper")).parent().unwrap();
    let script = format!("exec 2>&1; PATH=$0:$PATH; {command}");
    let mut shell = apart("sh", &["-c", &script, folder.to_str().unwrap()]);
    shell.current_dir(home.join("work")).env("XDG_CACHE_HOME", home.join("cache"));
    let output = shell.env("SLOTKEEPER_SERVERS", servers).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    assert!(steps_of(&page(TUTORIAL)).iter().any(|(command, _)| *command == "slotkeeper dev kill leader"));
    follow(&page(TUTORIAL), &[]);
}

#[test]
fn the_first_job_prints_what_it_shows() {
    follow(&page(FIRST_JOB), &["--allow-commands"]);
}

fn follow(page: &str, dev_options: &[&str]) {
    let steps = steps_of(page);
    assert_eq!(steps.len(), page.matches("\n$ ").count(), "a command is outside a console block");
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("work")).unwrap();
    let (mut dev, ready) = dev::start(dev_options);
    let servers = dev::servers(&ready);
    for (command, expected) in steps {
        let expected_status = Some(i32::from(expected.starts_with("error:")));
        let deadline = Instant::now() + DEADLINE;
        loop {
            let (status, printed) = type_in(command, &servers, home.path());
            if status == expected_status && output_matches(expected, &printed) {
                break;
            }
            assert!(
                REPEATED.contains(&command) && Instant::now() < deadline,
                "`{command}` ended with {status:?} and printed:\n{printed}\nThe page shows:\n{expected}"
            );
            std::thread::sleep(Duration::from_millis(50));
        }
    }
    dev.signal(Signal::INT);
    assert_eq!(dev.status(), Some(0));
}

#[test]
fn output_that_differs_from_the_tutorial_does_not_match() {
    assert!(output_matches("a ... 1\nb", "b\na   x y 1"));
    assert!(output_matches("a\n...", "a\nb"));
    for (expected, printed) in
        [("a ... 1", "a x 11"), ("a", "a\nb"), ("a\na\n...", "a\nb"), ("a ...", "b a c")]
    {
        assert!(!output_matches(expected, printed), "{expected:?} matches {printed:?}");
    }
}
