//! `/v1/users`: lists, changes and disables people.

use std::collections::BTreeSet;
use std::ops::Bound;

use axum::extract::State;
use slotkeeper_api::access::users::{NAMED_MAX, PatchUser, User, UserDetails};
use slotkeeper_api::{Page, ProblemCode};
use slotkeeper_leader::Intent;
use slotkeeper_state::people::{Application, Person, PersonPatch};
use slotkeeper_state::sso::SsoCommand;
use slotkeeper_state::{Command, CredentialCommand, Name};

use crate::App;
use crate::access::Actor;
use crate::request::extract::{JsonBody, Key, PathParameters, QueryParameters};
use crate::request::pagination::PageOf;
use crate::response::Answer;
use crate::response::error::Refusal;
use crate::routes::routes;

routes! {
    list_users: Read, Tokens;
    get_user: Read, Tokens;
    patch_user: Leader, Tokens;
}

fn parsed(field: &str, text: &str) -> Result<Name, Refusal> {
    Name::of_person(text).map_err(|error| Refusal::invalid(field, error.to_string()))
}

/// Lists people, disabled ones included.
#[utoipa::path(get, path = "/v1/users", tag = "Tokens", params(
    ("limit" = Option<u32>, Query, description = "Items of a page, 1 to 1000, default 100"),
    ("cursor" = Option<String>, Query, description = "`next_cursor` of the page before")),
    responses((status = 200, body = Page<User>)))]
pub(crate) async fn list_users(
    State(app): State<App>,
    mut query: QueryParameters,
) -> Result<Answer<Page<User>>, Refusal> {
    let page = PageOf::<String>::take(&mut query)?;
    query.finish()?;
    let state = app.state();
    let after = match page.range().0 {
        Bound::Excluded(cursor) => Bound::Excluded(parsed("cursor", cursor)?),
        _ => Bound::Unbounded,
    };
    let body = page.fill(state.people().range((after.as_ref(), Bound::Unbounded)), |name, person| {
        Some((shown(name, person), 0))
    });
    Ok(Answer::read(state.revision(), body))
}

/// A user, with the tokens, jobs, schedules and applications of that user.
#[utoipa::path(get, path = "/v1/users/{user}", tag = "Tokens", responses((status = 200, body = UserDetails)))]
pub(crate) async fn get_user(
    State(app): State<App>,
    path: PathParameters,
    query: QueryParameters,
) -> Result<Answer<UserDetails>, Refusal> {
    query.finish()?;
    let body = details(&app, &parsed("user", &path.get::<String>("user")?)?)?;
    Ok(Answer::read(app.state().revision(), body))
}

/// Changes, disables or enables a person, in one write. With `cancel_jobs`, the answer names what was
/// cancelled.
#[utoipa::path(patch, path = "/v1/users/{user}", tag = "Tokens", request_body = PatchUser,
    responses((status = 200, body = UserDetails)))]
pub(crate) async fn patch_user(
    State(app): State<App>,
    actor: Actor,
    path: PathParameters,
    Key(key): Key,
    JsonBody(request): JsonBody<PatchUser>,
) -> Result<Answer<UserDetails>, Refusal> {
    let name = parsed("user", &path.get::<String>("user")?)?;
    let PatchUser { queues, unix_user, disabled, cancel_jobs, sso_subject } = request;
    if disabled == Some(true) && actor.person(&app.state()).as_ref() == Some(&name) {
        return Err(Refusal::invalid(
            "disabled",
            "you may be the last admin, so another admin must disable you",
        ));
    }
    app.services.cluster.read_barrier().await?;
    let before = details(&app, &name)?;

    let patch = PersonPatch { queues, unix_user, is_disabled: disabled, cancels_jobs: cancel_jobs };
    let command = match sso_subject {
        None => Command::Credential(CredentialCommand::ChangePerson(name.clone(), patch)),
        Some(subject) if patch == PersonPatch::default() => {
            Command::Sso(SsoCommand::Link(name.clone(), subject.into()))
        }
        Some(_) => return Err(Refusal::invalid("sso_subject", "change it in a request of its own")),
    };
    let written = app.submit(key, Intent::Command(command)).await?;

    let mut body = details(&app, &name)?;
    if cancel_jobs {
        body = UserDetails {
            jobs_active: before.jobs_active,
            jobs: before.jobs,
            applications: before.applications,
            ..body
        };
    }
    Ok(Answer::written(written.revision, written.replayed, body))
}

fn texts(items: impl IntoIterator<Item: ToString>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

fn shown(name: &Name, person: &Person) -> User {
    User {
        name: name.to_string(),
        queues: texts(&person.queues),
        unix_user: person.unix_user.as_ref().unwrap_or(name).to_string(),
        disabled: person.is_disabled,
    }
}

fn details(app: &App, name: &Name) -> Result<UserDetails, Refusal> {
    let state = app.state().without_indexes();
    let unknown = || {
        Refusal::new(ProblemCode::NotFound, format!("there is no person `{name}`; `invite user` creates one"))
    };
    let person = state.people().get(name).ok_or_else(unknown)?;

    let jobs = state.active_jobs_of(name);
    let applications: BTreeSet<_> =
        jobs.iter().filter_map(Application::of_job).map(|application| application.0).collect();
    let elections =
        state.election_people().iter().filter(|(_, owner)| *owner == name).map(|(election, _)| election);
    let mut invitations = state.invitations_of(name);
    invitations.retain(|id| {
        state.invitations().get(id).is_some_and(|own| app.services.clock.wall_ms() < own.expires_at.0)
    });
    let identity = state.sso().people.iter().find(|(_, person)| *person == name);

    Ok(UserDetails {
        user: shown(name, person),
        tokens: texts(state.tokens_of(name).iter().map(|token| token.hash.id())),
        invitations: texts(invitations),
        jobs_active: jobs.len() as u64,
        jobs: texts(jobs.iter().take(NAMED_MAX)),
        applications: texts(applications),
        elections: texts(elections.take(NAMED_MAX)),
        schedules: texts(state.schedules_of(name).iter().take(NAMED_MAX)),
        sso_subject: identity.map(|((_, subject), _)| subject.to_string()),
    })
}
