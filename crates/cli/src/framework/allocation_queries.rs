//! `slotkeeper allocations`: lists and shows living and ended allocations.

use slotkeeper_api::framework::allocations::{
    Allocation, AllocationDetails, AllocationState, EndedAllocation,
};
use slotkeeper_api::ids::{JobId, TaskManagerId};
use slotkeeper_client::AllocationFilter;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::allocations::{
    allocations_table, end_reason, exit_text, one_line, state_text, stderr_text,
};
use crate::output::amounts::amounts;
use crate::output::table::{Details, Table};
use crate::output::watch::{self, WatchOption};
use crate::prefix;
use crate::workload::runs::{self, Named};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Allocations {
    List(List),
    /// Show an allocation; for an ended one, the reason and the exit of its process
    Get {
        /// Allocation id, or a unique prefix or suffix of a current one
        #[arg(value_name = "ALLOCATION", value_parser = prefix::allocation_text)]
        id: String,
    },
}

/// List the current allocations, or the ended ones with the newest first
#[derive(Debug, clap::Args)]
pub(crate) struct List {
    /// Only those in this state [default: pending and active]
    #[arg(long, value_enum)]
    state: Option<State>,
    /// Short for `--state ended`
    #[arg(long, conflicts_with = "state")]
    ended: bool,
    /// Only those of this job, or of the stages of this pipeline
    #[arg(long, value_name = "JOB")]
    job: Option<JobId>,
    /// Only those on this worker
    #[arg(long, visible_alias = "worker", value_name = "WORKER")]
    task_manager: Option<TaskManagerId>,
    #[command(flatten)]
    watch: WatchOption,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum State {
    Pending,
    Active,
    Ended,
}

pub(crate) async fn run(verb: &Allocations, context: &Context) -> Result<(), Failure> {
    match verb {
        Allocations::List(list) => {
            watch::show(context, list.watch, |context| async move {
                match list.state() {
                    None => list_living(list, None, &context).await,
                    Some(State::Pending) => list_living(list, Some(AllocationState::Pending), &context).await,
                    Some(State::Active) => list_living(list, Some(AllocationState::Active), &context).await,
                    Some(State::Ended) => list_ended(list, &context).await,
                }
            })
            .await
        }
        Allocations::Get { id } => {
            let id = prefix::allocation(id, None, context).await?;
            let found = context.client.allocation(&id.to_string()).await?;
            context.printer.data(&found, |found| match found {
                AllocationDetails::Living(living) => living_details(living),
                AllocationDetails::Ended(ended) => ended_details(ended),
            });
            Ok(())
        }
    }
}

impl List {
    fn state(&self) -> Option<State> {
        self.state.or(self.ended.then_some(State::Ended))
    }

    fn filter(&self, state: Option<AllocationState>) -> AllocationFilter {
        let task_manager = self.task_manager.as_ref().map(ToString::to_string);
        AllocationFilter { task_manager, state, limit: Some(1000), ..AllocationFilter::default() }
    }
}

async fn list_living(list: &List, state: Option<AllocationState>, context: &Context) -> Result<(), Failure> {
    let fetch = async |job: Option<&str>| {
        let mut items = Vec::new();
        let mut filter = list.filter(state);
        loop {
            let page = match job {
                Some(job) => context.client.allocations_of_job(job, &filter).await?,
                None => context.client.allocations(&filter).await?,
            };
            items.extend(page.items);
            filter.cursor = page.next_cursor;
            if filter.cursor.is_none() {
                return Ok(items);
            }
        }
    };

    let items = fetch_chosen(list, fetch, context).await?;
    context.printer.list(&items, |items| allocations_table(items).render());
    Ok(())
}

async fn list_ended(list: &List, context: &Context) -> Result<(), Failure> {
    let fetch = async |job: Option<&str>| {
        let mut items = Vec::new();
        let mut filter = list.filter(None);
        loop {
            let page = context.client.ended_allocations(job, &filter).await?;
            items.extend(page.items);
            filter.cursor = page.next_cursor;
            if filter.cursor.is_none() {
                return Ok(items);
            }
        }
    };

    // The stages of a run come one after the other.
    let mut items = fetch_chosen(list, fetch, context).await?;
    items.sort_by_key(|item| std::cmp::Reverse(item.ended_at));
    context.printer.list(&items, |items| ended_table(items).render());
    Ok(())
}

/// The items of the whole cluster, of the job of `--job`, or of each stage of that run.
async fn fetch_chosen<T>(
    list: &List,
    fetch: impl AsyncFn(Option<&str>) -> Result<Vec<T>, Failure>,
    context: &Context,
) -> Result<Vec<T>, Failure> {
    let Some(id) = list.job.as_ref().map(JobId::as_str) else { return fetch(None).await };
    let run = match runs::resolve(id, fetch(Some(id)).await, context).await? {
        // The server lists the ended allocations of any id, because they outlast their job.
        Named::Job(items) if items.is_empty() && matches!(list.state(), Some(State::Ended)) => {
            let Some(run) = runs::find(id, context).await? else { return Ok(items) };
            run
        }
        Named::Job(items) => return Ok(items),
        Named::Run(run) => run,
    };

    let mut items = Vec::new();
    for stage in &run.stages {
        match fetch(Some(runs::job_id(stage)?)).await {
            Err(failure) if failure.is_unknown_job() => {}
            own => items.extend(own?),
        }
    }
    Ok(items)
}

fn ended_table(items: &[EndedAllocation]) -> Table {
    let mut table = Table::new(&["ALLOCATION", "JOB", "TASK MANAGER", "ENDED", "REASON", "EXIT", "DETAIL"]);
    for item in items {
        table.row([
            item.allocation_id.to_string(),
            item.job_id.to_string(),
            item.task_manager_id.to_string(),
            item.ended_at.to_string(),
            end_reason(item).to_owned(),
            item.exit.as_ref().map(exit_text).unwrap_or_default(),
            one_line(item.reason_detail.as_deref().unwrap_or_default()),
        ]);
    }
    table
}

fn living_details(item: &Allocation) -> String {
    let launch = item.launch.as_ref();
    let details = Details::default()
        .with("allocation", item.allocation_id)
        .with("state", state_text(item.state))
        .with("job", &item.job_id)
        .with_some("requirement", item.requirement.as_ref())
        .with("task manager", &item.task_manager_id)
        .with("address", &item.address)
        .with("slot", item.slot_index)
        .with("fencing token", item.fencing_token)
        .with("profile", amounts(&item.profile))
        .with_some("launcher", launch.map(|launch| &launch.launcher))
        .with_some("arguments", launch.map(|launch| format!("{:?}", launch.args)))
        .with_some("revoke at", item.revoke_at);
    details.render()
}

fn ended_details(item: &EndedAllocation) -> String {
    let details = Details::default()
        .with("allocation", item.allocation_id)
        .with("state", "ended")
        .with("job", &item.job_id)
        .with("task manager", &item.task_manager_id)
        .with("slot", item.slot_index)
        .with("fencing token", item.fencing_token)
        .with("ended at", item.ended_at)
        .with("reason", end_reason(item))
        .with_some("detail", item.reason_detail.as_deref().map(one_line))
        .with_some("exit", item.exit.as_ref().map(exit_text))
        .render();
    match item.exit.as_ref().map(|exit| exit.stderr_tail.trim_end()) {
        None | Some("") => details,
        Some(tail) => format!("{details}\nEnd of stderr:\n{}\n", stderr_text(tail)),
    }
}
