//! The HTTP client of the providers `yarn`, `yarn-master` and `webhook`.

use std::path::Path;
use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use slotkeeper_base::tls::http_client_config;

use crate::message::{Context, head};
use crate::{ProviderError, input};

const ANSWER_BYTES_MAX: usize = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// All pauses of one throttled request. It is below the leader's limit for a call.
const THROTTLED_MAX: Duration = Duration::from_secs(45);
const PAUSE_MIN: Duration = Duration::from_millis(250);

/// Errors do not repeat `text`, which may hold a password.
pub(crate) fn url(key: &str, text: &str) -> Result<Url, ProviderError> {
    let url = Url::parse(text).context(format_args!("`{key}` is not a URL"))?;
    if !matches!(url.scheme(), "http" | "https") {
        return Err(ProviderError(format!("`{key}` must start with http:// or https://")));
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(ProviderError(format!("`{key}` must not hold a user or a password")));
    }
    Ok(url)
}

/// A client for `urls`. It trusts the certificates of `ca_file`, or else those of the system.
pub(crate) fn client(
    urls: &[Url],
    ca_file: Option<&Path>,
    redirects: Policy,
) -> Result<Client, ProviderError> {
    let tls = urls.iter().all(|url| url.scheme() == "https");
    let roots = match ca_file {
        Some(path) => {
            let pem = input::file("ca_file", path)?;
            let read: Result<_, _> = CertificateDer::pem_slice_iter(&pem).collect();
            // The parser's own message lists raw bytes.
            read.map_err(|_| ProviderError("`ca_file`: invalid certificate encoding".to_owned()))?
        }
        None if urls.iter().all(|url| url.scheme() == "http") => Vec::new(),
        None => {
            // One certificate that rustls cannot parse must not make the system's others unusable.
            let mut found = rustls_native_certs::load_native_certs().certs;
            found.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
            found
        }
    };
    if tls && roots.is_empty() {
        let place = if ca_file.is_some() { "`ca_file` has" } else { "`ca_file` is needed: the system has" };
        return Err(ProviderError(format!("{place} no PEM certificates")));
    }
    client_trusting(roots, tls, redirects)
}

pub(crate) fn client_trusting(
    roots: Vec<CertificateDer<'static>>,
    https_only: bool,
    redirects: Policy,
) -> Result<Client, ProviderError> {
    let builder = Client::builder()
        .no_proxy()
        .https_only(https_only)
        .redirect(redirects)
        // Some firewalls refuse a request without one.
        .user_agent(concat!("slotkeeper/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT);
    builder.tls_backend_preconfigured(http_client_config(roots).context("TLS")?).build().context("TLS")
}

pub(crate) struct Answer {
    pub(crate) status: StatusCode,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn refusal(&self, system: &str) -> ProviderError {
        ProviderError(format!("{system} answered {}: {}", self.status, head(&self.body)))
    }
}

/// The least pause before the request is repeated, if the answer asks for that.
fn retry_after(response: &Response) -> Option<Duration> {
    let header = response.headers().get("retry-after");
    let is_throttled = response.status() == StatusCode::TOO_MANY_REQUESTS
        || (response.status() == StatusCode::SERVICE_UNAVAILABLE && header.is_some());
    let seconds = header.and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
    is_throttled.then(|| Duration::from_secs(seconds.unwrap_or(0).into()))
}

/// Repeats a throttled request with growing pauses. All calls of a provider are idempotent.
async fn send_patiently(request: RequestBuilder) -> reqwest::Result<Response> {
    let mut waited = Duration::ZERO;
    while let Some(copy) = request.try_clone() {
        let response = copy.send().await?;
        // The random part separates the starts that were throttled together.
        let backoff = (waited / 2).max(PAUSE_MIN).mul_f64(1.0 + rand::random::<f64>());
        let pause = retry_after(&response).map(|asked| asked.max(backoff));
        let Some(pause) = pause.filter(|pause| waited + *pause <= THROTTLED_MAX) else { return Ok(response) };
        drop(response);
        tokio::time::sleep(pause).await;
        waited += pause;
    }
    request.send().await
}

/// Errors leave out the URL, whose path may be a secret.
pub(crate) async fn send(system: &str, request: RequestBuilder) -> Result<Answer, ProviderError> {
    let silent = format!("{system} did not answer");
    let mut response = send_patiently(request).await.map_err(reqwest::Error::without_url).context(&silent)?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(reqwest::Error::without_url).context(&silent)? {
        body.extend_from_slice(&chunk);
        if body.len() > ANSWER_BYTES_MAX {
            return Err(ProviderError(format!("the answer of {system} is larger than 16 MiB")));
        }
    }
    Ok(Answer { status: response.status(), body: String::from_utf8_lossy(&body).into_owned() })
}
