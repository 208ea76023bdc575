//! `sacct`. It shows jobs and their scripts; the cluster has no record of steps.

use std::process::ExitCode;

use super::super::getopt::{Given, Grammar, invalid, unsupported};
use super::super::{Cluster, show};
use super::fields::{Field, Style};
use super::jobs::{ALWAYS_SECONDS, Row, Selection, State, Users};
use crate::cli::failure::Failure;
use crate::slurm::text;

pub(in crate::cli::slurm) const GRAMMAR: Grammar = Grammar {
    supported: &[
        "jobs,j= user/uid,u= allusers,a name= partition,r= state,s= nodelist,N= starttime,S= endtime,E= \
        allocations,X format/fields,o= brief,b noheader,n parsable,p parsable2,P delimiter= helpformat,e array \
        clusters/cluster,M= allclusters,L local",
    ],
    ignored: &["units= noconvert duplicates,D"],
    refused: &["accounts,A= qos,q= long,l truncate,T batch-script,B env-vars json yaml"],
    ends_at_command: false,
};

const DEFAULT: &str = "JobID,JobName,Partition,Account,AllocCPUS,State,ExitCode";

/// The title, the width (negative on the left), and the field. An abbreviation means its first match.
const ENTRIES: [(&str, i32, Field); 44] = [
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
    ("DerivedExitCode", 15, Field::Exit),
    ("Elapsed", 10, Field::Elapsed),
    ("ElapsedRaw", 10, Field::ElapsedSeconds),
    ("Eligible", 19, Field::Submit),
    ("End", 19, Field::End),
    ("ExitCode", 8, Field::Exit),
    ("Group", 9, Field::Fixed("")),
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
    ("TotalCPU", 10, Field::Fixed("")),
    ("User", 9, Field::User),
    ("UserCPU", 10, Field::Fixed("")),
    ("WorkDir", 20, Field::WorkDir),
];

fn columns(given: &Given) -> Result<Vec<(&'static str, i32, Field)>, Failure> {
    let default = if given.has("brief") { "JobID,State,ExitCode" } else { DEFAULT };
    let names = if given.has("format") { given.list("format").join(",") } else { default.to_owned() };
    let column = |item: &str| {
        let (name, width) =
            item.trim().split_once('%').map_or((item.trim(), None), |(name, width)| (name, Some(width)));
        let begins = |entry: &&(&str, i32, Field)| entry.0.to_lowercase().starts_with(&name.to_lowercase());
        let &(title, own_width, field) =
            ENTRIES.iter().find(begins).ok_or_else(|| unsupported(&format!("the field {name}")))?;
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
            Field::Partition | Field::User | Field::Limit | Field::Memory | Field::WorkDir | Field::Comment,
            true,
        )
        | (Field::PeakMemory | Field::Tasks, false) => String::new(),
        _ => own(),
    }
}

fn line(given: &Given, cells: impl Iterator<Item = (String, i32)>) -> String {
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
pub(in crate::cli::slurm) fn lines(given: &Given, value: &str) -> Result<String, Failure> {
    Ok(line(given, columns(given)?.into_iter().map(|(_, width, _)| (value.to_owned(), width))))
}

pub(in crate::cli::slurm) async fn run(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let command_line = GRAMMAR.parse(arguments)?;
    let variables = if command_line.has("format") { "" } else { "format" };
    let given = GRAMMAR.parse_variables("SACCT", variables)?.then(command_line);
    if given.has("helpformat") {
        return Ok(show(ENTRIES.iter().map(|(title, ..)| format!("{title}\n")).collect()));
    }
    if let Some(word) = given.words.first() {
        return Err(unsupported(&format!("the argument `{word}`; name jobs with -j")));
    }
    let columns = columns(&given)?;
    let rows = rows(&given, cluster).await?;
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
    let only_scripts = given.list("jobs").iter().any(|id| id.ends_with(".batch"));
    for row in &rows {
        let has_script =
            row.attempt.is_some() && row.job.description.as_ref().is_none_or(|own| own.script.is_some());
        let kinds = [(false, !only_scripts), (true, has_script && !given.has("allocations"))];
        for (is_script, _) in kinds.into_iter().filter(|(_, is_shown)| *is_shown) {
            text +=
                &line(&given, columns.iter().map(|&(_, width, field)| (value(row, field, is_script), width)));
        }
    }
    Ok(show(text))
}

async fn rows(given: &Given, cluster: &Cluster) -> Result<Vec<Row>, Failure> {
    let now = text::now();
    let ids: Vec<_> = given.list("jobs").iter().map(|id| id.trim_end_matches(".batch").to_owned()).collect();
    let since = given.read("starttime", |time| text::date(time, now))?;
    let since = since.or(text::date("today", now).filter(|_| ids.is_empty()));
    let until = given.read("endtime", |time| text::date(time, now))?.filter(|until| *until != now);
    let states = State::of_option(given, "state")?;
    let mut selection = Selection::of_options(given, &ids)?;
    // A second more, for the clocks of the servers.
    selection.ended_seconds =
        Some(since.map_or(ALWAYS_SECONDS, |since| now.saturating_sub(since) + 1).min(ALWAYS_SECONDS));
    if ids.is_empty() && !given.has("user") && !given.has("allusers") && !rustix::process::getuid().is_root()
    {
        selection.users = Users::own();
    }
    let mut rows = selection.rows(cluster.context()?).await?;
    rows.retain(|row| {
        states.as_ref().is_none_or(|states| states.contains(&row.state))
            && since.zip(row.end()).is_none_or(|(since, end)| since <= end)
            && until.is_none_or(|until| row.job.listed.submitted_at.unix_ms / 1000 <= until)
    });
    Ok(if given.has("array") { rows.into_iter().flat_map(Row::split).collect() } else { rows })
}
