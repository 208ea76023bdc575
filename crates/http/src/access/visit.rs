//! One request on its way through authentication, the rate limit, authorization and audit.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use axum::response::{IntoResponse, Response};
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_api::render::DATES;
use slotkeeper_api::render::tokens::role_of;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_leader::Intent;
use slotkeeper_state::election::ElectionName;
use slotkeeper_state::token::Access;
use slotkeeper_state::{AllocationId, Command, CredentialCommand, JobId, QueueName, TokenCommand};
use tokio::sync::{Mutex, MutexGuard};

use super::audit::Entry;
use super::rules::{self, Rule, Verdict};
use super::shares::{self, Taken};
use super::{Actor, AuthMode, Credentials, bearer, deferred_token};
use crate::middleware::consistency::has_recovered;
use crate::response::error::Refusal;
use crate::response::{REVISION, Undecided};
use crate::{App, history};

/// How long a follower waits for a token that it does not know.
const REPLICATION_WAIT: Duration = Duration::from_millis(250);

/// Why a request is not served now.
pub(crate) enum Denied {
    Refused(Refusal),
    /// Refused by this replica's state, which may lack the newest writes.
    ByState(Refusal),
    /// The decision needs a step that waits.
    NotYet,
}

/// Locks by job id. Without them, two tenants that put the same new job could both find its id free.
pub(super) struct JobLocks(RandomState, Vec<Mutex<()>>);

impl Default for JobLocks {
    fn default() -> Self {
        Self(RandomState::new(), (0..1_024).map(|_| Mutex::new(())).collect())
    }
}

impl JobLocks {
    async fn lock(&self, job: &str) -> MutexGuard<'_, ()> {
        self.1[self.0.hash_one(job) as usize % self.1.len()].lock().await
    }
}

/// A request that is being decided or served. Dropping it writes its audit line, also if the client has left.
pub(crate) struct Visit<'a> {
    app: &'a App,
    actor: Option<Actor>,
    share: Option<Taken>,
    entry: Option<Entry>,
}

impl<'a> Visit<'a> {
    pub(crate) fn begin(app: &'a App, request: &Credentials<'_>) -> Self {
        let entry = if app.security.audit.is_some() { Entry::for_request(app, request) } else { None };
        Self { app, actor: None, share: None, entry }
    }

    /// The sender, once it is known.
    pub(crate) fn actor(&self) -> Option<&Actor> {
        self.actor.as_ref()
    }

    /// Decides without waiting.
    pub(crate) fn admit(&mut self, request: &Credentials<'_>) -> Result<(), Denied> {
        match self.decide(request)? {
            Verdict::Allowed => Ok(()),
            Verdict::NewJob(_) | Verdict::Claim(..) => Err(Denied::NotYet),
        }
    }

    fn decide(&mut self, request: &Credentials<'_>) -> Result<Verdict, Denied> {
        if self.app.security.auth == AuthMode::Off || request.rule == Rule::Public {
            return Ok(Verdict::Allowed);
        }

        // A request may be decided several times, but counts against the rate limit only once.
        let actor = match &self.actor {
            Some(actor) => actor,
            None => {
                let actor = self.actor.insert(authenticate(self.app, request)?);
                // The request may end the token.
                if let Some(entry) = &mut self.entry {
                    entry.user = actor.person(&self.app.state());
                }
                within_rate(self.app, actor).map_err(Denied::Refused)?;
                actor
            }
        };

        let role = role_of(actor.access());
        if !request.rule.admits(role, request.is_read()) {
            let detail = format!("the role `{}` may not {} {}", role.as_str(), request.method, request.route);
            return Err(Denied::Refused(Refusal::forbidden(detail)));
        }

        match actor.access() {
            Access::Tenant(_) | Access::Worker(_) => {
                rules::check_subject(&self.app.state(), actor, request).map_err(Denied::ByState)
            }
            Access::Operator | Access::Admin if request.route.ends_with("/campaign") => {
                Ok(rules::election_for_tenant(&self.app.state(), request).unwrap_or(Verdict::Allowed))
            }
            Access::Viewer | Access::Operator | Access::Admin => Ok(Verdict::Allowed),
        }
    }

    /// Decides again on a current state, for a request that [`Self::admit`] has not let in.
    async fn admit_after_waiting(&mut self, request: &Credentials<'_>) -> Result<(), Refusal> {
        let app = self.app;

        // Let the state catch up. A follower has no read barrier, so it waits for replication instead.
        if app.leads() {
            app.services.cluster.read_barrier().await?;
        } else if app.services.cluster.hears_leader() && has_recovered(app) && request.is_read() {
            tokio::time::sleep(REPLICATION_WAIT).await;
        } else {
            return Err(Refusal::no_leader("this server cannot check the token without a leader").undecided());
        }

        let mut verdict = self.decide(request);
        if let Ok(Verdict::Claim(name, queue)) = &verdict {
            // A deletion gives the name back at once.
            let _share =
                if request.method == "DELETE" { None } else { Some(shares::take_election(app, queue)?) };
            let claim = self.claim(name.clone(), queue.clone());
            app.submit(None, Intent::Command(claim)).await?;
            verdict = self.decide(request);
        }

        match verdict {
            Ok(Verdict::Allowed) => Ok(()),
            Ok(Verdict::NewJob(queue)) => {
                self.share = Some(shares::take_job(app, &queue)?);
                Ok(())
            }
            Err(Denied::Refused(refusal) | Denied::ByState(refusal)) => Err(refusal),
            Ok(Verdict::Claim(..)) | Err(Denied::NotYet) => {
                Err(Refusal::no_leader("the election changed meanwhile"))
            }
        }
    }

    /// An operator who names a queue gives the election to that queue alone.
    fn claim(&self, name: ElectionName, queue: QueueName) -> Command {
        let state = self.app.state();
        match self.actor.as_ref().filter(|actor| actor.is_tenant()).and_then(|actor| actor.person(&state)) {
            Some(person) => Command::Credential(CredentialCommand::ClaimElection(name, queue, person)),
            None => Command::Token(TokenCommand::ClaimElection(name, [queue].into())),
        }
    }

    /// Notes the outcome for the audit line.
    pub(crate) fn end(mut self, status: u16, revision: Option<u64>, is_undecided: bool) {
        if is_undecided {
            self.end_undecided();
        } else {
            self.entry = self.entry.take().map(|entry| entry.ended(status, revision));
        }
    }

    /// Writes no audit line. The request gets its line where it is decided, such as on the next leader.
    pub(crate) fn end_undecided(mut self) {
        self.entry = None;
    }

    /// Serves a read, unless the token or the subject's owner changes while it waits.
    async fn read(&mut self, request: &Credentials<'_>, serving: impl Future<Output = Response>) -> Response {
        let app = self.app;
        let actor = self.actor.clone().unwrap_or_default();
        let response = tokio::select! {
            biased;
            response = serving => actor.is_valid(app).then_some(response),
            () = app.token_watch.until_invalid(actor.clone()) => None,
        };

        match (response, self.decide(request)) {
            (None, _) => unknown_token().into_response(),
            (_, Err(Denied::Refused(refusal) | Denied::ByState(refusal))) => refusal.into_response(),
            (Some(response), _) => response,
        }
    }
}

impl Drop for Visit<'_> {
    fn drop(&mut self) {
        if let (Some(entry), Some(log)) = (self.entry.take(), &self.app.security.audit) {
            log.write(self.app, entry, self.actor.as_ref());
        }
    }
}

fn unknown_token() -> Refusal {
    Refusal::new(ProblemCode::Unauthenticated, "the token is unknown, revoked or expired")
}

fn authenticate(app: &App, request: &Credentials<'_>) -> Result<Actor, Denied> {
    let refused = |detail: &str| Denied::Refused(Refusal::new(ProblemCode::Unauthenticated, detail));
    if request.lacks_token(app) {
        return Err(refused("this request needs a token, in the header `Authorization: Bearer TOKEN`"));
    }

    let Some(header) = request.authorization else {
        app.services.metrics.http.without_token.inc();
        return Ok(Actor(None));
    };
    let hash =
        bearer(header).ok_or_else(|| refused("the header `Authorization` must be `Bearer TOKEN`, once"))?;
    Actor::with_token(app, &hash).ok_or_else(|| Denied::ByState(unknown_token()))
}

fn within_rate(app: &App, actor: &Actor) -> Result<(), Refusal> {
    let Some((token, limit)) = actor.0.as_ref().and_then(|token| Some((token, token.rate_limit?))) else {
        return Ok(());
    };
    app.security.rate_limits.take(token.hash.id(), limit, app.services.clock.now()).map_err(|wait| {
        let detail = format!("this token may send {limit} requests a second");
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).saturating_add(1);
        Problem::new(ProblemCode::RateLimited, detail).with_retry_after_ms(wait_ms).into()
    })
}

/// Has `serve` answer a request of the router, if the request is allowed.
pub(crate) async fn guarded<Serving: Future<Output = Response>>(
    app: &App,
    request: &Credentials<'_>,
    serve: impl FnOnce(Actor) -> Serving,
) -> Response {
    if let Some(allocation) = request.authorization.and_then(Secret::deferred_for)
        && let Err(refusal) = Box::pin(deferred_token::fetch(app, AllocationId(allocation))).await
    {
        return refusal.into_response();
    }

    // The job may be in the history. A write to it must unpack it first.
    let job = match request.rule {
        Rule::Job | Rule::PutJob => JobId::new(request.subject).ok(),
        _ => None,
    };
    let serve = async |actor| {
        if let Some(job) = &job
            && !request.is_read()
            && let Err(refusal) = history::unpack(app, job).await
        {
            return refusal.into_response();
        }
        serve(actor).await
    };

    // Each step reads the dates anew, because a new leader may correct them while the request waits.
    let mut steps = std::pin::pin!(admit_and_serve(app, request, serve));
    let serving = std::pin::pin!(std::future::poll_fn(|context| {
        let dates = app.state().dates().clone();
        DATES.sync_scope(dates, || steps.as_mut().poll(context))
    }));

    // An unknown caller must not make the server read the store.
    let is_known = || app.security.auth != AuthMode::Required || authenticate(app, request).is_ok();
    match &job {
        Some(job) if is_known() => {
            history::with_job(app, job, serving).await.unwrap_or_else(IntoResponse::into_response)
        }
        _ => serving.await,
    }
}

async fn admit_and_serve<Serving: Future<Output = Response>>(
    app: &App,
    request: &Credentials<'_>,
    serve: impl FnOnce(Actor) -> Serving,
) -> Response {
    let mut visit = Visit::begin(app, request);
    let must_lock =
        request.rule == Rule::PutJob && app.security.auth != AuthMode::Off && !request.lacks_token(app);
    let _job = if must_lock { Some(app.security.job_locks.lock(request.subject).await) } else { None };

    let admitted = match visit.admit(request) {
        Ok(()) => Ok(()),
        Err(Denied::Refused(refusal)) => Err(refusal),
        Err(Denied::ByState(_) | Denied::NotYet) => Box::pin(visit.admit_after_waiting(request)).await,
    };
    if let (Err(_), Some(entry)) = (&admitted, &mut visit.entry) {
        entry.kept_out(app, request);
    }

    let actor = visit.actor.clone().unwrap_or_default();
    let response = match admitted {
        Err(refusal) => refusal.into_response(),
        Ok(()) if request.is_read() && actor.0.is_some() => Box::pin(visit.read(request, serve(actor))).await,
        Ok(()) => serve(actor).await,
    };

    let revision = response.headers().get(REVISION).and_then(|value| value.to_str().ok()?.parse().ok());
    visit.end(response.status().as_u16(), revision, response.extensions().get::<Undecided>().is_some());
    response
}
