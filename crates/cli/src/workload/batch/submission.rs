//! One batch as the flags and the file give it, and the upload of what it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use slotkeeper_api::Problem;
use slotkeeper_api::convert::batch::check_limits;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::workload::batches::{BatchRequest, InputFile};
use slotkeeper_api::workload::pipelines::PIPELINE_BYTES_MAX;
use slotkeeper_api::workload::submission;
use slotkeeper_client::ClientError;

use super::table::{LocalTable, TableOptions};
use super::timing::Timing;
use crate::context::Context;
use crate::failure::Failure;
use crate::values::source::Source;
use crate::workload::job_options::Command;
use crate::workload::new_job::NewJob;
use crate::workload::secrets::LocalSecret;
use crate::workload::{input_dir, input_files, secrets, warnings};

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
    /// Whether it replaces a schedule that has an owner.
    pub(super) keeps_owner: bool,
}

/// A batch that is read and checked, and of which nothing is uploaded yet.
pub(super) struct Checked {
    work: (BatchRequest, Vec<InputFile>),
    table: Option<LocalTable>,
    secrets: Vec<LocalSecret>,
}

impl Submission {
    /// Reads all but the folder. No input file may be one of `secret_files`.
    pub(super) fn check(&self, secret_files: &[PathBuf], context: &Context) -> Result<Checked, Failure> {
        let secrets = secrets::read_all(&self.env_files, context)?;
        secrets::check_not_among(secret_files, &self.files)?;
        let files = input_files::read(&self.files, context.client.credentials())?;
        let mut request = self.request.clone();
        request.launch = self.command.clone().launch()?;

        let table = self.table.read(context.printer)?;
        let start = self.dir.as_ref().map(|dir| dir.join(request.chdir.as_deref().unwrap_or_default()));
        let scripts = input_dir::scripts(&request.launch, &files, start.as_deref());
        warnings::warn_of_other_scripts(&files, &scripts, context);
        let outline = table.as_ref().map(|table| &table.outline);
        request.confirmed =
            warnings::check_batch(&request.launch, &scripts, outline, request.is_array(), context)?;
        Ok(Checked { work: (request, files), table, secrets })
    }

    fn has_upload(&self) -> bool {
        self.table.given().is_some() || self.dir.is_some() || !self.env_files.is_empty()
    }

    /// Refuses what the servers would refuse only after the uploads, in the same way.
    fn check_limits(&self, (request, files): &(BatchRequest, Vec<InputFile>)) -> Result<(), Failure> {
        check_limits(request, files).map_err(|error| {
            self.source.failure(ClientError::Refused(Problem::from(error).into()), Failure::from)
        })
    }

    /// Completes the request, and uploads its folder, its table and its secrets. `job_id` names a job that
    /// may exist. The folder is sent without `secret_files`.
    pub(super) async fn upload(
        &self,
        Checked { work, table, mut secrets }: Checked,
        job_id: Option<&JobId>,
        secret_files: &[PathBuf],
        context: &Context,
    ) -> Result<(BatchRequest, Vec<InputFile>), Failure> {
        let mut queue = None;
        if self.has_upload() {
            self.check_limits(&work)?;
            queue = self.job.queue_of(job_id, context).await;
        }

        // The folder goes first, because it may still be refused for its size.
        let (mut request, mut files) = work;
        if let Some(folder) = &self.dir {
            let work = (&request.launch, &mut files);
            // Otherwise another number of replicas in the file would be a new version of the folder.
            let spec = request.replicas.map(|_| self.source.file());
            request.dir_id =
                input_dir::send(folder, (secret_files, spec), work, (queue.as_ref(), job_id), context)
                    .await?;
        } else if request.chdir.is_none() {
            input_dir::hint_if_forgotten(&request.launch, &files, context.printer);
        }

        if let Some(table) = table {
            request.table = Some(table.upload(queue.as_ref(), job_id, context).await?);
        }
        secrets.iter_mut().for_each(|secret| secret.goes_to_owner = self.keeps_owner);
        request.env_files = secrets::upload(&secrets, queue.as_ref(), job_id, context).await?;
        Ok((request, files))
    }
}

/// Checks every stage, so that none is uploaded for a pipeline that is then refused.
fn check_all(
    all: &[Submission],
    secret_files: &[PathBuf],
    context: &Context,
) -> Result<Vec<Checked>, Failure> {
    let mut checked = Vec::new();
    let mut bytes = 0;
    for given in all {
        let stage = given.check(secret_files, context)?;
        if all.iter().any(Submission::has_upload) {
            given.check_limits(&stage.work)?;
        }

        bytes += serde_json::json!(stage.work).to_string().len();
        if bytes > PIPELINE_BYTES_MAX {
            let problem =
                "the stages of a pipeline have at most 2 MiB together, which is about 1.5 MiB of `files`";
            return Err(
                Failure::usage(problem).with_hint("`dir` takes a larger folder, and sends it only once")
            );
        }
        checked.push(stage);
    }

    // The first folder is listed just before the first upload.
    let later_folders: BTreeSet<_> = all.iter().skip(1).filter_map(|given| given.dir.as_ref()).collect();
    for folder in later_folders {
        input_dir::list(folder, context)?;
    }
    Ok(checked)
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
    for (given, checked) in all.iter().zip(check_all(all, &secret_files, context)?) {
        let work = given.upload(checked, None, &secret_files, context).await?;
        let stage = if all.len() > 1 { given.id.as_ref() } else { None };
        let mut request = given.job.submission(stage, Some(&work));
        request.choose_launcher = given.command.launcher.is_none();
        requests.push(request);
    }
    Ok(requests)
}
