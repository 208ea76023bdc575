//! `/v1/backup`: the whole state at one revision, in the format of a snapshot, and a replicated store.

use std::io::{self, Write as _};

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse as _, Response};
use slotkeeper_api::cluster::store::ObjectPage;
use slotkeeper_api::cluster::{BackupConfirmed, ConfirmBackup};
use slotkeeper_api::units::Timestamp;
use slotkeeper_leader::Intent;
use slotkeeper_state::{Command, StorePlace};
use tokio::sync::mpsc;

use crate::request::extract::{JsonBody, QueryParameters};
use crate::response::counted::{BINARY, counted};
use crate::response::error::Refusal;
use crate::response::{Answer, REVISION};
use crate::routes::routes;
use crate::{App, store};

routes! {
    get_backup: Read, Admin;
    list_backup_objects: Read, Admin;
    get_backup_object: Read, Admin;
    confirm_backup: Leader, Admin;
}

const PIECE_BYTES: usize = 256 << 10;

/// Passes bytes to the connection, and blocks while the client takes none.
struct Pieces(mpsc::Sender<io::Result<Vec<u8>>>);

impl io::Write for Pieces {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .blocking_send(Ok(bytes.to_vec()))
            .map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The state with a checksum, for `slotkeeper restore`. The cluster goes on serving meanwhile.
///
/// It lacks the objects of a replicated store, which `slotkeeper backup` adds.
#[utoipa::path(get, path = "/v1/backup", tag = "Cluster",
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>, description = "The backup")))]
pub(crate) async fn get_backup(State(app): State<App>, query: QueryParameters) -> Result<Response, Refusal> {
    query.finish()?;
    let view = app.services.replica.snapshot();
    let revision = HeaderValue::from(view.revision().0);
    let (sender, mut pieces) = mpsc::channel(4);
    tokio::task::spawn_blocking(move || {
        let mut writer = io::BufWriter::with_capacity(PIECE_BYTES, Pieces(sender.clone()));
        if let Err(error) = view.write_to(&mut writer, &|| ()).and_then(|()| writer.flush()) {
            // This breaks the connection, unless the client has left.
            let _ = sender.blocking_send(Err(error));
        }
    });
    let headers =
        [(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")), (REVISION, revision)];
    Ok((headers, Body::from_stream(futures::stream::poll_fn(move |context| pieces.poll_recv(context))))
        .into_response())
}

/// A page of the objects of a replicated store, in the order of their keys.
#[utoipa::path(get, path = "/v1/backup/objects", tag = "Cluster",
    params(("after_key" = Option<String>, Query, description = "`next_after_key` of the page before")),
    responses((status = 200, body = ObjectPage)))]
pub(crate) async fn list_backup_objects(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<ObjectPage>, Refusal> {
    let after: String = query.take("after_key")?.unwrap_or_default();
    query.finish()?;
    Ok(Answer::read(app.services.replica.revision(), store::open(&app)?.objects_after(&after).await?))
}

/// One of those objects. It is `not_found` if it has been removed, and `output_removed` if it is damaged.
#[utoipa::path(get, path = "/v1/backup/object", tag = "Cluster",
    params(("object_key" = String, Query, description = "Its key")),
    responses((status = 200, content_type = "application/octet-stream", body = Vec<u8>, description = "The bytes")))]
pub(crate) async fn get_backup_object(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Response, Refusal> {
    let key: String = query.take("object_key")?.unwrap_or_default();
    query.finish()?;
    Ok(counted(BINARY, store::open(&app)?.object(&key).await?, ()))
}

/// Notes that the caller has stored and verified a whole backup. The metrics count its age from this call.
#[utoipa::path(post, path = "/v1/backup/confirm", tag = "Cluster", request_body = ConfirmBackup,
    responses((status = 200, body = BackupConfirmed)))]
pub(crate) async fn confirm_backup(
    State(app): State<App>,
    JsonBody(ConfirmBackup { with_store }): JsonBody<ConfirmBackup>,
) -> Result<Answer<BackupConfirmed>, Refusal> {
    app.services.cluster.read_barrier().await?;
    let is_replicated =
        app.state().store().record().is_some_and(|record| record.place == StorePlace::Replicated);
    if is_replicated && !with_store {
        let problem = "a backup counts only with the replicated store, which `slotkeeper backup` includes";
        return Err(Refusal::invalid("with_store", problem));
    }

    let written = app.submit(None, Intent::Command(Command::ConfirmBackup)).await?;
    let confirmed_at = Timestamp { unix_ms: app.state().last_backup_ms().unwrap_or_default() };
    Ok(Answer::read(written.revision, BackupConfirmed::new(confirmed_at)))
}
