//! `slotkeeper jobs get`.

use serde::Serialize;

use super::{details, usage};
use crate::api::allocations::Allocation;
use crate::api::jobs::JobView;
use crate::api::usage::UsageGroup;
use crate::cli::allocations::allocations_table;
use crate::cli::context::Context;
use crate::cli::failure::Failure;

/// Show a job, its allocations and their real use
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Get {
    /// Job id
    #[arg(value_name = "JOB")]
    pub(super) id: String,
}

#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    job: JobView,
    allocations: Vec<Allocation>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    usage: Vec<UsageGroup>,
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    let job = context.client.job_view(&get.id).await?;
    let allocations = context.client.all_allocations_of_job(&get.id).await?;
    let usage = usage::fetch(context, &job).await;
    let batch = match job.batch {
        Some(_) => format!("\n{}", crate::cli::batch::details(&context.client.batch(&get.id).await?)),
        None => String::new(),
    };
    context.printer.data(&Shown { job, allocations, usage }, |shown| {
        let details = details(&shown.job).render() + &batch;
        if shown.allocations.is_empty() {
            return details;
        }
        format!(
            "{details}\n{}{}",
            allocations_table(&shown.allocations).render(),
            usage::render(&shown.usage)
        )
    });
    Ok(())
}
