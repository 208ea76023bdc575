//! Examples of the variants and fields of feature level 3.

use std::sync::Arc;

use slotkeeper_state::*;

use crate::level_3::*;
use crate::support::*;

pub fn commands() -> Vec<Command> {
    let session = TaskManagerSession::new("session").unwrap();
    let resumes =
        Resumption { sessions: vec![session.clone()], allocations: vec![AllocationId::minted(cluster(), 1)] };
    vec![
        Command::RegisterTaskManager {
            id: task_manager("tm"),
            session,
            address: "tm:1".into(),
            offer: Offer::Static { slots: 1, slot_profile: ResourceProfile::default() },
            labels: Labels::new(),
            capabilities: Capabilities { enforces_limits: Some(true), ..Default::default() },
            resumes: Some(Arc::new(resumes)),
            launchers: Default::default(),
            problem: None,
        },
        Command::ChangeSettings(SettingsPatch { keep_for_ms: Some(600_000), ..Default::default() }),
        submit("job", requirement("tasks", 0, 2), 5, 1),
        batch_action("job", BatchAction::Cancel),
        batch_action("job", BatchAction::Upload(input_files(&["a"], 2))),
        Command::Move(moving(MoveStep::Plan(task_manager("tm")))),
        Command::WithdrawNotices(vec![AllocationId::minted(cluster(), 1)]),
    ]
}

pub fn token_command() -> TokenCommand {
    TokenCommand::CreateForAllocation(Arc::new(AllocationToken {
        task_manager: task_manager("tm"),
        session: TaskManagerSession::new("session").unwrap(),
        allocation: AllocationId::minted(cluster(), 1),
        hash: token::TokenHash::of(b"a"),
    }))
}

fn moving(step: MoveStep) -> MoveCommand {
    MoveCommand {
        job: job("job"),
        requirement: RequirementName::new("line").unwrap(),
        old: AllocationId::minted(cluster(), 1),
        step,
    }
}

pub fn events() -> Vec<Event> {
    [MoveStep::Begin, MoveStep::StopOld, MoveStep::End]
        .map(|step| Event::AllocationMoving(Arc::new(moving(step))))
        .into_iter()
        .chain([Event::BatchChanged { job: job("job"), phase: BatchPhase::Running }])
        .collect()
}

pub fn rejections() -> Vec<Rejection> {
    vec![
        Rejection::WorkMayStillRun(task_manager("tm")),
        Rejection::IdempotencyKeySuperseded(2),
        Rejection::KeyShareUsed(queue("team")),
        Rejection::BatchConflict(job("job")),
    ]
}
