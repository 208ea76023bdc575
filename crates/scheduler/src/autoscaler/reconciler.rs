//! Makes the providers agree with the committed state.
//!
//! - A call is made only for an intent that is committed, and any leader repeats it until its result is
//!   committed too.
//! - A worker is ended only when it is vacated. Its unreachable work counts as stopped only when the
//!   provider no longer lists it, because a provider can accept a stop that it cannot carry out.
//! - A listed worker that the state does not have is an orphan, and is ended.
//! - No call is made while the pools are paused.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use slotkeeper_state::pool::{WorkerPhase, is_vacated};
use slotkeeper_state::{LogicalTime, Name, PoolCommand, State, TaskManagerId, WorkerReport};

/// Starts and stops in flight at one provider.
const CALLS_MAX: usize = 32;
/// The pause between lists: while workers start, while some run, and otherwise.
const LIST_PAUSE_MS: [u64; 3] = [1_000, 3_000, 10_000];
/// The pause before a failed stop is repeated.
const RETRY_MS: u64 = 5_000;
/// How long a starting worker may be missing from the lists, which may come from a lagging replica.
const MISSING_MS: u64 = 5_000;

/// One call of a provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Call {
    /// The provider.
    pub provider: Name,
    /// What it is to do.
    pub action: Action,
}

/// What a provider is to do.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Start this worker.
    Start(TaskManagerId),
    /// End this worker. The id of an orphan can be any text.
    Stop(String),
    /// List the cluster's workers.
    List,
}

/// What a provider lists of a worker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Observed {
    /// It is starting or runs; with a cause, it cannot run yet.
    Alive(Option<Arc<str>>),
    /// It has ended.
    Failed(Arc<str>),
}

impl Observed {
    /// A worker that the provider is ending, and whose work may still run.
    pub fn terminating() -> Self {
        Self::Alive(Some("it is terminating".into()))
    }

    fn is_terminating(&self) -> bool {
        *self == Self::terminating()
    }
}

/// The workers of a list, which is empty for other calls, or the provider's error.
pub type CallResult = Result<BTreeMap<String, Observed>, Arc<str>>;

/// The calls of one leadership session.
#[derive(Debug, Default)]
pub struct Reconciler {
    in_flight: BTreeSet<Call>,
    /// Calls that are not repeated before a time.
    paused: BTreeMap<Call, LogicalTime>,
    listed_at: BTreeMap<Name, LogicalTime>,
    orphans: BTreeSet<Call>,
    /// Workers that a list has had, and since when the lists lack them.
    seen: BTreeMap<TaskManagerId, Option<LogicalTime>>,
}

impl Reconciler {
    /// The calls to begin. `state` must be committed, and `providers` are those that are configured.
    pub fn due(&mut self, state: &State, providers: &[Name], now: LogicalTime) -> Vec<Call> {
        let pools = state.pools();
        if pools.are_paused() {
            return Vec::new();
        }
        self.paused.retain(|_, until| now < *until);
        let mut wanted = Vec::new();
        let mut pauses: BTreeMap<&Name, u64> =
            providers.iter().map(|name| (name, LIST_PAUSE_MS[2])).collect();
        for (id, worker) in pools.workers() {
            if let Some(pause) = pauses.get_mut(&worker.provider) {
                *pause = (*pause).min(LIST_PAUSE_MS[usize::from(worker.phase >= WorkerPhase::Running)]);
            }
            let call = |action| Call { provider: worker.provider.clone(), action };
            match worker.phase {
                WorkerPhase::Requested => wanted.push(call(Action::Start(id.clone()))),
                WorkerPhase::Stopping
                    if is_vacated(state.task_managers().get(id).map(Arc::as_ref))
                        && !self.in_flight.contains(&call(Action::Start(id.clone()))) =>
                {
                    wanted.push(call(Action::Stop(id.to_string())));
                }
                _ => {}
            }
        }
        wanted.extend(self.orphans.iter().cloned());
        for (provider, pause) in pauses.into_iter().filter(|_| pools.mark().is_some()) {
            if self.listed_at.get(provider).is_none_or(|at| now >= at.after(pause)) {
                wanted.push(Call { provider: provider.clone(), action: Action::List });
            }
        }
        let mut counts: BTreeMap<Name, usize> = BTreeMap::new();
        self.in_flight.iter().for_each(|call| *counts.entry(call.provider.clone()).or_default() += 1);
        wanted.retain(|call| {
            let count = counts.entry(call.provider.clone()).or_default();
            let begins = (call.action == Action::List || *count < CALLS_MAX)
                && !self.paused.contains_key(call)
                && self.in_flight.insert(call.clone());
            *count += usize::from(begins);
            begins
        });
        wanted
    }

    /// The commands that record a result. For a list, `state` must have all that was committed when the list
    /// ended.
    pub fn commands(state: &State, call: &Call, result: &CallResult) -> Vec<PoolCommand> {
        let known =
            |id: &str| TaskManagerId::new(id).ok().filter(|id| state.pools().workers().contains_key(id));
        let report = |id: Option<TaskManagerId>, report| {
            id.map(|id| PoolCommand::Report(id, report)).into_iter().collect()
        };
        match (&call.action, result) {
            (Action::Start(id), Ok(_)) => report(Some(id.clone()), WorkerReport::Started(None)),
            (Action::Start(id), Err(cause)) => report(Some(id.clone()), WorkerReport::Failed(cause.clone())),
            (Action::Stop(id), Ok(_)) => {
                report(known(id).filter(|id| !may_run_work(state, id)), WorkerReport::Stopped)
            }
            (Action::Stop(id), Err(cause)) => {
                report(known(id), WorkerReport::StopFailed(format!("it could not be ended: {cause}").into()))
            }
            (Action::List, Err(_)) => Vec::new(),
            (Action::List, Ok(listed)) => {
                let own =
                    state.pools().workers().iter().filter(|(_, worker)| worker.provider == call.provider);
                own.filter_map(|(id, worker)| {
                    let Some(observed) = listed.get(id.as_str()) else {
                        let has_ended = worker.phase == WorkerPhase::Stopping && may_run_work(state, id);
                        return has_ended.then(|| PoolCommand::Report(id.clone(), WorkerReport::Stopped));
                    };
                    let news = match observed {
                        _ if observed.is_terminating() => return None,
                        Observed::Failed(cause) if worker.phase < WorkerPhase::Stopping => {
                            WorkerReport::Failed(cause.clone())
                        }
                        Observed::Alive(cause)
                            if worker.phase == WorkerPhase::Starting
                                && !is_recorded(cause.as_deref(), worker.cause.as_deref()) =>
                        {
                            WorkerReport::Started(cause.clone())
                        }
                        _ => return None,
                    };
                    Some(PoolCommand::Report(id.clone(), news))
                })
                .collect()
            }
        }
    }

    /// Reports the starting and the lost workers that their provider had and has no more. A worker that was
    /// never listed is left to `start_timeout`, and one that still answers to its lease.
    pub fn vanished(
        &mut self,
        state: &State,
        call: &Call,
        result: &CallResult,
        now: LogicalTime,
    ) -> Vec<PoolCommand> {
        let (Action::List, Ok(listed)) = (&call.action, result) else { return Vec::new() };
        let workers = state.pools().workers();
        self.seen.retain(|id, _| workers.get(id).is_some_and(|worker| worker.phase < WorkerPhase::Stopping));
        let own = workers
            .iter()
            .filter(|(_, worker)| worker.provider == call.provider && worker.phase < WorkerPhase::Stopping);
        let mut reports = Vec::new();
        for (id, worker) in own {
            let is_starting = worker.phase < WorkerPhase::Running;
            if listed.get(id.as_str()).is_some_and(|observed| !(is_starting && observed.is_terminating())) {
                self.seen.insert(id.clone(), None);
                continue;
            }
            let is_gone =
                self.seen.get_mut(id).is_some_and(|since| now >= since.get_or_insert(now).after(MISSING_MS));
            if is_gone && (is_starting || may_run_work(state, id)) {
                let when = if is_starting { " before it registered" } else { "" };
                let cause = format!("the worker was removed from its provider{when}");
                reports.push(PoolCommand::Report(id.clone(), WorkerReport::Failed(cause.into())));
            }
        }
        reports
    }

    /// Ends a call, after its commands were submitted. `state` is as for [`Reconciler::commands`].
    pub fn finish(&mut self, state: &State, call: &Call, result: &CallResult, now: LogicalTime) {
        self.in_flight.remove(call);
        self.orphans.remove(call);
        match (&call.action, result) {
            (Action::List, listed) => {
                self.listed_at.insert(call.provider.clone(), now);
                let is_known = |id: &str| {
                    TaskManagerId::new(id).is_ok_and(|id| state.pools().workers().contains_key(&id))
                };
                let unknown = (listed.iter().flatten())
                    .filter(|(id, observed)| !is_known(id) && !observed.is_terminating());
                self.orphans.extend(unknown.map(|(id, _)| Call {
                    provider: call.provider.clone(),
                    action: Action::Stop(id.clone()),
                }));
            }
            // If the result was committed, the call is not due any more; if not, it must not be repeated at
            // full speed.
            (_, result) => {
                self.paused.insert(
                    call.clone(),
                    now.after(if result.is_ok() { LIST_PAUSE_MS[0] } else { RETRY_MS }),
                );
            }
        }
    }
}

/// Whether the worker is lost with allocations, whose work may still run.
fn may_run_work(state: &State, id: &TaskManagerId) -> bool {
    state.task_managers().get(id).is_some_and(|known| known.is_lost() && !known.slots.is_empty())
}

/// The state keeps only the start of a long cause.
fn is_recorded(cause: Option<&str>, recorded: Option<&str>) -> bool {
    match (cause, recorded) {
        (Some(cause), Some(recorded)) => cause.starts_with(recorded),
        _ => cause == recorded,
    }
}
