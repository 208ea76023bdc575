//! `slotkeeper resume-restored`: ends the holds and pauses that `restore` has begun, and no others.

use futures::StreamExt as _;
use serde::Serialize;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::batch_controls::BatchPatch;
use slotkeeper_client::ClientError;
use slotkeeper_state::schedules::RESTORE_PAUSE;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

const REQUESTS_AT_ONCE: usize = 16;

#[derive(Serialize)]
struct Resumed {
    jobs: Vec<JobId>,
    schedules: Vec<JobId>,
}

pub(crate) async fn run(context: &Context) -> Result<(), Failure> {
    let Context { client, printer, .. } = context;
    let jobs = client.jobs_matching(&[("ended", Some("false".to_owned()))]).await?.into_iter();
    let jobs = jobs.filter(|job| job.batch.as_ref().is_some_and(|batch| batch.held_by_restore));
    let jobs: Vec<_> = jobs.map(|job| job.job_id.clone()).collect();
    let schedules = client.all_schedules().await?.into_iter();
    let schedules = schedules.filter(|schedule| schedule.paused.as_deref() == Some(RESTORE_PAUSE));
    let schedules: Vec<_> = schedules.map(|schedule| schedule.name).collect();
    let waiting = jobs.len() + schedules.len();

    let mut patch = BatchPatch::default();
    patch.hold = Some(false);
    let resume_job = async |id: &str| client.patch_batch(id, &patch).await.map(drop);
    let resume_schedule = async |name: &str| client.resume_schedule(name).await.map(drop);
    let jobs = resume_each("job", jobs, resume_job, context).await?;
    let schedules = resume_each("schedule", schedules, resume_schedule, context).await?;

    let refused = waiting - jobs.len() - schedules.len();
    let sentence = format!("batches resumed: {}, schedules resumed: {}", jobs.len(), schedules.len());
    let resumed = Resumed { jobs, schedules };
    printer.done(&resumed, &sentence);
    if !resumed.schedules.is_empty() {
        printer.talk("note: the dates since the backup get no run; `slotkeeper schedules run NAME --at DATE` makes one up");
    }
    if refused > 0 {
        return Err(Failure::new(Exit::Refused, format!("batches and schedules that still wait: {refused}")));
    }
    Ok(())
}

/// Returns those that are resumed. One refusal, such as that of a disabled owner, does not stop the others.
async fn resume_each(
    kind: &str,
    ids: Vec<JobId>,
    resume: impl AsyncFn(&str) -> Result<(), ClientError>,
    context: &Context,
) -> Result<Vec<JobId>, Failure> {
    let resume = &resume;
    let mut answers = futures::stream::iter(ids)
        .map(|id| async move { (resume(id.as_str()).await, id) })
        .buffered(REQUESTS_AT_ONCE);

    let mut resumed = Vec::new();
    while let Some((answer, id)) = answers.next().await {
        match answer {
            Ok(()) => resumed.push(id),
            Err(error @ ClientError::Refused(_)) => {
                context.printer.failure(&Failure::new(Exit::Refused, format!("{kind} `{id}`: {error}")));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(resumed)
}
