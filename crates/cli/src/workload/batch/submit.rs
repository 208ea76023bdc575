//! `slotkeeper submit`: stores a batch in the cluster, and returns.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Instant;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::ids::JobId;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::batches::{Batch, BatchRequest, BatchStatus, InputFile};
use slotkeeper_api::workload::job_options::TaskIndexes;
use slotkeeper_api::workload::jobs::{Job, JobState};
use slotkeeper_api::workload::launch::{Launch, OnDisconnect};
use slotkeeper_api::workload::notifications::NotifyEvent;
use slotkeeper_api::workload::submission::Submitted;
use slotkeeper_client::ClientError;

use super::submission::Submission;
use super::summary;
use super::table::TableOptions;
use super::timing::Timing;
use super::wait::Subjects;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::framework::alloc::Rules;
use crate::values;
use crate::values::source::Source;
use crate::workload::job_options::{
    Command, JobOptions, LAUNCHER_HELP, command_launcher, placeholder_launcher,
};
use crate::workload::launch_options::{LaunchOptions, SetupOptions, StopOptions};
use crate::workload::new_job::{NewJob, keyed_client, submit_directly};
use crate::workload::secrets;
use crate::workload::services::ServiceOptions;

pub(crate) const NO_RECEIVER: &str =
    "no notification is sent until the cluster's operator has set up a receiver";
pub(crate) const KEEP_FOR: DurationText = DurationText { ms: 600_000 };

/// Submit a command, a batch of tasks, a gang for distributed training, or a service, and return at once
#[derive(Debug, clap::Args)]
#[command(mut_arg("keep_for", |keep_for| keep_for.help("Keep a task this long beyond the lease of an agent that cannot reach the servers [default: 10m, and 30 days for a service]")))]
#[command(mut_arg("launcher", |launcher| launcher.help(LAUNCHER_HELP)))]
pub(crate) struct Submit {
    /// Job id; the job is created unless it is running. For a pipeline, the start of its jobs' ids [default: `name`
    /// in the file, or else the cluster's next number, which is printed]
    #[arg(value_name = "JOB")]
    job: Option<JobId>,
    /// Read the batch from a YAML or JSON file, or a pipeline from several YAML documents; `-` is standard input
    #[arg(long, short = 'f', value_name = "FILE", conflicts_with_all = ["LaunchOptions", "Rules", "profile"])]
    spec: Option<PathBuf>,
    /// Number of tasks, up to 100,000 [default: 1]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true, conflicts_with_all = ["array", "TableOptions"])]
    tasks: Option<u32>,
    /// One task for each of these indexes, for example `0-99,200`; `0-99:5` steps, and `0-99%4` runs four at a time
    #[arg(long, value_name = "INDEXES", value_parser = TaskIndexes::parse)]
    array: Option<TaskIndexes>,
    #[command(flatten)]
    table: TableOptions,
    /// The most tasks that run at a time [default: as many as fit, up to 10,000]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    parallel: Option<u32>,
    /// Start all tasks together, each with a rank; when one fails, all stop
    #[arg(long)]
    gang: bool,
    /// How often a failed task, or a failed gang, runs again [default: 0]
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    retries: Option<u32>,
    /// Stop the batch when this many tasks have failed
    #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
    max_failures: Option<u32>,
    /// Start only after this job has succeeded; may be repeated
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    after: Vec<JobId>,
    /// Start only after this job has ended in any way; may be repeated
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    after_any: Vec<JobId>,
    /// Start only after this job has failed; may be repeated
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    after_failure: Vec<JobId>,
    /// Start only after this job has succeeded, with the stored results of its task N in `inputs/JOB/N/`. With
    /// `--after-any JOB`, also if some of its tasks have failed; may be repeated
    #[arg(long, value_name = "JOB", value_delimiter = ',')]
    input_from: Vec<JobId>,
    /// Then wait for the job, as `wait job` does
    #[arg(long)]
    wait: bool,
    /// Start only after `jobs resume`
    #[arg(long)]
    hold: bool,
    #[command(flatten)]
    timing: Timing,
    /// Send a notification at these events: `begin`, `end` or `fail`, as in `end,fail`
    #[arg(long, value_name = "EVENTS", value_delimiter = ',')]
    notify: Vec<NotifyEvent>,
    /// Resources of each task, for example `cpu=1,mem=1GiB` [default: the default slot]
    #[arg(long, value_name = "PROFILE", value_parser = values::profile)]
    profile: Option<Profile>,
    #[command(flatten)]
    new_job: NewJob,
    #[command(flatten)]
    options: JobOptions,
    /// A task succeeds only once the store has these files, for example `model.pt` or `'out/*.csv'`; may be
    /// repeated
    #[arg(long = "require-result", value_name = "GLOB")]
    required_results: Vec<String>,
    /// Keep these files of each task in the store, if it writes them; may be repeated
    #[arg(long = "result", value_name = "GLOB")]
    results: Vec<String>,
    /// Append standard output to this file of the machine; `%j` is the job, and `%a` the task
    #[arg(long, value_name = "PATTERN")]
    stdout: Option<String>,
    /// The same for standard error
    #[arg(long, value_name = "PATTERN")]
    stderr: Option<String>,
    #[command(flatten)]
    service: ServiceOptions,
    #[command(flatten)]
    process: LaunchOptions,
    #[command(flatten)]
    setup: SetupOptions,
    #[command(flatten)]
    stop: StopOptions,
    #[command(flatten)]
    rules: Rules,
}

/// A request whose `launch` is still to be set.
pub(super) fn empty_request() -> BatchRequest {
    BatchRequest::new(Launch { launcher: placeholder_launcher(), args: Vec::new(), env: Default::default() })
}

/// Replaces `value` if the flag was given.
fn replace<T: Clone>(value: &mut Option<T>, flag: &Option<T>) {
    *value = flag.clone().or(value.take());
}

impl Submit {
    /// One job, or the stages of a pipeline.
    fn submissions(&self) -> Result<Vec<Submission>, Failure> {
        let mut all = match &self.spec {
            Some(path) => super::file::read(path)?,
            None => vec![self.without_file()?],
        };

        if let [only] = &mut all[..] {
            replace(&mut only.id, &self.job);
        } else if self.table.given().is_some() || self.tasks.is_some() || self.array.is_some() {
            return Err(Failure::usage(
                "an option applies to all stages, so name the tasks of each stage in the file",
            ));
        } else {
            super::pipeline::check_documents(&all)?;
        }

        secrets::check_count(self.options.env_files.len())?;
        for (variable, _) in &self.options.env_files {
            super::pipeline::check_secret_option(variable, &all)?;
        }
        for given in &mut all {
            self.add_job_flags(given)?;
            self.add_batch_flags(&mut given.request);
            self.setup.add_to(&mut given.request.setup)?;
        }

        // The first stage has the schedule and the zone of the whole pipeline.
        let Timing { every, zone, .. } = all[0].timing.clone();
        for (position, given) in all.iter_mut().enumerate() {
            let is_later_scheduled_stage = position > 0 && every.is_some();
            let has_no_date = position > 0 && given.timing.begin.is_none();
            if !is_later_scheduled_stage && !has_no_date {
                given.timing.zone.clone_from(&zone);
                given.request.begin = given.timing.begin_date()?;
            }
        }
        Ok(all)
    }

    /// Flags take precedence over the file, and add to its lists.
    fn add_job_flags(&self, given: &mut Submission) -> Result<(), Failure> {
        let Submission { job, dir, files, env_files, table, timing, .. } = given;
        replace(&mut job.queue, &self.new_job.queue);
        replace(&mut job.priority, &self.new_job.priority);
        job.name.clone_from(&self.new_job.name);
        job.private_env |= self.new_job.private_env;
        replace(dir, &self.options.dir);
        files.extend_from_slice(&self.options.files);
        if self.table.given().is_some() {
            table.clone_from(&self.table);
        }
        env_files.extend(secrets::by_name(&self.options.env_files)?);
        replace(&mut timing.every, &self.timing.every);
        replace(&mut timing.zone, &self.timing.zone);
        replace(&mut timing.begin, &self.timing.begin);
        Ok(())
    }

    fn add_batch_flags(&self, request: &mut BatchRequest) {
        if self.tasks.is_some() || self.array.is_some() {
            request.tasks = self.tasks.unwrap_or(1);
            request.array.clone_from(&self.array);
        }
        request.retries = self.retries.unwrap_or(request.retries);
        request.gang |= self.gang;
        request.hold |= self.hold;
        replace(&mut request.parallel, &self.parallel);
        replace(&mut request.max_failures, &self.max_failures);
        replace(&mut request.stop_grace, &self.stop.stop_grace);
        replace(&mut request.signal, &self.stop.signal);
        replace(&mut request.cpus, &self.options.cpus);
        replace(&mut request.mem, &self.options.mem);
        replace(&mut request.gpus, &self.options.gpus);
        replace(&mut request.time, &self.options.time);
        replace(&mut request.chdir, &self.options.chdir);
        replace(&mut request.stdout, &self.stdout);
        replace(&mut request.stderr, &self.stderr);
        request.results.extend_from_slice(&self.results);
        request.required_results.extend_from_slice(&self.required_results);
        request.after.extend_from_slice(&self.after);
        request.after_any.extend_from_slice(&self.after_any);
        request.after_failure.extend_from_slice(&self.after_failure);
        request.input_from.extend_from_slice(&self.input_from);

        self.service.add_to(request);
        if request.replicas.is_none() {
            request.on_disconnect.get_or_insert(OnDisconnect::new(KEEP_FOR, false));
        }
    }

    fn without_file(&self) -> Result<Submission, Failure> {
        let process = &self.process;

        let mut request = empty_request();
        request.profile = self.profile.clone();
        request.constraints = self.rules.constraints();
        request.prefer = self.rules.preference()?;
        request.strategy = self.rules.strategy();
        request.exclusive = process.exclusive;
        request.max_duration = process.max_duration;
        request.devices = process.devices()?;
        request.on_disconnect = process.on_disconnect();
        Ok(Submission {
            id: None,
            job: NewJob::default(),
            dir: None,
            files: Vec::new(),
            env_files: BTreeMap::new(),
            table: TableOptions::default(),
            command: Command {
                launcher: process.launcher.clone(),
                words: process.args.clone(),
                env: process.env()?,
            },
            timing: Timing::default(),
            request,
            source: Source::default(),
            keeps_owner: false,
        })
    }
}

pub(crate) async fn run(submit: &Submit, context: &Context) -> Result<(), Failure> {
    let mut all = submit.submissions()?;

    // One stage is enough to report the start of a pipeline, and the last one reports its end.
    let last = all.len() - 1;
    for (position, given) in all.iter_mut().enumerate() {
        given.request.notify.extend(submit.notify.iter().filter(|event| match event {
            NotifyEvent::Begin => position == 0,
            NotifyEvent::End => position == last,
            _ => true,
        }));
    }

    let name = if all.len() == 1 { all[0].id.clone() } else { submit.job.clone() };
    match all[0].timing.every.clone() {
        Some(_) if submit.wait => Err(Failure::usage("`--wait` cannot wait for a schedule")),
        Some(every) => super::scheduling::put_schedule(name.as_ref(), &mut all, every, context).await,
        None if all.len() > 1 => super::pipeline::submit(name, &all, submit.wait, context).await,
        None if all[0].request.replicas.is_some() => {
            super::service::submit(all.remove(0), submit.wait, context).await
        }
        None => submit_once(submit, all.remove(0), context).await,
    }
}

pub(crate) async fn lacks_receiver(context: &Context) -> bool {
    context.client.notification_status().await.is_ok_and(|status| !status.has_receiver)
}

pub(super) async fn warn_if_not_notified(
    mut requests: impl Iterator<Item = &BatchRequest>,
    context: &Context,
) {
    if requests.any(|request| !request.notify.is_empty()) && lacks_receiver(context).await {
        context.printer.talk(&format!("warning: {NO_RECEIVER}"));
    }
}

async fn submit_once(submit: &Submit, given: Submission, context: &Context) -> Result<(), Failure> {
    let secret_files = secrets::local_paths(given.env_files.values());
    let checked = given.check(&secret_files, context)?;
    let mut work = given.upload(checked, given.id.as_ref(), &secret_files, context).await?;
    let Submission { id: named, job, command, request, source, .. } = given;
    let chooses_launcher = command.launcher.is_none();

    let mut submission = job.submission(named.as_ref(), Some(&work));
    submission.choose_launcher = chooses_launcher;
    let direct = submit_directly(&submission, context).await;
    let submitted = match direct.map_err(|error| source.failure(error, Failure::from))? {
        Some(submitted) => submitted,
        None => {
            if chooses_launcher {
                let queue = job.queue_of(named.as_ref(), context).await;
                work.0.launch.launcher = command_launcher(queue.as_ref(), context).await?;
            }
            submit_to_new_or_existing(named.as_ref(), &job, work, &source, context).await?
        }
    };

    let Submitted { job_id, batch, has_store, is_named_as_schedule, .. } = submitted;
    if is_named_as_schedule {
        context.printer.talk(&format!(
            "warning: this job runs once, and schedule {job_id} is unchanged; `slotkeeper schedules set {job_id}` changes it"
        ));
    }
    let batch = match batch {
        Some(batch) => batch,
        None => context.client.batch(job_id.as_str()).await?,
    };

    // Scripts read the number that the cluster has chosen from standard output.
    let id = batch.job_id.as_str();
    if named.is_none() && context.printer.is_for_people() {
        context.printer.line(&id, |id| (*id).to_owned());
    }
    if !submit.wait {
        context
            .printer
            .done(&batch, &format!("job {id} is submitted; `slotkeeper wait job {id}` waits for it"));
        super::warn_if_never_fits(&batch, context);
        if let Some(text) = super::blocked_text(&batch) {
            context.printer.talk(&format!("warning: {text}"));
        }
    }

    warn_if_not_notified([&request].into_iter(), context).await;
    note_begin(&request, &batch, context);
    let may_lack_launcher = !chooses_launcher && batch.progress.waits_for.is_some();
    if may_lack_launcher || has_store != Some(true) {
        warn_of_cluster(&batch, &job, context).await;
    }

    if submit.wait {
        let (ended, sentence) = super::wait::run(id, (Instant::now(), Subjects::One), context).await?;
        context.printer.done(&ended, &sentence);
    }
    Ok(())
}

/// Tells the user whether `--begin` delays the batch.
fn note_begin(request: &BatchRequest, batch: &Batch, context: &Context) {
    if batch.progress.waits_for.as_deref() == Some("begin") {
        context.printer.talk(&format!("note: {}", summary(batch)));
    } else if let Some(date) = request.begin
        && date.unix_ms <= batch.submitted_at.unix_ms
    {
        context
            .printer
            .talk(&format!("note: the time of `--begin`, {date}, has passed, and does not delay the job"));
    }
}

async fn submit_to_new_or_existing(
    named: Option<&JobId>,
    job: &NewJob,
    work: (BatchRequest, Vec<InputFile>),
    source: &Source,
    context: &Context,
) -> Result<Submitted, Failure> {
    let submission = job.submission(named, Some(&work));
    let failure = |error| source.failure(error, Failure::from);
    let Some(id) = named else { return context.client.submit_job(&submission).await.map_err(failure) };

    // A job that exists has its own queue, and takes only the batch.
    if !exists(id, context).await {
        match context.client.submit_job(&submission).await {
            Err(error) if error.code() == Some(ProblemCode::BatchConflict) => {}
            answer => return answer.map_err(failure),
        }
    }
    let batch = submit_in_steps(id, job, work, source, context).await?;
    Ok(Submitted::new(id.clone(), Some(batch), None))
}

async fn exists(id: &JobId, context: &Context) -> bool {
    // With a key, the job may be that of the first try, whose answer the cluster repeats.
    let may_be_own = |job: &Job| context.idempotency_key.is_some() && job.batch.is_some();
    context.client.job(id.as_str()).await.is_ok_and(|job| job.state == JobState::Running && !may_be_own(&job))
}

/// For an id that is in use.
async fn submit_in_steps(
    id: &JobId,
    job: &NewJob,
    work: (BatchRequest, Vec<InputFile>),
    source: &Source,
    context: &Context,
) -> Result<Batch, Failure> {
    let is_new = job.create(id, None, context).await?;
    let id = id.as_str();

    // With a key, this repeats a submission whose outcome was not known.
    let may_have_batch = !is_new && context.idempotency_key.is_none();
    let earlier = if may_have_batch { context.client.batch(id).await.ok() } else { None };
    if let Some(earlier) = earlier.as_ref().filter(|earlier| earlier.progress.status.is_final()) {
        let retry = match earlier.progress.status {
            BatchStatus::Succeeded => String::new(),
            _ => format!("run its failed tasks again with `slotkeeper jobs retry {id}`, "),
        };
        let hint = format!(
            "choose another id or none, {retry}or delete the job and its results: `slotkeeper jobs delete {id}`"
        );
        return Err(
            Failure::new(Exit::Refused, format!("the id is in use; {}", summary(earlier))).with_hint(hint)
        );
    }

    let sent = send(id, is_new, work, context).await;
    if sent.is_ok() && earlier.is_some() {
        context.printer.talk(&format!("note: job {id} has this very batch already, so nothing new starts"));
    }
    sent.map_err(|error| source.failure(error, Failure::from))
}

async fn send(
    id: &str,
    is_new: bool,
    (mut request, files): (BatchRequest, Vec<InputFile>),
    context: &Context,
) -> Result<Batch, ClientError> {
    let client = &context.client;
    let submitted = async {
        if !files.is_empty() {
            request.files_id = Some(client.upload_inputs(id, files).await?);
        }
        keyed_client("batch", context).submit_batch(id, &request).await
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
    submitted
}

async fn warn_of_cluster(batch: &Batch, job: &NewJob, context: &Context) {
    let (store, offers) = tokio::join!(context.client.store(), context.client.launchers(job.queue.as_ref()));

    // The scheduler has no opinion on a batch that does not ask for slots yet.
    if batch.progress.waits_for.is_some()
        && let Ok(offers) = &offers
        && let Some(launch) = &batch.launch
        && offers.pools == 0
        && offers.items.iter().all(|offer| offer.name != launch.launcher)
    {
        context
            .printer
            .talk(&format!("warning: no agent has the launcher `{}` for this queue", launch.launcher));
    }

    if store.is_ok_and(|store| !store.configured) {
        if offers.is_ok_and(|offers| offers.pools > 0) {
            context.printer.talk("note: a worker of a pool loses its logs and files when it stops; write results to shared storage, or give the servers the option `store`");
        } else if !batch.results.is_empty() {
            context
                .printer
                .talk("warning: the servers have no option `store`, so the results stay on the machines");
        }
    }
}
