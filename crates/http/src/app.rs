//! Application state shared by all handlers. They reach the replica, leader and cluster only through `App`.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use slotkeeper_base::clock::Clock;
use slotkeeper_base::logging;
use slotkeeper_leader::{Intent, Leader, Leadership, SubmitError};
use slotkeeper_raft::replica::Replica;
use slotkeeper_raft::{Fitness, SystemResolver};
use slotkeeper_state::{
    ClusterId, JobId, Outcome, Rejection, Reply, RequestKey, Revision, State, StrategyName,
};
use slotkeeper_store::service::StoreService;
use slotkeeper_telemetry::Metrics;
use tokio::sync::{Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::access::Security;
use crate::access::shares::Shares;
use crate::access::token_watch::TokenWatch;
use crate::cluster_view::ClusterView;
use crate::handlers::capacity::assignments::SentLists;
use crate::handlers::long_polls::LongPolls;
use crate::handlers::monitoring::events::STREAMS_MAX;
use crate::middleware::admission::{Admission, InProgress};
use crate::middleware::forward::Forwarder;
use crate::middleware::refusal_throttle::RefusalThrottle;
use crate::notifications::Notifier;
use crate::options::HttpOptions;
use crate::relay::Relay;
use crate::response::error::Refusal;

/// The services that the handlers use.
#[derive(Clone)]
pub struct Services {
    /// Takes writes; answers `NotLeader` on the other nodes.
    pub leader: Leader,
    /// The applied state.
    pub replica: Replica,
    /// Leadership and membership.
    pub cluster: Arc<dyn ClusterView>,
    /// Where requests are counted.
    pub metrics: Metrics,
    /// Where the time comes from.
    pub clock: Arc<dyn Clock>,
}

/// The two ways to the files of jobs. The autoscaler shares them.
#[derive(Clone, Default)]
pub struct JobFiles {
    pub relay: Arc<Relay>,
    pub store: Option<Arc<StoreService>>,
}

/// What every handler shares.
#[derive(Clone)]
pub struct App(Arc<Shared>);

/// The inside of [`App`].
pub struct Shared {
    pub(crate) services: Services,
    pub(crate) options: HttpOptions,
    pub(crate) security: Arc<Security>,
    pub(crate) forwarder: Forwarder,
    pub(crate) leadership: watch::Receiver<Leadership>,
    pub(crate) long_polls: LongPolls,
    pub(crate) token_watch: TokenWatch,
    pub(crate) sent_lists: SentLists,
    /// One permit for each event stream that may be opened.
    pub(crate) event_streams: Arc<Semaphore>,
    pub(crate) turns: crate::middleware::turns::Turns,
    pub(crate) shares: Shares,
    pub(crate) relay: Arc<Relay>,
    pub(crate) store: Option<Arc<StoreService>>,
    pub(crate) transfers: crate::transfers::Transfers,
    pub(crate) notifier: Notifier,
    pub(crate) schedule_obstacles: crate::handlers::workload::schedules::Obstacles,
    admission: Admission,
    throttle: RefusalThrottle,
    pub(crate) stopping: CancellationToken,
    /// Set once this node has applied again what it had applied before it was started.
    pub(crate) has_recovered: OnceLock<()>,
    /// On the leader: the alarms of the other members.
    pub(crate) alarms_of_members: watch::Sender<Vec<slotkeeper_api::monitoring::overview::Alarm>>,
    node_id: OnceLock<u64>,
    cluster_id: OnceLock<ClusterId>,
}

impl Deref for App {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

/// A write that the state has taken.
#[derive(Debug)]
pub struct Written {
    pub(crate) reply: Reply,
    pub(crate) revision: Revision,
    pub(crate) replayed: bool,
}

impl App {
    /// Shares `services` under `options`; `stopping` is cancelled when the server stops.
    pub fn new(services: Services, options: HttpOptions, stopping: CancellationToken) -> Self {
        Self::with_security(
            services,
            options,
            Arc::default(),
            JobFiles::default(),
            Notifier::default(),
            stopping,
        )
    }

    pub(crate) fn with_security(
        services: Services,
        options: HttpOptions,
        security: Arc<Security>,
        JobFiles { relay, store }: JobFiles,
        notifier: Notifier,
        stopping: CancellationToken,
    ) -> Self {
        let forwarder =
            Forwarder::new(&options, Arc::new(SystemResolver)).with_tls(&options, security.tls.clone());
        let leadership = services.cluster.leadership();
        let admission = Admission::new(Arc::clone(&services.clock), options.in_progress_target);
        let throttle = RefusalThrottle::new(services.clock.now());
        Self(Arc::new(Shared {
            services,
            options,
            security,
            forwarder,
            leadership,
            long_polls: LongPolls::default(),
            token_watch: TokenWatch::default(),
            sent_lists: SentLists::default(),
            event_streams: Arc::new(Semaphore::new(STREAMS_MAX)),
            shares: Shares::default(),
            relay,
            store,
            notifier,
            admission,
            throttle,
            stopping,
            has_recovered: OnceLock::new(),
            turns: Default::default(),
            transfers: Default::default(),
            schedule_obstacles: Default::default(),
            alarms_of_members: watch::Sender::new(Vec::new()),
            node_id: OnceLock::new(),
            cluster_id: OnceLock::new(),
        }))
    }

    /// This node; 0 before it has an id. A node never changes its id.
    pub fn node_id(&self) -> u64 {
        if let Some(node_id) = self.node_id.get() {
            return *node_id;
        }
        let node_id = self.services.cluster.node_id();
        if node_id != 0 {
            // Another request may have stored the same id already.
            let _ = self.node_id.set(node_id);
        }
        node_id
    }

    /// The cluster of this node, once it belongs to one. A node never changes its cluster.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        if self.cluster_id.get().is_none()
            && let Some(cluster_id) = self.services.cluster.picture().cluster_id
        {
            // Another request may have stored the same id already.
            let _ = self.cluster_id.set(cluster_id);
        }
        self.cluster_id.get().copied()
    }

    /// The leader's id, if this node has heard from it recently.
    pub(crate) fn leader_id(&self) -> Option<u64> {
        self.last_leader_id().filter(|_| self.services.cluster.hears_leader())
    }

    /// The id of the last known leader, even if it is silent now.
    pub(crate) fn last_leader_id(&self) -> Option<u64> {
        self.leadership.borrow().leader.as_ref().map(|leader| leader.node_id)
    }

    /// Whether this node is the last known leader.
    pub(crate) fn leads(&self) -> bool {
        self.last_leader_id() == Some(self.node_id())
    }

    pub(crate) fn fitness(&self) -> Option<&Fitness> {
        self.services.cluster.fitness()
    }

    /// The applied state under a read lock; never held across an await. See `history` for old jobs.
    pub fn state(&self) -> impl Deref<Target = State> + '_ {
        crate::history::view(self.services.replica.read())
    }

    /// Refuses a strategy that this release does not know.
    pub(crate) fn check_strategy(&self, field: &str, strategy: Option<&StrategyName>) -> Result<(), Refusal> {
        let strategies = self.services.leader.strategies();
        let Some(unknown) = strategy.filter(|name| strategies.get(name).is_none()) else { return Ok(()) };
        let known = strategies.names().collect::<Vec<_>>().join(", ");
        Err(Refusal::invalid(field, format!("`{unknown}` is not known here; known are {known}")))
    }

    /// Submits a write to the leader and waits for its outcome.
    pub async fn submit(&self, key: Option<RequestKey>, request: Intent) -> Result<Written, Refusal> {
        let Outcome { result, revision, replayed } = self.outcome_of(key, request, None).await?;
        match Arc::unwrap_or_clone(result) {
            Ok(reply) => Ok(Written { reply, revision, replayed }),
            Err(rejection) => Err(Refusal::by_state(&rejection, revision, replayed)),
        }
    }

    /// Like `submit`, but returns the raw outcome. The caller handles a rejection.
    pub(crate) async fn outcome_of(
        &self,
        key: Option<RequestKey>,
        request: Intent,
        waiting_since: Option<Revision>,
    ) -> Result<Outcome, Refusal> {
        let in_progress = self.admit(&request)?;
        let waits = matches!(&request, Intent::Allocate(request) if request.wait_ms > 0);
        let submitted = self.services.leader.hand_in_since(key, request, waiting_since)?;
        let outcome = if waits {
            // Boxed, so that the many requests that do not wait need no memory for this future.
            Box::pin(self.admission.count(in_progress, submitted)).await
        } else {
            let outcome = submitted.await;
            drop(in_progress);
            outcome
        }?;
        if let Err(Rejection::KeyShareUsed(tenant)) = &*outcome.result {
            self.shares.note_refusal("idempotency keys", tenant, self.services.clock.now());
        }
        Ok(outcome)
    }
}

impl App {
    /// Delays a refusal for lack of slots if the job's queue has just had many of them.
    pub(crate) async fn hold_refusal(&self, job: &JobId) {
        let queue = self.state().jobs().get(job).map(|job| job.queue.clone());
        let held = queue.and_then(|queue| self.throttle.refused(queue, self.services.clock.now()));
        if let Some(rest_of_window) = held {
            self.services.metrics.http.refusals_held.inc();
            tokio::time::sleep(rest_of_window).await;
        }
    }

    /// Under overload, sheds a write that adds demand.
    fn admit(&self, request: &Intent) -> Result<InProgress<'_>, Refusal> {
        if !request.asks_for_more() {
            return Ok(self.admission.enter());
        }
        self.admission.admit().map_err(|retry_after| {
            SubmitError::Overloaded { retry_after_ms: self.shed_for_ms(retry_after) }.into()
        })
    }

    /// The retry delay in milliseconds, if a write that adds demand must be shed at `now`.
    pub(crate) fn shed(&self, now: Instant) -> Option<u64> {
        self.admission.shed(now).map(|retry_after| self.shed_for_ms(retry_after))
    }

    fn shed_for_ms(&self, retry_after: Duration) -> u64 {
        self.services.metrics.http.turned_away.inc();
        u64::try_from(retry_after.as_millis()).unwrap_or(u64::MAX)
    }
}

/// The answer to a reply of the wrong kind, which only a bug can cause.
pub(crate) fn unexpected(reply: &Reply) -> Refusal {
    logging::error!(?reply, "the state answered a command with a reply of another kind");
    Refusal::new(
        slotkeeper_api::ProblemCode::InternalError,
        "the state answered with a reply of another kind",
    )
}
