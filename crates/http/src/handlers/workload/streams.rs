//! `exec` and `port-forward`: the routes of the caller and of the agent. Nothing enters the log.

use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures::FutureExt as _;
use slotkeeper_api::convert::check_count;
use slotkeeper_api::workload::relay::{Finding, Question, Topic};
use slotkeeper_api::workload::streams::{ExecRequest, ForwardRequest, StreamTarget, TERM_BYTES_MAX};
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_state::{JobId, TaskManagerId, limits};

use crate::App;
use crate::access::Actor;
use crate::access::shares::SharedLimit;
use crate::relay::job::JobWork;
use crate::relay::streams::{Upgrade, join};
use crate::relay::while_leading;
use crate::request::extract::{JsonBody, PathParameters};
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    exec: Leader, Job;
    port_forward: Leader, Job;
    connect_stream: Leader, Worker;
}

pub(crate) const STREAMS: SharedLimit = SharedLimit { what: "streams of exec and port-forward", max: 1024 };
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A server that hears no leader for so many checks cannot know whether a token was revoked.
const CHECKS_WITHOUT_LEADER_MAX: u32 = 120;

/// Runs a command in a slot of the job, as its user and within its limits.
///
/// The request needs HTTP/1.1 and `Upgrade: slotkeeper-stream`. `docs/reference/http.md` has the frames.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/exec", tag = "Jobs", request_body = ExecRequest,
    responses((status = 101, description = "The stream")))]
pub(crate) async fn exec(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    upgrade: Upgrade,
    JsonBody(request): JsonBody<ExecRequest>,
) -> Result<Response, Refusal> {
    let words = &request.command;
    check_count("command", words.len(), limits::LAUNCH_ITEMS_MAX)?;
    let is_too_long = words.iter().map(String::len).sum::<usize>() > limits::LAUNCH_BYTES_MAX;
    if words.first().is_none_or(String::is_empty)
        || is_too_long
        || words.iter().any(|word| word.contains('\0'))
    {
        let problem =
            format!("it names a program, and has at most {} bytes and no NUL", limits::LAUNCH_BYTES_MAX);
        return Err(Refusal::invalid("command", problem));
    }
    if request.terminal.as_ref().is_some_and(|own| own.term.len() > TERM_BYTES_MAX || own.term.contains('\0'))
    {
        return Err(Refusal::invalid("terminal.term", format!("at most {TERM_BYTES_MAX} bytes, and no NUL")));
    }
    open(app, actor, (path.get("job_id")?, request.task), StreamTarget::Command(request), upgrade).await
}

/// Opens one TCP connection to a port on the loopback address of the job's machine.
///
/// The request needs HTTP/1.1 and `Upgrade: slotkeeper-stream`. `docs/reference/http.md` has the frames.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/port-forward", tag = "Jobs", request_body = ForwardRequest,
    responses((status = 101, description = "The stream")))]
pub(crate) async fn port_forward(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    upgrade: Upgrade,
    JsonBody(request): JsonBody<ForwardRequest>,
) -> Result<Response, Refusal> {
    if request.port == 0 {
        return Err(Refusal::invalid("port", "1 to 65535"));
    }
    open(app, actor, (path.get("job_id")?, request.task), StreamTarget::Port(request.port), upgrade).await
}

async fn open(
    app: App,
    actor: Actor,
    (job_id, task): (JobId, Option<u32>),
    target: StreamTarget,
    caller: Upgrade,
) -> Result<Response, Refusal> {
    let share = STREAMS.open_at_most(&app, &actor)?;
    app.services.cluster.read_barrier().await?;
    let (id, agent) = JobWork::of(&app.state(), &job_id)?.running(task)?;
    let other = ask_agent(&app, &agent, &job_id, |stream_id| Topic::Stream { id, stream_id, target }).await?;
    let joined = async move {
        join(&app, caller, other, end_of_right(&app, &actor, &job_id)).await;
        drop(share);
    };
    tokio::spawn(joined.boxed());
    Ok(Upgrade::response())
}

/// Returns the agent's connection for a new stream. `topic` gets the stream's id.
pub(crate) async fn ask_agent(
    app: &App,
    agent: &TaskManagerId,
    job_id: &JobId,
    topic: impl FnOnce(uuid::Uuid) -> Topic,
) -> Result<Upgrade, Refusal> {
    let (stream_id, mut connected) = app.relay.streams.expect(agent);
    let question = Question { job_id: job_id.clone(), after: 0, topic: topic(stream_id) };
    let finding = while_leading(app, app.relay.ask(agent, question)).await?;
    match (finding, connected.try_recv()) {
        (Some(Finding::Count(_)), Ok(other)) => Ok(other),
        (Some(Finding::Failed(problem)), _) => Err(Refusal::new(ProblemCode::StreamRefused, problem)),
        _ => {
            let detail = format!("the agent of `{agent}` opens no stream: it is down or cut off");
            Err(Problem::new(ProblemCode::AgentUnreachable, detail).with_retry_after_ms(500).into())
        }
    }
}

/// Resolves when the caller may no longer write the job.
pub(crate) async fn end_of_right(app: &App, actor: &Actor, job: &JobId) -> &'static str {
    if actor.0.is_none() {
        return std::future::pending().await;
    }
    let mut checks_without_leader = 0;
    while checks_without_leader < CHECKS_WITHOUT_LEADER_MAX {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        if !actor.is_valid(app) {
            return "the token was revoked or has expired";
        }
        if !actor.sees_job(&app.state(), job) {
            return "the job has left the token's queues";
        }
        let has_leader = app.leads() || app.services.cluster.hears_leader();
        checks_without_leader = if has_leader { 0 } else { checks_without_leader + 1 };
    }
    "the server has no leader, and cannot know whether the token was revoked"
}

/// An agent connects the stream that a question has named. Only `slotkeeper agent` needs this.
#[utoipa::path(post, path = "/v1/task-managers/{id}/streams/{stream_id}", tag = "TaskManagers",
    params(("stream_id" = uuid::Uuid, Path, description = "The stream")),
    responses((status = 101, description = "The stream")))]
pub(crate) async fn connect_stream(
    State(app): State<App>,
    path: PathParameters,
    upgrade: Upgrade,
) -> Result<Response, Refusal> {
    let agent: TaskManagerId = path.get("id")?;
    if !app.relay.streams.connect(agent, path.get("stream_id")?, upgrade) {
        return Err(Refusal::new(ProblemCode::StreamRefused, "no caller waits for this stream"));
    }
    Ok(Upgrade::response())
}
