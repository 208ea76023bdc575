//! Runs the `console` blocks of `docs/tutorial.md` against `slotkeeper dev` and checks their output.
//!
//! The cluster uses free ports instead of the tutorial's, so that it can run beside other tests.

use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use super::process::{DEADLINE, Running, apart};
use crate::tutorial::{REPEATED, TUTORIAL, output_matches, steps};

/// Runs a command in a shell. Returns its exit status and all that a terminal would show.
fn type_in(command: &str, servers: &str) -> (Option<i32>, String) {
    let folder = Path::new(env!("CARGO_BIN_EXE_slotkeeper")).parent().unwrap();
    let script = format!("exec 2>&1; PATH=$0:$PATH; {command}");
    let mut shell = apart("sh", &["-c", &script, folder.to_str().unwrap()]);
    let output = shell.env("SLOTKEEPER_SERVERS", servers).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    let steps = steps();
    assert_eq!(steps.len(), TUTORIAL.matches("\n$ ").count(), "a command is outside a console block");
    assert!(steps.iter().any(|(command, _)| *command == "slotkeeper dev kill leader"));
    let mut dev = Running::start(&["--output", "json", "dev", "--port", "0"]);
    let ready: Value = serde_json::from_str(&dev.lines_until("}")).unwrap();
    let servers = serde_json::from_value::<Vec<String>>(ready["servers"].clone()).unwrap().join(",");
    for (command, expected) in steps {
        let expected_status = Some(i32::from(expected.starts_with("error:")));
        let deadline = Instant::now() + DEADLINE;
        loop {
            let (status, printed) = type_in(command, &servers);
            if status == expected_status && output_matches(expected, &printed) {
                break;
            }
            assert!(
                REPEATED.contains(&command) && Instant::now() < deadline,
                "`{command}` ended with {status:?} and printed:\n{printed}\nThe tutorial shows:\n{expected}"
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
