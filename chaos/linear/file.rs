//! File format of a history: a header, one operation per line, and the count of operations.
//!
//! A file is either read completely or rejected with the faulty line. A truncated file is never read as a
//! shorter history, because the missing operations could explain an apparent violation.

use std::collections::HashSet;
use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use serde::{Deserialize, Serialize};

use super::operation::{Action, Operation, Setting};

/// The minimum number of completed operations in a valid run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// In the whole run.
    pub completed: usize,
    /// Among the operations that began or ended during a fault.
    pub in_fault: usize,
}

/// The first line.
#[derive(Serialize, Deserialize)]
struct Beginning {
    #[serde(flatten)]
    setting: Setting,
    /// Missing in older histories, which have no last line either.
    asks_for: Option<Coverage>,
}

/// The last line.
#[derive(Serialize, Deserialize)]
struct End {
    operations: usize,
    shortfalls: Vec<String>,
}

/// A history that was read.
#[derive(Debug)]
pub struct History {
    pub setting: Setting,
    pub operations: Vec<Operation>,
    /// The reasons why the run has too little coverage.
    pub shortfalls: Vec<String>,
    /// Whether the file says how many operations there are. Older ones do not.
    pub is_counted: bool,
}

/// Writes a history.
pub struct HistoryWriter {
    began: Instant,
    written: Mutex<Written>,
}

struct Written {
    file: BufWriter<File>,
    operations: usize,
}

impl HistoryWriter {
    /// Creates a history at `path`, with the required coverage in its header.
    pub fn create(path: &Path, setting: &Setting, asks_for: Coverage) -> std::io::Result<Self> {
        let mut file = BufWriter::new(File::create(path)?);
        file.write_all(&line(&Beginning { setting: setting.clone(), asks_for: Some(asks_for) }))?;
        Ok(Self { began: Instant::now(), written: Mutex::new(Written { file, operations: 0 }) })
    }

    /// The time on the clock of this history.
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).expect("a run is shorter than five hundred years")
    }

    /// Adds one operation.
    pub fn record(&self, operation: &Operation) {
        let line = line(operation);
        let mut written = self.written();
        written.file.write_all(&line).expect("the history can be written: without it the run is worthless");
        written.operations += 1;
    }

    /// Writes the last line and flushes. `shortfalls` are the coverage gaps that the operations do not show.
    pub fn finish(&self, shortfalls: Vec<String>) -> std::io::Result<()> {
        let mut written = self.written();
        let end = End { operations: written.operations, shortfalls };
        written.file.write_all(&line(&end))?;
        written.file.flush()
    }

    fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().expect("no writer of the history panics while it holds the lock")
    }
}

fn line(document: &impl Serialize) -> Vec<u8> {
    let mut line = serde_json::to_vec(document).expect("a history is plain data");
    line.push(b'\n');
    line
}

/// Reads a history. Fails if the file is incomplete or has an impossible operation.
pub fn load(path: &Path) -> Result<History, String> {
    let file = File::open(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let mut lines = BufReader::new(file).lines().zip(1_u64..).map(|(line, number)| {
        let line = line.map_err(|error| format!("line {number}: {error}"))?;
        Ok::<_, String>((number, line))
    });
    let (_, first) = lines.next().ok_or("the history is empty")??;
    let Beginning { setting, asks_for } =
        serde_json::from_str(&first).map_err(|error| format!("line 1: {error}"))?;
    let (mut operations, mut end, mut begun) = (Vec::new(), None::<End>, HashSet::new());
    for line in lines {
        let (number, line) = line?;
        if end.is_some() {
            return Err(format!("line {number} comes after the end"));
        }
        match serde_json::from_str::<Operation>(&line) {
            Ok(operation) => {
                refuse_impossible(&operation, &setting).map_err(|why| format!("line {number}: {why}"))?;
                // A client runs one operation at a time, so this is a duplicate line.
                if !begun.insert((operation.client, operation.began_ns)) {
                    return Err(format!("line {number}: its client began another operation at that moment"));
                }
                operations.push(operation);
            }
            Err(error) => {
                let last = serde_json::from_str(&line).map_err(|_| format!("line {number}: {error}"))?;
                end = Some(last);
            }
        }
    }
    refuse_cut(&setting, &operations, asks_for, end.as_ref())?;
    let is_counted = end.is_some();
    let mut shortfalls = end.map(|end| end.shortfalls).unwrap_or_default();
    shortfalls.extend(asks_for.iter().flat_map(|least| missing(least, &operations)));
    Ok(History { setting, operations, shortfalls, is_counted })
}

/// Rejects an operation that breaks the search's assumptions.
fn refuse_impossible(operation: &Operation, setting: &Setting) -> Result<(), String> {
    let Setting { parts, jobs, .. } = setting;
    if operation.part >= *parts || operation.job().is_some_and(|job| job >= *jobs) {
        return Err(format!("its part or job is none of the {parts} parts with {jobs} jobs of line 1"));
    }
    if operation.ended_ns.is_some_and(|ended_ns| ended_ns < operation.began_ns) {
        return Err("it ended before it began".to_owned());
    }
    if operation.is_known() && operation.revision.is_none() {
        return Err("it was answered, and names no revision".to_owned());
    }
    Ok(())
}

/// Rejects a truncated history. In an older file without a count, the final reads mark the end.
fn refuse_cut(
    setting: &Setting,
    operations: &[Operation],
    asks_for: Option<Coverage>,
    end: Option<&End>,
) -> Result<(), String> {
    let found = operations.len();
    if end.is_none() && asks_for.is_some() {
        return Err(format!("the history is cut after {found} operations, or its run did not end"));
    }
    if let Some(End { operations, .. }) = end.filter(|end| end.operations != found) {
        return Err(format!("the history has {found} operations, and not the {operations} that it says"));
    }
    match unread(setting, operations) {
        None => Ok(()),
        Some(what) => Err(format!("{what} was not read after the last write, so the history has no end")),
    }
}

/// A queue or job that was not read after the last write. A complete run ends by reading all of them.
fn unread(setting: &Setting, operations: &[Operation]) -> Option<String> {
    let writes = operations.iter().filter(|operation| operation.is_write());
    let over_ns = writes.map(|write| write.ended_ns.unwrap_or(write.began_ns)).max().unwrap_or(0);
    let is_last_read = |operation: &&Operation| {
        let is_read = matches!(operation.action, Action::ReadJob { .. } | Action::ReadQueue);
        is_read && operation.is_known() && operation.began_ns >= over_ns
    };
    let read: HashSet<(u16, Option<u8>)> =
        operations.iter().filter(is_last_read).map(|read| (read.part, read.job())).collect();
    // A history without parts must fail too.
    for part in 0..setting.parts.max(1) {
        if !read.contains(&(part, None)) {
            return Some(format!("the queue of part {part}"));
        }
        if let Some(job) = (0..setting.jobs).find(|job| !read.contains(&(part, Some(*job)))) {
            return Some(format!("job {job} of part {part}"));
        }
    }
    None
}

/// Describes where the operations fall short of the required coverage.
fn missing(least: &Coverage, operations: &[Operation]) -> Vec<String> {
    let completed = operations.iter().filter(|operation| operation.is_known());
    let in_fault = completed.clone().filter(|operation| operation.in_fault).count();
    let figures = [
        (completed.count(), least.completed, "operations were completed"),
        (in_fault, least.in_fault, "operations came during faults"),
    ];
    let short = figures.into_iter().filter(|(count, least, _)| count < least);
    short.map(|(count, least, what)| format!("{count} {what}, fewer than {least}")).collect()
}
