//! Answers many reads of logs and files in one request. `output` decides each read, as if it came alone.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures::future::join_all;
use slotkeeper_api::convert::check_count;
use slotkeeper_api::workload::bulk_reads::{BulkRead, READS_PER_REQUEST, ReadAnswer};
use slotkeeper_state::JobId;
use tokio::time::Instant;

use super::output;
use crate::App;
use crate::access::Actor;
use crate::relay::{self, Permit};
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::response::counted::{BINARY, counted};
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    read_in_bulk: Read, Job;
}

/// The reads of one request that are under way together. Each has a permit.
const READS_AT_ONCE: usize = 16;
/// No further read starts once the answer has this size for each permit.
const BYTES_PER_PERMIT: usize = 128 << 10;
/// No further read starts after this time, so that a silent agent holds back few answers.
const START_WITHIN: Duration = Duration::from_secs(1);

/// Many reads of `logs`, `files` and `content`, by the rules of those routes. Nothing changes.
///
/// The body answers the first reads, at least one. Send the others again. Each answer is a line with a
/// number, a space and JSON, followed by that number of raw bytes. The JSON has one member: `logs`, `files`,
/// `content` or `problem`. The raw bytes take the place of a log's `data` and of a listing's `content`.
#[utoipa::path(post, path = "/v1/jobs/{job_id}/reads", tag = "Jobs", request_body = BulkRead,
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>, description = "The answers")))]
pub(crate) async fn read_in_bulk(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    query: QueryParameters,
    JsonBody(BulkRead { reads }): JsonBody<BulkRead>,
) -> Result<Response, Refusal> {
    query.finish()?;
    let job_id: JobId = path.get("job_id")?;
    check_count("reads", reads.len(), READS_PER_REQUEST)?;
    let permits = permits(&app, &actor, reads.len().min(READS_AT_ONCE))?;

    let began = Instant::now();
    let mut body = Vec::new();
    'reading: for group in reads.chunks(permits.len()) {
        let mut under_way = Vec::new();
        for (read, permit) in group.iter().zip(&permits) {
            under_way.push(output::read(&app, &actor, &job_id, read, 0, permit));
        }

        for found in join_all(under_way).await {
            match found {
                Ok(answer) => answer.encode_onto(&mut body),
                Err(refusal) if !is_about_server(&refusal) => {
                    ReadAnswer::Problem(refusal.into_problem()).encode_onto(&mut body);
                }
                // Clients repeat a refused request at another server, but not a refused read.
                Err(refusal) if body.is_empty() => return Err(refusal),
                Err(_) => break 'reading,
            }
        }

        if body.len() >= permits.len() * BYTES_PER_PERMIT || began.elapsed() >= START_WITHIN {
            break;
        }
        app.turns.take().await;
    }
    Ok(counted(BINARY, body.into(), permits))
}

/// At least one permit, and up to `count` if they are free.
fn permits(app: &App, actor: &Actor, count: usize) -> Result<Vec<Arc<Permit>>, Refusal> {
    let mut permits = vec![relay::permit(app, actor)?];
    permits.extend((1..count).map_while(|_| relay::permit(app, actor).ok()));
    Ok(permits)
}

fn is_about_server(refusal: &Refusal) -> bool {
    matches!(refusal.code().status(), 429 | 500..)
}
