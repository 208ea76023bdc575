//! Downloads a backup.

use std::time::Duration;

use bytes::Bytes;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::{BackupConfirmed, ConfirmBackup};

use crate::error::{ClientError, Failure};
use crate::transport::attempt::{AttemptOutcome, Streaming};
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// The server hashes the whole state before it sends the first byte.
const SILENCE_MAX: Duration = Duration::from_secs(120);

/// A backup that is arriving.
#[derive(Debug)]
pub struct BackupStream {
    body: Streaming,
    server: String,
}

impl BackupStream {
    /// The next bytes; `None` at the end.
    ///
    /// # Errors
    /// The connection broke. The bytes so far are no backup.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        self.body
            .next_or_end(&self.server, SILENCE_MAX)
            .await
            .map_err(|last| ClientError::Unavailable { tries: 1, last })
    }
}

impl Client {
    /// Tells the cluster that a whole backup is stored and verified, for the metric of its age.
    pub async fn confirm_backup(&self, with_store: bool) -> Result<BackupConfirmed, ClientError> {
        let request = Request::new(Method::Post, Target::new(&["v1", "backup", "confirm"])?).unkeyed();
        match self.call(request.clone().with_body(&ConfirmBackup { with_store })?).await {
            // During an upgrade, a leader of 0.7.0 refuses the member.
            Err(error) if with_store && error.code() == Some(ProblemCode::InvalidRequest) => {
                self.call(request).await
            }
            answer => answer,
        }
    }

    /// Starts a backup of the latest state, without the store.
    pub async fn backup(&self) -> Result<BackupStream, ClientError> {
        let request = Request::new(Method::Get, Target::new(&["v1", "backup"])?);
        let (mut index, ends_at, mut tries) =
            (self.servers().preferred(), self.now() + self.options().deadline, 0);
        loop {
            tries += 1;
            let server = self.servers().address(index).to_owned();
            let opened = self.transport().open_stream(
                &server,
                &request,
                "application/octet-stream",
                self.options().try_timeout,
            );
            match opened.await {
                Ok(body) => return Ok(BackupStream { body, server }),
                Err(AttemptOutcome::Refused { problem, .. }) => return Err(ClientError::Refused(problem)),
                Err(AttemptOutcome::Retry(_)) if self.now() < ends_at => {
                    tokio::time::sleep(self.options().backoff_max / 4).await
                }
                Err(AttemptOutcome::Retry(retryable)) => {
                    return Err(ClientError::Unavailable { tries, last: retryable.failure });
                }
                Err(_) => {
                    let problem = "it is not a backup".to_owned();
                    return Err(ClientError::Unreadable(Failure::Foreign { server, status: 200, problem }));
                }
            }
            index = self.servers().after(index);
        }
    }
}
