//! Creates the job of `alloc`, `run` and `submit`.

use slotkeeper_api::ProblemCode;
use slotkeeper_api::ids::{JobId, JobMasterId, QueueName};
use slotkeeper_api::workload::batches::{BatchRequest, InputFile};
use slotkeeper_api::workload::jobs::{JobState, PutJob};
use slotkeeper_api::workload::submission::{Submission, Submitted};
use slotkeeper_client::{Client, ClientError};

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// What a job is created with.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct NewJob {
    /// Queue of the job [default: the first queue of a tenant, or else `default`]
    #[arg(long, value_name = "QUEUE")]
    pub(crate) queue: Option<QueueName>,
    /// Priority of the job; higher goes first [default: 0]
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pub(crate) priority: Option<i32>,
    /// Name of the job, for people; it need not be unique
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Show the values of the job's variables only to you and to operators
    #[arg(long)]
    pub(crate) private_env: bool,
}

impl NewJob {
    /// The queue that the job has or is going to have, unless that is the caller's default.
    pub(crate) async fn queue_of(&self, id: Option<&JobId>, context: &Context) -> Option<QueueName> {
        if self.queue.is_some() {
            return self.queue.clone();
        }
        let job = match id {
            Some(id) => {
                context.client.job(id.as_str()).await.ok().filter(|job| job.state == JobState::Running)
            }
            None => None,
        };
        job.map(|job| job.queue)
    }

    pub(crate) fn submission(
        &self,
        id: Option<&JobId>,
        work: Option<&(BatchRequest, Vec<InputFile>)>,
    ) -> Submission {
        let mut submission = Submission::default();
        submission.job_id = id.cloned();
        submission.queue.clone_from(&self.queue);
        submission.priority = self.priority.unwrap_or(0);
        submission.name.clone_from(&self.name);
        submission.private_env = self.private_env;
        if let Some((batch, files)) = work {
            submission.batch = Some(batch.clone());
            submission.files.clone_from(files);
        }
        submission
    }

    /// Returns false if the job is running already. It then stays as it is.
    pub(crate) async fn create(
        &self,
        id: &JobId,
        job_master_id: Option<JobMasterId>,
        context: &Context,
    ) -> Result<bool, Failure> {
        match context.client.job(id.as_str()).await {
            Ok(job) if job.state == JobState::Running => {
                if self.private_env && context.idempotency_key.is_none() {
                    let message = format!("job `{id}` exists, and `--private-env` is for a new one");
                    return Err(Failure::new(Exit::Refused, message).with_hint("choose another id"));
                }
                let has_other_name = self.name.is_some() && self.name != job.name;
                if !has_other_name
                    && self.queue.iter().all(|queue| *queue == job.queue)
                    && self.priority.is_none_or(|priority| priority == job.priority)
                {
                    return Ok(false);
                }
                let message = match &job.name {
                    Some(name) if has_other_name => format!("job `{id}` exists, with the name `{name}`"),
                    None if has_other_name => format!("job `{id}` exists, without a name"),
                    _ => {
                        format!("job `{id}` exists, in queue `{}` with priority {}", job.queue, job.priority)
                    }
                };
                return Err(Failure::new(Exit::Refused, message)
                    .with_hint("choose another id, or change the job with `slotkeeper jobs set`"));
            }
            Err(error) if error.code() != Some(ProblemCode::UnknownJob) => return Err(error.into()),
            _ => {}
        }

        let job = PutJob {
            queue: self.queue.clone(),
            priority: self.priority.unwrap_or(0),
            job_master_id,
            name: self.name.clone().map(Some),
            private_env: self.private_env,
            lease: None,
        };
        keyed_client("job", context).put_job(id.as_str(), &job).await.map_err(Failure::of_what_stands)?;
        Ok(true)
    }
}

/// Submits without asking the cluster anything first. Returns `None` after a refusal, which creates nothing.
/// The caller then takes the steps that serve an existing job, or explain a refusal.
pub(crate) async fn submit_directly(
    submission: &Submission,
    context: &Context,
) -> Result<Option<Submitted>, ClientError> {
    // The cluster would refuse the user's key for the different request that may follow.
    if context.idempotency_key.is_some() {
        return Ok(None);
    }

    match context.client.submit_job(submission).await {
        Err(ClientError::Refused(_)) => Ok(None),
        answer => answer.map(Some),
    }
}

/// One request uses `--idempotency-key`, so each other `step` gets a key that is derived from it.
pub(super) fn keyed_client(step: &str, context: &Context) -> Client {
    match &context.idempotency_key {
        Some(key) => {
            context.client.with_idempotency_key(&format!("{}-{step}", key.get(..120).unwrap_or(key)))
        }
        None => context.client.clone(),
    }
}
