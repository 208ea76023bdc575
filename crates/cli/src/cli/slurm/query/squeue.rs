//! `squeue`.

use std::cmp::Ordering;
use std::process::ExitCode;

use super::super::getopt::{Grammar, unsupported};
use super::super::{Cluster, refused, show};
use super::fields::{Field, Style};
use super::format::{Entry, Format};
use super::jobs::{ENDED_SECONDS, Row, Selection, State};
use crate::cli::failure::Failure;
use crate::slurm::{hostlist, text};

pub(in crate::cli::slurm) const GRAMMAR: Grammar = Grammar {
    supported: &[
        "jobs,j? user/users,u= me name,n= partition/partitions,p= states,t= nodelist,w= noheader,h \
        format,o= Format,O= long,l array,r sort,S= start all,a noconvert local clusters/cluster,M=",
    ],
    ignored: &[],
    refused: &["account,A= qos,q= reservation,R= licenses,L= steps,s? iterate,i= json yaml"],
    ends_at_command: false,
};

const SHORT: &str = "%.18i %.9P %.8j %.8u %.2t %.10M %.6D %R";
const LONG: &str = "%.18i %.9P %.8j %.8u %.8T %.10M %.9l %.6D %R";
const WITH_START: &str = "%.18i %.9P %.8j %.8u %.2t %.19S %.6D %20Y %R";

const ENTRIES: [Entry<Field>; 39] = [
    ('i', "JobArrayID", "JOBID", Field::Id),
    ('A', "JobID", "JOBID", Field::RawId),
    ('F', "ArrayJobID", "ARRAY_JOB_ID", Field::ArrayJob),
    ('K', "ArrayTaskID", "ARRAY_TASK_ID", Field::ArrayTask),
    ('j', "Name", "NAME", Field::Name),
    ('u', "UserName", "USER", Field::User),
    ('P', "Partition", "PARTITION", Field::Partition),
    ('Q', "PriorityLong", "PRIORITY", Field::Priority),
    ('p', "Priority", "PRIORITY", Field::Priority),
    ('T', "State", "STATE", Field::State),
    ('t', "StateCompact", "ST", Field::ShortState),
    ('r', "Reason", "REASON", Field::Reason),
    ('R', "ReasonList", "NODELIST(REASON)", Field::NodesOrReason),
    ('E', "Dependency", "DEPENDENCY", Field::Dependency),
    ('N', "NodeList", "NODELIST", Field::NodeList),
    ('B', "BatchHost", "EXEC_HOST", Field::FirstNode),
    ('D', "NumNodes", "NODES", Field::Nodes),
    ('C', "NumCPUs", "CPUS", Field::Cpus),
    ('c', "MinCPUs cpus-per-task", "MIN_CPUS", Field::CpusPerTask),
    ('m', "MinMemory", "MIN_MEMORY", Field::Memory),
    ('b', "tres-per-node Gres", "TRES_PER_NODE", Field::Gpus),
    ('V', "SubmitTime", "SUBMIT_TIME", Field::Submit),
    ('S', "StartTime", "START_TIME", Field::Start),
    ('e', "EndTime", "END_TIME", Field::End),
    ('M', "TimeUsed", "TIME", Field::Elapsed),
    ('l', "TimeLimit", "TIME_LIMIT", Field::Limit),
    ('L', "TimeLeft", "TIME_LEFT", Field::Left),
    ('o', "Command", "COMMAND", Field::Command),
    ('k', "Comment", "COMMENT", Field::Comment),
    ('Z', "WorkDir", "WORK_DIR", Field::WorkDir),
    ('a', "Account", "ACCOUNT", Field::Fixed("(null)")),
    ('q', "QOS", "QOS", Field::Fixed("(null)")),
    ('Y', "SchedNodes", "SCHEDNODES", Field::Fixed("(null)")),
    (' ', "Cluster", "CLUSTER", Field::Fixed("slotkeeper")),
    (' ', "NumTasks", "TASKS", Field::Tasks),
    (' ', "tres-alloc tres", "TRES_ALLOC", Field::Resources),
    (' ', "RestartCnt", "RESTART_COUNT", Field::Restarts),
    (' ', "StdOut", "STDOUT", Field::Stdout),
    (' ', "StdErr", "STDERR", Field::Stderr),
];

/// The header, and a line whose values are all `value`.
#[cfg(fuzzing)]
pub(in crate::cli::slurm) fn lines(
    given: &super::super::getopt::Given,
    value: &str,
) -> Result<String, Failure> {
    let format = Format::of(given, SHORT, &ENTRIES)?;
    Ok(format.header(given) + &format.line(|_| value.to_owned()))
}

pub(in crate::cli::slurm) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let variables =
        GRAMMAR.parse_variables("SQUEUE", "format FORMAT2=Format partition sort states USERS=user")?;
    let given = variables.then(GRAMMAR.parse(arguments)?);
    let default = [("start", WITH_START), ("long", LONG)].into_iter().find(|(option, _)| given.has(option));
    let mut format = Format::of(&given, default.map_or(SHORT, |(_, format)| format), &ENTRIES)?;
    format.never_cut(|field| matches!(field, Field::Elapsed | Field::Limit | Field::Left));
    // The value of `--jobs` is optional, so after a space it is a word.
    let words = given.words.iter().flat_map(|list| hostlist::split(list)).map(str::to_owned);
    let ids: Vec<_> = given.list("jobs").into_iter().chain(words).collect();
    let default_states = if given.has("start") {
        vec![State::Pending]
    } else {
        vec![State::Pending, State::Running, State::Completing]
    };
    let states = State::of_option(&given, "states")?.unwrap_or(default_states);
    let needs_ended = ids.len() == 1 || states.iter().any(|state| state.has_ended());
    let selection = Selection {
        ended_seconds: needs_ended.then_some(ENDED_SECONDS),
        ..Selection::of_options(&given, &ids)?
    };

    let context = cluster.context()?;
    let mut rows = selection.rows(context).await?;
    if rows.is_empty() && ids.len() == 1 {
        let only_id =
            Selection { ids: selection.ids, ended_seconds: Some(ENDED_SECONDS), ..Selection::default() };
        if only_id.jobs(context).await?.is_empty() {
            return Err(refused("Invalid job id specified"));
        }
    }
    for row in rows.iter_mut().filter(|row| row.has_processes && row.state.has_ended()) {
        row.state = State::Completing;
    }
    rows.retain(|row| states.contains(&row.state));
    if given.has("array") {
        rows = rows.into_iter().flat_map(Row::split).collect();
    }
    sort(&mut rows, given.get("sort").unwrap_or("P,t,-p"))?;
    let mut text =
        if given.has("long") && !given.has("noheader") { text::date_line() } else { String::new() };
    text += &format.header(&given);
    text.extend(rows.iter().map(|row| format.line(|field| row.value(field, Style::Squeue))));
    Ok(show(text))
}

/// By keys such as `P,t,-p`. Equal rows stay in the order of their ids.
fn sort(rows: &mut Vec<Row>, keys: &str) -> Result<(), Failure> {
    for key in keys.rsplit(',').filter(|key| !key.is_empty()) {
        let entry = ENTRIES.iter().find(|entry| key.trim_start_matches(['+', '-']).chars().eq([entry.0]));
        let &(.., field) = entry.ok_or_else(|| unsupported(&format!("sorting by {key}")))?;
        let field = match field {
            Field::Id | Field::RawId => Field::ArrayJob,
            Field::Elapsed => Field::ElapsedSeconds,
            other => other,
        };
        let mut keyed: Vec<_> = rows.drain(..).map(|row| (row.value(field, Style::Sacct), row)).collect();
        let compare = |a: &str, b: &str| -> Ordering { (a.parse::<i64>().ok(), a).cmp(&(b.parse().ok(), b)) };
        keyed.sort_by(|(a, _), (b, _)| if key.starts_with('-') { compare(b, a) } else { compare(a, b) });
        rows.extend(keyed.into_iter().map(|(_, row)| row));
    }
    Ok(())
}
