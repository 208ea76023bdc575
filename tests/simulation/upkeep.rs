//! Simulated administration during a run: changes to settings, the queue's maximum, a service, and
//! TaskManager availability.
//!
//! `amends` undoes every restriction. `clients.rs` sends the requests.

use slotkeeper_state::{
    Command, FeatureLevel, QueueName, QueuePhase, ResourceLimit, ServiceCommand, SettingsPatch, State,
    TaskManager,
};
use slotkeeper_testkit::services::{replicas, submit_service};
use slotkeeper_testkit::support::job;

use crate::agents::{GRACE_MS, INTERVAL_MS, TIMEOUT_MS};
use crate::draw::Draw;
use crate::market::{TASK_MANAGERS_MAX, task_manager};

pub const SERVICE: &str = "service";

/// The first clients set the cluster up.
pub fn first_command(number: usize, draw: &mut Draw) -> Option<Command> {
    match number {
        0 => Some(Command::PatchSettings(SettingsPatch {
            heartbeat_interval_ms: Some(INTERVAL_MS),
            heartbeat_timeout_ms: Some(TIMEOUT_MS),
            lease_grace_ms: Some(GRACE_MS),
            expiries_per_second_max: Some(*draw.one_of(&[1, 2, 10])),
            mass_loss_share_percent: Some(*draw.one_of(&[30, 50, 100])),
            ..SettingsPatch::default()
        })),
        // Below the size of most fleets, so that concurrent requests compete for the last of the quota.
        1 => Some(put_queue(Some(draw.within(2..=6)))),
        _ => None,
    }
}

/// A random administrative command.
pub fn change(draw: &mut Draw, state: &State) -> Command {
    let id = task_manager(draw.index(TASK_MANAGERS_MAX));
    match draw.index(8) {
        0 if state.feature_level() < FeatureLevel::NEWEST => {
            Command::RaiseFeatureLevel { level: FeatureLevel::NEWEST, confirmed_in: state.session() }
        }
        2 | 3 if state.feature_level() >= FeatureLevel::EIGHT && has_launcher(state) => {
            change_service(draw, state)
        }
        0..=3 => change_settings(draw),
        4 | 5 => put_queue(Some(draw.within(4..=16))),
        6 => Command::Uncordon { id },
        _ => match draw.index(3) {
            0 => Command::Cordon { id },
            1 => Command::Drain { id, deadline_ms: None },
            _ => Command::Drain { id, deadline_ms: Some(draw.within(0..=3_000)) },
        },
    }
}

fn has_launcher(state: &State) -> bool {
    state.task_managers().values().any(|known| known.status.devices.is_some())
}

fn has_service(state: &State) -> bool {
    state.jobs().get(&job(SERVICE)).is_some_and(|job| job.service_line().is_some())
}

fn change_service(draw: &mut Draw, state: &State) -> Command {
    let desired = u32::from(draw.byte() % 2) + 1;
    match draw.index(6) {
        0 if has_service(state) => Command::Service(ServiceCommand::Scale(job(SERVICE), desired)),
        1 if has_service(state) => Command::Service(ServiceCommand::Restart(job(SERVICE))),
        2 if has_service(state) => Command::Service(ServiceCommand::RollBack(job(SERVICE))),
        version => submit_service(SERVICE, replicas("gpu", &version.to_string(), desired)),
    }
}

fn change_settings(draw: &mut Draw) -> Command {
    let timeout_ms = *draw.one_of(&[3 * INTERVAL_MS, TIMEOUT_MS, 2 * TIMEOUT_MS, 4 * TIMEOUT_MS]);
    Command::ChangeSettings(SettingsPatch {
        heartbeat_timeout_ms: Some(timeout_ms),
        lease_grace_ms: Some(draw.within(0..=GRACE_MS)),
        ..SettingsPatch::default()
    })
}

fn queue() -> QueueName {
    QueueName::new("default").unwrap()
}

fn put_queue(slots: Option<u64>) -> Command {
    let maximum = ResourceLimit { slots, ..ResourceLimit::default() };
    Command::PutQueue { name: queue(), maximum, phase: QueuePhase::Running }
}

/// The next command that deletes the service, uncordons a TaskManager or lifts the queue's maximum, if one is needed.
pub fn amends(state: &State) -> Option<Command> {
    if has_service(state) {
        return Some(Command::DeleteJob { id: job(SERVICE) });
    }
    let is_closed = |one: &TaskManager| one.returns_as.is_some() || !(one.is_accepting() || one.is_lost());
    if let Some((id, _)) = state.task_managers().iter().find(|(_, one)| is_closed(one)) {
        return Some(Command::Uncordon { id: id.clone() });
    }
    if let Some(id) = state.kept_cordons().by_id().keys().next() {
        return Some(Command::Uncordon { id: id.clone() });
    }
    let is_limited = state.queues()[&queue()].maximum.slots.is_some();
    is_limited.then(|| put_queue(None))
}
