//! `slotkeeper jobs get`.

use serde::Serialize;
use slotkeeper_api::allocations::Allocation;
use slotkeeper_api::images::JobImages;
use slotkeeper_api::jobs::JobView;
use slotkeeper_api::usage::UsageGroup;
use slotkeeper_base::terminal::printable;

use super::{details, usage};
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::output::allocations::allocations_table;
use crate::cli::workload::pulls;

/// Show a job, its allocations and their real use
#[derive(Debug, clap::Args)]
pub(crate) struct Get {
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
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_results: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    images: Option<JobImages>,
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    let job = context.client.job_view(&get.id).await?;
    let allocations = context.client.all_allocations_of_job(&get.id).await?;
    let usage = usage::fetch(context, &job).await;
    let mut missing_results = Vec::new();
    let batch = match job.batch {
        Some(_) => {
            let batch = context.client.batch(&get.id).await?;
            let report = crate::cli::workload::logs::gaps::of_results(&batch, context).await;
            let gaps: String = report.lines().map(|line| line + "\n").collect();
            missing_results = report.missing_results;
            format!("\n{}{gaps}", crate::cli::workload::batch::details(&batch))
        }
        None => String::new(),
    };
    let images = pulls::of(&get.id, context).await;
    let pinned = images.items.iter().map(|item| format!("image: {} is {}", item.image, item.digest));
    let of_images: String = pinned.chain(pulls::lines(&images)).map(|line| printable(&line) + "\n").collect();
    let images = (!of_images.is_empty()).then_some(images);
    context.printer.data(&Shown { job, allocations, usage, missing_results, images }, |shown| {
        let details = details(&shown.job).render() + &batch + &of_images;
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
