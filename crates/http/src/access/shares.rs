//! Holds tenants to their shares of the limits that all have in common, and raises the alarm.
//!
//! `state/shares.rs` has the rule. A request keeps a [`Taken`] while it is open, so that concurrent requests
//! cannot pass a share together.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use slotkeeper_api::monitoring::overview::Alarm;
use slotkeeper_api::{Problem, ProblemCode};
use slotkeeper_base::logging;
use slotkeeper_base::sync::locked;
use slotkeeper_state::election::{ELECTIONS_MAX, ElectionName, RecordKey, TOTAL_BYTES_MAX, record_bytes};
use slotkeeper_state::schedules::{SCHEDULE_BYTES_MAX, SCHEDULES_MAX, ScheduleName, ScheduleSpec};
use slotkeeper_state::{FilesId, Holdings, QueueName, RequestKey, State, limits};

use super::Actor;
use crate::App;
use crate::response::error::Refusal;

/// - Alarm `tenant_share_reached`: A queue has reached [its share of a
///   limit](../operating/security.md#shares-of-the-limits).
pub(crate) const ALARM: &str = "tenant_share_reached";
/// How long the alarm outlasts the last refusal.
const ALARM_LASTS: Duration = Duration::from_secs(60);

/// A limit that all tenants have in common.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SharedLimit {
    /// What it counts, in the plural.
    pub(crate) what: &'static str,
    pub(crate) max: usize,
}

/// The accounts of one server.
#[derive(Debug, Clone, Default)]
pub(crate) struct Shares(Arc<Mutex<Accounts>>);

#[derive(Debug, Default)]
struct Accounts {
    /// What open requests hold of each limit: in all, and by tenant.
    open: BTreeMap<&'static str, (u64, Holdings)>,
    /// When each alarm ends.
    alarms: BTreeMap<(&'static str, QueueName), Instant>,
}

/// A part of a limit. Dropping it gives the part back.
#[derive(Debug)]
#[must_use]
pub(crate) struct Taken {
    shares: Shares,
    what: &'static str,
    tenant: Option<QueueName>,
    amount: u64,
}

impl Taken {
    /// What all open requests of the same tenant hold; 0 for other roles.
    pub(crate) fn held_by_tenant(&self) -> u64 {
        let Some(tenant) = &self.tenant else { return 0 };
        self.shares.lock().open.get(self.what).map_or(0, |(_, by_tenant)| by_tenant.of(tenant))
    }
}

impl Drop for Taken {
    fn drop(&mut self) {
        let mut accounts = self.shares.lock();
        let (total, by_tenant) = accounts.open.entry(self.what).or_default();
        *total -= self.amount;
        self.tenant.iter().for_each(|tenant| by_tenant.subtract(tenant, self.amount));
    }
}

impl Shares {
    fn lock(&self) -> MutexGuard<'_, Accounts> {
        locked(&self.0)
    }

    /// Also returns what the open requests hold with it.
    fn take(&self, what: &'static str, tenant: Option<&QueueName>, amount: u64) -> (Taken, u64, Holdings) {
        let mut accounts = self.lock();
        let (total, by_tenant) = accounts.open.entry(what).or_default();
        *total += amount;
        tenant.into_iter().for_each(|tenant| by_tenant.add(tenant, amount));
        (Taken { shares: self.clone(), what, tenant: tenant.cloned(), amount }, *total, by_tenant.clone())
    }

    pub(crate) fn note_refusal(&self, what: &'static str, tenant: &QueueName, now: Instant) {
        let mut accounts = self.lock();
        accounts.alarms.retain(|_, until| *until > now);
        if accounts.alarms.insert((what, tenant.clone()), now + ALARM_LASTS).is_none() {
            logging::warn!(alarm = ALARM, queue = %tenant, what, "a tenant has used up its share");
        }
    }

    pub(crate) fn alarms(&self, now: Instant) -> Vec<Alarm> {
        let alarm = |(what, tenant): &(&str, QueueName)| Alarm {
            code: ALARM.to_owned(),
            detail: format!(
                "the tenant of queue `{tenant}` has used up its share of the {what}, and is refused more"
            ),
        };
        self.lock().alarms.iter().filter(|(_, until)| **until > now).map(|(key, _)| alarm(key)).collect()
    }
}

impl SharedLimit {
    /// Takes one unit for a stream or a wait. Only a tenant is refused, with `overloaded`. Locks the state.
    pub(crate) fn open(self, app: &App, actor: &Actor) -> Result<Taken, Refusal> {
        let Some(tenant) = actor.tenant() else { return Ok(app.shares.take(self.what, None, 1).0) };
        self.store(app, &app.state(), tenant, 1, 0, std::iter::empty()).map_err(|refusal| {
            Problem::new(ProblemCode::Overloaded, refusal.detail()).with_retry_after_ms(1_000).into()
        })
    }

    /// Like [`Self::open`], and refuses every role at the limit itself.
    pub(crate) fn open_at_most(self, app: &App, actor: &Actor) -> Result<Taken, Refusal> {
        let Self { what, max } = self;
        let taken = self.open(app, actor)?;
        if app.shares.lock().open.get(what).is_some_and(|(total, _)| *total > max as u64) {
            let detail = format!("this server has its limit of {max} {what} under way");
            return Err(Problem::new(ProblemCode::Overloaded, detail).with_retry_after_ms(1_000).into());
        }
        Ok(taken)
    }

    /// Takes `amount` for a write that adds to the `stored` units of `state`, which `held` lists by queue.
    /// The refusal is `limit_reached`.
    pub(crate) fn store<'a>(
        self,
        app: &App,
        state: &State,
        tenant: &QueueName,
        amount: usize,
        stored: usize,
        mut held: impl Iterator<Item = (&'a QueueName, u64)>,
    ) -> Result<Taken, Refusal> {
        let Self { what, max } = self;
        let (taken, open, by_tenant) = app.shares.take(what, Some(tenant), amount as u64);

        // The share covers what open requests hold, and what is stored.
        let mut in_requests = by_tenant.iter();
        let all = std::iter::from_fn(|| match in_requests.next() {
            None => held.next(),
            found => found,
        });
        if state.is_within_share(tenant, max as u64, stored as u64 + open, all) {
            return Ok(taken);
        }

        app.shares.note_refusal(what, tenant, app.services.clock.now());
        let detail = format!(
            "queue `{tenant}` has used up its share of the {max} {what}; the rest is kept for others{}",
            crate::response::error::way_out(what)
        );
        Err(Refusal::new(ProblemCode::LimitReached, detail))
    }
}

pub(crate) fn take_job(app: &App, queue: &QueueName) -> Result<Taken, Refusal> {
    let limit = SharedLimit { what: "jobs", max: limits::JOBS_MAX };
    let state = app.state();
    let counted = state.jobs_by_queue().map(|(_, jobs)| jobs as usize).sum();
    limit.store(app, &state, queue, 1, counted, state.jobs_by_queue())
}

/// Takes a place and the additional bytes for a tenant's schedule.
pub(crate) fn take_schedule(
    app: &App,
    name: &ScheduleName,
    spec: &ScheduleSpec,
) -> Result<[Taken; 2], Refusal> {
    let bytes = spec.bytes();
    let queue = &spec.submission.queue;
    let state = app.state();
    let index = state.schedule_index();
    let replaced = state.schedules().get(name).filter(|known| known.queue() == queue);

    let count = SharedLimit { what: "schedules", max: SCHEDULES_MAX };
    let added = usize::from(replaced.is_none());
    let place =
        count.store(app, &state, queue, added, state.schedules().len(), index.count_by_queue.iter())?;

    let size = SharedLimit { what: "bytes of schedules", max: SCHEDULE_BYTES_MAX };
    let growth = bytes.saturating_sub(replaced.map_or(0, |known| known.spec.bytes()));
    let room = size.store(app, &state, queue, growth, index.bytes() as usize, index.bytes_by_queue.iter())?;
    Ok([place, room])
}

pub(super) fn take_election(app: &App, queue: &QueueName) -> Result<Taken, Refusal> {
    let limit = SharedLimit { what: "elections", max: ELECTIONS_MAX };
    let state = app.state();
    // A name is owned before its election exists.
    let stored = state.elections().all().len().max(state.tokens().charged_election_count());
    limit.store(
        app,
        &state,
        queue,
        1,
        stored,
        state.tokens().charged_elections().map(|(_, queue)| (queue, 1)),
    )
}

/// Takes the bytes by which a tenant's write makes a record grow.
pub(crate) fn take_record(
    app: &App,
    actor: &Actor,
    name: &ElectionName,
    key: &RecordKey,
    value: &str,
) -> Result<Option<Taken>, Refusal> {
    let limit = SharedLimit { what: "bytes of records", max: TOTAL_BYTES_MAX };
    let state = app.state();
    let elections = state.elections();
    let tokens = state.tokens();

    let replaced = elections.get(name).and_then(|election| election.records.get(key));
    let growth =
        record_bytes(key, value).saturating_sub(replaced.map_or(0, |old| record_bytes(key, &old.value)));
    if !actor.is_tenant() || growth == 0 {
        return Ok(None);
    }

    let Some(queue) = tokens.owner_of(name).and_then(|queues| queues.first()) else { return Ok(None) };
    let held = tokens
        .charged_elections()
        .filter_map(|(name, queue)| Some((queue, elections.get(name)?.bytes as u64)));
    limit.store(app, &state, queue, growth, elections.bytes(), held).map(Some)
}

/// Takes the bytes of a tenant's upload, unless its queue has these files already.
pub(crate) fn take_upload(
    app: &App,
    actor: &Actor,
    queue: &QueueName,
    id: FilesId,
    bytes: usize,
) -> Result<Option<Taken>, Refusal> {
    let max = limits::INPUT_BYTES_TOTAL_MAX as usize;
    let state = app.state();
    if !actor.is_tenant() || state.has_input_files(queue, id) {
        return Ok(None);
    }
    let stored = state.input_bytes_by_queue().map(|(_, bytes)| bytes as usize).sum();
    let limit = SharedLimit { what: "bytes of input files", max };
    limit.store(app, &state, queue, bytes, stored, state.input_bytes_by_queue()).map(Some)
}

/// Marks the key of a tenant, whose share the leader then checks. Only the leader knows what an answer costs.
pub(crate) fn charge_key(actor: Option<&Actor>, key: &mut Option<RequestKey>) {
    if let Some((key, tenant)) = key.as_mut().zip(actor.and_then(Actor::tenant)) {
        key.key = key.key.charged_to(tenant);
    }
}
