//! `/v1/tokens` and `/v1/whoami`: creates, lists and revokes tokens.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::access::tokens::{
    Bootstrap, CreateToken, Role, Secret, TokenCreated, TokenDetails, TokenRevoked,
};
use slotkeeper_api::convert;
use slotkeeper_api::render;
use slotkeeper_api::units::DurationText;
use slotkeeper_api::{Page, ProblemCode};
use slotkeeper_leader::Intent;
use slotkeeper_state::token::{Access, TOKEN_QUEUES_MAX, Token, TokenId};
use slotkeeper_state::{Command, CredentialCommand, LogicalTime, Name, RequestKey, TokenCommand};

use crate::App;
use crate::access::Actor;
use crate::request::extract::{JsonBody, Key, Nothing, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    bootstrap_token: Leader, Public;
    create_token: Leader, Tokens;
    list_tokens: Read, Tokens;
    revoke_token: Leader, Tokens;
    whoami: Read, Any;
    revoke_own_token: Leader, Any;
}

/// Creates the first admin token. It works once, and not after `--init` or with `--admin-token-file`.
#[utoipa::path(post, path = "/v1/tokens/bootstrap", tag = "Tokens", request_body = Bootstrap,
    responses((status = 201, body = TokenCreated)))]
pub(crate) async fn bootstrap_token(
    State(app): State<App>,
    JsonBody(request): JsonBody<Bootstrap>,
) -> Result<Answer<TokenCreated>, Refusal> {
    // Any client can call this route, so a refusal must not cost a log entry.
    let is_used = {
        let state = app.state();
        let is_retry =
            request.token.as_ref().is_some_and(|secret| state.tokens().find(&secret.hash()).is_some());
        (state.tokens().is_bootstrapped() || !state.invitations().is_empty()) && !is_retry
    };
    if is_used || app.security.admin_token().is_some() || app.security.ca_key_pem.is_some() {
        return Err(Refusal::new(
            ProblemCode::AlreadyBootstrapped,
            "this cluster has had an admin token already",
        ));
    }
    let name = Name::new("bootstrap").expect("the name is valid");
    let mut admin = CreateToken::new(name, Role::Admin);
    admin.token = request.token;
    create(&app, None, admin, TokenCommand::Bootstrap).await
}

/// Creates a token. Its secret is returned only once.
///
/// The cluster stores no text, so it cannot repeat the answer: without `token` in the body, a retry creates a
/// second token.
#[utoipa::path(post, path = "/v1/tokens", tag = "Tokens", request_body = CreateToken,
    responses((status = 201, body = TokenCreated)))]
pub(crate) async fn create_token(
    State(app): State<App>,
    Key(key): Key,
    JsonBody(request): JsonBody<CreateToken>,
) -> Result<Answer<TokenCreated>, Refusal> {
    create(&app, key.filter(|_| request.token.is_some()), request, TokenCommand::Create).await
}

async fn create(
    app: &App,
    key: Option<RequestKey>,
    request: CreateToken,
    command: fn(Arc<Token>) -> TokenCommand,
) -> Result<Answer<TokenCreated>, Refusal> {
    let access = access(&request)?;
    request.ttl.map_or(Ok(()), check_ttl)?;
    if request.user.is_some() && request.role == Role::Worker {
        return Err(Refusal::invalid("user", "a worker has none"));
    }
    request.rate_limit.map_or(Ok(()), |limit| convert::check_range("rate_limit", limit, 1..=10_000_000))?;
    let (secret, now) =
        (request.token.unwrap_or_else(Secret::generate), LogicalTime(app.services.clock.wall_ms()));
    let token = Arc::new(Token {
        hash: secret.hash(),
        name: request.name,
        access,
        created_at: now,
        expires_at: request.ttl.map(|ttl| now.after(ttl.ms)),
        rate_limit: request.rate_limit,
    });
    let creation = match request.user {
        Some(user) => Command::Credential(CredentialCommand::CreateToken(token.clone(), user)),
        None => Command::Token(command(token.clone())),
    };
    let written = app.submit(key, Intent::Command(creation)).await?;
    let details = stored(&app.state(), &token);
    Ok(Answer::written(written.revision, written.replayed, TokenCreated::new(secret, details)).created(true))
}

pub(crate) fn check_ttl(ttl: DurationText) -> Result<(), Refusal> {
    let is_within = (1_000..=100 * 365 * 86_400_000).contains(&ttl.ms);
    if is_within { Ok(()) } else { Err(Refusal::invalid("ttl", "it is 1s to 100 years")) }
}

/// A token that was just created. A retry gets the times of the first try.
pub(crate) fn stored(state: &slotkeeper_state::State, token: &Token) -> TokenDetails {
    render::tokens::details(state, state.tokens().find(&token.hash).map_or(token, Arc::as_ref))
}

pub(crate) fn access(request: &CreateToken) -> Result<Access, Refusal> {
    convert::check_count("queues", request.queues.len(), TOKEN_QUEUES_MAX)?;
    if request.queues.is_empty() == (request.role == Role::Tenant) {
        return Err(Refusal::invalid("queues", "a tenant needs at least one, and no other role has any"));
    }
    match (request.role, &request.task_manager_id) {
        (Role::Viewer, None) => Ok(Access::Viewer),
        (Role::Tenant, None) => Ok(Access::Tenant(request.queues.iter().cloned().collect())),
        (Role::Worker, Some(id)) => Ok(Access::Worker(id.clone())),
        (Role::Operator, None) => Ok(Access::Operator),
        (Role::Admin, None) => Ok(Access::Admin),
        _ => Err(Refusal::invalid("task_manager_id", "a worker needs one, and no other role has one")),
    }
}

/// Lists tokens, expired ones included, without their texts.
#[utoipa::path(get, path = "/v1/tokens", tag = "Tokens", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<TokenDetails>)))]
pub(crate) async fn list_tokens(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<TokenDetails>>, Refusal> {
    let page = PageOf::<TokenId>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let body = page.fill(state.tokens().all().range(page.range()), |_, token| {
        Some((render::tokens::details(&state, token), 0))
    });
    Ok(Answer::read(state.revision(), body))
}

/// Revokes a token, and ends its open streams.
#[utoipa::path(delete, path = "/v1/tokens/{token_id}", tag = "Tokens",
    params(("token_id" = String, Path, description = "The token's id", pattern = "^[0-9a-f]{16}$")),
    responses((status = 200, body = TokenRevoked)))]
pub(crate) async fn revoke_token(
    State(app): State<App>,
    path: PathParameters,
    Key(key): Key,
) -> Result<Answer<TokenRevoked>, Refusal> {
    revoke(&app, key, path.get("token_id")?).await
}

/// Revokes the caller's own token, if it has a `user` or is an admin's.
#[utoipa::path(delete, path = "/v1/whoami", tag = "Tokens", responses((status = 200, body = TokenRevoked)))]
pub(crate) async fn revoke_own_token(
    State(app): State<App>,
    actor: Actor,
    JsonBody(Nothing {}): JsonBody<Nothing>,
) -> Result<Answer<TokenRevoked>, Refusal> {
    // Many may share any other token.
    let is_personal =
        |token: &Arc<Token>| token.access == Access::Admin || app.state().user_of(token).is_some();
    let token = actor.0.filter(is_personal);
    let token = token.ok_or_else(|| Refusal::invalid("token", "only a person's token revokes itself"))?;
    revoke(&app, None, token.hash.id()).await
}

async fn revoke(app: &App, key: Option<RequestKey>, id: TokenId) -> Result<Answer<TokenRevoked>, Refusal> {
    let written = app.submit(key, Intent::Command(Command::Token(TokenCommand::Revoke(id)))).await?;
    let body = TokenRevoked::new(id.to_string(), written.revision);
    Ok(Answer::written(written.revision, written.replayed, body))
}

/// The caller's token. A caller without one is the admin `anonymous`, with an empty id.
#[utoipa::path(get, path = "/v1/whoami", tag = "Tokens", responses((status = 200, body = TokenDetails)))]
pub(crate) async fn whoami(
    State(app): State<App>,
    actor: Actor,
    query: QueryParameters,
) -> Result<Answer<TokenDetails>, Refusal> {
    query.finish()?;
    let state = app.state();
    Ok(Answer::read(
        state.revision(),
        actor.0.map_or_else(render::tokens::anonymous, |token| render::tokens::details(&state, &token)),
    ))
}
