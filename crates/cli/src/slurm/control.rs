//! `scancel` and `scontrol`.

use std::collections::BTreeSet;
use std::process::ExitCode;

use rustix::process::Signal;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::batch_controls::BatchPatch;
use slotkeeper_api::workload::batch_controls::JobTimeLimit;
use slotkeeper_api::workload::job_options::TimeLimit;
use slotkeeper_api::workload::listings::BatchField;
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::link::Link;
use slotkeeper_slurm_daemon::protocol::{Message, Scope};
use slotkeeper_slurm_daemon::{hostlist, text, variable};
use tokio::signal::unix::SignalKind;

use super::getopt::{Grammar, ParsedOptions, unsupported};
use super::query::fields::{Field, Style};
use super::query::jobs::{ALWAYS, ENDED_SECONDS, RECENTLY, Row, State};
use super::query::selection::{Selection, job_names};
use super::query::sinfo::{node_records, partition_records};
use super::{Cluster, SLURM_VERSION, UNKNOWN_JOB, refused, say, show};
use crate::context::Context;
use crate::failure::Failure;
use crate::workload::waves::Waves;

pub(super) const SCANCEL: Grammar = Grammar {
    supported: &[
        "user,u= me name/jobname,n= partition,p= state,t= nodelist,w= signal,s= batch,b full,f quiet,Q \
        verbose,v ctld hurry,H clusters/cluster,M=",
    ],
    ignored: &[],
    refused: &["account,A= qos,q= reservation,R= wckey= interactive,i"],
    ends_at_command: false,
};

pub(super) const SCONTROL: Grammar = Grammar {
    supported: &["oneliner,o details,d all,a quiet,Q verbose,v local clusters/cluster,M="],
    ignored: &[],
    refused: &["json yaml"],
    ends_at_command: false,
};

const FILTERS: [&str; 5] = ["user", "name", "partition", "nodelist", "state"];
/// The filters that variables such as `SCANCEL_STATE` set.
const SCANCEL_VARIABLES: &str = "user name partition state account qos wckey";
const CANCELS_AT_ONCE: usize = 64;
/// The lines of `scontrol show job`.
const JOB_LINES: [&[(&str, Field)]; 13] = [
    &[
        ("UserId", Field::User),
        ("Priority", Field::Priority),
        ("Account", Field::Option("account", "(null)")),
        ("QOS", Field::Option("qos", "(null)")),
    ],
    &[("JobState", Field::State), ("Reason", Field::Reason), ("Dependency", Field::Dependency)],
    &[("Restarts", Field::Restarts), ("ExitCode", Field::Exit)],
    &[("RunTime", Field::Elapsed), ("TimeLimit", Field::Limit)],
    &[("SubmitTime", Field::Submit), ("StartTime", Field::Start), ("EndTime", Field::End)],
    &[("Partition", Field::Partition)],
    &[("NodeList", Field::NodeList)],
    &[("BatchHost", Field::FirstNode)],
    &[
        ("NumNodes", Field::Nodes),
        ("NumCPUs", Field::Cpus),
        ("NumTasks", Field::Tasks),
        ("CPUs/Task", Field::CpusPerTask),
    ],
    &[("TRES", Field::Resources)],
    &[("MinMemoryNode", Field::Memory)],
    &[("Command", Field::Command)],
    &[("WorkDir", Field::WorkDir)],
];
const FILE_LINES: [&[(&str, Field)]; 3] =
    [&[("Comment", Field::Comment)], &[("StdErr", Field::Stderr)], &[("StdOut", Field::Stdout)]];

fn ids_in(words: &[String]) -> Vec<String> {
    let lists = words.iter().map(|word| word.split_once('=').map_or(word.as_str(), |(_, list)| list));
    lists.flat_map(hostlist::split).map(str::to_owned).collect()
}

/// Lets a row share a wave with its neighbours, unless only one of them runs.
fn by_state(row: &Row) -> Option<bool> {
    Some(row.state == State::Running)
}

fn one_by_one(_: &Row) -> Option<bool> {
    None
}

/// Acts on every row, also after a failure. `kind_for` says which rows go together, as in [`Waves::new`].
async fn for_each(
    rows: &[Row],
    kind_for: impl Fn(&Row) -> Option<bool>,
    context: &Context,
    act: impl AsyncFn(&Row) -> Result<(), Failure>,
) -> ExitCode {
    let mut status = ExitCode::SUCCESS;
    let mut waves = Waves::new(rows, kind_for, context.deadline);
    while let Some(wave) = waves.next(&act).await {
        for (row, outcome) in wave {
            if let Err(failure) = outcome {
                say(&format!("error: job {}: {}", row.value(Field::Id, Style::Squeue), failure.message));
                status = ExitCode::FAILURE;
            }
        }
    }
    status
}

/// A job that stops itself gets SIGTERM in every process, at times before this one has its answer. The
/// caller would then see a failure, and the remaining rows would be skipped.
fn ignore_sigterm_if_own_job_is_among(rows: &[Row]) -> Result<(), Failure> {
    let own_job = variable("SLOTKEEPER_JOB_ID");
    if rows.iter().any(|row| own_job.as_deref() == Some(row.job.listed.job_id.as_str())) {
        // The handler stays installed until the process ends.
        drop(tokio::signal::unix::signal(SignalKind::terminate())?);
    }
    Ok(())
}

/// An empty variable in a script must not select more jobs.
fn check_no_filter_is_empty(given: &ParsedOptions) -> Result<(), Failure> {
    if given.words.iter().any(|word| ids_in(std::slice::from_ref(word)).is_empty()) {
        return Err(refused("Invalid job id: it is empty"));
    }
    match FILTERS.iter().find(|name| given.is_empty(name)) {
        Some(name) => Err(refused(format!("--{name} is empty, so nothing is cancelled"))),
        None => Ok(()),
    }
}

pub(super) async fn scancel(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let given = SCANCEL.parse_variables("SCANCEL", SCANCEL_VARIABLES)?.then(SCANCEL.parse(arguments)?);
    let given = given.with_single_values();
    if given.words.iter().any(|id| id.contains('.')) {
        return Err(unsupported("cancelling one step"));
    }
    let mut selection = Selection::of_options(&given, &ids_in(&given.words))?;
    let states = State::of_option(&given, "state")?;
    check_no_filter_is_empty(&given)?;
    if selection.ids.is_empty() && given.last_of(&FILTERS).is_none() && !given.has("me") {
        return Err(refused("No job identification provided"));
    }
    let signal = given.read("signal", text::signal)?;
    let scope = match given.last_of(&["batch", "full"]) {
        Some(("batch", _)) => Scope::Script,
        Some(_) => Scope::Full,
        None => Scope::Steps,
    };
    let signal = signal.filter(|signal| *signal != Signal::KILL || scope == Scope::Script);

    let context = cluster.context()?;
    selection.states = states.clone().unwrap_or_default();
    selection.fields = Some(if signal.is_some() { vec![BatchField::Args] } else { Vec::new() });
    let mut rows = selection.rows(context).await?;
    rows.retain(|row| {
        !row.state.has_ended() && states.as_ref().is_none_or(|states| states.contains(&row.state))
    });
    ignore_sigterm_if_own_job_is_among(&rows)?;

    if let Some(signal) = signal {
        rows.retain(|row| row.state == State::Running);
        let send = async |row: &Row| send_signal(row, signal, scope, cluster).await;
        return Ok(for_each(&rows, one_by_one, context, send).await);
    }

    let may_select_tasks = states.is_some() || !selection.machines.is_empty();
    let with_named_tasks: BTreeSet<_> =
        selection.ids.iter().filter(|id| id.tasks.is_some()).map(|id| id.job.as_str()).collect();
    let is_whole = |row: &Row| {
        let has_all = row.tasks.len() == row.job.listed.progress.tasks as usize;
        has_all || !(may_select_tasks || with_named_tasks.contains(row.job.listed.job_id.as_str()))
    };
    Ok(cancel_rows(rows, is_whole, context).await)
}

/// Cancels the whole job of a row that `is_whole`, and the tasks of any other row.
async fn cancel_rows(mut rows: Vec<Row>, is_whole: impl Fn(&Row) -> bool, context: &Context) -> ExitCode {
    rows.dedup_by(|a, b| is_whole(a) && a.job.listed.job_id == b.job.listed.job_id);
    // Otherwise a waiting job would start in the slot of a cancelled one.
    rows.sort_by_key(|row| row.state == State::Running);

    let cancel = async |row: &Row| {
        let id = row.job.listed.job_id.as_str();
        if is_whole(row) {
            return Ok(context.client.cancel_batch(id).await.map(drop)?);
        }
        for some in row.tasks.chunks(CANCELS_AT_ONCE) {
            futures::future::try_join_all(some.iter().map(|task| context.client.cancel_task(id, *task)))
                .await?;
        }
        Ok(())
    };

    // The tasks of one row already go together.
    let kind_for = |row: &Row| if is_whole(row) || row.tasks.len() == 1 { by_state(row) } else { None };
    for_each(&rows, kind_for, context, cancel).await
}

async fn send_signal(row: &Row, signal: Signal, scope: Scope, cluster: &Cluster) -> Result<(), Failure> {
    if row.job.description.is_none() {
        return Err(refused("`slotkeeper jobs signal` signals a job that `sbatch` has not made"));
    }
    let send = async |slot: &u32| {
        let message = Message::SignalJob { signal: signal.as_raw(), scope };
        Link::open(cluster, row.job.listed.job_id.as_str(), *slot, message).await?.answer().await
    };
    let sent = tokio::time::timeout(
        cluster.context()?.deadline,
        futures::future::try_join_all(row.tasks.iter().map(send)),
    );
    sent.await.map_err(|_| refused("its machine does not answer"))??;
    Ok(())
}

pub(super) async fn scontrol(arguments: &[String], cluster: &Cluster) -> Result<ExitCode, Failure> {
    let given = SCONTROL.parse(arguments)?;
    let (verb, rest) = given.words.split_first().ok_or_else(|| unsupported("scontrol without a command"))?;
    let verb = verb.to_lowercase();
    if verb == "show" {
        return show_entity(rest, given.has("oneliner"), cluster).await.map(show);
    }
    if verb == "update" {
        return update(rest, cluster.context()?).await;
    }
    if !["hold", "uhold", "release", "requeue"].contains(&verb.as_str()) {
        return Err(unsupported(&format!("`scontrol {verb}`; show, hold, release, requeue and update work")));
    }
    let context = cluster.context()?;
    let mut rows = named_rows(&ids_in(rest), context).await?;
    if verb == "requeue" {
        ignore_sigterm_if_own_job_is_among(&rows)?;
        return Ok(for_each(&rows, one_by_one, context, async |row| requeue(row, context).await).await);
    }
    if job_names(&ids_in(rest))?.iter().any(|id| id.tasks.is_some()) {
        return Err(unsupported("holding or releasing one task of an array"));
    }
    rows.dedup_by(|a, b| a.job.listed.job_id == b.job.listed.job_id);
    let mut patch = BatchPatch::default();
    patch.hold = Some(verb != "release");
    let change = async |row: &Row| {
        Ok(context.client.patch_batch(row.job.listed.job_id.as_str(), &patch).await.map(drop)?)
    };
    // Released jobs get their slots in the order of their release.
    let kind_for = if verb == "release" { one_by_one } else { by_state };
    Ok(for_each(&rows, kind_for, context, change).await)
}

/// `scontrol update JobId=ID TimeLimit=TIME`. With `+=` or `-=`, or a sign, the time is added or subtracted.
async fn update(words: &[String], context: &Context) -> Result<ExitCode, Failure> {
    let (mut ids, mut change) = (Vec::new(), None);
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let pair = word.split_once('=').or_else(|| Some((word, words.next()?)));
        let (key, value) = pair.ok_or_else(|| refused(format!("Invalid input: {}", printable(word))))?;
        let name = key.trim_end_matches(['+', '-']);
        match name.to_lowercase().as_str() {
            "job" | "jobid" => ids = ids_in(&[value.to_owned()]),
            "time" | "timelimit" => change = Some(format!("{}{value}", &key[name.len()..])),
            _ => return Err(unsupported(&format!("updating {}; TimeLimit works", printable(name)))),
        }
    }
    let change = change.ok_or_else(|| refused("No changes specified"))?;
    let sign = change.chars().next().filter(|sign| ['+', '-'].contains(sign));
    let seconds = text::time_limit(change.trim_start_matches(['+', '-']));
    let seconds = seconds.ok_or_else(|| refused("Invalid TimeLimit value"))?;
    if job_names(&ids)?.iter().any(|id| id.tasks.is_some()) {
        return Err(unsupported("changing the time limit of one task of an array"));
    }

    let mut rows = named_rows(&ids, context).await?;
    rows.dedup_by(|a, b| a.job.listed.job_id == b.job.listed.job_id);
    let set = async |row: &Row| {
        let ms = match (sign, row.job.listed.max_duration) {
            (None, _) => Some(seconds * 1000).filter(|ms| *ms > 0),
            (Some('+'), Some(present)) => Some(present.ms.saturating_add(seconds * 1000)),
            (Some(_), Some(present)) => Some(present.ms.saturating_sub(seconds * 1000)),
            (Some(_), None) => return Err(refused("it has no time limit to add to or subtract from")),
        };
        let mut limit = JobTimeLimit::default();
        limit.time = ms.map(|ms| TimeLimit(DurationText { ms }));
        Ok(context.client.set_time_limit(row.job.listed.job_id.as_str(), &limit).await.map(drop)?)
    };
    Ok(for_each(&rows, by_state, context, set).await)
}

async fn named_rows(ids: &[String], context: &Context) -> Result<Vec<Row>, Failure> {
    let selection = Selection { ids: job_names(ids)?, ended_since: Some(ALWAYS), ..Selection::default() };
    let rows = if ids.is_empty() { Vec::new() } else { selection.rows(context).await? };
    let known: BTreeSet<_> = rows.iter().map(|row| row.job.listed.job_id.as_str()).collect();
    if ids.is_empty() || !selection.ids.iter().all(|id| known.contains(id.job.as_str())) {
        return Err(refused(UNKNOWN_JOB));
    }
    Ok(rows)
}

async fn requeue(row: &Row, context: &Context) -> Result<(), Failure> {
    let id = row.job.listed.job_id.as_str();
    if row.job.description.as_ref().is_some_and(|own| own.runs_once) {
        return Err(refused("it has --no-requeue, or is interactive"));
    }
    match (row.state, &row.attempt) {
        (State::Pending, _) => {}
        // A released task is interrupted, and runs again. It never counts as ended.
        (State::Running, Some(attempt)) => {
            drop(context.client.release_one(id, &attempt.allocation_id.to_string()).await?)
        }
        (State::Completed, _) => return Err(unsupported("running a completed job again; submit it again")),
        _ if !row.job.is_array() => drop(context.client.retry_batch(id, None).await?),
        _ => {
            for task in &row.tasks {
                context.client.retry_batch(id, Some(*task)).await?;
            }
        }
    }
    Ok(())
}

async fn show_entity(words: &[String], is_one_line: bool, cluster: &Cluster) -> Result<String, Failure> {
    let first = words.first().map_or("", String::as_str);
    let (entity, name) = first
        .split_once('=')
        .map_or((first, words.get(1).map(String::as_str)), |(entity, name)| (entity, Some(name)));
    let hosts = || {
        let list = name.map(str::to_owned).or_else(|| variable("SLURM_JOB_NODELIST"));
        let list = list.ok_or_else(|| refused("host list is empty"))?;
        hostlist::expand(&list).ok_or_else(|| refused(format!("Invalid hostlist: {}", printable(&list))))
    };
    let entity = entity.to_lowercase();
    let abbreviated = ["job", "node", "partition", "config"]
        .into_iter()
        .find(|whole| !entity.is_empty() && whole.starts_with(&entity));
    let records = match abbreviated.unwrap_or(entity.trim_end_matches('s')) {
        "hostname" => return Ok(hosts()?.iter().map(|host| format!("{host}\n")).collect()),
        "hostlist" => return Ok(hostlist::compress(&hosts()?) + "\n"),
        "hostlistsorted" => {
            let mut hosts = hosts()?;
            hosts.sort_by_cached_key(|host| hostlist::order(host));
            return Ok(hostlist::compress(&hosts) + "\n");
        }
        "config" => return Ok(configuration()),
        "job" | "jobid" => job_records(name, cluster.context()?).await?,
        "partition" => partition_records(name, cluster.context()?).await?,
        "node" => node_records(name, cluster.context()?).await?,
        other => return Err(unsupported(&format!("`scontrol show {other}`"))),
    };
    let text =
        |lines: &Vec<String>| if is_one_line { lines.join(" ") + "\n" } else { lines.join("\n   ") + "\n\n" };
    Ok(records.iter().map(text).collect())
}

fn configuration() -> String {
    let values = [
        ("ClusterName", "slotkeeper"),
        ("MaxArraySize", "100001"),
        ("MinJobAge", &format!("{ENDED_SECONDS} sec")),
        ("MpiDefault", "none"),
        ("SLURM_VERSION", SLURM_VERSION),
    ];
    values.map(|(name, value)| format!("{name:<23} = {value}\n")).concat()
}

async fn job_records(id: Option<&str>, context: &Context) -> Result<Vec<Vec<String>>, Failure> {
    let rows = match id {
        Some(id) => {
            let mut rows = named_rows(&[id.to_owned()], context).await?;
            super::query::starts::add_expected_starts(&mut rows, context).await;
            rows
        }
        None => Selection { ended_since: Some(RECENTLY), ..Selection::default() }.rows(context).await?,
    };
    let mut records = Vec::new();
    for row in &rows {
        let line = |pairs: &[(&str, Field)]| {
            let pair =
                |(name, field): &(&str, Field)| format!("{name}={}", row.value(*field, Style::Scontrol));
            pairs.iter().map(pair).collect::<Vec<_>>().join(" ")
        };
        let of_array = [("ArrayJobId", Field::ArrayJob), ("ArrayTaskId", Field::ArrayTask)];
        let of_array = &of_array[..if row.job.is_array() { 2 } else { 0 }];
        let mut lines =
            vec![line(&[&[("JobId", Field::RawId)], of_array, &[("JobName", Field::Name)]].concat())];
        lines.extend(
            JOB_LINES.into_iter().chain(FILE_LINES).map(line).filter(|line| line != "Comment=(null)"),
        );
        // A script that could not start may have no output file.
        if row.state == State::Failed && rows.len() == 1 {
            let failures = context.client.batch(row.job.listed.job_id.as_str()).await?.failures;
            let own = failures
                .iter()
                .rev()
                .find(|failure| row.tasks.contains(&failure.task) && !failure.interrupted);
            lines.extend(
                own.map(|failure| format!("SystemComment={}", crate::workload::batch::failure_text(failure))),
            );
        }
        records.push(lines);
    }
    Ok(records)
}
