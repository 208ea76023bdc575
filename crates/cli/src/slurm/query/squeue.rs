//! `squeue`.

use std::cmp::Reverse;
use std::process::ExitCode;

use slotkeeper_slurm_daemon::{hostlist, text};

use super::super::getopt::{Grammar, unsupported};
use super::super::{Cluster, UNKNOWN_JOB, refused, show};
use super::fields::{Field, Style, in_unit};
use super::format::{Entry, Format, entry};
use super::jobs::{RECENTLY, Row, State};
use super::selection::Selection;
use crate::failure::Failure;

pub(in crate::slurm) const GRAMMAR: Grammar = Grammar {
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

const NULL: Field = Field::Fixed("(null)");
const UNKNOWN: Field = Field::Fixed("N/A");
const ENTRIES: &[Entry<Field>] = &[
    entry('i', "JobArrayID", "JOBID", Field::Id),
    entry('A', "JobID", "JOBID", Field::RawId),
    entry('F', "ArrayJobID", "ARRAY_JOB_ID", Field::ArrayJob),
    entry('K', "ArrayTaskID", "ARRAY_TASK_ID", Field::ArrayTask),
    entry('j', "Name", "NAME", Field::Name),
    entry('u', "UserName", "USER", Field::User),
    entry('P', "Partition", "PARTITION", Field::Partition),
    entry('Q', "PriorityLong", "PRIORITY", Field::Priority),
    entry('p', "Priority", "PRIORITY", Field::Priority),
    entry('T', "State", "STATE", Field::State),
    entry('t', "StateCompact", "ST", Field::ShortState),
    entry('r', "Reason", "REASON", Field::Reason),
    entry('R', "ReasonList", "NODELIST(REASON)", Field::NodesOrReason),
    entry('E', "Dependency", "DEPENDENCY", Field::Dependency),
    entry('N', "NodeList", "NODELIST", Field::NodeList),
    entry('B', "BatchHost", "EXEC_HOST", Field::FirstNode),
    entry('D', "NumNodes", "NODES", Field::Nodes),
    entry('C', "NumCPUs", "CPUS", Field::Cpus),
    entry('c', "MinCPUs", "MIN_CPUS", Field::CpusPerTask),
    entry('m', "MinMemory", "MIN_MEMORY", Field::Memory),
    entry('b', "tres-per-node Gres", "TRES_PER_NODE", Field::Gpus),
    entry('V', "SubmitTime", "SUBMIT_TIME", Field::Submit),
    entry('S', "StartTime", "START_TIME", Field::Start),
    entry('e', "EndTime", "END_TIME", Field::End),
    entry('M', "TimeUsed", "TIME", Field::Elapsed),
    entry('l', "TimeLimit", "TIME_LIMIT", Field::Limit),
    entry('L', "TimeLeft", "TIME_LEFT", Field::Left),
    entry('o', "Command", "COMMAND", Field::Command),
    entry('k', "Comment", "COMMENT", Field::Comment),
    entry('Z', "WorkDir", "WORK_DIR", Field::WorkDir),
    entry('a', "Account", "ACCOUNT", Field::Option("account", "(null)")),
    entry('q', "QOS", "QOS", Field::Option("qos", "(null)")),
    entry('Y', "SchedNodes", "SCHEDNODES", Field::Fixed("(null)")),
    entry(' ', "Cluster", "CLUSTER", Field::Fixed("slotkeeper")),
    entry(' ', "NumTasks", "TASKS", Field::Tasks),
    entry(' ', "tres-alloc tres", "TRES_ALLOC", Field::Resources),
    entry(' ', "RestartCnt", "RESTART_COUNT", Field::Restarts),
    entry(' ', "StdOut", "STDOUT", Field::Stdout),
    entry(' ', "StdErr", "STDERR", Field::Stderr),
    entry(' ', "StdIn", "STDIN", Field::Stdin),
    entry(' ', "cpus-per-task", "CPUS_PER_TASK", Field::CpusPerTask),
    entry('f', "Feature", "FEATURES", Field::Option("constraint", "(null)")),
    entry('g', "GroupName", "GROUP", Field::Identity("-gn")),
    entry('G', "GroupID", "GROUP", Field::Identity("-g")),
    entry('U', "UserID", "UID", Field::Identity("-u")),
    entry('n', "ReqNodes", "REQ_NODES", Field::Option("nodelist", "")),
    entry('x', "ExcNodes", "EXC_NODES", Field::Option("exclude", "")),
    entry('w', "WCKey", "WCKEY", Field::Option("wckey", "(null)")),
    entry('y', "Nice", "NICE", Field::Option("nice", "0")),
    entry(' ', "NTPerNode", "NTASKS_PER_NODE", Field::Option("ntasks-per-node", "0")),
    entry(' ', "AccrueTime", "ACCRUE_TIME", Field::Submit),
    entry(' ', "EligibleTime", "ELIGIBLE_TIME", Field::Submit),
    entry(' ', "PendingTime", "PENDING_TIME", Field::WaitedSeconds),
    entry(' ', "BatchFlag", "BATCH_FLAG", Field::HasScript),
    entry(' ', "Requeue", "REQUEUE", Field::Requeues),
    entry(' ', "DerivedEC", "DERIVED_EC", Field::RawDerivedExit),
    entry(' ', "exit_code", "EXIT_CODE", Field::RawExit),
    entry(' ', "MaxCPUs", "MAX_CPUS", Field::Cpus),
    entry(' ', "MaxNodes", "MAX_NODES", Field::Nodes),
    // What Slotkeeper does not have, with the value of a job that does not use it.
    entry('d', "MinTmpDisk", "MIN_TMP_DISK", Field::Fixed("0")),
    entry('h', "OverSubscribe", "OVER_SUBSCRIBE", Field::Fixed("OK")),
    entry('s', "SelectJobInfo", "", Field::Fixed("")),
    entry('v', "Reservation", "RESERVATION", NULL),
    entry('z', "SCT", "S:C:T", Field::Fixed("*:*:*")),
    entry('H', "Sockets", "SOCKETS_PER_NODE", Field::Fixed("*")),
    entry('I', "Cores", "CORES_PER_SOCKET", Field::Fixed("*")),
    entry('J', "Threads", "THREADS_PER_CORE", Field::Fixed("*")),
    entry('O', "Contiguous", "CONTIGUOUS", Field::Fixed("0")),
    entry('W', "Licenses", "LICENSES", NULL),
    entry('X', "CoreSpec", "CORE_SPEC", UNKNOWN),
    entry(' ', "admin_comment", "ADMIN_COMMENT", NULL),
    entry(' ', "AllocNodes", "ALLOC_NODES", NULL),
    entry(' ', "AllocSID", "ALLOC_SID", Field::Fixed("0")),
    entry(' ', "AssocID", "ASSOC_ID", Field::Fixed("0")),
    entry(' ', "BoardsPerNode", "BOARDS_PER_NODE", Field::Fixed("0")),
    entry(' ', "BurstBuffer", "BURST_BUFFER", NULL),
    entry(' ', "BurstBufferState", "BURST_BUFFER_STATE", NULL),
    entry(' ', "ClusterFeature", "CLUSTER_FEATURES", NULL),
    entry(' ', "Container", "CONTAINER", NULL),
    entry(' ', "cpus-per-tres", "CPUS_PER_TRES", UNKNOWN),
    entry(' ', "Deadline", "DEADLINE", UNKNOWN),
    entry(' ', "DelayBoot", "DELAY_BOOT", Field::Fixed("0:00")),
    entry(' ', "HetJobID", "HET_JOB_ID", UNKNOWN),
    entry(' ', "HetJobIDSet", "HET_JOB_ID_SET", UNKNOWN),
    entry(' ', "HetJobOffset", "HET_JOB_OFFSET", UNKNOWN),
    entry(' ', "LastSchedEval", "LAST_SCHED_EVAL", UNKNOWN),
    entry(' ', "MCSLabel", "MCSLABEL", NULL),
    entry(' ', "mem-per-tres", "MEM_PER_TRES", UNKNOWN),
    entry(' ', "MinTime", "TIME_MIN", Field::Fixed("0:00")),
    entry(' ', "Network", "NETWORK", NULL),
    entry(' ', "NTPerBoard", "NTASKS_PER_BOARD", Field::Fixed("0")),
    entry(' ', "NTPerCore", "NTASKS_PER_CORE", UNKNOWN),
    entry(' ', "NTPerSocket", "NTASKS_PER_SOCKET", UNKNOWN),
    entry(' ', "Origin", "ORIGIN", Field::Fixed("NA")),
    entry(' ', "OriginRaw", "ORIGIN_RAW", Field::Fixed("NA")),
    entry(' ', "PreemptTime", "PREEMPT_TIME", UNKNOWN),
    entry(' ', "Prefer", "PREFER", NULL),
    entry(' ', "Profile", "PROFILE", Field::Fixed("NotSet")),
    entry(' ', "Reboot", "REBOOT", Field::Fixed("0")),
    entry(' ', "ReqSwitch", "REQ_SWITCH", Field::Fixed("0")),
    entry(' ', "ResizeTime", "RESIZE_TIME", UNKNOWN),
    entry(' ', "SiblingsActive", "ACTIVE_SIBLINGS", Field::Fixed("NA")),
    entry(' ', "SiblingsActiveRaw", "ACTIVE_SIBLINGS_RAW", Field::Fixed("NA")),
    entry(' ', "SiblingsViable", "VIABLE_SIBLINGS", Field::Fixed("NA")),
    entry(' ', "SiblingsViableRaw", "VIABLE_SIBLINGS_RAW", Field::Fixed("NA")),
    entry(' ', "SPerBoard", "SOCKETS_PER_BOARD", Field::Fixed("0")),
    entry(' ', "system_comment", "SYSTEM_COMMENT", NULL),
    entry(' ', "tres-bind", "TRES_BIND", UNKNOWN),
    entry(' ', "tres-freq", "TRES_FREQ", UNKNOWN),
    entry(' ', "tres-per-job", "TRES_PER_JOB", UNKNOWN),
    entry(' ', "tres-per-socket", "TRES_PER_SOCKET", UNKNOWN),
    entry(' ', "tres-per-task", "TRES_PER_TASK", UNKNOWN),
    entry(' ', "Wait4Switch", "WAIT4SWITCH", Field::Fixed("0:00")),
];

/// The header, and a line whose values are all `value`.
#[cfg(fuzzing)]
pub(in crate::slurm) fn lines(
    given: &super::super::getopt::ParsedOptions,
    value: &str,
) -> Result<String, Failure> {
    let format = Format::of(given, SHORT, ENTRIES)?;
    Ok(format.header(given) + &format.line(|_| value.to_owned()))
}

pub(in crate::slurm) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let variables =
        GRAMMAR.parse_variables("SQUEUE", "format FORMAT2=Format partition sort states USERS=user")?;
    let given = variables.then(GRAMMAR.parse(arguments)?);
    let default = [("start", WITH_START), ("long", LONG)].into_iter().find(|(option, _)| given.has(option));
    let mut format = Format::of(&given, default.map_or(SHORT, |(_, format)| format), ENTRIES)?;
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
    let keys = sort_keys(given.get("sort").unwrap_or("P,t,-p"))?;
    let used = format.fields().chain(keys.iter().map(|key| key.field));
    let selection = Selection {
        ended_since: needs_ended.then_some(RECENTLY),
        states: states.clone(),
        fields: Some(used.flat_map(Field::sources).copied().collect()),
        ..Selection::of_options(&given, &ids)?
    };

    let context = cluster.context()?;
    let mut rows = selection.rows(context).await?;
    if rows.is_empty() && ids.len() == 1 {
        let only_id = Selection { ids: selection.ids, ended_since: Some(RECENTLY), ..Selection::default() };
        if only_id.jobs(context).await?.is_empty() {
            return Err(refused(UNKNOWN_JOB));
        }
    }
    for row in rows.iter_mut().filter(|row| row.has_processes && row.state.has_ended()) {
        row.state = State::Completing;
    }
    rows.retain(|row| states.contains(&row.state));
    if given.has("array") {
        rows = rows.into_iter().flat_map(Row::split).collect();
    }
    // Tools poll with formats that have the start, so only the option pays for the forecasts.
    if given.has("start") || (!ids.is_empty() && format.fields().any(|field| field == Field::Start)) {
        let notes = super::starts::add_expected_starts(&mut rows, context).await;
        let is_for_people = !["noheader", "format", "Format"].into_iter().any(|option| given.has(option));
        if is_for_people {
            notes.iter().for_each(|note| context.printer.talk(note));
        }
    }
    let last_index = rows.first().and_then(|row| row.job.indexes().pop());
    sort(&mut rows, &keys);
    let mut text =
        if given.has("long") && !given.has("noheader") { text::date_line() } else { String::new() };
    text += &format.header(&given);
    for row in &rows {
        // In Slurm the last task has its array's id. Open OnDemand looks for such a row.
        let id = row.job.listed.job_id.as_str();
        let has_array_id =
            matches!(&ids[..], [only] if only == id) && last_index.is_some_and(|last| row.tasks == [last]);
        text += &format.line(|field| match row.value(field, Style::Squeue) {
            size if field == Field::Memory && given.has("noconvert") => in_unit(size, 'M'),
            _ if field == Field::RawId && has_array_id => id.to_owned(),
            value => value,
        });
    }
    Ok(show(text))
}

/// One key of `--sort`.
struct SortKey {
    field: Field,
    is_descending: bool,
}

/// Reads a list such as `P,t,-p`.
fn sort_keys(list: &str) -> Result<Vec<SortKey>, Failure> {
    let parse = |key: &str| {
        let entry =
            ENTRIES.iter().find(|entry| key.trim_start_matches(['+', '-']).chars().eq([entry.letter]));
        let &Entry { field, .. } = entry.ok_or_else(|| unsupported(&format!("sorting by {key}")))?;
        let field = match field {
            Field::Id | Field::RawId => Field::ArrayJob,
            Field::Elapsed => Field::ElapsedSeconds,
            other => other,
        };
        Ok(SortKey { field, is_descending: key.starts_with('-') })
    };
    list.split(',').filter(|key| !key.is_empty()).map(parse).collect()
}

/// Equal rows stay in the order of their ids.
fn sort(rows: &mut [Row], keys: &[SortKey]) {
    for key in keys.iter().rev() {
        let value_of = |row: &Row| {
            let value = row.value(key.field, Style::Sacct);
            (value.parse::<i64>().ok(), value)
        };
        if key.is_descending {
            rows.sort_by_cached_key(|row| Reverse(value_of(row)));
        } else {
            rows.sort_by_cached_key(value_of);
        }
    }
}
