//! One attempt of a request that moves many bytes. It times out on silence, and not on its duration.
//!
//! Buffers and proxies hide how far a body has come. So until the answer starts, the client asks the server
//! whether it still works on the request. The server in turn gives up on a body that has stalled.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use slotkeeper_api::cluster::store::{TransferStatus, TransferTurn};
use slotkeeper_api::headers;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::attempt::{
    ANSWER_BYTES_MAX, ExchangeError, RawResponse, RetryableFailure, Transport, network_failure, read_metadata,
};
use super::call::Client;
use super::request::{Method, Request, Target};
use crate::error::{ClientError, Failure};

/// A smaller body needs no turn, because asking for one would cost as much as sending it.
pub(crate) const SMALL_BODY_BYTES_MAX: usize = 64 << 10;
/// How long a transfer that has begun may show no progress.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The same, if the server that answers the probes may not be the one that has the request, as behind a load
/// balancer.
const UNKNOWN_MAX: Duration = Duration::from_secs(120);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long the leader lets a question for a turn wait.
const TURN_WAIT: Duration = Duration::from_secs(8);

impl Transport {
    /// A server that shows no sign of life gets only `limit`.
    pub(crate) async fn transfer(
        &self,
        server: &str,
        request: &Request,
        number: u64,
        limit: Duration,
    ) -> Result<RawResponse, RetryableFailure> {
        let silent = || RetryableFailure::maybe_executed(Failure::Timeout { server: server.to_owned() });
        let failed = |error: reqwest::Error| network_failure(server, &error.into());

        let mut builder =
            self.request(&self.connections.unshared, server, request).header(headers::TRANSFER, number);
        if let Some(body) = &request.body {
            builder = builder.header("content-type", "application/json").body(body.clone());
        }
        let mut response = tokio::select! {
            biased;
            response = builder.send() => response.map_err(failed)?,
            () = self.until_stalled(server, number, limit) => return Err(silent()),
        };

        let announced = response.content_length().and_then(|length| usize::try_from(length).ok());
        let mut body = BytesMut::with_capacity(announced.unwrap_or(0).min(ANSWER_BYTES_MAX));
        while let Some(piece) =
            timeout(SILENCE_MAX, response.chunk()).await.map_err(|_| silent())?.map_err(failed)?
        {
            if body.len() + piece.len() > ANSWER_BYTES_MAX {
                return Err(network_failure(server, &ExchangeError::TooLarge));
            }
            body.extend_from_slice(&piece);
        }
        Ok(RawResponse {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            body: body.freeze(),
        })
    }

    async fn until_stalled(&self, server: &str, number: u64, limit: Duration) {
        let mut deadline = Instant::now() + limit;
        let mut active_at = Instant::now();
        let mut active_node = None;
        sleep(limit / 2).await;

        while let Ok(answer) = timeout_at(deadline, self.probe_transfer(server, number)).await {
            match answer {
                Some((true, node)) => {
                    (active_at, active_node) = (Instant::now(), node);
                    deadline = active_at + SILENCE_MAX;
                }
                // The answer may be on its way.
                Some((false, node)) if node.is_some() && node == active_node => {}
                Some((false, _)) => deadline = (active_at + UNKNOWN_MAX).min(Instant::now() + SILENCE_MAX),
                None => {}
            }
            if timeout_at(deadline, sleep(PROBE_INTERVAL)).await.is_err() {
                return;
            }
        }
    }

    /// Whether the server works on the transfer, and its id. `None` if it does not answer.
    async fn probe_transfer(&self, server: &str, number: u64) -> Option<(bool, Option<u64>)> {
        let request = Request::new(Method::Get, Target::new(&["v1", "transfers", &number.to_string()]).ok()?);
        let response = self.request(self.connections.for_probes(), server, &request).send().await.ok()?;
        let node = read_metadata(response.headers()).node;

        // Any other answer, such as a proxy's, shows no work on the transfer.
        let status = serde_json::from_slice::<TransferStatus>(&response.bytes().await.ok()?);
        Some((status.is_ok_and(|status| status.active), node))
    }
}

impl Client {
    /// A request that times out only on silence.
    pub(crate) fn transfer(&self, method: Method, target: Target) -> Request {
        // JSON's readers keep 53 bits.
        Request::new(method, target).unkeyed().transferring(self.random() >> 11)
    }

    /// Waits, for as long as the leader answers, until it admits the upload. Returns its request.
    pub(crate) async fn admitted_upload(&self, target: Target, bytes: Bytes) -> Result<Request, ClientError> {
        let is_small = bytes.len() <= SMALL_BODY_BYTES_MAX;
        let upload = Request { body: Some(bytes), ..self.transfer(Method::Put, target) };
        if is_small {
            return Ok(upload);
        }
        let Some(number) = upload.transfer else { return Ok(upload) };

        let turn = Request::new(Method::Get, Target::new(&["v1", "transfers", &number.to_string(), "turn"])?);
        while !self.call::<TransferTurn>(turn.clone().waiting(TURN_WAIT)).await?.admitted {}
        Ok(upload)
    }
}
