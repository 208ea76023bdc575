//! The stream behind `slotkeeper flink ui`.
//!
//! The server neither connects to Flink nor reads its pages. It joins the caller with the agent of the
//! allocation that holds the cluster's election.

use axum::extract::State;
use axum::response::Response;
use futures::FutureExt as _;
use slotkeeper_api::workload::relay::Topic;
use slotkeeper_api::workload::streams::WebPort;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_state::{AllocationId, JobId, TaskManagerId};

use super::find_cluster;
use crate::App;
use crate::access::Actor;
use crate::access::ownership::may_change;
use crate::handlers::workload::streams::{RECHECK_INTERVAL, STREAMS, ask_agent, end_of_right};
use crate::relay::streams::{Upgrade, join};
use crate::request::extract::PathParameters;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    connect_flink_ui: Leader, Submit;
}

struct JobManager {
    id: AllocationId,
    job: JobId,
    agent: TaskManagerId,
    port: WebPort,
}

/// Opens one connection to the web UI and REST API of the leading JobManager, for its owner and operators.
///
/// The request needs HTTP/1.1 and `Upgrade: slotkeeper-stream`. `docs/reference/http.md` has the frames,
/// whose data is plain HTTP. The stream closes when that JobManager no longer leads.
#[utoipa::path(post, path = "/v1/flink/{name}/ui", tag = "Flink",
    responses((status = 101, description = "The stream")))]
pub(crate) async fn connect_flink_ui(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    caller: Result<Upgrade, Refusal>,
) -> Result<Response, Refusal> {
    let name: String = path.get("name")?;
    let share = STREAMS.open_at_most(&app, &actor)?;
    app.services.cluster.read_barrier().await?;
    let JobManager { id, job, agent, port } = leading_jobmanager(&app.state(), &actor, &name)?;

    // As on other routes, missing rights are reported before a malformed request.
    let caller = caller?;
    let other = ask_agent(&app, &agent, &job, |stream_id| Topic::WebUi { id, stream_id, port }).await?;
    let joined = async move {
        let cut = async {
            tokio::select! {
                cause = end_of_right(&app, &actor, &job) => cause,
                () = end_of_leadership(&app, &actor, &name, id) => "the JobManager no longer leads",
            }
        };
        join(&app, caller, other, cut).await;
        drop(share);
    };
    tokio::spawn(joined.boxed());
    Ok(Upgrade::response())
}

/// A frozen JobManager does not close its connections.
async fn end_of_leadership(app: &App, actor: &Actor, name: &str, id: AllocationId) {
    while leading_jobmanager(&app.state(), actor, name).is_ok_and(|leader| leader.id == id) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

fn leading_jobmanager(
    state: &slotkeeper_state::State,
    actor: &Actor,
    name: &str,
) -> Result<JobManager, Refusal> {
    let cluster = find_cluster(state, actor, name)?;
    // The web UI can cancel jobs and run jars, so reading the cluster is not enough.
    let job = cluster.owning_job().filter(|job| actor.sees_job(state, job));
    if let Some(job) = &job {
        may_change(state, actor, job)?;
    }

    let leader = cluster.leader().and_then(|(id, port)| {
        // A campaign can name any allocation of its queue, also a colleague's.
        let held = state.allocations().get(&id).filter(|held| Some(&held.job) == job.as_ref())?;
        Some(JobManager { id, job: held.job.clone(), agent: held.task_manager.clone(), port })
    });
    leader.ok_or_else(|| {
        let detail =
            format!("no agent runs a leading JobManager of `{name}`; see `slotkeeper flink get {name}`");
        let problem = Problem::new(ProblemCode::StreamRefused, detail);
        Problem { retryable: true, ..problem.with_retry_after_ms(500) }.into()
    })
}
