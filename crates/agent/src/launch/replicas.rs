//! The replicas of services on this machine: their ports, their checks, and their withdrawal before a stop.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;
use std::time::Duration;

use futures::FutureExt as _;
use slotkeeper_api::workload::services::{Endpoint, HealthCheck};
use slotkeeper_base::sync::locked;
use slotkeeper_client::workload::health_checks;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use uuid::Uuid;

use super::Launches;
use super::process::table::Progress;
use super::streams::Entrance;
use crate::work::{StopReason, Work};

const STARTING_INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_secs(1);
/// A replica with neither a port nor a check is ready after this time. A wrong command exits earlier.
const SURVIVAL: Duration = Duration::from_secs(3);
/// So many failed checks in a row make a replica unhealthy.
const FAILURES_MAX: u32 = 3;
/// Clients are promised five seconds. The rest is for the way of the new list to them.
const WITHDRAWAL: Duration = Duration::from_millis(5_200);
/// How long a replica waits for its port while an earlier one still stops.
const PORT_WAIT: Duration = Duration::from_secs(60);

/// What the cluster must know of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passing,
    Failing {
        problem: String,
        is_overdue: bool,
    },
    /// The agent ends, and is going to stop the replica.
    Leaving,
}

#[derive(Default)]
pub(crate) struct Replicas {
    /// The ports in use, with whether their replica is stopping. A process may bind its port long after its
    /// start.
    ports: Mutex<BTreeMap<Uuid, (u16, bool)>>,
    checks: Mutex<BTreeMap<Uuid, AbortOnDropHandle<()>>>,
    pub(crate) verdicts: watch::Sender<BTreeMap<Uuid, Verdict>>,
}

impl Replicas {
    /// Refuses a port that is in use, because the replica's check would reach the other program.
    pub(super) async fn claim_port(&self, work: &Work) -> Result<(), String> {
        let Some(Endpoint { port, .. }) = work.endpoint() else { return Ok(()) };
        let deadline = Instant::now() + PORT_WAIT;
        loop {
            {
                let mut ports = locked(&self.ports);
                match ports.values().find(|(used, _)| *used == port) {
                    Some((_, true)) if Instant::now() < deadline => {}
                    Some(_) => return Err(format!("another replica has port {port}")),
                    None if is_bound(port) => return Err(format!("another program listens on port {port}")),
                    None => {
                        ports.insert(work.allocation_id, (port, false));
                        return Ok(());
                    }
                }
            }
            sleep(STARTING_INTERVAL).await;
        }
    }

    pub(super) fn note_stopping(&self, id: Uuid) {
        locked(&self.checks).remove(&id);
        locked(&self.ports).entry(id).and_modify(|(_, is_stopping)| *is_stopping = true);
    }

    pub(super) fn forget(&self, id: Uuid) {
        locked(&self.ports).remove(&id);
        self.verdicts.send_if_modified(|verdicts| verdicts.remove(&id).is_some());
    }
}

fn is_bound(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
        .is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
}

fn tell(verdicts: &watch::Sender<BTreeMap<Uuid, Verdict>>, id: Uuid, verdict: Verdict) {
    verdicts.send_if_modified(|all| all.insert(id, verdict.clone()) != Some(verdict));
}

impl Launches {
    /// Begins to check a process that has started, or that this agent has adopted.
    pub(super) fn begin_checks(&self, work: &Work) {
        let (id, endpoint) = (work.allocation_id, work.endpoint());
        let Some(health) = work.health_check() else { return };
        if let Some(endpoint) = &endpoint {
            locked(&self.replicas.ports).insert(id, (endpoint.port, false));
        }

        let probe = match (&health.command, endpoint) {
            (Some(command), _) => Probe::Command(command.clone(), self.entrance(id)),
            (None, Some(endpoint)) => Probe::Port(endpoint, health.http.clone()),
            (None, None) => Probe::Survival,
        };
        let checks = keep_checking(id, probe, health, self.replicas.verdicts.clone()).boxed();
        locked(&self.replicas.checks).insert(id, AbortOnDropHandle::new(tokio::spawn(checks)));
    }

    /// Lets a replica answer the clients that still have its endpoint.
    pub(super) async fn await_withdrawal(&self, work: &Work, reason: StopReason) {
        let id = work.allocation_id;
        let is_planned = matches!(reason, StopReason::Withdrawn | StopReason::Leaving);
        if !is_planned || work.endpoint().is_none() {
            return;
        }
        let Ok((_, mut progress)) = self.table.running(id) else { return };

        if reason == StopReason::Leaving && work.may_run_twice() {
            tell(&self.replicas.verdicts, id, Verdict::Leaving);
        }
        let ended = progress.wait_for(|progress| !matches!(progress, Progress::Running)).map(drop);
        let _ended_or_withdrawn = timeout(WITHDRAWAL, ended).await;
    }
}

async fn keep_checking(
    id: Uuid,
    probe: Probe,
    health: HealthCheck,
    verdicts: watch::Sender<BTreeMap<Uuid, Verdict>>,
) {
    let overdue_at = Instant::now() + Duration::from_millis(health.start_within.ms);
    if matches!(probe, Probe::Survival) {
        sleep(SURVIVAL).await;
        return tell(&verdicts, id, Verdict::Passing);
    }

    let mut has_passed = false;
    let mut failures = 0_u32;
    loop {
        let began = Instant::now();
        let outcome = timeout(Duration::from_millis(health.timeout.ms), probe.run()).await;
        match outcome.unwrap_or_else(|_| Err(format!("no answer within {}", health.timeout))) {
            Ok(()) => {
                (has_passed, failures) = (true, 0);
                tell(&verdicts, id, Verdict::Passing);
            }
            Err(problem) => {
                failures = failures.saturating_add(1);
                let is_overdue = !has_passed && Instant::now() >= overdue_at;
                if is_overdue {
                    let problem = format!("not ready within {}: {problem}", health.start_within);
                    tell(&verdicts, id, Verdict::Failing { problem, is_overdue });
                } else if failures >= FAILURES_MAX {
                    tell(&verdicts, id, Verdict::Failing { problem, is_overdue });
                }
            }
        }

        // A command is too expensive to run four times a second.
        let is_eager = !has_passed && matches!(probe, Probe::Port(..));
        sleep_until(began + if is_eager { STARTING_INTERVAL } else { INTERVAL }).await;
    }
}

enum Probe {
    Survival,
    /// With the path of an HTTP check.
    Port(Endpoint, Option<String>),
    Command(Vec<String>, Result<Entrance, String>),
}

impl Probe {
    async fn run(&self) -> Result<(), String> {
        match self {
            Self::Survival => Ok(()),
            // Clients use this address, so a process that listens only on loopback must fail.
            Self::Port(endpoint, None) => {
                match TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await {
                    Ok(_) => Ok(()),
                    Err(error) => Err(format!("cannot connect to its PORT at {endpoint}: {error}")),
                }
            }
            Self::Port(endpoint, Some(path)) => match health_checks::status_of(endpoint, path).await {
                Ok(200..=399) => Ok(()),
                Ok(status) => Err(format!("GET {path} gives status {status}")),
                Err(error) => Err(format!("cannot get {path} from its PORT at {endpoint}: {error}")),
            },
            Self::Command(command, entrance) => {
                let end = entrance.as_ref()?.run_silently(command.clone()).await;
                let end = end.map_err(|error| format!("its command cannot be run: {error}"))?;
                match (end.problem, end.code, end.signal) {
                    (Some(problem), ..) => Err(problem),
                    (_, Some(0), _) => Ok(()),
                    (_, Some(code), _) => Err(format!("its command exited with status {code}")),
                    (_, _, signal) => Err(format!("signal {} ended its command", signal.unwrap_or_default())),
                }
            }
        }
    }
}
