//! Requests to an OpenID Connect provider. Servers read its keys. `login --sso` runs its device flow, or
//! the leader does if the client has a secret.

use std::time::Duration;

use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::terminal::printable;
use crate::tls::Authorities;

/// A server gives up before the command that waits for it, so that the user learns the cause.
pub const SERVER_TIMEOUT: Duration = Duration::from_secs(4);
const ANSWER_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Clone, thiserror::Error)]
pub enum OidcError {
    #[error("`{0}` is not an https:// URL; plain http:// is allowed only on loopback")]
    InvalidUrl(String),
    #[error("the CAs of the identity provider cannot be used: {0}")]
    InvalidCa(String),
    #[error("the identity provider does not answer at {url}: {cause}")]
    Unreachable { url: String, cause: String },
    #[error("the identity provider has answered {status} at {url}, and not as OpenID Connect requires")]
    InvalidAnswer { url: String, status: StatusCode },
    #[error("the identity provider calls itself `{0}`; the issuer must be exactly that")]
    OtherIssuer(String),
    #[error(
        "the identity provider does not list an endpoint for the device flow; if it has one, name it with `sso set --device-endpoint`"
    )]
    NoDeviceFlow,
    #[error("the identity provider has refused the login: {0}")]
    Refused(String),
}

/// The provider's configuration.
#[derive(Debug, Clone, Deserialize)]
pub struct Discovery {
    issuer: String,
    pub jwks_uri: String,
    pub token_endpoint: String,
    #[serde(default)]
    device_authorization_endpoint: String,
    pub userinfo_endpoint: Option<String>,
}

impl Discovery {
    /// The endpoint that an admin has `configured`, or else the listed one.
    pub fn device_endpoint<'a>(&'a self, configured: Option<&'a str>) -> Result<&'a str, OidcError> {
        match configured.unwrap_or(&self.device_authorization_endpoint) {
            "" => Err(OidcError::NoDeviceFlow),
            endpoint => checked_url(endpoint).map(|_| endpoint),
        }
    }
}

pub struct IdentityProvider {
    issuer: String,
    client: Client,
}

fn is_loopback(url: &Url) -> bool {
    url.host_str().is_some_and(crate::sockets::is_loopback)
}

fn checked_url(text: &str) -> Result<Url, OidcError> {
    let is_safe = |url: &Url| url.scheme() == "https" || (url.scheme() == "http" && is_loopback(url));
    Url::parse(text).ok().filter(is_safe).ok_or_else(|| OidcError::InvalidUrl(printable(text)))
}

impl IdentityProvider {
    /// Without `ca_pem`, the client trusts the CAs of the system. It makes no connection yet.
    pub fn new(issuer: &str, ca_pem: Option<&str>, timeout: Duration) -> Result<Self, OidcError> {
        let url = checked_url(issuer)?;
        let authorities = match ca_pem {
            Some(pem) => {
                Authorities::from_pem(pem).map_err(|error| OidcError::InvalidCa(error.to_string()))?
            }
            None => Authorities::of_system(),
        };

        // A redirect could lead to a URL without TLS.
        let mut builder = Client::builder()
            .tls_backend_preconfigured(authorities.client_config())
            .redirect(Policy::none())
            // Some firewalls refuse a request without one.
            .user_agent(concat!("slotkeeper/", env!("CARGO_PKG_VERSION")))
            .timeout(timeout);
        if is_loopback(&url) {
            builder = builder.no_proxy();
        }
        let client = builder.build().map_err(|error| OidcError::InvalidCa(error.to_string()))?;
        Ok(Self { issuer: issuer.to_owned(), client })
    }

    pub async fn discover(&self) -> Result<Discovery, OidcError> {
        let url = format!("{}/.well-known/openid-configuration", self.issuer.trim_end_matches('/'));
        let discovery: Discovery = self.get(&url).await?;
        if discovery.issuer != self.issuer {
            return Err(OidcError::OtherIssuer(printable(&discovery.issuer)));
        }
        Ok(discovery)
    }

    pub async fn get<T: DeserializeOwned>(&self, url: &str) -> Result<T, OidcError> {
        read_json(url, self.client.get(checked_url(url)?)).await
    }

    pub async fn get_as_user<T: DeserializeOwned>(
        &self,
        url: &str,
        access_token: &str,
    ) -> Result<T, OidcError> {
        read_json(url, self.client.get(checked_url(url)?).bearer_auth(access_token)).await
    }
}

/// The two requests of OAuth's device flow (RFC 8628).
pub struct DeviceFlow<'a> {
    provider: IdentityProvider,
    endpoints: Discovery,
    client_id: &'a str,
    client_secret: Option<&'a str>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Started<T> {
    Refused { error: String, error_description: Option<String> },
    Granted(T),
}

impl<'a> DeviceFlow<'a> {
    pub async fn discover(
        provider: IdentityProvider,
        client_id: &'a str,
        client_secret: Option<&'a str>,
    ) -> Result<Self, OidcError> {
        Ok(Self { endpoints: provider.discover().await?, provider, client_id, client_secret })
    }

    /// Asks for the codes. `endpoint` replaces the one that the provider lists.
    pub async fn start<T: DeserializeOwned>(
        &self,
        endpoint: Option<&str>,
        scope: &str,
    ) -> Result<T, OidcError> {
        match self.post(self.endpoints.device_endpoint(endpoint)?, &[("scope", scope)]).await? {
            Started::Granted(codes) => Ok(codes),
            Started::Refused { error, error_description } => {
                Err(OidcError::Refused(printable(&error_description.unwrap_or(error))))
            }
        }
    }

    /// Asks once for the tokens. `T` must also fit the provider's errors, which have the status 400 or 401.
    pub async fn poll<T: DeserializeOwned>(&self, device_code: &str) -> Result<T, OidcError> {
        let fields =
            [("grant_type", "urn:ietf:params:oauth:grant-type:device_code"), ("device_code", device_code)];
        self.post(&self.endpoints.token_endpoint, &fields).await
    }

    async fn post<T: DeserializeOwned>(&self, url: &str, fields: &[(&str, &str)]) -> Result<T, OidcError> {
        let mut form = fields.to_vec();
        form.push(("client_id", self.client_id));
        form.extend(self.client_secret.map(|secret| ("client_secret", secret)));
        read_json(url, self.provider.client.post(checked_url(url)?).form(&form)).await
    }
}

async fn read_json<T: DeserializeOwned>(url: &str, request: RequestBuilder) -> Result<T, OidcError> {
    let (status, body) = read(request).await.map_err(|error| {
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |cause| cause.source());
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        OidcError::Unreachable { url: printable(url), cause }
    })?;
    serde_json::from_slice(&body).map_err(|_| OidcError::InvalidAnswer { url: printable(url), status })
}

/// Stops reading at the limit. The body is then no valid JSON.
async fn read(request: RequestBuilder) -> reqwest::Result<(StatusCode, Vec<u8>)> {
    let mut response = request.header("accept", "application/json").send().await?;
    let mut body = Vec::new();
    while body.len() < ANSWER_BYTES_MAX
        && let Some(chunk) = response.chunk().await?
    {
        body.extend_from_slice(&chunk);
    }
    Ok((response.status(), body))
}
