//! An S3 bucket, reached with this program's HTTP client. The usual `AWS_*` variables configure it.

use std::convert::Infallible;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use object_store::{ClientOptions, RetryConfig};
use slotkeeper_base::tls::Authorities;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::{CALL_TIMEOUT, StoreError, drain_time, failure};

/// A request shows progress each time that the connection has taken so many bytes.
const PIECE_BYTES: usize = 64 << 10;
/// What the kernel may hold of a body that the connection has taken.
const BUFFERED_BYTES_MAX: usize = 4 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) fn bucket(name: &str) -> Result<AmazonS3, StoreError> {
    if name.is_empty() {
        return Err(failure("it names no bucket; write `s3://BUCKET/PREFIX`"));
    }
    let tls = Authorities::of_system().client_config();
    let builder = reqwest::Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    let builder = builder.connect_timeout(CONNECT_TIMEOUT).http1_only();
    let client = builder.tls_backend_preconfigured(tls).build();
    let client = client.map_err(failure)?;
    // Agents and clients repeat their own calls.
    let retry = RetryConfig { max_retries: 2, retry_timeout: CALL_TIMEOUT / 2, ..RetryConfig::default() };
    let builder = AmazonS3Builder::from_env().with_bucket_name(name).with_allow_http(true);
    builder.with_retry(retry).with_http_connector(Transport(client)).build().map_err(failure)
}

#[derive(Debug, Clone)]
struct Transport(reqwest::Client);

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    /// No body has more than a few megabytes, so each is read whole. Only silence ends a request.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let mut answer = self.send(head, body.collect().await?.to_bytes()).await?;

        let mut body = BytesMut::new();
        while let Some(piece) =
            timeout(CALL_TIMEOUT, answer.chunk()).await.map_err(|_| silent(CALL_TIMEOUT))?.map_err(failed)?
        {
            body.extend_from_slice(&piece);
        }

        let mut response = HttpResponse::new(body.freeze().into());
        *response.status_mut() = answer.status();
        *response.headers_mut() = answer.headers().clone();
        Ok(response)
    }
}

impl Transport {
    /// Returns when the head of the answer has arrived.
    async fn send(
        &self,
        mut head: http::request::Parts,
        bytes: Bytes,
    ) -> Result<reqwest::Response, HttpError> {
        let silence_max = CALL_TIMEOUT + drain_time(bytes.len().min(BUFFERED_BYTES_MAX));
        let (progress, mut has_progress) = watch::channel(());
        let body = if bytes.len() > PIECE_BYTES {
            head.headers.insert(http::header::CONTENT_LENGTH, bytes.len().into());
            body_with_progress(bytes, progress.clone())
        } else {
            bytes.into()
        };

        let request = http::Request::from_parts(head, body).try_into().map_err(failed)?;
        let silence = async { while timeout(silence_max, has_progress.changed()).await.is_ok() {} };
        tokio::select! {
            answer = self.0.execute(request) => answer.map_err(failed),
            () = silence => Err(silent(silence_max)),
        }
    }
}

fn body_with_progress(bytes: Bytes, progress: watch::Sender<()>) -> reqwest::Body {
    let pieces = futures::stream::iter((0..bytes.len()).step_by(PIECE_BYTES)).map(move |start| {
        progress.send_replace(());
        Ok::<_, Infallible>(Frame::data(bytes.slice(start..bytes.len().min(start + PIECE_BYTES))))
    });
    reqwest::Body::wrap(StreamBody::new(pieces))
}

fn silent(limit: Duration) -> HttpError {
    let cause = format!("it did not answer within {} s", limit.as_secs());
    HttpError::new(HttpErrorKind::Timeout, std::io::Error::other(cause))
}

/// reqwest's own text leaves out the cause.
fn failed(error: reqwest::Error) -> HttpError {
    let kind = if error.is_connect() { HttpErrorKind::Connect } else { HttpErrorKind::Interrupted };
    let mut cause: &dyn std::error::Error = &error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    HttpError::new(kind, std::io::Error::other(cause.to_string()))
}
