//! The Standard Workload Format of the Parallel Workloads Archive: 18 numbers a job, and -1 for unknown.
//!
//! A processor is a slot of one core. The format has no topology, so the machine is as few TaskManagers as
//! possible.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_state::{Labels, Offer, QueueName, limits};

use super::{ReadError, at, lines, push, quoted};
use crate::trace::{Job, NodeGroup, Trace, profile};

const FIELDS: usize = 18;
const PROCESSORS_MAX: u32 = 10_000_000;
/// Large enough for Unix times, and exact in milliseconds.
const SECONDS_MAX: f64 = 1e11;

/// Refuses a text whose first line of data does not start with a number, and names the known formats.
pub(super) fn check_format(text: &str) -> Result<(), ReadError> {
    let Some((number, line)) = lines(text).find(|(_, line)| !line.starts_with(';')) else { return Ok(()) };
    if line.split_whitespace().next().is_some_and(|first| first.parse::<f64>().is_ok()) {
        return Ok(());
    }
    Err(at(number)(format!(
        "{} is in no known format; a trace is Standard Workload Format, openb CSV with a column `cpu_milli`, or \
         JSON Lines (docs/operating/simulator.md)",
        quoted(line)
    )))
}

/// The jobs that ran in several parts. A log has the parts, a summary under the same number, or both.
#[derive(Default)]
struct Parts<'a> {
    joined: BTreeMap<&'a str, Job>,
    summarized: BTreeSet<&'a str>,
}

impl<'a> Parts<'a> {
    /// Takes a valid line, and returns whether it is a part. Only the first part has a submit time.
    fn take(&mut self, data: &'a str, job: Option<&Job>) -> bool {
        let text = |field: usize| data.split_whitespace().nth(field - 1).unwrap_or_default();
        let number = |field| text(field).parse::<f64>().unwrap_or_default();
        if !(2.0..=4.0).contains(&number(11)) {
            self.summarized.insert(text(1));
            return false;
        }
        if let Some(first) = self.joined.get_mut(text(1)) {
            first.run_ms =
                (first.run_ms as f64 + number(4).max(0.0) * 1000.0).min(SECONDS_MAX * 1000.0).round() as u64;
        } else if let Some(job) = job {
            self.joined.insert(text(1), job.clone());
        }
        true
    }
}

pub(super) fn read(text: &str) -> Result<Trace, ReadError> {
    let (mut trace, mut parts) = (Trace::default(), Parts::default());
    let (mut processors, mut nodes, mut skipped) = (None, None, 0_u64);
    for (number, line) in lines(text) {
        let (data, comment) = line.split_once(';').unwrap_or((line, ""));
        if data.is_empty() {
            processors = processors.or(size(comment, "MaxProcs").map_err(at(number))?);
            nodes = nodes.or(size(comment, "MaxNodes").map_err(at(number))?);
            continue;
        }
        match job(number, data).map_err(at(number))? {
            job if parts.take(data, job.as_ref()) => {}
            Some(job) => push(&mut trace, job).map_err(at(number))?,
            None => skipped += 1,
        }
    }
    for (_, job) in parts.joined.into_iter().filter(|(number, _)| !parts.summarized.contains(number)) {
        let line = job.line;
        push(&mut trace, job).map_err(at(line))?;
    }
    trace.jobs.sort_by_key(|job| job.line);
    if skipped > 0 {
        trace.notes.push(format!("jobs skipped for lack of a submit time, run time or size: {skipped}"));
    }
    trace.nodes = processors.or(nodes).map(machine).unwrap_or_default();
    Ok(trace)
}

/// The value of the header line `name`, if `comment` is that line and the value is known.
fn size(comment: &str, name: &str) -> Result<Option<u32>, String> {
    let header = comment.split_once(':').filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
    // Some logs add the sizes of their partitions in brackets.
    match header.and_then(|(_, value)| value.split('(').next()).map(str::trim) {
        None | Some("" | "-1") => Ok(None),
        Some(value) => match value.parse() {
            Ok(size @ 1..=PROCESSORS_MAX) => Ok(Some(size)),
            _ => Err(format!("{name} is {}; expected 1 to {PROCESSORS_MAX}", quoted(value))),
        },
    }
}

fn machine(processors: u32) -> Vec<NodeGroup> {
    let most = limits::SLOTS_PER_TASK_MANAGER_MAX;
    let group = |(count, slots)| NodeGroup {
        devices: Vec::new(),
        count,
        offer: Offer::Static { slots, slot_profile: profile(1000, 0, 0) },
        labels: Labels::new(),
    };
    let sizes = [(processors / most, most), (1, processors % most)];
    sizes.into_iter().filter(|(count, slots)| count * slots > 0).map(group).collect()
}

/// `None` for a job that never ran.
fn job(line: u64, data: &str) -> Result<Option<Job>, String> {
    let texts: Vec<&str> = data.split_whitespace().collect();
    if texts.len() != FIELDS {
        return Err(format!(
            "a job in Standard Workload Format has {FIELDS} fields, and {} has {}",
            quoted(data),
            texts.len()
        ));
    }
    let wrong =
        |field: usize, what| format!("field {field} is {}; expected {what}", quoted(texts[field - 1]));
    let mut fields = [0.0; FIELDS + 1];
    for (field, text) in (1..).zip(&texts) {
        let number = text.parse().ok().filter(|number: &f64| number.is_finite());
        fields[field] = number.ok_or_else(|| wrong(field, "a number"))?;
    }
    let milliseconds = |field: usize| match fields[field] {
        ..0.0 => Ok(None),
        seconds @ ..=SECONDS_MAX => Ok(Some((seconds * 1000.0).round() as u64)),
        _ => Err(wrong(field, "at most 100000000000 seconds")),
    };
    // The requested processors, or else the allocated ones.
    let size = if fields[8] > 0.0 { 8 } else { 5 };
    if fields[size].fract() != 0.0 || fields[size] > f64::from(PROCESSORS_MAX) {
        return Err(wrong(size, "a whole number of processors, at most 10000000"));
    }
    let slots = fields[size] as u32;
    let (Some(submit_ms), Some(run_ms @ 1..), 1..) = (milliseconds(2)?, milliseconds(4)?, slots) else {
        return Ok(None);
    };
    Ok(Some(Job {
        line,
        submit_ms,
        run_ms,
        tenant: QueueName::new(&format!("user-{}", fields[12])).ok().filter(|_| fields[12] >= 0.0),
        min: slots,
        desired: slots,
        max_duration_ms: milliseconds(9)?.filter(|ms| *ms > 0),
        ..Job::default()
    }))
}
