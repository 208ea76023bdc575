//! `slotkeeper release`: releases allocations.

use slotkeeper_api::framework::allocations::{Release as ReleaseRequest, Released};
use slotkeeper_api::ids::{AllocationId, JobMasterId};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::table::Table;
use crate::prefix;

/// Allocations that one request may name.
const AT_ONCE_MAX: usize = 10_000;

/// Release a job's slots
#[derive(Debug, clap::Args)]
pub(crate) struct Release {
    /// Job id
    #[arg(value_name = "JOB")]
    job: String,
    /// Allocation ids, or their unique prefixes or suffixes
    #[arg(value_name = "ALLOCATION", required_unless_present = "all", value_parser = prefix::allocation_text)]
    allocations: Vec<String>,
    /// Release all of the job's allocations
    #[arg(long, conflicts_with = "allocations")]
    all: bool,
    /// Do nothing unless this is the job's current master
    #[arg(long, value_name = "ID")]
    job_master_id: Option<JobMasterId>,
}

pub(crate) async fn run(release: &Release, context: &Context) -> Result<(), Failure> {
    let master = release.job_master_id.as_ref().map(JobMasterId::as_str);
    let released = if release.all {
        release_all(&release.job, master, context).await?
    } else {
        let mut allocation_ids = Vec::new();
        for given in &release.allocations {
            allocation_ids.push(AllocationId(prefix::allocation(given, Some(&release.job), context).await?));
        }
        context.client.release_as(&release.job, &ReleaseRequest { allocation_ids }, master).await?
    };
    context.printer.data(&released, |released| table(released).render());
    if released.unknown.is_empty() {
        return Ok(());
    }
    let unknown = released.unknown.len();
    Err(Failure::new(
        Exit::Refused,
        format!("job `{}` never held {unknown} of these allocations", release.job),
    ))
}

/// Releases in pieces, because a request has a limit. The pieces depend on the current state, so an earlier
/// run's key is not reused.
async fn release_all(job: &str, master: Option<&str>, context: &Context) -> Result<Released, Failure> {
    context.confirm(&format!("Release all slots that job `{job}` holds?"))?;
    let client = context.client_of(context.servers.clone())?;
    let held = client.all_allocations_of_job(job).await?;
    let ids: Vec<AllocationId> = held.iter().map(|allocation| allocation.allocation_id).collect();
    let release = async |piece: &[AllocationId]| {
        let request = ReleaseRequest { allocation_ids: piece.to_vec() };
        client.release_as(job, &request, master).await.map_err(Failure::of_what_stands)
    };
    let (first, rest) = ids.split_at(ids.len().min(AT_ONCE_MAX));
    let mut all = release(first).await?;
    for piece in rest.chunks(AT_ONCE_MAX) {
        let released = release(piece).await?;
        all.released.extend(released.released);
        all.unknown.extend(released.unknown);
        all.revision = released.revision;
    }
    Ok(all)
}

fn table(released: &Released) -> Table {
    let mut table = Table::new(&["ALLOCATION", "RESULT"]);
    for id in &released.released {
        table.row([id.to_string(), "released".to_owned()]);
    }
    for id in &released.unknown {
        table.row([id.to_string(), "unknown".to_owned()]);
    }
    table
}
