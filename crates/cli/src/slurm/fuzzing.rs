//! The parsers of Slurm's commands, for `chaos/fuzz/`. Nothing here calls a cluster.

use slotkeeper_api::workload::job_options::TaskIndexes;
use slotkeeper_base::fuzzing::is_json;
use slotkeeper_slurm_daemon::description::Variables;
use slotkeeper_slurm_daemon::protocol::Message;
use slotkeeper_slurm_daemon::text::JobName;
use slotkeeper_slurm_daemon::{hostlist, text};

use super::getopt::{Grammar, ParsedOptions};
use super::query::jobs::State;
use super::query::selection::Selection;
use super::query::{sacct, squeue};
use super::submit::offline_request;
use super::submit::options::{SRUN, directives};
use crate::failure::Failure;

/// A script with directives must become a request that has a JSON form.
pub fn is_batch_script(script: &[u8]) -> bool {
    let request = directives(script, &ParsedOptions::default()).and_then(|given| offline_request(&given));
    request.inspect(|request| drop(serde_json::to_vec(request).expect("the request has a JSON form"))).is_ok()
}

/// `arguments` has one word on each line, here and below.
pub fn is_srun_line(arguments: &str) -> bool {
    parse(&SRUN, arguments).and_then(|given| offline_request(&given)).is_ok()
}

pub fn is_squeue_line(arguments: &str) -> bool {
    is_query(&squeue::GRAMMAR, arguments, squeue::lines)
}

pub fn is_sacct_line(arguments: &str) -> bool {
    is_query(&sacct::GRAMMAR, arguments, sacct::lines)
}

fn parse(grammar: &Grammar, arguments: &str) -> Result<ParsedOptions, Failure> {
    grammar.parse(&arguments.lines().map(str::to_owned).collect::<Vec<_>>())
}

fn is_query(
    grammar: &Grammar,
    arguments: &str,
    lines: fn(&ParsedOptions, &str) -> Result<String, Failure>,
) -> bool {
    let Ok(given) = parse(grammar, arguments) else { return false };
    // Letters of several bytes show a cut inside one.
    let printed = lines(&given, "größe-of-a-value").inspect(|text| assert!(text.ends_with('\n')));
    printed.is_ok()
        & Selection::of_options(&given, &given.list("jobs")).is_ok()
        & ["state", "states"].iter().all(|name| State::of_option(&given, name).is_ok())
}

/// The short form of the names must expand to the same names.
pub fn is_host_list(list: &str) -> bool {
    let Some(names) = hostlist::expand(list) else { return false };
    let is_plain =
        |name: &String| name.len() <= 64 && name.chars().all(|letter| letter.is_ascii_alphanumeric());
    let written = hostlist::compress(&names);
    if names.len() <= 10_000 && names.iter().all(is_plain) {
        assert_eq!(hostlist::expand(&written), Some(names), "{written}");
    }
    true
}

/// The form that `squeue` prints must give the same indexes.
pub fn is_index_list(list: &str) -> bool {
    let Ok(array) = TaskIndexes::parse(list) else { return false };
    let indexes: Vec<_> = array.indexes.iter().copied().collect();
    if indexes.len() <= 1000 {
        assert_eq!(TaskIndexes::parse(&text::ranges(&indexes)).map(|again| again.indexes), Ok(array.indexes));
    }
    true
}

/// A size, a limit, a date, a signal or a job. Any text is a file pattern.
pub fn is_slurm_value(value: &str) -> bool {
    text::file_name(value, |letter| matches!(letter, 'j' | 'x').then(|| "7".to_owned()));
    let memory =
        text::memory(value).inspect(|size| assert_eq!(text::memory(&text::memory_text(*size)), Some(*size)));
    let limit = text::time_limit(value).inspect(|seconds| {
        assert_eq!(text::time_limit(&text::duration_text(*seconds, false)), Some(*seconds))
    });
    memory.is_some()
        | limit.is_some()
        | text::date(value, 1_800_000_000).map(text::date_text).is_some()
        | text::signal(value).is_some()
        | JobName::parse(value).is_some()
}

pub fn is_node_message(line: &[u8]) -> bool {
    is_json::<Message>(line) | is_json::<Variables>(line)
}
