//! Builders, stored examples and random commands for pools, beside `domain.rs`, which must be included as
//! `support`.

use std::sync::Arc;

use slotkeeper_state::pool::*;
use slotkeeper_state::*;

use crate::support::*;

pub fn pool(name: &str) -> PoolName {
    PoolName::new(name).unwrap()
}

/// Up to 100 workers, each with one core and 1 GiB for each default slot.
pub fn config(slots: u32, cost: u64) -> PoolConfig {
    let total = profile(1000 * u64::from(slots), u64::from(slots) << 30);
    let offer = Offer::Dynamic { total, slot_profile: profile(1000, 1 << 30) };
    PoolConfig {
        provider: Name::new("cloud").unwrap(),
        template: Arc::new(Template {
            offer,
            slots,
            labels: Labels::new(),
            devices: Vec::new(),
            queues: Default::default(),
        }),
        min: 0,
        max: 100,
        spare: 0,
        idle_timeout_ms: 30_000,
        start_timeout_ms: 60_000,
        cost_micros: cost,
        thresholds: None,
    }
}

pub fn put(name: &str, config: PoolConfig) -> Command {
    Command::Pool(PoolCommand::Put(pool(name), Arc::new(config)))
}

/// The registration of a worker as its template describes it.
pub fn registration(id: &TaskManagerId, template: &Template) -> Command {
    let mut command = register(id.as_str(), "first", template.offer.clone());
    if let Command::RegisterTaskManager { labels, capabilities, .. } = &mut command {
        capabilities.devices.clone_from(&template.devices);
        labels.extend(template.labels_of(id).map(|(key, value)| (key.clone(), value.to_owned())));
    }
    command
}

/// The command that three random numbers choose in `state`.
pub fn random(state: &State, who: u8, what: u8, amount: u8) -> Command {
    let (pools, name) = (state.pools(), format!("pool-{}", who % 2));
    let worker = pools.workers().iter().nth(usize::from(amount) % pools.workers().len().max(1));
    Command::Pool(match (what % 16, worker) {
        _ if pools.all().is_empty() && amount > 20 => return put(&name, config(2, 1)),
        (0, _) => return put(&name, PoolConfig { max: u32::from(amount % 4), min: 1, ..config(1, 1) }),
        (1, _) => PoolCommand::Delete(pool(&name)),
        (2, _) | (_, None) => PoolCommand::Start { pool: pool(&name), count: 2, after: pools.last_worker() },
        (3..7, Some((id, worker))) => return registration(id, &worker.template),
        (7, Some((id, _))) => PoolCommand::Notice { id: id.clone(), deadline_ms: amount.into() },
        (8, Some((id, _))) => PoolCommand::StopIdle {
            id: id.clone(),
            generation: state.task_managers().get(id).map(|known| known.generation),
        },
        (_, Some((id, _))) => PoolCommand::Report(id.clone(), reports().remove(usize::from(who % 5))),
    })
}

pub fn commands() -> Vec<PoolCommand> {
    let thresholds = Thresholds { steps: vec![ThresholdStep { start_at: 2, stop_below: 1 }], wait_max_ms: 9 };
    let id = task_manager("tm");
    vec![
        PoolCommand::Put(pool("pool"), Arc::new(PoolConfig { thresholds: Some(thresholds), ..config(2, 5) })),
        PoolCommand::Delete(pool("pool")),
        PoolCommand::Start { pool: pool("pool"), count: 2, after: 7 },
        PoolCommand::StopIdle { id: id.clone(), generation: Some(Generation(3)) },
        PoolCommand::Report(id.clone(), WorkerReport::Stopped),
        PoolCommand::Notice { id: id.clone(), deadline_ms: 120_000 },
        PoolCommand::Forget(id),
    ]
}

pub fn reports() -> Vec<WorkerReport> {
    vec![
        WorkerReport::Started(Some("Unschedulable".into())),
        WorkerReport::Failed("quota".into()),
        WorkerReport::TimedOut,
        WorkerReport::StopFailed("refused".into()),
        WorkerReport::Stopped,
    ]
}

pub fn phases() -> Vec<WorkerPhase> {
    vec![WorkerPhase::Requested, WorkerPhase::Starting, WorkerPhase::Running, WorkerPhase::Stopping]
}

pub fn events() -> Vec<PoolEvent> {
    let (id, phase, cause) = (task_manager("tm"), Some(WorkerPhase::Stopping), Some("quota".into()));
    vec![
        PoolEvent::Put(pool("pool")),
        PoolEvent::Deleted(pool("pool")),
        PoolEvent::Worker { id, pool: pool("pool"), phase, cause },
    ]
}
