//! Runs the `console` blocks of the guides against `slotkeeper dev`, and checks their output.

use crate::tutorial::{FIRST_JOB, TUTORIAL, follow, output_matches, page, steps_of};

#[test]
fn the_tutorial_prints_what_it_shows() {
    assert!(steps_of(&page(TUTORIAL)).iter().any(|(command, _)| *command == "slotkeeper dev kill leader"));
    follow(&page(TUTORIAL), &[]);
}

#[test]
fn the_first_job_prints_what_it_shows() {
    follow(&page(FIRST_JOB), &["--allow-commands"]);
}

#[test]
fn the_sweep_prints_what_it_shows() {
    follow(&page("docs/start/sweep.md"), &["--allow-commands"]);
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
