//! `slotkeeper events`: prints recent events, and follows new ones.

use std::pin::pin;
use std::task::Poll;

use serde_json::Value;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::monitoring::events::{Event, EventStart};
use slotkeeper_client::{ClientError, EventFilter};

use crate::context::Context;
use crate::failure::Failure;
use crate::output::printer::Printer;
use crate::workload::runs;

const WRITE_BYTES: usize = 64 << 10;

/// Print recent changes of the cluster, one a line
#[derive(Debug, clap::Args)]
pub(crate) struct Events {
    /// Keep printing new events until Ctrl-C, also across fail-overs
    #[arg(long, short = 'f')]
    follow: bool,
    /// Start after this revision or event id, at the `earliest` kept event, or `now`
    #[arg(long, value_name = "ID", default_value = "earliest")]
    after: EventStart,
    /// Only events of these jobs, or of the stages of these pipelines
    #[arg(long, value_name = "JOB,...", value_delimiter = ',')]
    job: Vec<String>,
    /// Only events of these kinds, for example `allocation_ended`
    #[arg(long, value_name = "KIND,...", value_delimiter = ',')]
    kind: Vec<String>,
}

pub(crate) async fn run(events: &Events, context: &Context) -> Result<(), Failure> {
    tokio::select! {
        ended = print(events, context) => ended,
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

async fn print(events: &Events, context: &Context) -> Result<(), Failure> {
    // The leader's revision, so that the output includes every write that was acknowledged before.
    let revision = context.client.overview().await?.revision.0;
    let mut filter = EventFilter::after_revision(revision);
    if events.after != EventStart::Now {
        filter.after = events.after;
    }
    filter.until = (!events.follow).then_some(revision);
    filter.jobs = jobs_with_stages(&events.job, context).await?;
    filter.kinds.clone_from(&events.kind);
    context.printer.begin_stream();
    let mut stream = context.client.events(filter);
    let mut lines = String::new();
    loop {
        // The events that have arrived together share one write.
        let mut next = pin!(stream.next());
        let ready = futures::poll!(&mut next);
        let is_last_ready = !matches!(ready, Poll::Ready(Ok(Some(_))));
        if (is_last_ready || lines.len() >= WRITE_BYTES) && !Printer::flush_lines(&mut lines) {
            return Ok(());
        }

        match if let Poll::Ready(event) = ready { event } else { next.await } {
            Ok(Some(event)) => lines += &context.printer.line_text(&event, line),
            Ok(None) => return Ok(()),
            Err(error @ ClientError::Unavailable { .. }) if events.follow => {
                context.printer.talk(&format!("{error}: {}; trying again", error.cause()));
            }
            Err(error) if error.code() == Some(ProblemCode::RevisionCompacted) => {
                return Err(
                    Failure::from(error).with_hint("`--after earliest` starts at the oldest kept event")
                );
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// The server accepts any id in a filter, so no refusal would show that one names a run.
async fn jobs_with_stages(ids: &[String], context: &Context) -> Result<Vec<String>, Failure> {
    let mut jobs = ids.to_vec();
    for id in ids {
        if let Some(run) = runs::find(id, context).await? {
            jobs.extend(run.stages.iter().filter_map(|stage| runs::job_id(stage).ok()).map(str::to_owned));
        }
    }
    Ok(jobs)
}

/// Time, id and kind, then the other members as `name=value`.
fn line(event: &Event) -> String {
    // After an exit, `reason` is `released` or `start_failed`, which would mislead a reader.
    let cause =
        event.details.get("cause").and_then(Value::as_str).filter(|_| event.kind == "allocation_ended");
    let named = [
        ("job", event.job_id.as_ref().map(ToString::to_string)),
        ("task_manager", event.task_manager_id.as_ref().map(ToString::to_string)),
        ("allocation", event.allocation_id.map(|id| id.to_string())),
        ("reason", cause.map(str::to_owned).or_else(|| event.reason.clone())),
    ];
    let named = named.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
    let details = event.details.iter().map(|(name, value)| match value {
        Value::String(word) if word.bytes().all(|byte| byte.is_ascii_graphic()) => format!("{name}={word}"),
        // Quoted, so that a hook's message cannot break the line or control the terminal.
        Value::String(text) => format!("{name}={text:?}"),
        other => format!("{name}={other}"),
    });
    let members = named.chain(details).collect::<Vec<_>>().join(" ");
    format!("{}  {:<8}  {:<23}  {members}", event.time, event.id.to_string(), event.kind)
        .trim_end()
        .to_owned()
}
