//! `sacct`. It shows jobs, their scripts and their steps.

use std::collections::BTreeMap;
use std::process::ExitCode;

use slotkeeper_api::moment::Moment;
use slotkeeper_api::units::Timestamp;
use slotkeeper_slurm_daemon::text;
use slotkeeper_slurm_daemon::text::JobName;

use super::super::getopt::{Grammar, ParsedOptions, invalid, unsupported};
use super::super::{Cluster, show};
use super::fields::{Field, Style, in_unit};
use super::jobs::{ALWAYS, Row, State};
use super::selection::{Selection, Users};
use super::steps;
use crate::failure::{Failure, list_despite_lost_files};

pub(in crate::slurm) const GRAMMAR: Grammar = Grammar {
    supported: &[
        "jobs,j= user/uid,u= allusers,a name= partition,r= state,s= nodelist,N= starttime,S= endtime,E= \
        allocations,X format/fields,o= brief,b noheader,n parsable,p parsable2,P delimiter= helpformat,e array \
        clusters/cluster,M= allclusters,L local units= noconvert",
    ],
    ignored: &["duplicates,D"],
    refused: &["accounts,A= qos,q= long,l truncate,T batch-script,B env-vars json yaml"],
    ends_at_command: false,
};

const DEFAULT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";

/// The title, the width (negative on the left), and the field. An abbreviation means its first match.
const ENTRIES: [(&str, i32, Field); 51] = [
    ("Account", 10, Field::Fixed("")),
    ("AllocCPUS", 10, Field::Cpus),
    ("AllocNodes", 10, Field::Nodes),
    ("AllocTRES", 10, Field::Resources),
    ("AveCPU", 10, Field::Fixed("")),
    ("AveRSS", 10, Field::Fixed("")),
    ("Cluster", 10, Field::Fixed("slotkeeper")),
    ("Comment", 14, Field::Comment),
    ("CPUTime", 10, Field::CpuTime),
    ("CPUTimeRAW", 10, Field::CpuSeconds),
    ("DerivedExitCode", 15, Field::DerivedExit),
    ("Elapsed", 10, Field::Elapsed),
    ("ElapsedRaw", 10, Field::ElapsedSeconds),
    ("Eligible", 19, Field::Submit),
    ("End", 19, Field::End),
    ("ExitCode", 8, Field::Exit),
    ("Group", 9, Field::Identity("-gn")),
    ("JobID", -12, Field::Id),
    ("JobIDRaw", -12, Field::RawId),
    ("JobName", 10, Field::Name),
    ("MaxDiskRead", 12, Field::Fixed("")),
    ("MaxDiskWrite", 12, Field::Fixed("")),
    ("MaxRSS", 10, Field::PeakMemory),
    ("MaxVMSize", 10, Field::Fixed("")),
    ("NCPUS", 10, Field::Cpus),
    ("NNodes", 8, Field::Nodes),
    ("NodeList", 15, Field::NodeList),
    ("NTasks", 8, Field::Tasks),
    ("Partition", 10, Field::Partition),
    ("Priority", 10, Field::Priority),
    ("QOS", 10, Field::Fixed("")),
    ("Reason", 22, Field::Reason),
    ("ReqCPUS", 8, Field::Cpus),
    ("ReqMem", 10, Field::Memory),
    ("ReqNodes", 8, Field::Nodes),
    ("ReqTRES", 10, Field::Resources),
    ("Start", 19, Field::Start),
    ("State", 10, Field::State),
    ("Submit", 19, Field::Submit),
    ("Timelimit", 10, Field::Limit),
    ("TotalCPU", 10, Field::UsedCpu),
    ("User", 9, Field::User),
    ("UserCPU", 10, Field::Fixed("")),
    ("WorkDir", 20, Field::WorkDir),
    ("Constraints", 19, Field::Option("constraint", "")),
    ("GID", 6, Field::Identity("-g")),
    ("UID", 6, Field::Identity("-u")),
    ("Reserved", 10, Field::Waited),
    ("Suspended", 10, Field::Fixed("00:00:00")),
    ("TimelimitRaw", 10, Field::LimitMinutes),
    ("WCKey", 10, Field::Option("wckey", "")),
];
/// Further fields that are always empty, with their widths.
const EMPTY: &str = "AdminComment:15 AssocID:7 AveCPUFreq:10 AveDiskRead:14 AveDiskWrite:14 AvePages:10 \
    AveVMSize:10 BlockID:16 ConsumedEnergy:14 ConsumedEnergyRaw:17 Container:19 DBIndex:10 Flags:19 \
    Layout:9 MaxDiskReadNode:15 MaxDiskReadTask:15 MaxDiskWriteNode:16 MaxDiskWriteTask:16 MaxPages:8 \
    MaxPagesNode:12 MaxPagesTask:14 MaxRSSNode:10 MaxRSSTask:10 MaxVMSizeNode:14 MaxVMSizeTask:14 \
    McsLabel:12 MinCPU:10 MinCPUNode:10 MinCPUTask:10 QOSRAW:6 ReqCPUFreq:10 ReqCPUFreqGov:13 \
    ReqCPUFreqMax:13 ReqCPUFreqMin:13 Reservation:20 ReservationId:8 ResvCPU:10 ResvCPURAW:10 \
    SubmitLine:20 SystemComment:15 SystemCPU:10 TRESUsageInAve:14 TRESUsageInMax:14 TRESUsageInMaxNode:18 \
    TRESUsageInMaxTask:18 TRESUsageInMin:14 TRESUsageInMinNode:18 TRESUsageInMinTask:18 TRESUsageInTot:14 \
    TRESUsageOutAve:15 TRESUsageOutMax:15 TRESUsageOutMaxNode:19 TRESUsageOutMaxTask:19 TRESUsageOutMin:15 \
    TRESUsageOutMinNode:19 TRESUsageOutMinTask:19 TRESUsageOutTot:15 WCKeyID:10";

fn entries() -> impl Iterator<Item = (&'static str, i32, Field)> {
    let empty = EMPTY.split(' ').filter_map(|word| word.split_once(':'));
    ENTRIES
        .into_iter()
        .chain(empty.map(|(title, width)| (title, width.parse().unwrap_or(0), Field::Fixed(""))))
}

fn columns(given: &ParsedOptions) -> Result<Vec<(&'static str, i32, Field)>, Failure> {
    let default = if given.has("brief") { "JobID,State,ExitCode" } else { DEFAULT };
    let names = if given.has("format") { given.list("format").join(",") } else { default.to_owned() };
    if names.eq_ignore_ascii_case("all") {
        return Ok(entries().collect());
    }

    let column = |item: &str| {
        let (name, width) =
            item.trim().split_once('%').map_or((item.trim(), None), |(name, width)| (name, Some(width)));
        let begins = |entry: &(&str, i32, Field)| entry.0.to_lowercase().starts_with(&name.to_lowercase());
        let (title, own_width, field) =
            entries().find(begins).ok_or_else(|| unsupported(&format!("the field {name}")))?;
        let width =
            width.map(|width| width.parse::<i16>().map_err(|_| invalid("format", item))).transpose()?;
        Ok((title, width.map_or(own_width, i32::from), field))
    };
    names.split(',').map(column).collect()
}

/// The value in the line `JOB.batch`, or in that of the job.
fn value(row: &Row, field: Field, is_script: bool) -> String {
    let own = || row.value(field, Style::Sacct);
    match (field, is_script) {
        (Field::Id | Field::RawId, true) => own() + ".batch",
        (Field::Name, true) => "batch".to_owned(),
        (Field::Tasks | Field::Nodes, true) => "1".to_owned(),
        (Field::NodeList, true) => row.value(Field::FirstNode, Style::Sacct),
        (Field::State, true)
            if row.state == State::Timeout || (row.state == State::Failed && row.exit().1 > 0) =>
        {
            "CANCELLED".to_owned()
        }
        (
            Field::Partition
            | Field::User
            | Field::Limit
            | Field::Memory
            | Field::WorkDir
            | Field::Comment
            | Field::DerivedExit
            | Field::LimitMinutes
            | Field::Identity(_)
            | Field::Option(..)
            | Field::Waited,
            true,
        )
        | (Field::PeakMemory | Field::Tasks, false) => String::new(),
        _ => own(),
    }
}

fn line(given: &ParsedOptions, cells: impl Iterator<Item = (String, i32)>) -> String {
    let delimiter = given.get("delimiter").unwrap_or("|");
    let fitted = |(text, width): (String, i32)| {
        let size = width.unsigned_abs() as usize;
        match width {
            0 => text + " ",
            _ if text.chars().count() > size => format!("{text:.0$}+ ", size - 1),
            ..0 => format!("{text:<size$} "),
            _ => format!("{text:>size$} "),
        }
    };
    match given.last_of(&["parsable", "parsable2"]) {
        None => cells.map(fitted).collect::<String>() + "\n",
        Some(("parsable", _)) => cells.map(|(text, _)| text + delimiter).collect::<String>() + "\n",
        Some(_) => cells.map(|(text, _)| text).collect::<Vec<_>>().join(delimiter) + "\n",
    }
}

/// A line whose values are all `value`.
#[cfg(fuzzing)]
pub(in crate::slurm) fn lines(given: &ParsedOptions, value: &str) -> Result<String, Failure> {
    Ok(line(given, columns(given)?.into_iter().map(|(_, width, _)| (value.to_owned(), width))))
}

pub(in crate::slurm) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let command_line = GRAMMAR.parse(arguments)?;
    let variables = if command_line.has("format") { "" } else { "format" };
    let given = GRAMMAR.parse_variables("SACCT", variables)?.then(command_line);
    if given.has("helpformat") {
        return Ok(show(entries().map(|(title, ..)| format!("{title}\n")).collect()));
    }
    if let Some(word) = given.words.first() {
        return Err(unsupported(&format!("the argument `{word}`; name jobs with -j")));
    }
    let columns = columns(&given)?;
    let (rows, completeness) =
        list_despite_lost_files(async |skips_lost| rows(&given, cluster, skips_lost).await).await?;
    given.warn_of_ignored();
    let mut text = String::new();
    if !given.has("noheader") {
        let cut = |title: &str, width: i32| {
            if width == 0 { title.to_owned() } else { format!("{title:.0$}", width.unsigned_abs() as usize) }
        };
        let is_parsable = given.has("parsable") || given.has("parsable2");
        text += &line(
            &given,
            columns.iter().map(|&(title, width, _)| (cut(title, if is_parsable { 0 } else { width }), width)),
        );
        if !is_parsable {
            text += &line(
                &given,
                columns.iter().map(|&(_, width, _)| ("-".repeat(width.unsigned_abs() as usize), width)),
            );
        }
    }

    let unit = given.read("units", |unit| {
        unit.to_uppercase().parse().ok().filter(|unit: &char| "KMGTP".contains(*unit))
    })?;
    let mut add_line = |value_of: &dyn Fn(Field) -> String| {
        let cell = |field| match (field, unit) {
            (Field::Memory | Field::PeakMemory, Some(unit)) => in_unit(value_of(field), unit),
            (Field::Memory, None) if given.has("noconvert") => in_unit(value_of(field), 'M'),
            _ => value_of(field),
        };
        text += &line(&given, columns.iter().map(|&(_, width, field)| (cell(field), width)));
    };
    let named = named_steps(&given);
    for row in &rows {
        let wanted = named.get(row.job.listed.job_id.as_str());
        let shows =
            |step: &str| wanted.is_none_or(|steps| steps.iter().any(|own| own.is_empty() || own == step));
        if shows("") {
            add_line(&|field| value(row, field, false));
        }
        if given.has("allocations") || row.attempt.is_none() {
            continue;
        }

        if shows("batch") && row.job.description.as_ref().is_none_or(|own| own.script.is_some()) {
            add_line(&|field| value(row, field, true));
        }
        let may_ask_node = rows.len() == 1 && wanted.is_some();
        for step in
            steps::of(row, may_ask_node, cluster).await.iter().filter(|step| shows(&step.id.to_string()))
        {
            add_line(&|field| steps::value(row, step, field));
        }
    }
    let status = show(text);
    completeness.map(|()| status)
}

/// For each job of `--jobs`, the steps after its dots. An empty one is the whole job.
fn named_steps(given: &ParsedOptions) -> BTreeMap<String, Vec<String>> {
    let mut named = BTreeMap::<_, Vec<_>>::new();
    for id in given.list("jobs") {
        let (job, step) = id.split_once('.').unwrap_or((&id, ""));
        if let Some(name) = JobName::parse(job) {
            named.entry(name.job).or_default().push(step.to_owned());
        }
    }
    named
}

async fn rows(given: &ParsedOptions, cluster: &Cluster, skips_lost: bool) -> Result<Vec<Row>, Failure> {
    let now = text::now();
    let ids: Vec<_> =
        given.list("jobs").iter().map(|id| id.split('.').next().unwrap_or(id).to_owned()).collect();
    let since = given.read("starttime", |time| text::date(time, now))?;
    let since = since.or(text::date("today", now).filter(|_| ids.is_empty()));
    let until = given.read("endtime", |time| text::date(time, now))?.filter(|until| *until != now);
    let states = State::of_option(given, "state")?;
    let mut selection = Selection::of_options(given, &ids)?;
    selection.skips_lost = skips_lost;
    // A duration would count from the time at which a slow server reads it.
    let date = |seconds: u64| Moment::At(Timestamp { unix_ms: seconds.saturating_mul(1000) });
    selection.ended_since = Some(since.map_or(ALWAYS, date));
    if ids.is_empty() && !given.has("user") && !given.has("allusers") && !rustix::process::getuid().is_root()
    {
        selection.users = Users::caller();
    }
    let mut rows = selection.rows(cluster.context()?).await?;
    rows.retain(|row| {
        states.as_ref().is_none_or(|states| states.contains(&row.state))
            && since.zip(row.end()).is_none_or(|(since, end)| since <= end)
            && until.is_none_or(|until| row.job.listed.submitted_at.unix_ms / 1000 <= until)
    });
    Ok(if given.has("array") { rows.into_iter().flat_map(Row::split).collect() } else { rows })
}
