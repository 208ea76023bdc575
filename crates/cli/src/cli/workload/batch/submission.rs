//! One batch as the flags and the file give it, and the upload of what it needs.

use std::collections::BTreeMap;
use std::path::PathBuf;

use slotkeeper_api::batches::{BatchRequest, InputFile};
use slotkeeper_api::ids::JobId;
use slotkeeper_api::submission;

use super::row_variables;
use super::table::TableOptions;
use super::timing::Timing;
use crate::cli::context::Context;
use crate::cli::failure::Failure;
use crate::cli::values::source::Source;
use crate::cli::workload::job_options::Command;
use crate::cli::workload::new_job::NewJob;
use crate::cli::workload::{input_dir, input_files, secrets, warnings};

pub(super) struct Submission {
    pub(super) id: Option<JobId>,
    pub(super) job: NewJob,
    pub(super) dir: Option<PathBuf>,
    pub(super) files: Vec<PathBuf>,
    pub(super) env_files: BTreeMap<String, PathBuf>,
    pub(super) table: TableOptions,
    /// It becomes the `launch` of the request.
    pub(super) command: Command,
    pub(super) timing: Timing,
    pub(super) request: BatchRequest,
    pub(super) source: Source,
}

impl Submission {
    /// Completes the request, and uploads its table, its secrets and its folder. `job_id` names a job that
    /// may exist. No upload may have one of `secret_files`.
    pub(super) async fn prepare(
        &self,
        job_id: Option<&JobId>,
        secret_files: &[PathBuf],
        context: &Context,
    ) -> Result<(BatchRequest, Vec<InputFile>), Failure> {
        let mut request = self.request.clone();
        secrets::check_not_among(secret_files, &self.files)?;
        let mut files = input_files::read(&self.files, context.client.credentials())?;
        request.launch = self.command.clone().launch()?;
        warnings::warn(&request.launch, &files, context.printer);

        let table = self.table.read(context.printer)?;
        let start = self.dir.as_ref().map(|dir| dir.join(request.chdir.as_deref().unwrap_or_default()));
        let scripts = input_dir::scripts(&request.launch, &files, start.as_deref());
        let variables = table.as_ref().map(|table| &table.variables[..]);
        row_variables::check(&request.launch, &scripts, variables, context.printer)?;

        let has_upload = table.is_some() || self.dir.is_some() || !self.env_files.is_empty();
        let queue = if has_upload { self.job.queue_of(job_id, context).await } else { None };
        request.env_files = secrets::upload(&self.env_files, queue.as_ref(), job_id, context).await?;
        if let Some(table) = table {
            warnings::warn_of_unexpanded_values(&request.launch, context.printer);
            request.table = Some(table.upload(queue.as_ref(), job_id, context).await?);
        }

        if let Some(folder) = &self.dir {
            let work = (&request.launch, &mut files);
            request.dir_id =
                input_dir::send(folder, secret_files, work, (queue.as_ref(), job_id), context).await?;
        } else if request.chdir.is_none() {
            input_dir::hint_if_forgotten(&request.launch, &files, context.printer);
        }
        Ok((request, files))
    }
}

/// The requests for new jobs. Those of a pipeline have the names of their stages. No upload gets one of
/// `secret_files`, or the file of a secret of these jobs.
pub(super) async fn prepare_all(
    all: &[Submission],
    mut secret_files: Vec<PathBuf>,
    context: &Context,
) -> Result<Vec<submission::Submission>, Failure> {
    // The folder of one stage can have the secret of another.
    secret_files.extend(secrets::local_paths(all.iter().flat_map(|given| given.env_files.values())));

    let mut requests = Vec::new();
    for given in all {
        let work = given.prepare(None, &secret_files, context).await?;
        let stage = if all.len() > 1 { given.id.as_ref() } else { None };
        let mut request = given.job.submission(stage, Some(&work));
        request.choose_launcher = given.command.launcher.is_none();
        requests.push(request);
    }
    Ok(requests)
}
