//! Reads traces and node lists. The content tells the format, whatever the file's name.

mod json_lines;
mod openb;
mod swf;

use crate::trace::{JOBS_MAX, Job, NodeGroup, Trace};

/// Why a text is not a trace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// One line is wrong.
    #[error("line {line}: {problem}")]
    Line {
        /// Its number, from 1.
        line: u64,
        /// What is wrong.
        problem: String,
    },
    /// The text has nothing of what was to be read.
    #[error("it has no {0}")]
    Empty(&'static str),
}

/// Reads Standard Workload Format, openb pods or JSON Lines.
///
/// # Errors
/// The first bad line, or that there is no job.
pub fn read_trace(text: &str) -> Result<Trace, ReadError> {
    read(text, true)
}

/// As [`read_trace`], for [`pack`](crate::pack): openb pods need no times.
///
/// # Errors
/// As [`read_trace`].
pub fn read_shapes(text: &str) -> Result<Trace, ReadError> {
    read(text, false)
}

fn read(text: &str, is_timed: bool) -> Result<Trace, ReadError> {
    let trace = match openb::Table::find(text) {
        _ if json_lines::is_format_of(text) => json_lines::read(text)?,
        Some(table) => table.pods(is_timed)?,
        None => {
            swf::check_format(text)?;
            swf::read(text)?
        }
    };
    if trace.jobs.is_empty() { Err(ReadError::Empty("job that can run")) } else { Ok(trace) }
}

/// Reads openb nodes, or the TaskManagers of JSON Lines.
///
/// # Errors
/// The first bad line, or that there is no node.
pub fn read_nodes(text: &str) -> Result<Vec<NodeGroup>, ReadError> {
    let nodes = match openb::Table::find(text) {
        _ if json_lines::is_format_of(text) => json_lines::read(text)?.nodes,
        Some(table) => table.nodes()?,
        None => Vec::new(),
    };
    let expected =
        "nodes; expected CSV with `cpu_milli`, `memory_mib` and `gpu`, or JSON Lines with `task_managers`";
    if nodes.is_empty() { Err(ReadError::Empty(expected)) } else { Ok(nodes) }
}

/// The lines that are not blank, trimmed, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (u64, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty())
}

fn at(line: u64) -> impl Fn(String) -> ReadError {
    move |problem| ReadError::Line { line, problem }
}

/// The start of a text from the file, safe to print.
fn quoted(text: &str) -> String {
    format!("`{}`", text.chars().take(40).collect::<String>().escape_debug())
}

fn push(trace: &mut Trace, job: Job) -> Result<(), String> {
    if trace.jobs.len() >= JOBS_MAX {
        return Err(format!("a trace has at most {JOBS_MAX} jobs"));
    }
    trace.jobs.push(job);
    Ok(())
}
