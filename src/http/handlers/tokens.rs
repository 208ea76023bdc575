//! `/v1/tokens` and `/v1/whoami`: creates, lists and revokes tokens.

use std::sync::Arc;

use axum::extract::State;

use crate::api::tokens::{Bootstrap, CreateToken, Role, Secret, TokenCreated, TokenDetails, TokenRevoked};
use crate::api::{Page, ProblemCode};
use crate::domain::token::{Access, TOKEN_QUEUES_MAX, Token, TokenId};
use crate::domain::{Command, LogicalTime, Name, RequestKey, TokenCommand};
use crate::http::App;
use crate::http::access::Actor;
use crate::http::access::rules::role_of;
use crate::http::request::convert;
use crate::http::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::http::request::pagination::PageOf;
use crate::http::response::error::Refusal;
use crate::http::response::{Answer, render};
use crate::http::routes::routes;
use crate::leader::Intent;

routes! {
    bootstrap_token: Leader, Public;
    create_token: Leader, Tokens;
    list_tokens: Read, Tokens;
    revoke_token: Leader, Tokens;
    whoami: Read, Any;
}

/// Creates the first admin token. It works once, and not on a server with `--admin-token-file`.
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
        state.tokens().is_bootstrapped() && !is_retry
    };
    if is_used || app.security.admin_token().is_some() {
        return Err(Refusal::new(
            ProblemCode::AlreadyBootstrapped,
            "this cluster has had an admin token already",
        ));
    }
    let name = Name::new("bootstrap").expect("the name is valid");
    let request = CreateToken { token: request.token, ..CreateToken::new(name, Role::Admin) };
    create(&app, None, request, TokenCommand::Bootstrap).await
}

/// Creates a token. Only this answer has its text.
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
    if request.ttl.is_some_and(|ttl| !(1_000..=100 * 365 * 86_400_000).contains(&ttl.ms)) {
        return Err(Refusal::invalid("ttl", "it is 1s to 100 years"));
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
    let written = app.submit(key, Intent::Command(Command::Token(command(token.clone())))).await?;
    // A retry gets the times of the first try.
    let details = shown(app.state().tokens().find(&token.hash).unwrap_or(&token));
    Ok(Answer::written(written.revision, written.replayed, TokenCreated { token: secret, details })
        .created(true))
}

fn access(request: &CreateToken) -> Result<Access, Refusal> {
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
    let body = page.fill(state.tokens().all().range(page.range()), |_, token| Some((shown(token), 0)));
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
    let id: TokenId = path.get("token_id")?;
    let written = app.submit(key, Intent::Command(Command::Token(TokenCommand::Revoke(id)))).await?;
    let body = TokenRevoked { token_id: id.to_string(), revision: written.revision };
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
    let anonymous = || TokenDetails {
        token_id: String::new(),
        name: "anonymous".to_owned(),
        role: Role::Admin,
        queues: Vec::new(),
        task_manager_id: None,
        created_at: render::timestamp(LogicalTime::default()),
        expires_at: None,
        rate_limit: None,
    };
    Ok(Answer::read(app.services.replica.revision(), actor.0.as_deref().map_or_else(anonymous, shown)))
}

fn shown(token: &Token) -> TokenDetails {
    let (queues, task_manager_id) = match &token.access {
        Access::Tenant(queues) => (queues.iter().cloned().collect(), None),
        Access::Worker(id) => (Vec::new(), Some(id.clone())),
        Access::Viewer | Access::Operator | Access::Admin => (Vec::new(), None),
    };
    TokenDetails {
        token_id: token.hash.id().to_string(),
        name: token.name.to_string(),
        role: role_of(&token.access),
        queues,
        task_manager_id,
        created_at: render::timestamp(token.created_at),
        expires_at: token.expires_at.map(render::timestamp),
        rate_limit: token.rate_limit,
    }
}
