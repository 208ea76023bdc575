//! `/v1/notifications`: the state of their delivery.

use axum::extract::State;
use slotkeeper_api::units::Timestamp;
use slotkeeper_api::workload::notifications::NotificationStatus;

use crate::request::extract::QueryParameters;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;
use crate::{App, notifications};

routes! {
    get_notifications: Read, Any;
}

/// Whether the cluster has a receiver of notifications, and how many wait for it.
#[utoipa::path(get, path = "/v1/notifications", tag = "Schedules",
    responses((status = 200, body = NotificationStatus)))]
pub(crate) async fn get_notifications(
    State(app): State<App>,
    query: QueryParameters,
) -> Result<Answer<NotificationStatus>, Refusal> {
    query.finish()?;
    let has_receiver = notifications::has_receiver(&app);

    let state = app.state();
    let outbox = state.outbox();
    let body = NotificationStatus {
        has_receiver,
        pending: outbox.pending.len() as u64,
        oldest_at: outbox.pending.values().next().map(|oldest| Timestamp { unix_ms: oldest.date_ms }),
        dropped: outbox.dropped,
    };
    Ok(Answer::read(state.revision(), body))
}
