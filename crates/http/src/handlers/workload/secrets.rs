//! Clients store the secrets of their jobs, and agents fetch those of the work that they start.
//!
//! No value enters the log. An upload takes no idempotency key, because the log keeps a hash of a keyed
//! request.

use axum::extract::State;
use slotkeeper_api::workload::launch_terms::LaunchTerms;
use slotkeeper_api::workload::secrets::{NewSecret, SecretStored, SecretVariables};

use super::task_inputs::{allocation_of, launch_of};
use crate::access::Actor;
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, store};

routes! {
    put_secret: Leader, Submit;
    get_secrets_of_allocation: Read, WorkerOnly;
}

/// Stores a value for `env_files`. Work of that queue must name it within an hour.
#[utoipa::path(post, path = "/v1/store/secrets", tag = "Store", request_body = NewSecret,
    params(("queue" = Option<String>, Query, description = "The queue of the job; the default is that of a new job")),
    responses((status = 200, body = SecretStored)))]
pub(crate) async fn put_secret(
    State(app): State<App>,
    actor: Actor,
    query: QueryParameters,
    JsonBody(secret): JsonBody<NewSecret>,
) -> Result<Answer<SecretStored>, Refusal> {
    let queue = crate::handlers::cluster::store::queue_of(&app, &actor, query)?;
    let owner = crate::handlers::cluster::store::owner_for(&app, &actor, secret.job_id.as_ref())?;

    let dir = store::open(&app)?.put_secret(queue, owner, &secret.value).await?;
    let body =
        SecretStored { secret_id: dir.dir_id.to_string(), owner: dir.owner.map(|name| name.to_string()) };
    Ok(Answer::read(app.services.replica.revision(), body))
}

/// The secret variables of an allocation that this TaskManager is to start.
#[utoipa::path(get, path = "/v1/task-managers/{id}/allocations/{allocation_id}/secrets", tag = "Store", params(
        ("allocation_id" = uuid::Uuid, Path, description = "The allocation")),
    responses((status = 200, body = SecretVariables)))]
pub(crate) async fn get_secrets_of_allocation(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<SecretVariables>, Refusal> {
    query.finish()?;
    let held = allocation_of(&app, &path)?;

    let mut body = SecretVariables { env: Default::default() };
    for (name, secret) in LaunchTerms(&launch_of(&held)?.env).secrets() {
        let value = store::open(&app)?.secret(&name, &secret.dir).await?;
        body.env.insert(name, value);
    }
    Ok(Answer::read(app.services.replica.revision(), body))
}
