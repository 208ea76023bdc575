//! `slotkeeper submit`: stores a batch in the cluster, and returns.

use std::path::PathBuf;

use super::summary;
use crate::api::batches::BatchRequest;
use crate::api::ids::JobId;
use crate::api::launch::OnDisconnect;
use crate::api::resources::Profile;
use crate::api::units::DurationText;
use crate::cli::alloc::Rules;
use crate::cli::context::Context;
use crate::cli::exit::Exit;
use crate::cli::failure::Failure;
use crate::cli::launch_options::{LaunchOptions, StopOptions};
use crate::cli::new_job::NewJob;

use crate::cli::values::source::Source;
use crate::cli::{input_files, values};
use crate::client::ClientError;

const KEEP_FOR: DurationText = DurationText { ms: 600_000 };

/// Submit a batch of tasks, or a gang for distributed training, and return at once
#[derive(Debug, clap::Args)]
#[command(mut_arg("keep_for", |keep_for| keep_for.help("Keep a task this long beyond the lease of an agent that cannot reach the servers [default: 10m]")))]
pub(in crate::cli) struct Submit {
    /// Job id; the job is created unless it is running [default: `name` in the file]
    #[arg(value_name = "JOB", required_unless_present = "spec")]
    job: Option<JobId>,
    /// Read the batch from a YAML or JSON file; `-` is standard input
    #[arg(long, short = 'f', value_name = "FILE", conflicts_with_all = ["LaunchOptions", "Rules", "profile"])]
    spec: Option<PathBuf>,
    /// Number of tasks, up to 100,000 [default: 1]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    tasks: Option<u32>,
    /// The most tasks that run at a time [default: as many as fit, up to 10,000]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    parallel: Option<u32>,
    /// Start all tasks together, each with a rank; when one fails, all stop
    #[arg(long)]
    gang: bool,
    /// How often a failed task, or a failed gang, runs again [default: 0]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    retries: Option<u32>,
    /// Resources of each task, for example `cpu=1,heap=1GiB` [default: the default slot]
    #[arg(long, value_name = "PROFILE", value_parser = values::profile)]
    profile: Option<Profile>,
    /// Put this file or directory into each working directory; may be repeated, up to 1 MiB together
    #[arg(long = "file", value_name = "PATH")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    new_job: NewJob,
    #[command(flatten)]
    process: LaunchOptions,
    #[command(flatten)]
    stop: StopOptions,
    #[command(flatten)]
    rules: Rules,
}

pub(super) struct Submission {
    pub(super) id: Option<JobId>,
    pub(super) job: NewJob,
    pub(super) files: Vec<PathBuf>,
    pub(super) request: BatchRequest,
    pub(super) source: Source,
}

impl Submit {
    /// Flags take precedence over the file.
    fn submission(&self) -> Result<Submission, Failure> {
        let mut given = self.spec.as_deref().map_or_else(|| self.without_file(), super::file::read)?;
        let Submission { id, job, files, request, .. } = &mut given;
        *id = self.job.clone().or(id.take());
        job.queue = self.new_job.queue.clone().or(job.queue.take());
        job.priority = self.new_job.priority.or(job.priority);
        job.name.clone_from(&self.new_job.name);
        files.extend_from_slice(&self.files);
        request.tasks = self.tasks.unwrap_or(request.tasks);
        request.parallel = self.parallel.or(request.parallel);
        request.retries = self.retries.unwrap_or(request.retries);
        request.gang |= self.gang;
        request.stop_grace = self.stop.stop_grace.or(request.stop_grace);
        request.signal = self.stop.signal.clone().or(request.signal.take());
        request.on_disconnect.get_or_insert(OnDisconnect::new(KEEP_FOR, false));
        Ok(given)
    }

    fn without_file(&self) -> Result<Submission, Failure> {
        let missing = || Failure::usage("`submit` needs `--launcher NAME`, or a file with `--spec FILE`");
        let request = BatchRequest {
            profile: self.profile.clone(),
            constraints: self.rules.constraints(),
            prefer: self.rules.preference()?,
            strategy: self.rules.strategy(),
            exclusive: self.process.exclusive,
            max_duration: self.process.max_duration,
            devices: self.process.devices()?,
            on_disconnect: self.process.on_disconnect(),
            ..BatchRequest::new(self.process.launch()?.ok_or_else(missing)?)
        };
        Ok(Submission {
            id: None,
            job: self.new_job.clone(),
            files: Vec::new(),
            request,
            source: Source::default(),
        })
    }
}

pub(in crate::cli) async fn run(submit: &Submit, context: &Context) -> Result<(), Failure> {
    let Submission { id, job, files, mut request, source } = submit.submission()?;
    let id = id.ok_or_else(|| Failure::usage("the job needs an id: an argument, or `name` in the file"))?;
    let (files, client) = (input_files::read(&files)?, &context.client);
    crate::cli::doubts::warn(&request.launch, &files, context.printer);
    let is_new = job.create(&id, None, context).await?;
    let id = id.as_str();
    // With a key, this repeats a submission whose outcome was not known.
    if !is_new
        && context.idempotency_key.is_none()
        && let Ok(earlier) = client.batch(id).await
        && earlier.progress.status.is_final()
    {
        return Err(Failure::new(Exit::Refused, format!("the id is in use; {}", summary(&earlier)))
            .with_hint(format!(
                "choose another id, or delete the job and its results: `slotkeeper jobs delete {id}`"
            )));
    }
    let submitted = async {
        if !files.is_empty() {
            request.files_id = Some(client.upload_inputs(id, files).await?);
        }
        client.submit_batch(id, &request).await
    };
    let submitted = submitted.await;
    // An empty job would keep its queue and priority from the corrected command.
    if is_new
        && context.idempotency_key.is_none()
        && matches!(submitted, Err(ClientError::Refused(_)))
        && client
            .job(id)
            .await
            .is_ok_and(|job| job.batch.is_none() && job.slots_allocated + job.slots_pending == 0)
    {
        let _ = client.delete_job(id).await;
    }
    let batch = submitted.map_err(|error| source.failure(error, Failure::from))?;
    let sentence = format!("job {id} is submitted; `slotkeeper wait job {id}` waits for it");
    context.printer.done(&batch, &sentence);
    super::warn_if_never_fits(id, context).await;
    if client.launchers(job.queue.as_ref()).await.is_ok_and(|offers| offers.pools > 0) {
        context.printer.talk("note: a worker of a pool loses its logs and files when it stops; write results to shared storage");
    }
    Ok(())
}
