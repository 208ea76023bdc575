//! `slotkeeper jobs get`.

use crate::workload::batch::{self, sizes};
use crate::workload::logs::gaps;
use serde::Serialize;
use slotkeeper_api::framework::allocations::Allocation;
use slotkeeper_api::workload::batch_usage::BatchUsage;
use slotkeeper_api::workload::batches::{Batch, BatchStatus};
use slotkeeper_api::workload::images::JobImages;
use slotkeeper_api::workload::jobs::Job;
use slotkeeper_api::workload::services::Replicas;
use slotkeeper_api::workload::usage::UsageGroup;
use slotkeeper_base::terminal::printable;

use super::{details, usage};
use crate::context::Context;
use crate::failure::Failure;
use crate::output::allocations::allocations_table;
use crate::workload::runs::{self, Named};
use crate::workload::{pulls, services};

/// Show a job, its allocations and their real use
#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Id of a job or a pipeline
    #[arg(value_name = "JOB")]
    id: String,
}

#[derive(Serialize)]
struct Shown {
    #[serde(flatten)]
    job: Job,
    allocations: Vec<Allocation>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    usage: Vec<UsageGroup>,
    #[serde(flatten)]
    of_batch: Option<OfBatch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    images: Option<JobImages>,
    #[serde(skip_serializing_if = "Option::is_none")]
    replicas: Option<Replicas>,
}

#[derive(Serialize)]
struct OfBatch {
    batch_details: Batch,
    #[serde(skip_serializing_if = "Option::is_none")]
    batch_usage: Option<BatchUsage>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    missing_results: Vec<String>,
    #[serde(skip)]
    text: String,
}

async fn of_batch(id: &str, context: &Context) -> Result<OfBatch, Failure> {
    let batch = context.client.batch(id).await?;
    let report = gaps::of_results(&batch, context).await;
    let mut text = format!("\n{}", batch::details(&batch));
    text.extend(report.lines().map(|line| line + "\n"));

    let mut batch_usage = None;
    if let Some(requested) = &batch.requested {
        let used = batch_usage.insert(context.client.batch_usage(id).await?);
        if used.tasks > 0 {
            text += &format!("\n{}", sizes::usage_table(requested, used));
        }
        if used.out_of_memory + used.timed_out > 0 {
            let failed = context.client.all_batch_tasks(id, Some(BatchStatus::Failed)).await?;
            text.extend(sizes::raise_hint(id, &failed, context).await.map(|hint| format!("hint: {hint}\n")));
        }
    }
    Ok(OfBatch { batch_details: batch, batch_usage, missing_results: report.missing_results, text })
}

pub(super) async fn run(get: &Get, context: &Context) -> Result<(), Failure> {
    match runs::resolve(&get.id, context.client.job(&get.id).await, context).await? {
        Named::Job(job) => show(job, context).await?,
        Named::Run(run) => context.printer.data(&run, batch::pipeline::described),
    }
    Ok(())
}

pub(super) async fn show(job: Job, context: &Context) -> Result<(), Failure> {
    let id = job.job_id.as_str();
    let allocations = context.client.all_allocations_of_job(id).await?;
    let usage = usage::fetch(context, &job).await;
    let of_batch = if job.batch.is_some() { Some(of_batch(id, context).await?) } else { None };
    let images = pulls::of(id, context).await;
    let pinned = images.items.iter().map(|item| format!("image: {} is {}", item.image, item.digest));
    let of_images: String = pinned.chain(pulls::lines(&images)).map(|line| printable(&line) + "\n").collect();
    let images = (!of_images.is_empty()).then_some(images);
    let is_declared = job.batch.is_none() && job.requirements_version.0 > 0 && job.is_active();
    let replicas = if is_declared { context.client.replicas(id).await.ok() } else { None };
    let replicas = replicas.filter(|replicas| job.is_service || !replicas.items.is_empty());

    context.printer.data(&Shown { job, allocations, usage, of_batch, images, replicas }, |shown| {
        let batch = shown.of_batch.as_ref().map_or("", |batch| &batch.text);
        let mut details = details(&shown.job).render() + batch + &of_images;
        details.extend(shown.replicas.iter().map(|replicas| format!("\n{}", services::described(replicas))));
        if shown.job.is_service {
            return details + &usage::render(&shown.usage);
        }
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
