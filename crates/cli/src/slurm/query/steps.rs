//! The numbered steps that `sacct` shows.

use std::time::Duration;

use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::accounting::{StepRecord, Steps};
use slotkeeper_slurm_daemon::link::Link;
use slotkeeper_slurm_daemon::protocol::{Message, Status};
use slotkeeper_slurm_daemon::{hostlist, text};

use super::super::{Cluster, say};
use super::fields::{Field, Style};
use super::jobs::{Row, State};

const NODE_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster gets the steps at the end of the job. Until then only its first node has them.
pub(super) async fn of(row: &Row, may_ask_node: bool, cluster: &Cluster) -> Vec<StepRecord> {
    let steps = if may_ask_node && row.has_processes && row.job.description.is_some() {
        // The job may be another user's, or may just have ended.
        Some(
            tokio::time::timeout(NODE_TIMEOUT, ask_node(row, cluster))
                .await
                .ok()
                .flatten()
                .unwrap_or_default(),
        )
    } else {
        row.steps()
    };

    let id = row.value(Field::Id, Style::Sacct);
    let Some(steps) = steps else {
        say(&format!("warning: there was no room to record the steps of job {id}"));
        return Vec::new();
    };
    if steps.omitted > 0 {
        say(&format!("warning: {} further steps of job {id} count only in DerivedExitCode", steps.omitted));
    }
    steps.records
}

async fn ask_node(row: &Row, cluster: &Cluster) -> Option<Steps> {
    let slot = row.first.as_ref()?.task;
    let mut link =
        Link::open(cluster, row.job.listed.job_id.as_str(), slot, Message::ListSteps).await.ok()?;
    let Message::Steps(steps) = link.answer().await.ok()? else { return None };
    link.close().await;
    Some(steps)
}

pub(super) fn value(row: &Row, step: &StepRecord, field: Field) -> String {
    let end = step.end.map(|(seconds, _)| step.start.saturating_add(seconds)).or(row.end());
    let seconds = end.unwrap_or_else(text::now).saturating_sub(step.start);
    let cpu_seconds = seconds.saturating_mul(step.cpus.into());
    let nodes = || hostlist::expand(&step.hosts).map_or(0, |hosts| hosts.len());
    let (state, (code, signal)) = match step.end {
        Some((_, Status::SUCCESS)) => (State::Completed, (0, 0)),
        Some((_, status @ Status::Code(_))) => (State::Failed, status.code_and_signal()),
        _ if row.state == State::OutOfMemory => (row.state, row.exit()),
        Some((_, status)) => (State::Cancelled, status.code_and_signal()),
        // The end of its job has killed it.
        None if row.state.has_ended() => (State::Cancelled, (0, 9)),
        None => (State::Running, (0, 0)),
    };

    match field {
        Field::Id | Field::RawId => format!("{}.{}", row.value(field, Style::Sacct), step.id),
        Field::Name => printable(&step.name),
        Field::State => state.names().1.to_owned(),
        Field::Exit => format!("{code}:{signal}"),
        Field::NodeList => printable(&step.hosts),
        Field::Nodes => nodes().to_string(),
        Field::Tasks => step.tasks.to_string(),
        Field::Cpus => step.cpus.to_string(),
        Field::Resources => format!("cpu={},node={}", step.cpus, nodes()),
        Field::Submit | Field::Start => text::date_text(step.start),
        Field::End => end.map_or("Unknown".to_owned(), text::date_text),
        Field::Elapsed => text::duration_text(seconds, false),
        Field::ElapsedSeconds => seconds.to_string(),
        Field::CpuTime => text::duration_text(cpu_seconds, false),
        Field::CpuSeconds => cpu_seconds.to_string(),
        Field::Fixed(text) => text.to_owned(),
        _ => String::new(),
    }
}
