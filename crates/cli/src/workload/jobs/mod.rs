//! `slotkeeper jobs`: creates, inspects and deletes jobs, with one file per subcommand.

mod delete;
mod describe;
pub(crate) mod explain;
mod get;
mod heartbeat;
mod list;
mod put;
pub(crate) mod selection;
mod set;
mod usage;

use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::jobs::{Job, JobEndReason, JobState};
use slotkeeper_api::workload::pipelines::SKIPPED;

use super::batch::controls;
use super::services;
use crate::context::Context;
use crate::failure::Failure;
use crate::output::amounts::held;
use crate::output::table::Details;

/// Create, show, change and end jobs
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Jobs {
    List(list::List),
    Get(get::Get),
    /// Show a job, its allocations, and why slots are missing
    Describe {
        /// Job id or a unique prefix of one, or the id of a pipeline
        #[arg(value_name = "JOB")]
        id: String,
    },
    Explain(explain::Explain),
    Tasks(super::batch::tasks::Tasks),
    /// Stop the tasks of batches or pipelines, and keep the jobs with their output
    Cancel(controls::Tasks),
    Retry(Box<super::batch::retry::RetryVerb>),
    /// Start no further task of batches or pipelines; running ones go on
    Hold(selection::Selection),
    /// Resume batches or pipelines that are on hold
    Resume(selection::Selection),
    Signal(controls::Signal),
    Endpoints(services::ListEndpoints),
    /// Replace the replicas of a service in turn
    Restart(services::Change),
    /// Abandon the update of a service, or return to the version before the last update
    Rollback(services::Change),
    Put(put::Put),
    Set(set::Set),
    Delete(delete::Delete),
    Heartbeat(heartbeat::Heartbeat),
}

pub(crate) async fn run(verb: &Jobs, context: &Context) -> Result<(), Failure> {
    match verb {
        Jobs::List(list) => list::run(list, context).await,
        Jobs::Get(get) => get::run(get, context).await,
        Jobs::Describe { id } => describe::run(id, context).await,
        Jobs::Explain(explain) => explain::run(explain, context).await,
        Jobs::Tasks(tasks) => super::batch::tasks::run(tasks, context).await,
        Jobs::Cancel(tasks) => controls::cancel(tasks, context).await,
        Jobs::Retry(retry) => super::batch::retry::run(retry, context).await,
        Jobs::Hold(jobs) => controls::hold(jobs, true, context).await,
        Jobs::Resume(jobs) => controls::hold(jobs, false, context).await,
        Jobs::Signal(signal) => controls::signal(signal, context).await,
        Jobs::Endpoints(list) => services::list_endpoints(list, context).await,
        Jobs::Restart(change) => services::restart(change, context).await,
        Jobs::Rollback(change) => services::roll_back(change, context).await,
        Jobs::Put(put) => put::run(put, context).await,
        Jobs::Set(set) => set::run(set, context).await,
        Jobs::Delete(delete) => delete::run(delete, context).await,
        Jobs::Heartbeat(heartbeat) => heartbeat::run(heartbeat, context).await,
    }
}

fn state_text(job: &Job) -> &'static str {
    match (job.state, job.end_reason) {
        (JobState::Running, _) if job.batch.is_none() && job.is_waiting() => Job::WAITING,
        (JobState::Running, _) if job.batch.is_none() && !job.is_active() => Job::ENDED,
        (JobState::Running, _) => {
            job.batch.as_ref().map_or("running", |batch| match batch.waits_for.as_deref() {
                Some("hold") if batch.running > 0 => "running (hold)",
                Some("hold") => "waiting (hold)",
                Some("begin") => "waiting (begin)",
                Some(_) => "waiting (dependency)",
                None if batch.skipped => SKIPPED,
                None => batch.status.as_str(),
            })
        }
        (JobState::Finished, None) => "finished",
        (JobState::Finished, Some(JobEndReason::Deleted)) => "finished (deleted)",
        (JobState::Finished, Some(JobEndReason::LeaseExpired)) => "finished (lease expired)",
    }
}

fn details(job: &Job) -> Details {
    Details::default()
        .with("job", &job.job_id)
        .with_some("name", job.name.as_ref())
        .with_some("owner", job.owner.as_ref())
        .with("state", state_text(job))
        .with_some("finished at", job.finished_at)
        .with("queue", &job.queue)
        .with("priority", job.priority)
        .with("slots", format!("{} ({} pending)", job.slots_allocated, job.slots_pending))
        .with("holds", held(&job.used))
        .with("requirements", format!("version {}", job.requirements_version))
        .with_some("job master", job.job_master_id.as_ref())
        .with_some("lease", job.lease_ms.map(|ms| DurationText { ms }))
        .with("epoch", job.epoch)
        .with("created at", job.created_at)
}
