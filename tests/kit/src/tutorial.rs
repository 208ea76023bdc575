//! Reads the `console` blocks of a page of the manual, and compares a command's output with them.

use std::path::{Path, PathBuf};

use rustix::process::Signal;

use crate::process::apart;
use crate::wait::Polling;
use crate::{dev, program};

pub const TUTORIAL: &str = "docs/guides/slots.md";
pub const FIRST_JOB: &str = "docs/start/first-job.md";
/// Within a line it matches any text. As a whole line it allows further lines.
const WILDCARD: &str = "...";
/// Read-only commands that the test retries, because it can run them before a replica has caught up.
pub const REPEATED: [&str; 2] = ["slotkeeper status", "slotkeeper members list"];

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// The text of a page, by its path in the repository.
pub fn page(path: &str) -> String {
    std::fs::read_to_string(in_repository(path)).unwrap()
}

/// Checks that a generated file has this text. Under `tests/regenerate`, it first writes the file.
pub fn assert_generated(path: &str, text: &str) {
    if std::env::var("SLOTKEEPER_REGENERATE").is_ok_and(|value| value == "1") {
        std::fs::write(in_repository(path), text).unwrap();
    }
    assert!(page(path) == text, "{path} is old; run tests/regenerate");
}

/// The commands, each with the output below it.
pub fn steps_of(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console\n$ ").skip(1).map(|block| block.split("```").next().unwrap());
    blocks
        .flat_map(|block| block.split("\n$ "))
        .map(|step| step.split_once('\n').unwrap_or((step, "")))
        .collect()
}

/// The non-empty lines, with single spaces, because column widths depend on the omitted text.
fn lines(text: &str) -> Vec<String> {
    let lines = text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.filter(|line| !line.is_empty()).collect()
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((head, tail)) = pattern.split_once(WILDCARD) else { return pattern == line };
    line.strip_prefix(head).is_some_and(|rest| {
        (0..=rest.len()).filter_map(|start| rest.get(start..)).any(|rest| line_matches(tail, rest))
    })
}

/// Whether each expected line matches a printed line of its own. Order is ignored: any node may be the
/// leader.
pub fn output_matches(expected: &str, printed: &str) -> bool {
    let (wildcards, patterns): (Vec<_>, Vec<_>) =
        lines(expected).into_iter().partition(|line| line == WILDCARD);
    let mut unmatched = lines(printed);
    for pattern in patterns {
        let Some(index) = unmatched.iter().position(|line| line_matches(&pattern, line)) else {
            return false;
        };
        unmatched.remove(index);
    }
    unmatched.is_empty() || !wildcards.is_empty()
}

/// Runs a command in a shell. Returns its exit status and all that a terminal would show.
fn type_in(command: &str, servers: &str, home: &Path) -> (Option<i32>, String) {
    let folder = program::path().parent().unwrap();
    let script = format!("exec 2>&1; PATH=$0:$PATH; {command}");
    let mut shell = apart("sh", &["-c", &script, folder.to_str().unwrap()]);
    shell.current_dir(home.join("work")).env("XDG_CACHE_HOME", home.join("cache"));
    let output = shell.env("SLOTKEEPER_SERVERS", servers).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

/// Runs the commands of a page against `slotkeeper dev`, on free ports in place of those of the page.
pub fn follow(page: &str, dev_options: &[&str]) {
    let steps = steps_of(page);
    assert_eq!(steps.len(), page.matches("\n$ ").count(), "a command is outside a console block");
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join("work")).unwrap();
    let (mut dev, ready) = dev::start(dev_options);
    let servers = dev::servers(&ready);

    for (command, expected) in steps {
        let mut typed = command.to_owned();
        for (shown, server) in ["127.0.0.1:7400", "127.0.0.1:7410"].into_iter().zip(servers.split(',')) {
            typed = typed.replace(shown, server);
        }

        let expected_status = Some(i32::from(expected.starts_with("error:")));
        let mut polling = Polling::begin();
        loop {
            let (status, printed) = type_in(&typed, &servers, home.path());
            if status == expected_status && output_matches(expected, &printed) {
                break;
            }

            let failure = format!(
                "`{command}` ended with {status:?} and printed:\n{printed}\nThe page shows:\n{expected}"
            );
            assert!(REPEATED.contains(&command), "{failure}");
            polling.pause_blocking(|| failure);
        }
    }

    dev.signal(Signal::INT);
    assert_eq!(dev.status(), Some(0));
}
