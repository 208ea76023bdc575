//! `slotkeeper defrag`: shows the fewest moves for a goal, and makes them only with `--apply`.

use serde::Serialize;
use slotkeeper_api::capacity::defrag::{DefragPlan, DefragRequest, Moves};
use slotkeeper_api::ids::{JobId, Revision};
use slotkeeper_api::units::DurationText;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::{Details, Table};

/// Show the fewest moves that would empty workers or make room for a job's minimums
#[derive(Debug, clap::Args)]
pub(crate) struct Defrag {
    /// Make room for the minimums that this job lacks
    #[arg(long, value_name = "JOB", conflicts_with = "free")]
    job: Option<JobId>,
    /// Empty at most this many workers [default: as many as possible]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    free: Option<u32>,
    /// The most moves, up to 200 [default: 200]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=200))]
    moves_max: Option<u32>,
    /// The solver's time, up to 5s [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse)]
    time_limit: Option<DurationText>,
    /// Make the moves. Each stops the work of a slot and starts it again elsewhere
    #[arg(long)]
    apply: bool,
}

#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    plan: &'a DefragPlan,
    /// Null unless the moves were made.
    applied_in: Option<Revision>,
}

pub(crate) async fn run(verb: &Defrag, context: &Context) -> Result<(), Failure> {
    let mut request = DefragRequest::default();
    request.job_id = verb.job.clone();
    request.free_max = verb.free;
    request.moves_max = verb.moves_max;
    request.time_limit = verb.time_limit;
    let plan = context.client.plan_moves(&request).await?;
    let is_empty = plan.moves.is_empty() && plan.grants.is_empty();
    if verb.apply && !is_empty {
        context.printer.talk(render(&plan).trim_end());
        context.confirm(&format!("Stop the work of {} slots and start it elsewhere?", plan.moves.len()))?;
        let revision = context.client.make_moves(&Moves::from(&plan)).await?.revision;
        let sentence = format!(
            "moved {} and granted {} slots in revision {revision}",
            plan.moves.len(),
            plan.grants.len()
        );
        context.printer.done(&Shown { plan: &plan, applied_in: Some(revision) }, &sentence);
        return Ok(());
    }
    context.printer.data(&Shown { plan: &plan, applied_in: None }, |_| render(&plan));
    match &plan.job_id {
        Some(job) if is_empty => {
            Err(Failure::new(Exit::Refused, format!("no moves were found that make room for job `{job}`"))
                .with_hint(format!("`slotkeeper jobs explain {job}` says what it lacks")))
        }
        _ if is_empty => Ok(()),
        _ => {
            context.printer.talk("nothing was moved; `--apply` makes the moves");
            Ok(())
        }
    }
}

/// A count, and its distance from the bound.
fn with_gap(count: usize, bound: Option<f64>) -> String {
    // The solver may give a zero with a minus sign.
    match bound.map(f64::abs) {
        Some(bound) => format!("{count} (LP bound {bound:.2}, gap {:.2})", (count as f64 - bound).abs()),
        None => format!("{count} (no LP bound)"),
    }
}

fn render(plan: &DefragPlan) -> String {
    let freed: Vec<_> = plan.freed.iter().map(ToString::to_string).collect();
    let details = match &plan.job_id {
        Some(job) => Details::default().with("room for", format!("{} slots of job {job}", plan.grants.len())),
        None => Details::default()
            .with("frees", with_gap(freed.len(), plan.freed_bound))
            .with("emptied", freed.join(", ")),
    };
    let details = details
        .with("moves", with_gap(plan.moves.len(), plan.moves_bound))
        .with("optimal", if plan.optimal { "yes" } else { "not proved" })
        .with(
            "considered",
            format!(
                "{} TaskManagers, with {} fixed allocations",
                plan.task_managers_considered, plan.allocations_fixed
            ),
        )
        .render();
    if plan.moves.is_empty() {
        return details;
    }
    let mut table = Table::new(&["ALLOCATION", "JOB", "FROM", "TO"]);
    for planned in &plan.moves {
        table.row([
            planned.allocation_id.to_string(),
            planned.job_id.to_string(),
            planned.from.to_string(),
            planned.to.to_string(),
        ]);
    }
    format!("{details}\n{}", table.render())
}
