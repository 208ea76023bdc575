//! Gets an ID token with OAuth's device flow (RFC 8628): the user confirms a code in any browser.

use std::time::Duration;

use slotkeeper_api::access::sso::{DeviceCodes, DevicePoll, DeviceTokens, SsoProvider};
use slotkeeper_base::oidc::{DeviceFlow, IdentityProvider, OidcError};
use slotkeeper_base::terminal::printable;
use slotkeeper_client::Client;
use tokio::time::Instant;

use crate::context::Context;
use crate::exit::Exit;
use crate::failure::Failure;

/// The default pause between two polls, and what `slow_down` adds to it.
const INTERVAL_SECONDS: u32 = 5;
/// The poll that gets the tokens uses up the code, so it must not be given up early.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

pub(super) struct Tokens {
    pub(super) id_token: String,
    pub(super) access_token: Option<String>,
}

impl From<OidcError> for Failure {
    fn from(error: OidcError) -> Self {
        if matches!(error, OidcError::Refused(_)) {
            return Self::new(Exit::Refused, error.to_string());
        }
        Self::new(Exit::Unavailable, error.to_string())
            .with_hint("existing logins and invitations do not need the identity provider")
    }
}

/// Who makes the requests to the provider.
enum Requester<'a> {
    Command(DeviceFlow<'a>),
    /// Only the servers know the client's secret.
    Leader(Client),
}

impl Requester<'_> {
    async fn start(&self, settings: &SsoProvider) -> Result<DeviceCodes, Failure> {
        match self {
            Self::Command(flow) => {
                Ok(flow.start(settings.device_endpoint.as_deref(), &settings.scope).await?)
            }
            Self::Leader(client) => client.start_device_flow().await.map_err(without_hint),
        }
    }

    async fn poll(&self, device_code: &str) -> Result<DeviceTokens, Failure> {
        match self {
            Self::Command(flow) => Ok(flow.poll(device_code).await?),
            Self::Leader(client) => {
                let request = DevicePoll { device_code: device_code.to_owned() };
                client.poll_device_flow(&request).await.map_err(without_hint)
            }
        }
    }
}

/// The usual hints are about tokens and idempotency keys, which a login does not have.
pub(super) fn without_hint(error: slotkeeper_client::ClientError) -> Failure {
    Failure { hint: None, ..error.into() }
}

pub(super) async fn tokens(
    settings: &SsoProvider,
    client: &Client,
    context: &Context,
) -> Result<Tokens, Failure> {
    let timeout = context.deadline.max(TIMEOUT_MIN);
    let requester = if settings.has_client_secret {
        Requester::Leader(client.with_limits(timeout, timeout))
    } else {
        let provider = IdentityProvider::new(&settings.issuer, settings.ca_pem.as_deref(), timeout)?;
        Requester::Command(DeviceFlow::discover(provider, &settings.client_id, None).await?)
    };
    let codes = requester.start(settings).await?;

    let page = codes.verification_uri_complete.as_ref().unwrap_or(&codes.verification_uri);
    let code = printable(&codes.user_code);
    context.printer.talk(&format!("Open {} in a browser, and confirm the code {code}", printable(page)));
    wait_for_user(&requester, &codes).await
}

async fn wait_for_user(requester: &Requester<'_>, codes: &DeviceCodes) -> Result<Tokens, Failure> {
    let deadline = Instant::now() + Duration::from_secs(codes.expires_in.into());
    let mut interval_seconds = codes.interval.unwrap_or(INTERVAL_SECONDS).max(1);

    let mut outage = None;
    while Instant::now() < deadline {
        tokio::time::sleep(Duration::from_secs(interval_seconds.into())).await;
        outage = None;
        match requester.poll(&codes.device_code).await {
            // The code stays valid during a short outage, and the user may be confirming it.
            Err(failure) => {
                outage = Some(failure);
                interval_seconds = interval_seconds.saturating_add(1);
            }
            Ok(DeviceTokens { error: Some(error), error_description, .. }) => match error.as_str() {
                "authorization_pending" => {}
                "slow_down" => interval_seconds = interval_seconds.saturating_add(INTERVAL_SECONDS),
                _ => return Err(OidcError::Refused(printable(&error_description.unwrap_or(error))).into()),
            },
            Ok(DeviceTokens { id_token: Some(id_token), access_token, .. }) => {
                return Ok(Tokens { id_token, access_token });
            }
            Ok(DeviceTokens { access_token: Some(_), .. }) => {
                return Err(Failure::new(
                    Exit::Refused,
                    "the identity provider has granted the login, but sent no ID token",
                )
                .with_hint("the provider must allow the scope `openid` for this client's device flow"));
            }
            // A proxy in front of the provider can report an outage as JSON.
            Ok(_) => interval_seconds = interval_seconds.saturating_add(1),
        }
    }

    let expired = || Failure::new(Exit::Refused, "the code has expired").with_hint("run the command again");
    Err(outage.unwrap_or_else(expired))
}
