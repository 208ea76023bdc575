//! Follows a request to an application's controller until it is complete.

use std::collections::BTreeSet;
use std::time::Duration;

use slotkeeper_api::flink::FlinkApplication;
use slotkeeper_api::ids::AllocationId;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::workload::images::UNUSABLE_IMAGE;
use slotkeeper_base::terminal::printable;

use super::batch::FailureRecord;
use super::cluster::{self, Cluster};
use super::controller::{Controller, REVISION};
use super::up;
use crate::exit::Exit;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ACCEPTED: &str = "accepted; the work goes on if this command ends";
const OUTDATED: &str = "the controller's agent has the plug-in of 0.7.0 or earlier, which gives a changed SQL \
    query the earlier state without asking, and can lose Kafka output in an outage of the servers; upgrade the \
    agents, and repeat `flink install`";

#[derive(Debug, Clone, Copy, clap::Args)]
pub(super) struct Wait {
    /// How long to wait for the outcome; 0s returns once the request is accepted
    #[arg(long, value_name = "DURATION", value_parser = DurationText::parse, default_value = "30m")]
    pub(super) wait: DurationText,
}

/// What the command has reported already.
#[derive(Default)]
struct Seen {
    /// The controller's newest failed start.
    failed: Option<AllocationId>,
    failures: usize,
    warnings: BTreeSet<String>,
}

impl Seen {
    async fn before_waiting(controller: &Controller<'_>) -> Self {
        // The request stands, so a failure of this question must not end the command.
        let failed = controller.failed_start().await.ok().flatten().map(|ended| ended.allocation_id);
        Self { failed, ..Self::default() }
    }
}

/// The id of the request whose application a command waits for.
#[derive(Clone, Copy)]
pub(super) enum Awaited {
    /// The command's own request.
    Submitted(u64),
    /// An earlier command's request. Its refusal says nothing about the version that runs.
    Answered(u64),
}

pub(super) enum Step<T> {
    Done(T),
    /// What the command waits for.
    Pending(String),
}

impl Wait {
    /// Repeats `step`, also across an outage of the servers, and prints each new text.
    pub(super) async fn until<T>(
        self,
        controller: &Controller<'_>,
        mut step: impl AsyncFnMut() -> Result<Step<T>, Failure>,
    ) -> Result<T, Failure> {
        let (start, mut reported) = (tokio::time::Instant::now(), String::new());
        loop {
            let text = match step().await {
                Ok(Step::Done(value)) => return Ok(value),
                Ok(Step::Pending(text)) => text,
                Err(failure) if failure.exit == Exit::Unavailable => "waiting for the servers".to_owned(),
                Err(failure) => return Err(failure),
            };
            if start.elapsed() >= Duration::from_millis(self.wait.ms) {
                let hint = format!("the work goes on; `slotkeeper flink get {}` shows it", controller.name);
                let message = printable(&format!("after {}, still {text}", self.wait));
                return Err(Failure::new(Exit::Unavailable, message).with_hint(hint));
            }
            if text != reported {
                controller.context.printer.talk(&printable(&text));
                reported = text;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the cluster once the request has succeeded.
    pub(super) async fn for_request(self, controller: &Controller<'_>, id: u64) -> Result<Cluster, Failure> {
        controller.context.printer.talk(ACCEPTED);
        if self.wait.ms == 0 {
            return Cluster::existing(controller.context, controller.name).await;
        }

        let mut seen = Seen::before_waiting(controller).await;
        let mut awaited = Awaited::Submitted(id);
        let cluster =
            self.until(controller, async || step(controller, &mut awaited, &mut seen).await).await?;
        check_answer(&cluster)?;
        Ok(cluster)
    }

    /// Returns the cluster once the application has finished, also after restarts that its file asks for.
    pub(super) async fn for_result(
        self,
        controller: &Controller<'_>,
        mut awaited: Awaited,
    ) -> Result<Cluster, Failure> {
        let mut is_checked = matches!(awaited, Awaited::Answered(_));
        if !is_checked {
            controller.context.printer.talk(ACCEPTED);
        }

        let mut seen = Seen::before_waiting(controller).await;
        self.until(controller, async || {
            let cluster = match step(controller, &mut awaited, &mut seen).await? {
                Step::Done(cluster) => cluster,
                pending @ Step::Pending(_) => return Ok(pending),
            };
            // A failure that is followed by a restart is not the result.
            if !is_checked && FailureRecord::read(controller).await?.failures == 0 {
                check_answer(&cluster)?;
            }
            is_checked = true;
            result_step(cluster)
        })
        .await
    }
}

fn result_step(cluster: Cluster) -> Result<Step<Cluster>, Failure> {
    let (name, application) = (&cluster.status.name, cluster.applied()?);
    let causes: Vec<_> = application.error.iter().flat_map(|all| all.lines()).map(printable).collect();

    match application.phase.as_str() {
        "finished" => Ok(Step::Done(cluster)),
        "failed" if application.restart_at.is_some() => {
            Ok(Step::Pending(format!("waiting for a restart after a failure: {}", causes.join("; "))))
        }
        "failed" => {
            let failure = Failure::new(Exit::Refused, format!("`{name}` has failed"));
            Err(Failure { causes, ..failure.with_hint(logs_hint(name)) })
        }
        "suspended" => {
            let failure = Failure::new(Exit::Refused, format!("`{name}` is suspended, and has not finished"));
            Err(failure.with_hint(format!("`slotkeeper flink resume {name}` starts it")))
        }
        _ => Ok(Step::Pending("waiting for the application to finish".to_owned())),
    }
}

fn logs_hint(name: &str) -> String {
    format!("`slotkeeper flink logs {name} --all` has the JobManagers' logs")
}

/// Fails if the controller has answered the request with an error.
fn check_answer(cluster: &Cluster) -> Result<(), Failure> {
    let name = &cluster.status.name;
    let Some(application) = cluster.application() else { return Ok(()) };
    let Some(error) = &application.error else { return Ok(()) };

    let is_running = cluster.status.jobs.iter().any(|job| job.state == "running");
    let now = match application.version {
        version if application.restart_at.is_some() => format!("version {version} starts again soon"),
        _ if application.is_idle() => "nothing runs".to_owned(),
        version if is_running => format!("version {version} runs"),
        version => format!("version {version} keeps trying"),
    };
    let newest = application.history.last().filter(|newest| newest.outcome == "rolled_back");
    let is_rollback = newest.is_some_and(|newest| error.starts_with(&format!("version {} ", newest.number)));
    let what = if is_rollback { "was rolled back" } else { "has failed" };

    let mut failure = Failure::new(Exit::Refused, format!("the change of `{name}` {what}; {now}"));
    failure.causes = error.lines().map(printable).collect();
    if error.contains("its processes cannot be placed") {
        return Err(failure);
    }
    Err(failure.with_hint(logs_hint(name)))
}

async fn step(
    controller: &Controller<'_>,
    awaited: &mut Awaited,
    seen: &mut Seen,
) -> Result<Step<Cluster>, Failure> {
    let (Awaited::Submitted(id) | Awaited::Answered(id)) = *awaited;
    let (client, name) = (&controller.context.client, controller.name);
    let cluster = Cluster::existing(controller.context, name).await?;
    let Some(application) = cluster.application().filter(|known| known.request >= id) else {
        let failed = controller.failed_start().await?;
        if let Some(ended) =
            failed.filter(|ended| seen.failed.replace(ended.allocation_id) != Some(ended.allocation_id))
        {
            let failure = up::start_failure("the controller", &ended);
            seen.failures += 1;
            // The first may be of an earlier request, whose start was still under way.
            let is_own = seen.failures > 1;
            if is_own && ended.reason_detail.as_ref().is_some_and(|detail| detail.contains(UNUSABLE_IMAGE)) {
                return Err(failure.with_hint("correct `image`, and apply again"));
            }
            controller.context.printer.talk(&format!(
                "warning: {}: {}",
                failure.message,
                failure.causes.join(" ")
            ));
        }
        if cluster.application().is_some_and(takes_savepoint) {
            return Ok(Step::Pending("waiting for a savepoint that is under way".to_owned()));
        }
        let room = cluster::lack_of_room(client, &name.controller()).await?;
        return Ok(Step::Pending(format!("waiting for the application's controller{room}")));
    };
    if application.request > id {
        return Err(Failure::new(Exit::Refused, format!("a later change of `{name}` has replaced this one")));
    }
    print_new_warnings(controller, application, seen);
    if application.answered == id {
        if matches!(awaited, Awaited::Submitted(_))
            && application.error.is_some()
            && let Some(repeated) = controller.repeat_with_consent(id).await?
        {
            *awaited = Awaited::Submitted(repeated);
            return Ok(Step::Pending("waiting for the application's controller".to_owned()));
        }
        return Ok(Step::Done(cluster));
    }
    let verb = if application.error.is_some() { "rolling back to" } else { "starting" };
    let text = match (application.phase.as_str(), cluster.status.jobs.first().map(|job| job.state.as_str())) {
        ("preparing", _) => "starting the new processes beside the running job".to_owned(),
        ("saving", _) if takes_savepoint(application) => {
            "saving the job's state in a savepoint; if the job hangs, apply with `upgrade: last_state`"
                .to_owned()
        }
        ("saving", _) => "saving the job's state".to_owned(),
        ("switching", _) => "stopping any earlier processes".to_owned(),
        (_, Some("waiting")) => "waiting for room for a TaskManager".to_owned(),
        (_, Some("running")) => format!("checking that version {} is stable", application.version),
        _ => format!("{verb} version {}", application.version),
    };
    Ok(Step::Pending(text + &cluster::lack_of_room(client, &name.jobmanagers_job()).await?))
}

fn print_new_warnings(controller: &Controller<'_>, application: &FlinkApplication, seen: &mut Seen) {
    let warnings = application.warning.iter().chain(&application.problem).flat_map(|all| all.lines());
    for warning in warnings.chain((application.revision < REVISION).then_some(OUTDATED)) {
        if seen.warnings.insert(warning.to_owned()) {
            controller.context.printer.talk(&format!("warning: {}", printable(warning)));
        }
    }
}

fn takes_savepoint(application: &FlinkApplication) -> bool {
    !application.is_idle()
        && application
            .savepoints
            .iter()
            .any(|savepoint| savepoint.path.is_none() && savepoint.error.is_none())
}
