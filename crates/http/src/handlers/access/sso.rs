//! `/v1/sso`: the settings of single sign-on, and the exchange of an ID token for a login.
//!
//! Any client can call the login route, so only a verified token costs a log entry.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::ProblemCode;
use slotkeeper_api::access::invitations::InvitationAccepted;
use slotkeeper_api::access::sso::{ID_TOKEN_BYTES_MAX, Sso, SsoLogin, SsoProvider, SsoSettings};
use slotkeeper_base::oidc::{IdentityProvider, OidcError, SERVER_TIMEOUT};
use slotkeeper_leader::Intent;
use slotkeeper_state::sso::{self as domain, SSO_LOGIN_MS, SignIn, SignInRefused, SsoCommand};
use slotkeeper_state::{Command, LogicalTime, Name, NewToken, RequestKey};

use crate::App;
use crate::access::HIDDEN;
use crate::access::id_tokens::{Claims, IdTokenError};
use crate::app::Written;
use crate::request::extract::{JsonBody, Key, NoBody, QueryParameters};
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    get_sso: Read, Tokens;
    put_sso: Leader, Tokens;
    delete_sso: Leader, Tokens;
    get_sso_provider: Read, Public;
    sso_login: Leader, Public;
}

/// The settings of single sign-on.
#[utoipa::path(get, path = "/v1/sso", tag = "Tokens", responses((status = 200, body = Sso)))]
pub(crate) async fn get_sso(State(app): State<App>, query: QueryParameters) -> Result<Answer<Sso>, Refusal> {
    query.finish()?;
    let body = shown(&app);
    Ok(Answer::read(app.state().revision(), body))
}

/// Turns single sign-on on, or replaces its settings.
///
/// The leader checks a new issuer first. Existing logins keep their queues until they expire.
#[utoipa::path(put, path = "/v1/sso", tag = "Tokens", request_body = SsoSettings,
    responses((status = 200, body = Sso)))]
pub(crate) async fn put_sso(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(request): JsonBody<SsoSettings>,
) -> Result<Answer<Sso>, Refusal> {
    if !request.scope.split(' ').any(|scope| scope == "openid") {
        return Err(Refusal::invalid("scope", "it must include `openid`"));
    }

    // The groups can be changed while the provider is down.
    let mut new = domain::SsoSettings::from(request);
    let is_same_provider = settings(&app).is_ok_and(|old| {
        old.issuer == new.issuer && old.ca_pem == new.ca_pem && old.device_endpoint == new.device_endpoint
    });
    if new.client_secret.as_deref() == Some(HIDDEN) {
        // Another provider must not get the secret.
        if !is_same_provider {
            return Err(Refusal::invalid("client_secret", "another provider needs the secret itself"));
        }
        new.client_secret.clone_from(&settings(&app)?.client_secret);
    }
    if !is_same_provider {
        let invalid = |error: OidcError| Refusal::invalid("issuer", error.to_string());
        let provider =
            IdentityProvider::new(&new.issuer, new.ca_pem.as_deref(), SERVER_TIMEOUT).map_err(invalid)?;
        let endpoints = provider.discover().await.map_err(invalid)?;
        let found = endpoints.device_endpoint(new.device_endpoint.as_deref());
        found.map_err(|error| Refusal::invalid("device_endpoint", error.to_string()))?;
    }

    let written = submit(&app, key, SsoCommand::Configure(Some(Arc::new(new)))).await?;
    Ok(Answer::written(written.revision, written.replayed, shown(&app)))
}

/// Turns single sign-on off. Existing logins work until they expire.
#[utoipa::path(delete, path = "/v1/sso", tag = "Tokens", responses((status = 200, body = Sso)))]
pub(crate) async fn delete_sso(
    State(app): State<App>,
    Key(key): Key,
    _body: NoBody,
) -> Result<Answer<Sso>, Refusal> {
    let written = submit(&app, key, SsoCommand::Configure(None)).await?;
    Ok(Answer::written(written.revision, written.replayed, shown(&app)))
}

/// The identity provider at which a client gets an ID token. It needs no token.
#[utoipa::path(get, path = "/v1/sso/login", tag = "Tokens", responses((status = 200, body = SsoProvider)))]
pub(crate) async fn get_sso_provider(
    State(app): State<App>,
    query: QueryParameters,
) -> Result<Answer<SsoProvider>, Refusal> {
    query.finish()?;
    let SsoSettings { issuer, client_id, scope, ca_pem, client_secret, device_endpoint, .. } =
        Arc::unwrap_or_clone(settings(&app)?).into();
    let has_client_secret = client_secret.is_some();
    let provider = SsoProvider {
        issuer,
        client_id,
        scope,
        ca_pem,
        has_client_secret,
        device_endpoint,
        takes_access_token: true,
    };
    Ok(Answer::read(app.state().revision(), provider))
}

/// Exchanges an ID token for a tenant's token, which expires after a day. It needs no other token.
#[utoipa::path(post, path = "/v1/sso/login", tag = "Tokens", request_body = SsoLogin,
    responses((status = 200, body = InvitationAccepted)))]
pub(crate) async fn sso_login(
    State(app): State<App>,
    JsonBody(request): JsonBody<SsoLogin>,
) -> Result<Answer<InvitationAccepted>, Refusal> {
    for (field, text) in
        [("id_token", Some(&request.id_token)), ("access_token", request.access_token.as_ref())]
    {
        if text.is_some_and(|text| text.len() > ID_TOKEN_BYTES_MAX) {
            return Err(Refusal::invalid(field, format!("it has at most {ID_TOKEN_BYTES_MAX} bytes")));
        }
    }

    app.services.cluster.read_barrier().await?;
    let settings = settings(&app)?;
    let mut claims = app.security.signing_keys.verify(&settings, &request.id_token).await?;
    let groups = claimed_groups(&mut claims, &settings, request.access_token.as_deref()).await?;

    let identity = (Arc::clone(&settings.issuer), claims.sub.as_str().into());
    let name = app.state().person_signing_in(&identity, &name_in(&claims)?);
    let name = name.map_err(|cause| Refusal::forbidden(cause.to_string()))?;
    let queues = settings.queues_of(&groups, &app.state());
    let is_known = app.state().sso().people.contains_key(&identity);
    if !is_known {
        check_no_namesake(&app, &claims)?;
    }

    let token = NewToken {
        hash: request.token.hash(),
        at: LogicalTime(app.services.clock.wall_ms()),
        life_ms: SSO_LOGIN_MS,
    };
    let sign_in = SignIn { identity, name, queues, token };
    if sign_in.queues.is_empty() {
        let refusal = without_queue(&sign_in.name, &groups);
        if is_known {
            // This revokes the earlier logins of a user who has left the groups.
            submit(&app, None, SsoCommand::SignIn(sign_in)).await?;
        }
        return Err(refusal);
    }

    let written = submit(&app, None, SsoCommand::SignIn(sign_in)).await?;
    Ok(Answer::written(written.revision, false, login(&app, token)?))
}

fn login(app: &App, token: NewToken) -> Result<InvitationAccepted, Refusal> {
    let stored = app.state().tokens().find(&token.hash).cloned();
    let stored = stored.ok_or_else(|| Refusal::forbidden("the login was revoked at once"))?;
    let details = super::tokens::stored(&app.state(), &stored);
    let ca_pem = app.security.tls.as_ref().map(|tls| tls.workers_pem()).unwrap_or_default();
    Ok(InvitationAccepted {
        details,
        servers: crate::handlers::cluster::status::api_addresses(app),
        ca_pem,
        ca_key_pem: None,
    })
}

/// The name for a new user: the first claim that is a valid name. It never identifies anyone.
fn name_in(claims: &Claims) -> Result<Name, Refusal> {
    let candidates = [claims.text("preferred_username"), claims.text("email"), Some(&claims.sub)];
    let name = candidates.into_iter().flatten().find_map(|text| Name::of_person(text).ok());

    // A subject such as `auth0|17` is no name either.
    let from_subject =
        || Name::of_person(&format!("user-{}", &blake3::hash(claims.sub.as_bytes()).to_hex()[..12]));
    name.map_or_else(from_subject, Ok).map_err(|error| Refusal::forbidden(error.to_string()))
}

/// A token without the claim says nothing about the user's groups, so its refusal changes nothing.
async fn claimed_groups(
    claims: &mut Claims,
    settings: &domain::SsoSettings,
    access_token: Option<&str>,
) -> Result<Vec<String>, Refusal> {
    let claim = &settings.groups_claim;
    if claims.has_too_many(claim) {
        return Err(Refusal::forbidden(format!(
            "the provider has left the claim `{claim}` out of the ID token, because the user is in too many groups; \
             ask the cluster's operator to let it send only the groups of this application"
        )));
    }
    if let (None, Some(access_token)) = (claims.list(claim), access_token) {
        claims.add_user_info(settings, access_token).await?;
    }

    claims.list(claim).ok_or_else(|| {
        Refusal::forbidden(format!(
            "the user gets no login, because the ID token has no claim `{claim}`: the user is in no group, or the \
             provider does not send groups; ask the cluster's operator"
        ))
    })
}

/// An invited `dana` must not get a second user as `dana@example.org`.
fn check_no_namesake(app: &App, claims: &Claims) -> Result<(), Refusal> {
    let names: Vec<_> =
        ["preferred_username", "email"].into_iter().filter_map(|claim| claims.text(claim)).collect();
    let Some(name) = app.state().unlinked_namesake(&names).cloned() else { return Ok(()) };
    Err(Refusal::forbidden(
        SignInRefused::NameTaken { name, subject: format!("{:?}", claims.sub) }.to_string(),
    ))
}

fn without_queue(name: &Name, groups: &[String]) -> Refusal {
    const NAMED_MAX: usize = 20;
    let more = if groups.len() > NAMED_MAX { " and more" } else { "" };
    let named = &groups[..groups.len().min(NAMED_MAX)];
    Refusal::forbidden(format!(
        "`{name}` gets no login, because none of the user's groups gives a queue; the provider names {named:?}{more}; \
         ask the cluster's operator"
    ))
}

impl From<IdTokenError> for Refusal {
    fn from(error: IdTokenError) -> Self {
        let code = match error {
            IdTokenError::Provider(_) => ProblemCode::IdentityProviderUnavailable,
            IdTokenError::Invalid(_) => ProblemCode::Unauthenticated,
        };
        Self::new(code, error.to_string())
    }
}

pub(crate) fn settings(app: &App) -> Result<Arc<domain::SsoSettings>, Refusal> {
    let is_off =
        || Refusal::new(ProblemCode::NotFound, "this cluster has no single sign-on; `sso set` turns it on");
    app.state().sso().settings.clone().ok_or_else(is_off)
}

fn shown(app: &App) -> Sso {
    let without_secret = |settings: SsoSettings| SsoSettings {
        client_secret: settings.client_secret.map(|_| HIDDEN.to_owned()),
        ..settings
    };
    Sso {
        settings: settings(app).ok().map(|settings| without_secret(Arc::unwrap_or_clone(settings).into())),
        ca_fingerprint: app.security.tls.as_ref().and_then(|tls| tls.fingerprint()).map(hex::encode),
    }
}

async fn submit(app: &App, key: Option<RequestKey>, command: SsoCommand) -> Result<Written, Refusal> {
    app.submit(key, Intent::Command(Command::Sso(command))).await
}
