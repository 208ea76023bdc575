//! `slotkeeper jobs retry`.

use std::path::PathBuf;

use slotkeeper_api::capacity::devices::DeviceAmount;
use slotkeeper_api::units::CpuCores;
use slotkeeper_api::workload::batch_controls::Retry;
use slotkeeper_api::workload::job_options::{Memory, TaskIndexes, TimeLimit};
use slotkeeper_api::workload::pipelines::{Pipeline, PipelineRetry};

use super::pipeline::{self, Changed};
use super::table::{LocalTable, TableOptions};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::workload::jobs::selection::{self, Pace, Selection};
use crate::workload::runs::{self, Named};
use crate::workload::secrets::LocalSecret;
use crate::workload::{input_dir, pulls, secrets, warnings};

const SECRETS_NOTE: &str = "note: the tasks keep their submitted secrets; `--env-file` sends new ones";

/// Run the failed and cancelled tasks of batches or pipelines again
#[derive(Debug, clap::Args)]
#[command(mut_arg("each_line", |option| option.help("The job's file of lines, with corrections")))]
#[command(mut_arg("each_row", |option| option.help("The job's CSV file, with corrections")))]
pub(crate) struct RetryVerb {
    #[command(flatten)]
    jobs: Selection,
    /// Only these tasks, for example `6,18-20`
    #[arg(long, value_name = "LIST", allow_negative_numbers = true, value_parser = TaskIndexes::parse)]
    task: Option<TaskIndexes>,
    /// New number of cores for the tasks that run again
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = CpuCores::parse)]
    cpus: Option<CpuCores>,
    /// Their new memory, for example `8G`
    #[arg(long, value_name = "SIZE", value_parser = Memory::parse)]
    mem: Option<Memory>,
    /// Their new GPUs, or below 1 a share of one
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = DeviceAmount::parse)]
    gpus: Option<DeviceAmount>,
    /// Their new time limit, for example `2h`
    #[arg(long, value_name = "TIME", value_parser = TimeLimit::parse)]
    time: Option<TimeLimit>,
    /// Their new folder, for example with a corrected script
    #[arg(long, value_name = "FOLDER")]
    dir: Option<PathBuf>,
    /// A new value of one of the job's secrets, as in `submit`; may be repeated
    #[arg(long = "env-file", value_name = "NAME=PATH", value_parser = secrets::env_file)]
    env_files: Vec<(String, PathBuf)>,
    #[command(flatten)]
    table: TableOptions,
}

pub(crate) async fn run(verb: &RetryVerb, context: &Context) -> Result<(), Failure> {
    let table = verb.table.read(context.printer)?;
    let env_files = secrets::by_name(&verb.env_files)?;
    let local_secrets = secrets::read_all(&env_files, context)?;

    let retry = async |id: &str| {
        let mut request = verb.request();
        if verb.dir.is_some() || table.is_some() {
            upload(verb, table.as_ref(), id, &mut request, context).await?;
        }

        // Any other change is for one stage, and the error for an unknown job then names the stages.
        let may_be_pipeline = request == Retry::default();
        let send = async {
            if !local_secrets.is_empty() {
                let job = context.client.job(id).await?;
                request.env_files =
                    secrets::upload(&local_secrets, Some(&job.queue), Some(&job.job_id), context).await?;
            }
            context.client.retry_tasks(id, &request).await
        };
        let answer = match send.await {
            Err(error) if !may_be_pipeline => return Err(error.into()),
            answer => answer,
        };
        let batch = match runs::resolve(id, answer, context).await? {
            Named::Job(batch) => batch,
            Named::Run(run) => {
                return Ok(
                    Changed::Pipeline(retry_pipeline(&run, &local_secrets, context).await?).with_summary()
                );
            }
        };

        pulls::note_resolved(id, None, context).await;
        if !batch.env_files.is_empty() && local_secrets.is_empty() {
            context.printer.talk(SECRETS_NOTE);
        }
        if let Some(text) = super::never_fits_text(&batch) {
            context.printer.talk(&format!("warning: {text}"));
        }
        Ok(Changed::Batch(Box::new(batch)).with_summary())
    };
    selection::for_each(&verb.jobs, &verb.jobs.ids(context).await?, Pace::OneByOne, context, retry).await
}

async fn retry_pipeline(
    pipeline: &Pipeline,
    new: &[LocalSecret],
    context: &Context,
) -> Result<Pipeline, Failure> {
    let mut retry = PipelineRetry::default();
    let mut unused: Vec<_> = new.iter().collect();

    // The servers expect each secret from the first stage that has it.
    for stage in &pipeline.stages {
        if unused.is_empty() {
            break;
        }
        let batch = context.client.batch(stage.job_id.as_str()).await?;
        let own: Vec<_> =
            unused.extract_if(.., |secret| batch.env_files.contains_key(&secret.name)).cloned().collect();
        if !own.is_empty() {
            let queue = context.client.job(stage.job_id.as_str()).await?.queue;
            retry.env_files.extend(secrets::upload(&own, Some(&queue), Some(&stage.job_id), context).await?);
        }
    }

    let failed = pipeline.stages.iter().find(|stage| stage.status.as_deref() == Some("failed"));
    if let Some(failed) = failed.filter(|_| new.is_empty())
        && context.client.batch(failed.job_id.as_str()).await.is_ok_and(|batch| !batch.env_files.is_empty())
    {
        context.printer.talk(SECRETS_NOTE);
    }

    if let Some(secret) = unused.first() {
        return Err(Failure::usage(format!(
            "no stage has the secret `{}`, and a retry adds none",
            secret.name
        )));
    }
    Ok(context.client.retry_pipeline_with(pipeline.pipeline_id.as_str(), &retry).await?)
}

impl RetryVerb {
    fn request(&self) -> Retry {
        let mut request = Retry::default();
        request.cpus = self.cpus;
        request.mem = self.mem;
        request.gpus = self.gpus;
        request.time = self.time;
        match &self.task {
            // The leader then asks only about this task's results.
            Some(list) if list.indexes.len() == 1 => request.task = list.indexes.first().copied(),
            list => request.tasks.clone_from(list),
        }
        request
    }
}

async fn upload(
    verb: &RetryVerb,
    table: Option<&LocalTable>,
    id: &str,
    request: &mut Retry,
    context: &Context,
) -> Result<(), Failure> {
    let job = context.client.job(id).await?;
    let batch = context.client.batch(id).await?;
    if let Some(table) = table {
        if let Some(launch) = &batch.launch {
            let scripts = input_dir::scripts(launch, &[], verb.dir.as_deref());
            request.confirmed = warnings::check_batch(launch, &scripts, Some(&table.outline), true, context)?;
        }
        // The scripts in the cluster cannot be searched.
        let dropped = batch.table_variables.iter().find(|name| !table.outline.variables.contains(name));
        if let (Some(name), None) = (dropped, &verb.dir) {
            context.confirm(&format!(
                "The new table no longer gives {name}, which the tasks may read. Retry them?"
            ))?;
            request.confirmed = true;
        }
    } else if let Some(option) = super::table_option(&batch) {
        context.printer.talk(&format!(
            "note: the tasks keep their submitted values; `{option} FILE` sends corrected ones"
        ));
    }

    if let Some((folder, launch)) = verb.dir.as_ref().zip(batch.launch.as_ref()) {
        if table.is_none() {
            warnings::check_folder(folder, launch, &batch.table_variables, context)?;
        }

        // The folder of one stage can have the secret of another.
        let mut secret_files = pipeline::secret_paths_of_stages(id, context).await?;
        secret_files.extend(secrets::recorded_paths(&batch.env_files));
        secret_files.extend(secrets::local_paths(secrets::by_name(&verb.env_files)?.values()));
        let sent = input_dir::send(
            folder,
            (&secret_files, None),
            (launch, &mut Vec::new()),
            (Some(&job.queue), Some(&job.job_id)),
            context,
        )
        .await?;
        let no_store = || Failure::new(Exit::Refused, "a retry with `--dir` needs a cluster with a store");
        request.dir_id = Some(sent.ok_or_else(no_store)?);
    }

    // The folder goes first, because it may still be refused for its size.
    if let Some(table) = table {
        request.table = Some(table.upload(Some(&job.queue), Some(&job.job_id), context).await?);
    }
    Ok(())
}
