//! Simulated TaskManagers of a benchmark: registration, heartbeats and removal.
//!
//! Each sends three heartbeats per timeout, even while others are still registering, and retries a failed
//! one. This traffic is not measured.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;
use slotkeeper_api::capacity::task_managers::TaskManagerRegistered;
use slotkeeper_base::sync::locked;
use slotkeeper_client::PipelinedRequest;
use tokio::task::JoinSet;

use super::caller::{Caller, Connection, Miss};
use super::leader::LeaderView;
use super::options::{BenchOptions, Workload};
use crate::exit::Exit;
use crate::failure::Failure;

/// Connections for registering and for heartbeats.
const CONNECTIONS: u32 = 16;
/// How long one request of the fleet may take.
const LIMIT: Duration = Duration::from_secs(10);
/// The pause after a heartbeat or a registration that failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Failures in a row after which a registration is given up.
const RETRIES_MAX: u32 = 100;

/// A registered TaskManager.
#[derive(Debug, Clone)]
pub(super) struct Registered {
    pub(super) id: String,
    epoch: u64,
    /// The last generation that it received. As for a real TaskManager, the leader sends only a newer list.
    generation: u64,
    timeout: Duration,
}

impl Registered {
    /// Where its heartbeats go.
    pub(super) fn heartbeat_target(&self) -> String {
        format!("/v1/task-managers/{}/heartbeat", self.id)
    }

    /// What a heartbeat says.
    pub(super) fn heartbeat_body(&self) -> String {
        format!("{{\"epoch\":{},\"generation\":{}}}", self.epoch, self.generation)
    }
}

/// What is read of the answer to a heartbeat.
#[derive(Debug, Deserialize)]
struct Beaten {
    generation: u64,
}

/// The TaskManagers of this run.
#[derive(Debug)]
pub(super) struct Fleet {
    pub(super) task_managers: Arc<Vec<Registered>>,
    /// Sends heartbeats; ends when it is dropped.
    _keepers: JoinSet<()>,
}

impl Fleet {
    /// Registers all TaskManagers and begins to keep them alive.
    ///
    /// # Errors
    /// Why one cannot be registered.
    pub(super) async fn start(
        run: &str,
        leader: &LeaderView,
        options: &BenchOptions,
    ) -> Result<Self, Failure> {
        let done = Arc::new(Mutex::new(Vec::new()));
        let (mut keepers, mut waiting) = (JoinSet::new(), Vec::new());
        for first in 0..CONNECTIONS.min(options.task_managers) {
            let (told, registered) = tokio::sync::oneshot::channel();
            waiting.push(registered);
            let part = Part {
                connection: Connection::to(leader),
                run: run.to_owned(),
                slots: options.task_manager_slots,
                numbers: (first..options.task_managers).step_by(CONNECTIONS as usize).collect(),
                done: Arc::clone(&done),
                keeps: options.workload != Workload::Heartbeats,
            };
            keepers.spawn(part.run(told));
        }
        for registered in waiting {
            let ended = || Failure::new(Exit::Bug, "a keeper of TaskManagers has ended");
            registered.await.map_err(|_| ended())?.map_err(|miss| {
                let message = format!("the TaskManagers can not be registered ({})", miss.code);
                Failure::new(Exit::Unavailable, message)
            })?;
        }
        let task_managers = std::mem::take(&mut *locked(&done));
        Ok(Self { task_managers: Arc::new(task_managers), _keepers: keepers })
    }
}

/// A part of the fleet on one connection.
struct Part {
    connection: Arc<Connection>,
    run: String,
    slots: u32,
    /// Which TaskManagers.
    numbers: Vec<u32>,
    done: Arc<Mutex<Vec<Registered>>>,
    keeps: bool,
}

type Told = tokio::sync::oneshot::Sender<Result<(), Miss>>;

impl Part {
    async fn run(self, told: Told) {
        // Each TaskManager has its own heartbeat task. A heartbeat may wait for a read barrier, so sequential
        // ones would be late.
        let mut kept = JoinSet::new();
        let registered = self.register_all(&mut kept).await;
        // The receiver is gone if another part has failed.
        let _ = told.send(registered);
        while kept.join_next().await.is_some() {}
    }

    async fn register_all(&self, kept: &mut JoinSet<()>) -> Result<(), Miss> {
        let mut caller = Caller::new(Arc::clone(&self.connection), LIMIT);
        for number in &self.numbers {
            let registered = self.insist(&mut caller, *number).await?;
            locked(&self.done).push(registered.clone());
            if self.keeps {
                kept.spawn(keep(Caller::new(Arc::clone(&self.connection), LIMIT), registered));
            }
        }
        Ok(())
    }

    /// Registers a TaskManager, with retries.
    async fn insist(&self, caller: &mut Caller, number: u32) -> Result<Registered, Miss> {
        let mut failures = 0;
        loop {
            match self.register(caller, number).await {
                Err(miss) if failures < RETRIES_MAX => {
                    failures += 1;
                    tokio::time::sleep(miss.pause.max(RETRY_PAUSE)).await;
                }
                result => return result,
            }
        }
    }

    async fn register(&self, caller: &mut Caller, number: u32) -> Result<Registered, Miss> {
        let id = format!("bench-{}-{number}", self.run);
        let body = json!({"task_manager_id": id, "session_id": self.run, "address": id, "slots": self.slots});
        let body = body.to_string();
        let request = PipelinedRequest {
            method: "POST",
            target: "/v1/task-managers",
            key: None,
            body: body.as_bytes(),
        };
        let answer = caller.call(request).await?;
        let registered: TaskManagerRegistered = serde_json::from_slice(answer)
            .map_err(|_| Miss { code: "unreadable".to_owned(), pause: Duration::ZERO })?;
        let timeout = Duration::from_millis(registered.heartbeat_timeout_ms);
        Ok(Registered { id, epoch: registered.epoch.0, generation: registered.generation.0, timeout })
    }
}

/// Sends the heartbeats of one TaskManager until it is lost or removed.
async fn keep(mut caller: Caller, mut task_manager: Registered) {
    let mut pause = task_manager.timeout / 3;
    loop {
        tokio::time::sleep(pause).await;
        let (target, body) = (task_manager.heartbeat_target(), task_manager.heartbeat_body());
        let request = PipelinedRequest { method: "POST", target: &target, key: None, body: body.as_bytes() };
        pause = match caller.call(request).await {
            Ok(answer) => {
                if let Ok(beaten) = serde_json::from_slice::<Beaten>(answer) {
                    task_manager.generation = beaten.generation;
                }
                task_manager.timeout / 3
            }
            // The registration is gone, so further heartbeats are useless.
            Err(miss) if matches!(miss.code.as_str(), "unknown_task_manager" | "stale_epoch") => return,
            Err(miss) => miss.pause.max(RETRY_PAUSE),
        };
    }
}
