//! The expected starts of pending rows.

use std::collections::{BTreeMap, BTreeSet};

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::explain::ExpectedStart;
use slotkeeper_api::workload::listings::JOB_IDS_MAX;

use super::jobs::{Row, State};
use crate::context::Context;

/// Asks for the start of the pending jobs that come first.
///
/// Returns a line for each job with what Slurm's columns cannot say.
pub(in crate::slurm) async fn add_expected_starts(rows: &mut [Row], context: &Context) -> Vec<String> {
    let mut pending: Vec<_> = rows.iter_mut().filter(|row| row.state == State::Pending).collect();
    pending.sort_by_key(|row| std::cmp::Reverse(row.job.listed.priority));

    let mut asked = BTreeSet::new();
    let firsts = pending.into_iter().filter(|row| asked.insert(row.job.listed.job_id.clone()));
    let firsts: Vec<_> = firsts.take(JOB_IDS_MAX).collect();
    let ids: Vec<_> = firsts.iter().map(|row| row.job.listed.job_id.clone()).collect();
    let mut starts = expected_starts(&ids, context).await;

    let mut notes = Vec::new();
    for (row, id) in firsts.into_iter().zip(&ids) {
        // The job may have been deleted.
        let Some(expected) = starts.remove(id).filter(|expected| expected.basis.is_some()) else { continue };

        let mut note = format!("job {id}: {}", crate::workload::jobs::explain::start_text(&expected));
        if !expected.in_the_way.is_empty() {
            note += "; in the way: ";
            note += &slotkeeper_api::access::hidden::job_list(&expected.in_the_way);
        }
        notes.push(note);
        row.expected_start = expected.start_at.map(|at| at.unix_ms / 1000);
    }
    notes
}

/// The listing is of use without the starts, so an error leaves them out.
async fn expected_starts(ids: &[JobId], context: &Context) -> BTreeMap<JobId, ExpectedStart> {
    let mut starts = BTreeMap::new();
    if ids.is_empty() {
        return starts;
    }

    let names: Vec<_> = ids.iter().map(JobId::as_str).collect();
    match context.client.expected_starts(&names).await {
        Ok(answer) => starts = answer.jobs,
        // A leader of 0.7.0 forecasts one job at a time.
        Err(error) if error.code() == Some(ProblemCode::NotFound) => {
            for id in ids {
                let start = context.client.expected_start(id.as_str()).await.ok();
                starts.extend(start.map(|start| (id.clone(), start)));
            }
        }
        Err(_) => {}
    }
    starts
}
