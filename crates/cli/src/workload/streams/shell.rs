//! `slotkeeper shell`: a new job with one slot, and a terminal in it.
//!
//! The slot's first process only waits. The job has a lease, so it also ends if this program is killed.

use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use slotkeeper_api::framework::allocations::{AllocationDetails, AllocationState, SlotRequest};
use slotkeeper_api::ids::{AllocationId, JobId, Name};
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::batches::InputFile;
use slotkeeper_api::workload::images::ImageName;
use slotkeeper_api::workload::jobs::PutJob;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::streams::ExecRequest;
use slotkeeper_base::backoff::Backoff;
use slotkeeper_client::workload::stream::Stream;
use slotkeeper_server::signals::StopSignals;

use super::exec::{Attachment, attach};
use super::terminal;
use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::framework::alloc::Rules;
use crate::output::allocations::{end_reason, stderr_text};
use crate::workload::job_options::{Command, JobOptions, LAUNCHER_HELP, command_launcher};
use crate::workload::new_job::NewJob;
use crate::workload::run::{allocate, keep_uploaded};
use crate::workload::{job_lease, pulls};

const POLL_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The time limit begins with the slot, at most this long before the shell opens.
const OPENING_MAX: Duration = Duration::from_secs(5);
const FIRST_PROCESS: [&str; 2] = ["sleep", "2147483647"];
const SHELL: [&str; 3] = ["sh", "-c", "if command -v bash >/dev/null; then exec bash; fi; exec sh"];

/// Open a shell in a new slot, which is released when the shell exits
#[derive(Debug, clap::Args)]
pub(crate) struct Shell {
    /// Open it in a container of this image
    #[arg(long, value_name = "IMAGE", value_parser = ImageName::normalized)]
    image: Option<String>,
    #[arg(long, value_name = "NAME", value_parser = Name::new, help = LAUNCHER_HELP)]
    launcher: Option<Name>,
    /// Close the shell after this time without input, output or computation; 0s is never
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "1h")]
    idle_timeout: DurationText,
    /// How long to wait for the slot
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "10m")]
    wait: DurationText,
    /// Another shell, with its arguments [default: bash, or else sh]
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
    #[command(flatten)]
    new_job: NewJob,
    #[command(flatten)]
    options: JobOptions,
    #[command(flatten)]
    rules: Rules,
}

pub(crate) async fn run(verb: &Shell, context: &Context) -> Result<ExitCode, Failure> {
    let NewJob { queue, priority, name, private_env } = verb.new_job.clone();
    let master = job_lease::new_master("shell");
    let mut env = BTreeMap::new();
    LaunchTerms(&mut env).add_image(verb.image.clone());
    let command =
        Command { launcher: verb.launcher.clone(), words: FIRST_PROCESS.map(str::to_owned).to_vec(), env };

    let mut request = SlotRequest::new(1);
    request.job_master_id = Some(master.clone());
    request.constraints = verb.rules.constraints();
    request.prefer = verb.rules.preference()?;
    request.strategy = verb.rules.strategy();
    request.ranks = true;

    let names_launcher = command.launcher.is_some();
    let mut launch = command.launch()?;
    if !names_launcher {
        launch.launcher = command_launcher(queue.as_ref(), context).await?;
    }
    let (request, files) = verb.options.complete(request, launch, (queue.as_ref(), None), context).await?;
    let mut signals = StopSignals::listen()
        .map_err(|error| Failure::new(Exit::Unavailable, format!("signals cannot be received: {error}")))?;
    let job = context.client.next_job_number().await?;
    let name = Some(name.or_else(|| Some("shell".to_owned())));

    let spec = PutJob {
        queue,
        priority: priority.unwrap_or(0),
        job_master_id: Some(master.clone()),
        lease: Some(job_lease::LEASE),
        name,
        private_env,
    };
    context.client.put_job(job.as_str(), &spec).await?;
    let session = async {
        let stream = tokio::select! {
            stream = open(verb, &job, (request, files), context) => stream?,
            _ = signals.next() => return Ok(ExitCode::from(130)),
        };
        let opened_at = Instant::now();
        let idle_timeout = Some(verb.idle_timeout).filter(|timeout| timeout.ms > 0);
        let end = idle_timeout
            .map(|timeout| format!(", or after {timeout} without input, output and computation"))
            .unwrap_or_default();
        context.printer.talk(&format!("job {job} ends with this shell{end}"));
        let has_terminal = std::io::stdin().is_terminal();
        match attach(stream, Attachment { passes_input: true, has_terminal, idle_timeout }, context).await {
            Err(failure) => Err(with_time_limit(failure, verb, opened_at)),
            ended => ended.map(ExitCode::from),
        }
    };
    let status = tokio::select! {
        status = session.boxed_local() => status,
        never = job_lease::keep(&job, master, &context.client) => match never {},
    };
    job_lease::end(&job, false, context).await;
    status
}

fn with_time_limit(failure: Failure, verb: &Shell, opened_at: Instant) -> Failure {
    let is_over = |limit: &DurationText| opened_at.elapsed() + OPENING_MAX >= Duration::from_millis(limit.ms);
    match verb.options.time.map(|time| time.0).filter(is_over) {
        Some(limit) => failure.with_hint(format!("its time limit was {limit}; see `--time`")),
        None => failure,
    }
}

async fn open(
    verb: &Shell,
    job: &JobId,
    (mut request, files): (SlotRequest, Vec<InputFile>),
    context: &Context,
) -> Result<Stream, Failure> {
    if !files.is_empty() {
        request.files_id = Some(context.client.upload_inputs(job.as_str(), files.clone()).await?);
    }
    let granted = tokio::select! {
        granted = allocate(job, verb.wait, request, context, || false) => granted?,
        never = keep_uploaded(job, &files, &context.client), if !files.is_empty() => match never {},
    };
    for slot in &granted {
        let with_image = verb.image.as_ref().map(|_| job.as_str());
        pulls::beside(
            with_image,
            context,
            |line| context.printer.talk(line),
            until_started(slot.allocation_id, context),
        )
        .await?;
    }
    let command =
        if verb.command.is_empty() { SHELL.map(str::to_owned).to_vec() } else { verb.command.clone() };
    let request = ExecRequest {
        outlasts_stop: false,
        task: None,
        command,
        terminal: std::io::stdin().is_terminal().then(terminal::describe),
    };
    Ok(context.client.exec(job.as_str(), &request).await?)
}

async fn until_started(id: AllocationId, context: &Context) -> Result<(), Failure> {
    let mut backoff = Backoff::new(Duration::from_millis(10), POLL_PAUSE_MAX);
    loop {
        match context.client.allocation(&id.to_string()).await? {
            AllocationDetails::Living(slot) if slot.state == AllocationState::Active => return Ok(()),
            AllocationDetails::Living(_) => tokio::time::sleep(backoff.step()).await,
            AllocationDetails::Ended(end) => {
                let cause =
                    end.exit.as_ref().map(|exit| exit.stderr_tail.clone()).or(end.reason_detail.clone());
                let message =
                    format!("the slot has ended: {}: {}", end_reason(&end), cause.unwrap_or_default());
                let hint = "`shell` needs a launcher with `any_command`, and `sh` and `sleep` in its image";
                let failure = Failure::new(Exit::Refused, stderr_text(message.trim_end()));
                let is_about_image = message.contains(slotkeeper_api::workload::images::UNUSABLE_IMAGE);
                return Err(if is_about_image { failure } else { failure.with_hint(hint) });
            }
        }
    }
}
