//! `/v1/sso/device`: the leader makes the requests of the device flow, so that it keeps the client's secret.
//!
//! Any client can call these routes. The caller chooses neither the endpoint, nor the grant, nor the scope.

use std::time::Duration;

use axum::extract::State;
use slotkeeper_api::access::sso::{DeviceCodes, DevicePoll, DeviceTokens, ID_TOKEN_BYTES_MAX};
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::oidc::{DeviceFlow, IdentityProvider, OidcError};
use slotkeeper_state::sso::SsoSettings;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::sso::settings;
use crate::App;
use crate::access::HIDDEN;
use crate::request::extract::{JsonBody, NoBody};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    start_device_flow: Leader, Public;
    poll_device_flow: Leader, Public;
}

/// Two requests to the provider fit into the time of one request to the leader.
const TIMEOUT: Duration = Duration::from_secs(7);
/// Bounds the connections to the provider that callers without a token can cause.
static CALLS: Semaphore = Semaphore::const_new(16);

/// Starts the device flow of a client that has a secret. It needs no token.
#[utoipa::path(post, path = "/v1/sso/device", tag = "Tokens", responses((status = 200, body = DeviceCodes)))]
pub(crate) async fn start_device_flow(
    State(app): State<App>,
    _body: NoBody,
) -> Result<Answer<DeviceCodes>, Refusal> {
    app.services.cluster.read_barrier().await?;
    let settings = settings(&app)?;
    let (flow, _call) = flow(&settings).await?;

    let codes = flow.start(settings.device_endpoint.as_deref(), &settings.scope).await;
    let codes = codes.map_err(|error| refusal(&settings, &error))?;
    Ok(Answer::read(app.state().revision(), codes))
}

/// Asks the provider once for the tokens of a device flow. It needs no token.
#[utoipa::path(post, path = "/v1/sso/device/token", tag = "Tokens", request_body = DevicePoll,
    responses((status = 200, body = DeviceTokens)))]
pub(crate) async fn poll_device_flow(
    State(app): State<App>,
    JsonBody(request): JsonBody<DevicePoll>,
) -> Result<Answer<DeviceTokens>, Refusal> {
    if request.device_code.len() > ID_TOKEN_BYTES_MAX {
        return Err(Refusal::invalid("device_code", format!("it has at most {ID_TOKEN_BYTES_MAX} bytes")));
    }
    app.services.cluster.read_barrier().await?;
    let settings = settings(&app)?;
    let (flow, _call) = flow(&settings).await?;

    let mut tokens: DeviceTokens =
        flow.poll(&request.device_code).await.map_err(|error| refusal(&settings, &error))?;
    for text in [&mut tokens.error, &mut tokens.error_description].into_iter().flatten() {
        *text = without_secret(&settings, text);
    }
    Ok(Answer::read(app.state().revision(), tokens))
}

async fn flow(settings: &SsoSettings) -> Result<(DeviceFlow<'_>, SemaphorePermit<'static>), Refusal> {
    let Some(secret) = settings.client_secret.as_deref() else {
        return Err(Refusal::new(ProblemCode::NotFound, "the client has no secret; ask the provider itself"));
    };
    let call = CALLS.try_acquire().map_err(|_| {
        Problem::new(ProblemCode::Overloaded, "too many logins wait for the provider")
            .with_retry_after_ms(1_000)
    })?;

    let refused = |error| refusal(settings, &error);
    let provider =
        IdentityProvider::new(&settings.issuer, settings.ca_pem.as_deref(), TIMEOUT).map_err(refused)?;
    let flow = DeviceFlow::discover(provider, &settings.client_id, Some(secret)).await.map_err(refused)?;
    Ok((flow, call))
}

fn refusal(settings: &SsoSettings, error: &OidcError) -> Refusal {
    let detail = without_secret(settings, &error.to_string());
    match error {
        OidcError::Refused(_) => Refusal::forbidden(detail),
        _ => Refusal::new(ProblemCode::IdentityProviderUnavailable, detail),
    }
}

/// A provider may quote the request in an error.
fn without_secret(settings: &SsoSettings, text: &str) -> String {
    match settings.client_secret.as_deref() {
        Some(secret) if !secret.is_empty() => text.replace(secret, HIDDEN),
        _ => text.to_owned(),
    }
}
