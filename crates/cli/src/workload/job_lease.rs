//! The lease of a job that ends with its command, also if that command is killed.
//!
//! A new leader gives every job a whole lease, so an outage of the servers ends no job.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use slotkeeper_api::framework::allocations::Release;
use slotkeeper_api::ids::{JobId, JobMasterId};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::jobs::{JobHeartbeat, PatchJob};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::{Client, ClientError};

use crate::context::Context;

pub(super) const LEASE: DurationText = DurationText { ms: 60_000 };
/// How long a job stays for the files that it has written.
const KEPT_FOR: DurationText = DurationText { ms: slotkeeper_state::limits::ENDED_RUN_LEASE_MS };
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

pub(super) fn new_master(command: &str) -> JobMasterId {
    JobMasterId::new(&format!("{command}-{:016x}", rand::random::<u64>())).expect("the id is valid")
}

pub(super) async fn keep(job: &JobId, job_master_id: JobMasterId, client: &Client) -> Infallible {
    let heartbeat = JobHeartbeat { job_master_id };
    // A longer deadline could leave less than two tries within the lease.
    let client = client.with_deadline_at_most(HEARTBEAT_INTERVAL);
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        let _the_command_reports_an_end = client.job_heartbeat(job.as_str(), &heartbeat).await;
    }
}

/// Deletes the job, unless it has new files, or `has_unread_output`.
pub(super) async fn end(job: &JobId, has_unread_output: bool, context: &Context) {
    let client = &context.client;
    let listed = match client.processes(job.as_str(), None, 0).await {
        // The job has ended already.
        Err(ClientError::Refused(problem)) if matches!(problem.status, 404 | 410) => return,
        listed => listed.ok(),
    };
    let processes = listed.iter().flat_map(|listed| &listed.items);
    let writers: Vec<_> =
        processes.filter(|process| process.has_new_files).filter_map(|process| process.task).collect();

    let warnings = listed.iter().flat_map(|listed| &listed.items).filter(|process| process.has_new_files);
    for warning in BTreeSet::from_iter(warnings.flat_map(|process| &process.warnings)) {
        context.printer.talk(&format!("warning: {}", printable(warning)));
    }

    let advice = match (writers.first(), &listed) {
        (Some(task), _) if task.count > 1 => format!(
            "{} of its processes wrote files; fetch those of one with `slotkeeper cp {job}:. job-{job} --task {}`",
            writers.len(),
            task.index
        ),
        (Some(_), _) => format!("it has written files; fetch them with `slotkeeper cp {job}:. job-{job}`"),
        _ if has_unread_output => format!("its output was not printed whole; see `slotkeeper logs {job}`"),
        (None, Some(listed)) if listed.unreachable.is_empty() => {
            let _the_lease_ends_it = client.delete_job(job.as_str()).await;
            return;
        }
        (None, _) => format!("it may have written files; fetch them with `slotkeeper cp {job}:. job-{job}`"),
    };

    let mut patch = PatchJob::default();
    patch.lease = Some(Some(KEPT_FOR));
    let keep = async {
        // Deleting the job would have released its slots.
        let held = client.all_allocations_of_job(job.as_str()).await?;
        let allocation_ids: Vec<_> = held.iter().map(|slot| slot.allocation_id).collect();
        if !allocation_ids.is_empty() {
            client.release(job.as_str(), &Release { allocation_ids }).await?;
        }
        client.patch_job(job.as_str(), &patch, None).await
    };
    context.printer.talk(&match keep.await {
        Ok(_) => format!("job {job} stays for {KEPT_FOR}, because {advice}"),
        Err(error) => format!("job {job} cannot be kept, although {advice}: {error}"),
    });
}
