//! Reads the `console` blocks of a page of the manual, and compares a command's output with them.

use std::path::Path;

pub const TUTORIAL: &str = "docs/tutorial.md";
pub const FIRST_JOB: &str = "docs/first-job.md";
/// Within a line it matches any text. As a whole line it allows further lines.
const WILDCARD: &str = "...";
/// Read-only commands that the test retries, because it can run them before a replica has caught up.
pub const REPEATED: [&str; 2] = ["slotkeeper status", "slotkeeper members list"];

/// The text of a page, by its path in the repository.
pub fn page(path: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)).unwrap()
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
