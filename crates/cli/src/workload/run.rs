//! `slotkeeper run`: starts a process in each of some slots, waits, and exits with their status.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_api::framework::allocations::{
    Allocation, AllocationDetails, EndedAllocation, Release, SlotRequest,
};
use slotkeeper_api::framework::reasons::RefusalReasonCount;
use slotkeeper_api::ids::{AllocationId, JobId, JobMasterId};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::attempts::LEFT_PROCESSES;
use slotkeeper_api::workload::batches::InputFile;
use slotkeeper_api::workload::jobs::JobEndReason;
use slotkeeper_api::workload::submission::Submission;
use slotkeeper_base::terminal::status_of_process;
use slotkeeper_client::workload::watch::Watch;
use slotkeeper_client::{Client, ClientError};
use slotkeeper_server::signals::StopSignals;

use super::job_options::{Command, JobOptions, LAUNCHER_HELP, command_launcher};
use super::launch_options::{LaunchOptions, SetupOptions, StopOptions};
use super::logs::Followed;
use super::new_job::{NewJob, submit_directly};
use super::{job_lease, stdin};
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::framework::alloc::Rules;
use crate::monitoring::status::client_for_a_look;
use crate::output::allocations::{end_reason, exit_text, reasons_text, stderr_text};
use crate::values;

/// The longest wait of one request. Ctrl-C lets the request finish, because an abandoned one might still be
/// granted.
const WAIT_STEP: Duration = Duration::from_secs(2);
const UPLOAD_INTERVAL: Duration = Duration::from_secs(120);
const OUTAGE_PAUSE: Duration = Duration::from_millis(500);

/// Run a process on the cluster, wait for it, and exit with its status
#[derive(Debug, clap::Args)]
#[command(mut_arg("launcher", |launcher| launcher.help(LAUNCHER_HELP)))]
pub(crate) struct Run {
    /// Job id; the job is created unless it is running [default: a job that ends with this command, and
    /// `--follow`]
    #[arg(value_name = "JOB")]
    job: Option<JobId>,
    /// Number of slots, each with one process
    #[arg(long, default_value_t = 1, value_name = "COUNT", allow_negative_numbers = true, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    slots: u32,
    /// Resources of each slot, for example `cpu=1,mem=1GiB` [default: the default slot]
    #[arg(long, value_name = "PROFILE", value_parser = values::profile)]
    profile: Option<Profile>,
    /// How long to wait for slots
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "60s")]
    wait: DurationText,
    /// Stop the other processes when one fails
    #[arg(long)]
    fail_fast: bool,
    #[command(flatten)]
    new_job: NewJob,
    /// Print the output of the processes while they run
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    options: JobOptions,
    #[command(flatten)]
    process: LaunchOptions,
    #[command(flatten)]
    setup: SetupOptions,
    #[command(flatten)]
    stop: StopOptions,
    #[command(flatten)]
    rules: Rules,
}

/// The request for slots, and the input files that it still lacks.
async fn request(run: &Run, context: &Context) -> Result<(SlotRequest, Vec<InputFile>), Failure> {
    let command = Command {
        launcher: run.process.launcher.clone(),
        words: run.process.args.clone(),
        env: run.process.env()?,
    };

    let mut request = SlotRequest::default();
    request.ranks = true;
    request.slots = run.slots;
    request.stdin = stdin::is_open(run.slots)?;
    request.profile = run.profile.clone();
    request.constraints = run.rules.constraints();
    request.prefer = run.rules.preference()?;
    request.strategy = run.rules.strategy();
    request.exclusive = run.process.exclusive;
    request.max_duration = run.process.max_duration;
    request.on_disconnect = run.process.on_disconnect();
    request.devices = run.process.devices()?;
    request.stop_grace = run.stop.stop_grace;
    request.signal = run.stop.signal.clone();
    run.setup.add_to(&mut request.setup)?;

    let has_upload = run.options.dir.is_some() || !run.options.env_files.is_empty();
    let uploads_for = if has_upload { run.job.as_ref() } else { None };
    let queue = run.new_job.queue_of(uploads_for, context).await;
    run.options.complete(request, command.launch()?, (queue.as_ref(), uploads_for), context).await
}

pub(crate) async fn run(run: &Run, context: &Context) -> Result<ExitCode, Failure> {
    if context.idempotency_key.is_some() {
        return Err(Failure::usage("`run` sends several requests, so it takes no `--idempotency-key`"));
    }
    let mut work = request(run, context).await?;

    // From here on, Ctrl-C leaves no job behind.
    let signals = StopSignals::listen()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("signals cannot be received: {error}")))?;
    let master = job_lease::new_master("run");
    let mut submission = empty_job(run, &master);
    submission.allocation = Some(work.0.clone());
    submission.files.clone_from(&work.1);
    submission.choose_launcher = run.process.launcher.is_none();

    let (job, granted) = match submit_directly(&submission, context).await? {
        Some(submitted) => {
            if let (Some(launch), Some(chosen)) = (&mut work.0.launch, submitted.launcher) {
                launch.launcher = chosen;
            }
            (submitted.job_id, submitted.allocations)
        }
        None => (create_job(run, &mut work.0, &master, context).await?, Vec::new()),
    };

    let has_unread_output = Cell::new(false);
    let running = run_in(&job, run, work, granted, signals, &has_unread_output, context);
    if run.job.is_some() {
        return running.await;
    }

    let status = tokio::select! {
        status = running => status,
        never = job_lease::keep(&job, master, &context.client) => match never {},
    };
    if !matches!(status, Ok(ExitCode::SUCCESS)) {
        tell_expired_lease(&job, context).await;
    }
    job_lease::end(&job, has_unread_output.get(), context).await;
    status
}

/// A job without a given id has a lease, so that it ends with this command.
fn empty_job(run: &Run, master: &JobMasterId) -> Submission {
    let mut submission = run.new_job.submission(run.job.as_ref(), None);
    if run.job.is_none() {
        submission.job_master_id = Some(master.clone());
        submission.lease = Some(job_lease::LEASE);
    }
    submission
}

async fn tell_expired_lease(job: &JobId, context: &Context) {
    let found = client_for_a_look(context).job(job.as_str()).await;
    if found.is_ok_and(|job| job.end_reason == Some(JobEndReason::LeaseExpired)) {
        context.printer.talk(&format!(
            "the job ended because this command was suspended or cut off for {}; `slotkeeper submit` starts \
             work that does not depend on it",
            job_lease::LEASE
        ));
    }
}

/// For a job that exists, or after the cluster has refused the whole submission.
async fn create_job(
    run: &Run,
    request: &mut SlotRequest,
    master: &JobMasterId,
    context: &Context,
) -> Result<JobId, Failure> {
    // First, so that a missing launcher leaves no job.
    if let (None, Some(launch)) = (&run.process.launcher, &mut request.launch) {
        let queue = run.new_job.queue_of(run.job.as_ref(), context).await;
        launch.launcher = command_launcher(queue.as_ref(), context).await?;
    }

    let Some(job) = &run.job else {
        return Ok(context.client.submit_job(&empty_job(run, master)).await?.job_id);
    };

    run.new_job.create(job, None, context).await?;
    if let Some(image) = request.launch.as_ref().and_then(|launch| launch.terms().image()) {
        super::pulls::note_resolved(job.as_str(), Some(image), context).await;
    }
    Ok(job.clone())
}

fn announce(granted: &[Allocation], context: &Context) {
    for slot in granted {
        context.printer.talk(&format!("{} runs on `{}`", slot.allocation_id, slot.task_manager_id));
    }
}

/// Requests the slots, unless they were `granted` with the job.
async fn run_in(
    job: &JobId,
    run: &Run,
    (mut request, files): (SlotRequest, Vec<InputFile>),
    mut granted: Vec<Allocation>,
    mut signals: StopSignals,
    has_unread_output: &Cell<bool>,
    context: &Context,
) -> Result<ExitCode, Failure> {
    announce(&granted, context);
    if granted.is_empty() && !files.is_empty() {
        request.files_id = Some(context.client.upload_inputs(job.as_str(), files.clone()).await?);
    }
    let mut signal = std::pin::pin!(futures::future::maybe_done(signals.next()));
    let is_stopped = || futures::FutureExt::now_or_never(signal.as_mut()).is_some();
    let with_image = request.launch.as_ref().and_then(|launch| launch.terms().image()).map(|_| job.as_str());
    let forwards_stdin = request.stdin;
    if granted.is_empty() {
        granted = tokio::select! {
            granted = allocate(job, run.wait, request, context, is_stopped) => granted?,
            never = keep_uploaded(job, &files, &context.client), if !files.is_empty() => match never {},
        };
    }

    let ids: Vec<AllocationId> = granted.iter().map(|allocation| allocation.allocation_id).collect();
    if !ids.is_empty() {
        let ends = super::logs::beside(
            run.follow || run.job.is_none(),
            &granted,
            context,
            super::pulls::beside(
                with_image,
                context,
                |line| context.printer.talk(line),
                wait_for_ends(job, run, &ids, context),
            ),
        );
        let early_end = tokio::select! {
            followed = ends => match followed? {
                Followed::Ended(ended, printed) => {
                    has_unread_output.set(printed.is_err());
                    return finish(&ended, printed, context);
                }
                // As a local program would end.
                Followed::ReaderGone => Some(Ok(status_of_process(None, Some(Signal::PIPE.as_raw())).into())),
            },
            Err(failure) = stdin::forward(&granted, &context.client), if forwards_stdin => Some(Err(failure)),
            () = signal.as_mut() => None,
        };
        context.client.release(job.as_str(), &Release { allocation_ids: ids }).await?;
        if let Some(status) = early_end {
            return status;
        }
        context.printer.talk("interrupted: the slots are released, and the agents stop the processes");
    }
    let number = match signal.take_output() {
        Some("SIGHUP") => 1,
        Some("SIGTERM") => 15,
        _ => 2,
    };
    Ok(ExitCode::from(status_of_process(None, Some(number))))
}

/// The servers drop an upload that no work has named for 10 minutes.
pub(crate) async fn keep_uploaded(
    job: &JobId,
    files: &[InputFile],
    client: &Client,
) -> std::convert::Infallible {
    loop {
        tokio::time::sleep(UPLOAD_INTERVAL).await;
        // The request for slots reports an outage, or files that are gone.
        let _ = client.upload_inputs(job.as_str(), files.to_vec()).await;
    }
}

/// Gets all slots, or none if `is_stopped` says so first.
pub(crate) async fn allocate(
    job: &JobId,
    wait: DurationText,
    mut request: SlotRequest,
    context: &Context,
    mut is_stopped: impl FnMut() -> bool,
) -> Result<Vec<Allocation>, Failure> {
    let (began, patience) = (Instant::now(), Duration::from_millis(wait.ms));
    let mut client = context.client.clone();
    while !is_stopped() {
        let asked = Instant::now();
        let problem = match client.request_slots(job.as_str(), &request).await {
            Ok(granted) => {
                announce(&granted.allocations, context);
                return Ok(granted.allocations);
            }
            Err(ClientError::Refused(problem)) if problem.reasons.is_some() => problem,
            // The wait outlasts an outage. The key keeps a repeated request from being granted twice.
            Err(error @ (ClientError::OutcomeUnknown { .. } | ClientError::Unavailable { .. })) => {
                if began.elapsed() >= patience || is_stopped() {
                    return Err(Failure::from(error)
                        .with_hint("`slotkeeper allocations list` shows whether the job has got slots"));
                }
                if let ClientError::OutcomeUnknown { key, .. } = &error {
                    client = client.with_idempotency_key(key);
                }
                context.printer.talk(&format!("still waiting: {error}"));
                tokio::time::sleep(OUTAGE_PAUSE).await;
                continue;
            }
            Err(error) => return Err(error.into()),
        };
        client = context.client.clone();
        let reasons = problem.reasons.as_deref().unwrap_or_default();
        let left = patience.saturating_sub(began.elapsed());
        if let Some(hint) = never_fits(reasons, context).await {
            return Err(Failure::from(ClientError::Refused(problem)).with_hint(hint));
        }
        if left.is_zero() {
            return Err(Failure::from(ClientError::Refused(problem)).with_hint("`--wait 10min` waits longer"));
        }
        if request.wait.ms == 0 {
            request.waiting_since_revision = Some(context.client.observed_revision());
            context.printer.talk(&format!("waiting for slots: {problem} {}", reasons_text(reasons)));
        }
        // A refusal that comes early must not make this a busy loop.
        tokio::time::sleep(Duration::from_millis(request.wait.ms).saturating_sub(asked.elapsed())).await;
        request.wait = left.clamp(Duration::from_millis(1), WAIT_STEP).into();
    }
    Ok(Vec::new())
}

/// The hint for a request that no wait can help: no TaskManager could take a slot, and no pool could add one.
async fn never_fits(reasons: &[RefusalReasonCount], context: &Context) -> Option<&'static str> {
    let is_final = |counted: &RefusalReasonCount| {
        matches!(counted.reason.as_str(), "no_launcher" | "too_small" | "kept_for_queues")
    };
    if reasons.is_empty() || !reasons.iter().all(is_final) || may_have_pools(context).await {
        return None;
    }
    Some(if reasons.iter().any(|counted| counted.reason == "too_small") {
        "no TaskManager with this launcher is large enough, even when it is empty"
    } else {
        "no TaskManager has this launcher for the job's queue; see `slotkeeper launchers`"
    })
}

async fn may_have_pools(context: &Context) -> bool {
    match context.client.all_pools().await {
        Err(error) if error.code() == Some(ProblemCode::Forbidden) => {
            !context.client.launchers(None).await.is_ok_and(|offers| offers.pools == 0)
        }
        pools => pools.is_ok_and(|pools| !pools.is_empty()),
    }
}

/// Waits until all of `ids` have ended, also across an outage of the cluster.
async fn wait_for_ends(
    job: &JobId,
    run: &Run,
    ids: &[AllocationId],
    context: &Context,
) -> Result<Vec<EndedAllocation>, Failure> {
    let (mut open, mut ended) = (ids.to_vec(), Vec::new());
    let mut watch = Watch::new(&context.client);
    let mut is_outage = false;
    let mut has_released = false;
    while !open.is_empty() {
        if run.fail_fast && !has_released && ended.iter().any(|end| status(end) != 0) {
            // After an error the next turn tries again.
            has_released =
                context.client.release(job.as_str(), &Release { allocation_ids: open.clone() }).await.is_ok();
        }
        match newly_ended(job, &open, &mut watch, &context.client).await.map_err(Failure::from) {
            Ok(found) => {
                is_outage = false;
                open.retain(|id| found.iter().all(|end| end.allocation_id != *id));
                found.iter().for_each(|end| tell_failure(end, context));
                ended.extend(found);
            }
            Err(failure) if failure.exit != Exit::Unavailable => return Err(failure),
            Err(failure) if !is_outage => {
                is_outage = true;
                context.printer.talk(&format!("{}; still waiting", failure.message));
            }
            Err(_) => {}
        }
    }
    Ok(ended)
}

/// Waits for the first of `open`. The end of another allocation of the job ends that wait too.
async fn newly_ended(
    job: &JobId,
    open: &[AllocationId],
    watch: &mut Watch<'_>,
    client: &Client,
) -> Result<Vec<EndedAllocation>, ClientError> {
    let mut ended = Vec::new();
    let Some((first, others)) = open.split_first() else { return Ok(ended) };
    if let AllocationDetails::Ended(end) = watch.allocation(*first).await? {
        ended.push(end);
    }

    let mut living = BTreeSet::new();
    if others.len() > 1 {
        // One list saves a request for each living allocation. If the job has ended, all are asked for.
        let listed = client.all_allocations_of_job(job.as_str()).await.unwrap_or_default();
        living.extend(listed.iter().map(|allocation| allocation.allocation_id));
    }
    for id in others.iter().filter(|id| !living.contains(*id)) {
        if let AllocationDetails::Ended(end) = client.allocation(&id.to_string()).await? {
            ended.push(end);
        }
    }

    // The first failure gives the exit status.
    ended.sort_by_key(|end| end.ended_at.unix_ms);
    Ok(ended)
}

fn status(end: &EndedAllocation) -> u8 {
    end.exit.as_ref().map_or(Exit::Refused.status(), |exit| status_of_process(exit.code, exit.signal))
}

fn tell_failure(end: &EndedAllocation, context: &Context) {
    let place = format!("{} on `{}`", end.allocation_id, end.task_manager_id);
    if status(end) == 0 {
        if end.exit.as_ref().is_some_and(|exit| exit.stderr_tail.ends_with(LEFT_PROCESSES)) {
            context.printer.talk(&format!("warning: {place} {}", super::batch::LEFT_BEHIND));
        }
        return;
    }
    let text = match (&end.exit, &end.reason_detail) {
        (Some(exit), _) => format!("{place} ended with {}\n{}", exit_text(exit), exit.stderr_tail),
        (None, Some(detail)) if detail.starts_with(&end.reason) => format!("{place} ended: {detail}"),
        (None, Some(detail)) => format!("{place} ended: {}: {detail}", end_reason(end)),
        (None, None) => format!("{place} ended: {}", end_reason(end)),
    };
    context.printer.talk(stderr_text(&text).trim_end());
}

/// The status of the first process that failed. Without one, it is 0 only if all output was `printed`.
fn finish(
    ended: &[EndedAllocation],
    printed: Result<(), Failure>,
    context: &Context,
) -> Result<ExitCode, Failure> {
    let failures: Vec<u8> = ended.iter().map(status).filter(|status| *status != 0).collect();
    match printed {
        Err(failure) if failures.is_empty() => return Err(failure),
        Err(failure) => context.printer.talk(&format!("warning: {}", failure.message)),
        Ok(()) => {}
    }

    context
        .printer
        .done(&ended, &format!("{} of {} processes succeeded", ended.len() - failures.len(), ended.len()));
    Ok(ExitCode::from(failures.first().copied().unwrap_or(0)))
}
