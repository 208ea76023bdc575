//! The load of a shared fleet: a queue tree with guarantees, gangs, time limits and preemption.
//!
//! Half of the domain simulation's seeds use it. The oracle checks the rules of sharing in all of them.

use std::sync::Arc;

use slotkeeper_state::{
    Command, FeatureLevel, JobOrdering, PlacementRules, Preemption, QueueChange, QueueConfig, QueueName,
    QueuePolicy, Requirement, RequirementName, ResourceLimit, SchedulingPatch, SettingsPatch, State,
    WorkSpec,
};

use crate::draw::Draw;

/// The leaves with their parents.
const LEAVES: [(&str, Option<&str>); 4] =
    [("a", None), ("b", None), ("x", Some("team")), ("y", Some("team"))];

fn queue(name: &str) -> QueueName {
    QueueName::new(name).unwrap()
}

pub fn leaf(draw: &mut Draw) -> QueueName {
    queue(draw.one_of(&LEAVES).0)
}

/// The next step of setting the cluster up, if one is left.
pub fn setup(draw: &mut Draw, state: &State) -> Option<Command> {
    if state.feature_level() < FeatureLevel::NEWEST {
        Some(Command::RaiseFeatureLevel { level: FeatureLevel::NEWEST, confirmed_in: state.session() })
    } else if !state.queues().contains_key(&queue("team")) {
        Some(put_tree(draw))
    } else {
        (state.settings().scheduling == Default::default()).then(|| change_policy(draw))
    }
}

/// Another tree or another policy, under running jobs.
pub fn change(draw: &mut Draw) -> Command {
    if draw.percent(50) { put_tree(draw) } else { change_policy(draw) }
}

fn put_tree(draw: &mut Draw) -> Command {
    let mut put = Vec::new();
    for (name, parent) in LEAVES.into_iter().chain([("team", None)]) {
        let guaranteed = if name == "team" { 4 } else { draw.within(1..=2) };
        let (weight, extra) = (u32::from(draw.byte() % 3) + 1, draw.within(0..=2));
        let ordering = *draw.one_of(&[JobOrdering::Fifo, JobOrdering::Fair]);
        let mut limit = |percent, slots| ResourceLimit {
            slots: draw.percent(percent).then_some(slots),
            ..ResourceLimit::default()
        };
        let policy = QueuePolicy {
            parent: parent.map(queue),
            weight,
            guaranteed: limit(75, guaranteed),
            borrowing_limit: limit(20, extra + 1),
            lending_limit: limit(15, extra / 2),
            ordering,
            ..QueuePolicy::default()
        };
        put.push((
            queue(name),
            QueueConfig { maximum: limit(20, guaranteed + extra), policy, ..QueueConfig::default() },
        ));
    }
    Command::ChangeQueues(QueueChange { put, delete: Vec::new(), force: true })
}

fn change_policy(draw: &mut Draw) -> Command {
    let preemption =
        if draw.percent(80) { Preemption::On } else { *draw.one_of(&[Preemption::Observe, Preemption::Off]) };
    let scheduling = SchedulingPatch {
        preemption: Some(preemption),
        preemption_grace_ms: Some(*draw.one_of(&[0, 200, 1_000])),
        preemption_slots_max: Some(*draw.one_of(&[1, 100])),
        reservation_delay_ms: Some(*draw.one_of(&[0, 500, 5_000])),
        reservation_timeout_ms: Some(1_000),
        ..SchedulingPatch::default()
    };
    Command::ChangeSettings(SettingsPatch { scheduling, ..SettingsPatch::default() })
}

/// Elastic workers, or a gang of a master and workers; some with a time limit.
pub fn requirements(draw: &mut Draw) -> Vec<Requirement> {
    let max_duration_ms = draw.percent(20).then(|| draw.within(300..=3_000));
    let line = |name, min, desired| Requirement {
        name: RequirementName::new(name).unwrap(),
        profile: None,
        min,
        desired,
        rules: PlacementRules::default(),
        work: max_duration_ms.map(|_| Arc::new(WorkSpec { max_duration_ms, ..WorkSpec::default() })),
    };
    let (min, more) = (u32::from(draw.byte() % 2) + 1, u32::from(draw.byte() % 3));
    match draw.percent(50) {
        true => vec![line("master", 1, 1), line("workers", min, min + more)],
        false => vec![line("workers", 0, min + 2 * more)],
    }
}

/// With the default `history_memory`, an ended job stays in the working state for longer than a seed runs.
pub fn pack_ended_jobs_at_once() -> Command {
    Command::ChangeSettings(SettingsPatch { history_memory_bytes: Some(0), ..SettingsPatch::default() })
}

/// Sets `history_memory` or `usage_half_life`, or invites, admits, disables or renews a person or a worker.
pub fn administrative_change(draw: &mut Draw) -> Command {
    if draw.percent(10) {
        return Command::ConfirmBackup;
    }

    use slotkeeper_state::people::PersonPatch;
    use slotkeeper_state::token::{Access, TokenHash};
    use slotkeeper_state::{Acceptor, CredentialCommand, Invitation, Invitee, NewToken};
    use slotkeeper_state::{LogicalTime, Name, TaskManagerId};
    let is_worker = draw.percent(60);
    let secret = TokenHash::of(&[u8::from(is_worker)]);
    let key = TokenHash::of(&[draw.byte() % 2]);
    let new = NewToken { hash: TokenHash::of(&[draw.byte() % 8]), at: LogicalTime(0), life_ms: 1_000 };
    let id = TaskManagerId::new("invited").unwrap();
    Command::Credential(match draw.index(7) {
        0 => return pack_ended_jobs_at_once(),
        1 | 2 => {
            return Command::ChangeSettings(SettingsPatch {
                usage_half_life_ms: Some(*draw.one_of(&[0, 1_000, 8_000])),
                ..SettingsPatch::default()
            });
        }
        3 => {
            let person =
                Invitee::Person { name: Name::new("person").unwrap(), is_user: true, access: Access::Viewer };
            let invitee = if is_worker { Invitee::Worker } else { person };
            let (created_at, expires_at) = (LogicalTime(0), LogicalTime(1));
            CredentialCommand::Invite(
                Invitation { hash: secret, invitee, created_at, expires_at, uses: 0, is_revoked: false }
                    .into(),
            )
        }
        4 => CredentialCommand::Accept(
            secret,
            if is_worker { Acceptor::Worker(id, key) } else { Acceptor::Person },
            new,
        ),
        5 => CredentialCommand::ChangePerson(
            Name::new("person").unwrap(),
            PersonPatch { is_disabled: Some(draw.percent(50)), ..Default::default() },
        ),
        _ => CredentialCommand::Renew(id, key, new),
    })
}
