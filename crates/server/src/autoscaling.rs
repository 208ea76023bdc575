//! Runs the autoscaler while this node leads: submits its decisions, and makes its provider calls.
//!
//! Each call is a task of its own with a time limit, so a hung provider holds up neither allocations nor
//! other pools.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use slotkeeper_api::access::tokens::Secret;
use slotkeeper_api::capacity::resources::Profile;
use slotkeeper_base::clock::Clock;
use slotkeeper_base::logging;
use slotkeeper_http::ClusterView;
use slotkeeper_http::{AuthMode, JobFiles, Security};
use slotkeeper_leader::{Intent, Leader, Submission};
use slotkeeper_provider::{InstanceState, ProviderError, WorkerSpec};
use slotkeeper_raft::replica::Replica;
use slotkeeper_scheduler::autoscaler::{Action, Call, CallResult, Observed, Reconciler, Scaler};
use slotkeeper_state::TokenCommand;
use slotkeeper_state::election::{ElectionName, RecordKey};
use slotkeeper_state::pool::{Worker, WorkerPhase};
use slotkeeper_state::token::{Access, Token};
use slotkeeper_state::{
    Command, Condition, LogicalTime, Name, Offer, PoolCommand, TaskManagerId, WorkerReport,
};
use tokio::task::JoinSet;

use crate::extensions::Configured;
use crate::worker_results::WorkerResults;

/// A provider names the time that is left, so the same deadline varies a little between its lists.
const NOTICE_JITTER_MS: u64 = 2_000;
/// The pause between decisions. It grows with their cost, so that a large backlog takes at most a tenth of
/// one core.
const PAUSE: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a worker fetches the CAs.
const REFRESH_CA: &str = "30s";

/// What the autoscaler works with.
pub(crate) struct Autoscaling {
    leader: Leader,
    replica: Replica,
    cluster: Arc<dyn ClusterView>,
    clock: Arc<dyn Clock>,
    security: Arc<Security>,
    providers: BTreeMap<Name, Configured>,
    files: JobFiles,
}

impl Autoscaling {
    /// It runs until the returned task is dropped.
    pub(crate) fn start(
        providers: BTreeMap<Name, Configured>,
        (leader, replica): (&Leader, &Replica),
        (cluster, clock, security): (Arc<dyn ClusterView>, Arc<dyn Clock>, Arc<Security>),
        files: JobFiles,
    ) -> JoinSet<()> {
        leader.set_providers(providers.keys().cloned().collect());
        let local = providers.iter().filter(|(_, configured)| configured.provider.shares_machine());
        leader.set_local_providers(local.map(|(name, _)| name.clone()).collect());
        if security.auth != AuthMode::Off {
            let lacking = providers.iter().filter(|(_, configured)| configured.provider.lacks_work_user());
            security
                .providers_without_work_user
                .get_or_init(|| lacking.map(|(name, _)| name.clone()).collect());
        }

        let mut task = JoinSet::new();
        task.spawn(
            Self {
                leader: leader.clone(),
                replica: replica.clone(),
                cluster,
                clock,
                security,
                providers,
                files,
            }
            .run()
            .boxed(),
        );
        task
    }

    async fn run(self) {
        let this = Arc::new(self);
        loop {
            this.leader.serving().await;
            if let Some(end) = this.leader.session_end() {
                end.run_until_cancelled(this.lead()).await;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn lead(self: &Arc<Self>) {
        // Stay idle until the cluster has a pool.
        while self.replica.read().pools().mark().is_none() {
            tokio::time::sleep(PAUSE * 2).await;
        }
        let (mut scaler, mut reconciler, mut calls) =
            (Scaler::default(), Reconciler::default(), JoinSet::new());
        let mut results = WorkerResults::default();
        let began = self.clock.now();
        let now = || LogicalTime(u64::try_from((self.clock.now() - began).as_millis()).unwrap_or(u64::MAX));
        loop {
            let mut cost = Duration::ZERO;
            if let Ok(outlook) = self.leader.outlook().await {
                let deciding = self.clock.now();
                let decided = tokio::task::spawn_blocking(move || (scaler.decide(&outlook), scaler)).await;
                let Ok((mut commands, returned)) = decided else { return };
                (scaler, cost) = (returned, self.clock.now() - deciding);
                if self
                    .files
                    .store
                    .as_ref()
                    .is_some_and(|store| store.is_in_use(|| self.cluster.picture().members.len()))
                {
                    results.postpone(&mut commands, &self.replica.read(), &self.files.relay);
                }
                self.submit(commands).await;
            }
            while let Some(Ok((call, result))) = calls.try_join_next() {
                reconciler.finish(&self.replica.read(), &call, &result, now());
                let vanished = reconciler.vanished(&self.replica.read(), &call, &result, now());
                self.submit(vanished).await;
            }
            let due = reconciler.due(&self.replica.read(), self.leader.providers(), now());
            for call in due {
                calls.spawn(self.clone().make(call).boxed());
            }
            tokio::time::sleep((cost * 10).clamp(PAUSE, PAUSE_MAX)).await;
        }
    }

    /// Failures are dropped: the next decision sees the state as it is.
    async fn submit(&self, commands: Vec<PoolCommand>) {
        let handed_in = commands.into_iter().map(|command| {
            match &command {
                PoolCommand::Start { pool, count, .. } => {
                    logging::info!(%pool, count, "workers are requested")
                }
                PoolCommand::Report(id, WorkerReport::Failed(cause)) => {
                    logging::warn!(worker = %id, ?cause, "a worker has failed")
                }
                PoolCommand::Notice { id, deadline_ms } => {
                    logging::info!(worker = %id, deadline_ms, "a provider has announced the loss of a worker")
                }
                _ => {}
            }
            self.leader.hand_in(Submission::unkeyed(Intent::Command(Command::Pool(command))))
        });
        let pending: Vec<_> = handed_in.filter_map(Result::ok).collect();
        join_all(pending).await;
    }

    fn time_limit(&self, call: &Call) -> Duration {
        let is_slow =
            self.providers.get(&call.provider).is_some_and(|configured| configured.provider.starts_slowly());
        let (Action::Start(id), true) = (&call.action, is_slow) else { return CALL_TIMEOUT };
        let state = self.replica.read();
        let pool = state.pools().workers().get(id).and_then(|worker| state.pools().all().get(&worker.pool));
        Duration::from_millis(pool.map_or(0, |pool| pool.config.start_timeout_ms)).max(CALL_TIMEOUT)
    }

    /// A worker stays in the state until its provider has ended it, so the state knows every device in use.
    fn check_devices(&self, id: &TaskManagerId) -> Result<(), ProviderError> {
        let state = self.replica.read();
        match state.pools().taken_device(id, |provider| self.leader.is_local_provider(provider)) {
            Some((device, owner)) => Err(ProviderError(format!(
                "the device {}={} belongs to {owner}, which runs on the same machine",
                device.kind, device.id
            ))),
            None => Ok(()),
        }
    }

    async fn make(self: Arc<Self>, call: Call) -> (Call, CallResult) {
        let limit = self.time_limit(&call);
        let answered = tokio::time::timeout(limit, self.ask_provider(&call)).await;
        let late = || {
            ProviderError(format!("provider `{}` did not answer within {} s", call.provider, limit.as_secs()))
        };
        let mut result: CallResult = answered.unwrap_or_else(|_| Err(late())).map_err(|error| error.0.into());
        if let Err(cause) = &result {
            logging::warn!(provider = %call.provider, action = ?call.action, ?cause, "a provider's call has failed");
        }
        // A deposed leader would take the workers of its successor for orphans.
        if call.action == Action::List && self.leader.read_barrier().await.is_err() {
            result = Err("this node does not lead".into());
        }
        let commands = Reconciler::commands(&self.replica.read(), &call, &result);
        self.submit(commands).await;
        (call, result)
    }

    /// Gives a worker the CAs and a token of its own. A repeated start logs another token, and all stay
    /// valid: the call that created the worker may have been any of them.
    async fn add_credentials(&self, id: &TaskManagerId, spec: &mut WorkerSpec) -> Result<(), ProviderError> {
        if let Some(tls) = &self.security.tls {
            spec.env.insert("SLOTKEEPER_TLS_CA_PEM".to_owned(), tls.workers_pem());
            spec.env.insert("SLOTKEEPER_REFRESH_CA".to_owned(), REFRESH_CA.to_owned());
        }
        if self.security.auth == AuthMode::Off {
            return Ok(());
        }
        let secret = Secret::generate();
        let token = Token {
            hash: secret.hash(),
            name: Name::new(id.as_str()).expect("the id of a worker is a name"),
            access: Access::Worker(id.clone()),
            created_at: LogicalTime(self.clock.wall_ms()),
            expires_at: None,
            rate_limit: None,
        };
        let command = Command::Token(TokenCommand::CreateForWorker(Arc::new(token)));
        let failed = |error: &dyn std::fmt::Display| {
            ProviderError(format!("the worker's token was not created: {error}"))
        };
        let outcome = self.leader.submit(Submission::unkeyed(Intent::Command(command))).await;
        outcome
            .map_err(|error| failed(&error))?
            .result
            .as_ref()
            .as_ref()
            .map_err(|rejection| failed(rejection))?;
        spec.env.insert("SLOTKEEPER_TOKEN".to_owned(), secret.expose().to_owned());
        Ok(())
    }

    /// The addresses that the provider has `configured`, or else those of the members.
    fn servers_for_workers(&self, configured: &[String]) -> Vec<String> {
        let members = self.cluster.picture().members.into_iter().map(|member| member.api_addr);
        let mut servers = if configured.is_empty() { members.collect() } else { configured.to_vec() };

        // With its token, a worker would read a bare address as `https`.
        if self.security.tls.is_none() && self.security.auth != AuthMode::Off {
            for server in servers.iter_mut().filter(|server| !server.contains("://")) {
                server.insert_str(0, "http://");
            }
        }
        servers
    }

    fn record(&self, election: &str, key: &str) -> Option<Arc<str>> {
        let (election, key) = (election.parse::<ElectionName>().ok()?, key.parse::<RecordKey>().ok()?);
        Some(self.replica.read().elections().get(&election)?.records.get(&key)?.value.clone())
    }

    /// A notice ends the phase `Running`. After that, only an earlier deadline gives a worker another one.
    fn notices(&self, provider: &Name, notices_ms: &BTreeMap<String, u64>) -> Vec<PoolCommand> {
        let state = self.replica.read();
        let now = state.time_at(self.clock.wall_ms());
        let commands = notices_ms.iter().filter_map(|(id, &deadline_ms)| {
            let id = TaskManagerId::new(id).ok()?;
            let worker = state.pools().workers().get(&id)?;
            let announced = now.after(deadline_ms.saturating_add(NOTICE_JITTER_MS));
            let is_earlier = match state.task_managers().get(&id)?.condition {
                Condition::Draining { deadline } => deadline.is_none_or(|known| announced < known),
                _ => false,
            };
            let is_due = worker.provider == *provider && (worker.phase == WorkerPhase::Running || is_earlier);
            is_due.then_some(PoolCommand::Notice { id, deadline_ms })
        });
        commands.collect()
    }

    async fn ask_provider(&self, call: &Call) -> Result<BTreeMap<String, Observed>, ProviderError> {
        let Configured { provider, servers } = self.providers.get(&call.provider).ok_or_else(|| {
            ProviderError(format!(
                "the configuration file of node {} has no `[providers.{}]`",
                self.cluster.node_id(),
                call.provider
            ))
        })?;
        provider.locate(&|election, key| self.record(election, key))?;

        let mark = self.replica.read().pools().mark().map(|mark| mark.0.to_string()).unwrap_or_default();
        match &call.action {
            Action::Start(id) => {
                let worker = self.replica.read().pools().workers().get(id).cloned();
                if let Some(worker) = worker {
                    self.check_devices(id)?;
                    let mut spec = worker_spec(id, &worker, &self.servers_for_workers(servers));
                    self.add_credentials(id, &mut spec).await?;
                    provider.start(&mark, &spec).await?;
                }
            }
            Action::Stop(id) => {
                provider.stop(&mark, id).await?;
                logging::info!(provider = %call.provider, worker = ?id, "a worker was ended");
            }
            Action::List => {
                let inventory = provider.inventory(&mark).await?;
                self.submit(self.notices(&call.provider, &inventory.notices_ms)).await;
                return Ok(inventory.workers.into_iter().map(|(id, state)| (id, observed(state))).collect());
            }
        }
        Ok(BTreeMap::new())
    }
}

fn observed(state: InstanceState) -> Observed {
    match state {
        InstanceState::Alive => Observed::Alive(None),
        InstanceState::Blocked(cause) if cause == slotkeeper_provider::TERMINATING => Observed::terminating(),
        InstanceState::Blocked(cause) => Observed::Alive(Some(cause.into())),
        InstanceState::Failed(cause) => Observed::Failed(cause.into()),
        other => unreachable!("the server does not know the state {other:?}"),
    }
}

fn worker_spec(id: &TaskManagerId, worker: &Worker, servers: &[String]) -> WorkerSpec {
    let (template, mut spec) = (&worker.template, WorkerSpec::new(id.as_str(), worker.pool.as_str()));
    let labels: Vec<_> = template.labels_of(id).map(|(key, value)| format!("{key}={value}")).collect();
    let mut env = vec![
        ("ID", id.to_string()),
        ("POOL_WORKER", "true".to_owned()),
        ("SERVERS", servers.join(",")),
        ("SLOTS", template.slots.to_string()),
        ("LABELS", labels.join(",")),
    ];
    if let Offer::Dynamic { total, .. } = &template.offer {
        let [cpu_millis, memory @ ..] = total.plain();
        (spec.cpu_millis, spec.memory_bytes) = (cpu_millis, memory.into_iter().fold(0, u64::saturating_add));
        spec.extended_resources =
            total.extended().iter().map(|(name, amount)| (name.to_string(), *amount)).collect();
        env.push(("TOTAL_PROFILE", serde_json::to_string(&Profile::from(total)).expect("a profile is JSON")));
    }
    spec.env = env
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(name, value)| (format!("SLOTKEEPER_{name}"), value))
        .collect();
    let mut devices = BTreeMap::<_, Vec<_>>::new();
    for device in &template.devices {
        devices.entry(device.kind.to_string()).or_default().push(device.id.to_string());
    }
    spec.offer_devices(devices);
    spec
}
