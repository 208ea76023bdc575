//! `/v1/invitations`, and the renewal of invited workers' tokens.
//!
//! Any client can call the routes that give tokens, so their refusals cost no log entry.

use std::sync::Arc;

use axum::extract::State;
use slotkeeper_api::access::invitations::{
    AcceptInvitation, CreateInvitation, INVITATION_TTL, InvitationAccepted, InvitationCreated,
    InvitationDetails, InvitationKind, InvitationLine, RenewToken,
};
use slotkeeper_api::access::tokens::{CreateToken, Role, Secret, TokenDetails};
use slotkeeper_api::render::tokens::role_of;
use slotkeeper_api::{Page, ProblemCode, render};
use slotkeeper_leader::Intent;
use slotkeeper_state::token::{Access, TokenId};
use slotkeeper_state::{
    Acceptor, Command, CredentialCommand, Invitation, Invitee, LogicalTime, Name, NewToken, Revision,
    TaskManagerId, Unaccepted,
};

use super::tokens;
use crate::App;
use crate::request::extract::{JsonBody, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    create_invitation: Leader, Tokens;
    list_invitations: Read, Tokens;
    revoke_invitation: Leader, Tokens;
    accept_invitation: Leader, Public;
    renew_token: Leader, Public;
}

fn now(app: &App) -> LogicalTime {
    LogicalTime(app.services.clock.wall_ms())
}

async fn submit(app: &App, command: CredentialCommand) -> Result<Revision, Refusal> {
    Ok(app.submit(None, Intent::Command(Command::Credential(command))).await?.revision)
}

fn refusal(cause: Unaccepted) -> Refusal {
    let is_conflict = matches!(cause, Unaccepted::IdInUse(_));
    let code = if is_conflict { ProblemCode::TaskManagerIdInUse } else { ProblemCode::Unauthenticated };
    Refusal::new(code, cause.to_string())
}

/// Creates an invitation. Its secret is returned only once.
#[utoipa::path(post, path = "/v1/invitations", tag = "Tokens", request_body = CreateInvitation,
    responses((status = 201, body = InvitationCreated)))]
pub(crate) async fn create_invitation(
    State(app): State<App>,
    JsonBody(request): JsonBody<CreateInvitation>,
) -> Result<Answer<InvitationCreated>, Refusal> {
    let invitee = invitee(&request)?;
    let ttl = request.ttl.unwrap_or(INVITATION_TTL);
    tokens::check_ttl(ttl)?;
    let secret = request.secret.unwrap_or_else(InvitationLine::new_secret);
    if !secret.expose().bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Refusal::invalid("secret", "it has only hexadecimal digits"));
    }
    if request.kind == InvitationKind::Server {
        ca_key(&app)?;
    }
    let tls = app.security.tls.as_ref().ok_or_else(|| {
        Refusal::invalid(
            "kind",
            "only a cluster with TLS gives invitations, such as one from `server --init`",
        )
    })?;
    let fingerprint = tls.fingerprint().ok_or_else(|| {
        Refusal::invalid("kind", "an invitation needs servers whose `--tls-cert` file ends with its CA")
    })?;
    let created_at = now(&app);
    let expires_at = created_at.after(ttl.ms);
    let invitation = Arc::new(Invitation {
        hash: secret.hash(),
        invitee,
        created_at,
        expires_at,
        uses: 0,
        is_revoked: false,
    });
    let revision = submit(&app, CredentialCommand::Invite(Arc::clone(&invitation))).await?;
    let line = InvitationLine {
        kind: request.kind,
        servers: crate::handlers::cluster::status::api_addresses(&app),
        fingerprint,
        secret,
    };
    let details = shown(app.state().invitation(&invitation.hash).unwrap_or(&invitation), created_at);
    Ok(Answer::written(revision, false, InvitationCreated { invitation: line.expose(), details })
        .created(true))
}

fn invitee(request: &CreateInvitation) -> Result<Invitee, Refusal> {
    let names_rights = request.role.is_some() || !request.queues.is_empty();
    match (request.kind, &request.user) {
        (InvitationKind::Server, None) if !names_rights => Ok(Invitee::Server),
        (InvitationKind::Worker, None) if !names_rights => Ok(Invitee::Worker),
        (InvitationKind::User, Some(_)) if request.role == Some(Role::Worker) => {
            Err(Refusal::invalid("role", "a person is no worker"))
        }
        (InvitationKind::User, Some(name)) => {
            let mut token = CreateToken::new(name.clone(), request.role.unwrap_or(Role::Tenant));
            token.queues = request.queues.clone();
            let access = tokens::access(&token)?;
            Ok(Invitee::Person { name: name.clone(), is_user: true, access })
        }
        _ => Err(Refusal::invalid("user", "a user needs one; a machine has none, and no `role` or `queues`")),
    }
}

fn ca_key(app: &App) -> Result<String, Refusal> {
    let missing =
        || Refusal::invalid("kind", "this cluster has its own PKI, so a server joins with `--join`");
    app.security.ca_key_pem.clone().ok_or_else(missing)
}

/// Lists invitations, ended ones included, without their secrets.
#[utoipa::path(get, path = "/v1/invitations", tag = "Tokens", params(
        ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
        ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<InvitationDetails>)))]
pub(crate) async fn list_invitations(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<InvitationDetails>>, Refusal> {
    let page = PageOf::<TokenId>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let body = page.fill(state.invitations().range(page.range()), |_, own| Some((shown(own, now(&app)), 0)));
    Ok(Answer::read(state.revision(), body))
}

/// Ends an invitation. The credentials that it has given stay.
#[utoipa::path(delete, path = "/v1/invitations/{invitation_id}", tag = "Tokens",
    params(("invitation_id" = String, Path, description = "The invitation's id", pattern = "^[0-9a-f]{16}$")),
    responses((status = 200, body = InvitationDetails)))]
pub(crate) async fn revoke_invitation(
    State(app): State<App>,
    path: PathParameters,
) -> Result<Answer<InvitationDetails>, Refusal> {
    let id: TokenId = path.get("invitation_id")?;
    app.services.cluster.read_barrier().await?;
    let known = app.state().invitations().get(&id).cloned();
    let known =
        known.ok_or_else(|| Refusal::new(ProblemCode::NotFound, format!("no invitation has the id {id}")))?;
    let revision = submit(&app, CredentialCommand::RevokeInvitation(id)).await?;
    let revoked = Invitation { is_revoked: true, ..Invitation::clone(&known) };
    Ok(Answer::written(revision, false, shown(&revoked, now(&app))))
}

/// Exchanges an invitation for a token. It needs no other token.
#[utoipa::path(post, path = "/v1/invitations/{invitation_id}/accept", tag = "Tokens", request_body = AcceptInvitation,
    params(("invitation_id" = String, Path, description = "The invitation's id, for the audit log", pattern = "^[0-9a-f]{16}$")),
    responses((status = 200, body = InvitationAccepted)))]
pub(crate) async fn accept_invitation(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(request): JsonBody<AcceptInvitation>,
) -> Result<Answer<InvitationAccepted>, Refusal> {
    let hash = request.secret.hash();
    let acceptor = acceptor(&request)?;
    if path.get::<TokenId>("invitation_id")? != hash.id() {
        return Err(refusal(Unaccepted::Unknown));
    }
    app.services.cluster.read_barrier().await?;
    let new = new_token(&app, &request.token);
    let check = || app.state().invited_token(&hash, &acceptor, new).map_err(refusal);
    let token = check()?;
    let ca_key_pem = (request.kind == InvitationKind::Server).then(|| ca_key(&app)).transpose()?;
    let submitted = submit(&app, CredentialCommand::Accept(hash, acceptor.clone(), new)).await;
    // Another caller may have been faster.
    let revision = submitted.map_err(|other| check().err().unwrap_or(other))?;
    let details = tokens::stored(&app.state(), &token);
    let ca_pem = app.security.tls.as_ref().map(|tls| tls.workers_pem()).unwrap_or_default();
    let body = InvitationAccepted {
        details,
        servers: crate::handlers::cluster::status::api_addresses(&app),
        ca_pem,
        ca_key_pem,
    };
    Ok(Answer::written(revision, false, body))
}

fn acceptor(request: &AcceptInvitation) -> Result<Acceptor, Refusal> {
    match (request.kind, &request.task_manager_id, &request.renewal_key) {
        (InvitationKind::Worker, Some(id), Some(key)) => Ok(Acceptor::Worker(id.clone(), key.hash())),
        (InvitationKind::User, None, None) => Ok(Acceptor::Person),
        (InvitationKind::Server, None, None) => {
            let address = request.api_addr.as_deref().unwrap_or_default().replace(['[', ']'], "");
            let name =
                Name::new(&format!("server-{}", address.replace(':', "-"))).or_else(|_| Name::new("server"));
            Ok(Acceptor::Server(name.expect("the second name is valid")))
        }
        _ => Err(Refusal::invalid(
            "task_manager_id",
            "a worker needs one and a `renewal_key`; others have none",
        )),
    }
}

fn new_token(app: &App, token: &Secret) -> NewToken {
    NewToken { hash: token.hash(), at: now(app), life_ms: app.security.credential_ttl_ms() }
}

/// Gives an invited worker its next token, also after the last one has expired.
///
/// Its present token stays, and any earlier one ends. The same request again changes nothing.
#[utoipa::path(post, path = "/v1/task-managers/{id}/token", tag = "Tokens", request_body = RenewToken,
    responses((status = 200, body = TokenDetails)))]
pub(crate) async fn renew_token(
    State(app): State<App>,
    path: PathParameters,
    JsonBody(request): JsonBody<RenewToken>,
) -> Result<Answer<TokenDetails>, Refusal> {
    let id: TaskManagerId = path.get("id")?;
    let key = request.renewal_key.hash();
    app.services.cluster.read_barrier().await?;
    let check = || app.state().check_key(&id, &key).map_err(refusal);
    check()?;
    let new = new_token(&app, &request.token);
    let submitted = submit(&app, CredentialCommand::Renew(id.clone(), key, new)).await;
    let revision = submitted.map_err(|other| check().err().unwrap_or(other))?;
    let details = tokens::stored(&app.state(), &new.of_worker(&id));
    Ok(Answer::written(revision, false, details))
}

fn shown(invitation: &Invitation, now: LogicalTime) -> InvitationDetails {
    let (kind, person) = match &invitation.invitee {
        Invitee::Server => (InvitationKind::Server, None),
        Invitee::Worker => (InvitationKind::Worker, None),
        Invitee::Person { name, access, .. } => (InvitationKind::User, Some((name, access))),
    };
    let status = match invitation.obstacle(now) {
        None => "open",
        Some(Unaccepted::Used) => "used",
        Some(Unaccepted::Revoked) => "revoked",
        Some(_) => "expired",
    };
    let queues = match person {
        Some((_, Access::Tenant(queues))) => queues.iter().cloned().collect(),
        _ => Vec::new(),
    };
    InvitationDetails {
        invitation_id: invitation.hash.id().to_string(),
        kind: kind.as_str().to_owned(),
        name: person.map(|(name, _)| name.to_string()),
        role: person.map(|(_, access)| role_of(access)),
        queues,
        status: status.to_owned(),
        uses: invitation.uses,
        created_at: render::wall_timestamp(invitation.created_at),
        expires_at: render::wall_timestamp(invitation.expires_at),
    }
}
