//! `/v1/transfers`: a client waits for its turn, and asks whether its transfer still makes progress.

use axum::extract::State;
use slotkeeper_api::cluster::store::{TransferStatus, TransferTurn};
use slotkeeper_state::token::Access;

use crate::App;
use crate::access::Actor;
use crate::request::extract::{PathParameters, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_transfer: Here, Any;
    get_transfer_turn: Read, Any;
}

/// Whether this server works on a request with this number in its header `slotkeeper-transfer`.
#[utoipa::path(get, path = "/v1/transfers/{number}", tag = "Store",
    params(("number" = u64, Path, description = "The transfer")), responses((status = 200, body = TransferStatus)))]
pub(crate) async fn get_transfer(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<TransferStatus>, Refusal> {
    query.finish()?;
    let active = app.transfers.is_active(path.get("number")?);
    Ok(Answer::read(app.services.replica.revision(), TransferStatus { active }))
}

/// Waits up to 8 s for a turn to upload a chunk. The upload then has this number in its header
/// `slotkeeper-transfer`.
#[utoipa::path(get, path = "/v1/transfers/{number}/turn", tag = "Store",
    params(("number" = u64, Path, description = "A random number")), responses((status = 200, body = TransferTurn)))]
pub(crate) async fn get_transfer_turn(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<TransferTurn>, Refusal> {
    query.finish()?;
    let number = path.get("number")?;
    // A viewer cannot upload, and so takes no turn from others.
    let admitted = matches!(actor.access(), Access::Viewer) || app.transfers.reserve(number).await;
    Ok(Answer::read(app.services.replica.revision(), TransferTurn { admitted }))
}
