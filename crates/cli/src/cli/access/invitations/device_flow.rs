//! Gets an ID token with OAuth's device flow (RFC 8628): the user confirms a code in any browser.

use std::time::Duration;

use serde::Deserialize;
use slotkeeper_api::sso::SsoProvider;
use slotkeeper_base::oidc::{IdentityProvider, OidcError};
use slotkeeper_base::terminal::printable;
use tokio::time::Instant;

use crate::cli::context::Context;
use crate::cli::exit::Exit;
use crate::cli::failure::Failure;

const GRANT_TYPE: &str = "urn:ietf:params:oauth:grant-type:device_code";
/// The default pause between two polls, and what `slow_down` adds to it.
const INTERVAL_SECONDS: u32 = 5;
/// The poll that gets the tokens uses up the code, so it must not be given up early.
const TIMEOUT_MIN: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
#[serde(untagged)]
enum Answer<T> {
    Refused { error: String, error_description: Option<String> },
    Granted(T),
}

#[derive(Deserialize)]
struct Authorization {
    device_code: String,
    user_code: String,
    /// The alias is Google's name.
    #[serde(alias = "verification_url")]
    verification_uri: String,
    verification_uri_complete: Option<String>,
    expires_in: u32,
    interval: Option<u32>,
}

#[derive(Deserialize)]
struct Tokens {
    id_token: String,
}

impl From<OidcError> for Failure {
    fn from(error: OidcError) -> Self {
        Self::new(Exit::Unavailable, error.to_string())
            .with_hint("existing logins and invitations do not need the identity provider")
    }
}

fn refused(error: &str, description: Option<&str>) -> Failure {
    let cause = printable(description.unwrap_or(error));
    Failure::new(Exit::Refused, format!("the identity provider has refused the login: {cause}"))
}

pub(super) async fn id_token(settings: &SsoProvider, context: &Context) -> Result<String, Failure> {
    let timeout = context.deadline.max(TIMEOUT_MIN);
    let provider = IdentityProvider::new(&settings.issuer, settings.ca_pem.as_deref(), timeout)?;
    let endpoints = provider.discover().await?;

    let form = [("client_id", settings.client_id.as_str()), ("scope", &settings.scope)];
    let authorization: Authorization =
        match provider.post(&endpoints.device_authorization_endpoint, &form).await? {
            Answer::Granted(authorization) => authorization,
            Answer::Refused { error, error_description } => {
                return Err(refused(&error, error_description.as_deref()));
            }
        };

    let page = authorization.verification_uri_complete.as_ref().unwrap_or(&authorization.verification_uri);
    let code = printable(&authorization.user_code);
    context.printer.talk(&format!("Open {} in a browser, and confirm the code {code}", printable(page)));
    poll(&provider, &endpoints.token_endpoint, &settings.client_id, &authorization).await
}

async fn poll(
    provider: &IdentityProvider,
    endpoint: &str,
    client_id: &str,
    authorization: &Authorization,
) -> Result<String, Failure> {
    let form =
        [("grant_type", GRANT_TYPE), ("client_id", client_id), ("device_code", &authorization.device_code)];
    let deadline = Instant::now() + Duration::from_secs(authorization.expires_in.into());
    let mut interval_seconds = authorization.interval.unwrap_or(INTERVAL_SECONDS).max(1);

    let mut outage = None;
    while Instant::now() < deadline {
        tokio::time::sleep(Duration::from_secs(interval_seconds.into())).await;
        outage = None;
        match provider.post(endpoint, &form).await {
            // The code stays valid during a short outage, and the user may be confirming it.
            Err(error) => {
                outage = Some(error);
                interval_seconds = interval_seconds.saturating_add(1);
            }
            Ok(Answer::Granted(Tokens { id_token })) => return Ok(id_token),
            Ok(Answer::Refused { error, error_description }) => match error.as_str() {
                "authorization_pending" => {}
                "slow_down" => interval_seconds = interval_seconds.saturating_add(INTERVAL_SECONDS),
                _ => return Err(refused(&error, error_description.as_deref())),
            },
        }
    }

    let expired = || Failure::new(Exit::Refused, "the code has expired").with_hint("run the command again");
    Err(outage.map_or_else(expired, Failure::from))
}
