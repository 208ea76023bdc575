//! The level-3 fields of the random commands.

use std::sync::Arc;

use slotkeeper_state::*;

use super::generator::Choice;
use crate::level_3::*;

/// Gives `command` fields of level 3, or leaves it.
pub fn vary(state: &State, &Choice { who, what, amount, .. }: &Choice, mut command: Command) -> Command {
    let pick = who ^ what.rotate_left(3) ^ amount.rotate_left(5);
    let keep = |work: &mut Option<Arc<WorkSpec>>| {
        let terms = work.as_deref().cloned().unwrap_or_default();
        *work = Some(Arc::new(kept(terms, u64::from(pick) * 20, pick.is_multiple_of(5))));
    };
    match &mut command {
        Command::Allocate(request) if pick < 128 => keep(&mut request.work),
        Command::PutRequirements(put) if pick < 64 => {
            put.requirements.iter_mut().for_each(|line| keep(&mut line.work))
        }
        Command::PutRequirements(put) if pick < 128 => {
            let migrate = Some(Migrate { max_parallel: u32::from(pick % 3), ready_after_ms: 0 });
            for line in &mut put.requirements {
                line.work =
                    Some(Arc::new(WorkSpec { migrate, ..line.work.as_deref().cloned().unwrap_or_default() }));
            }
        }
        // The model does not predict the stop of a gang; `rules_batches` has random runs of gangs.
        Command::PutRequirements(put) if pick < 176 => {
            return match put.requirements.pop() {
                Some(line) => {
                    submit(put.job.as_str(), Requirement { min: 0, ..line }, 8, u32::from(pick % 2))
                }
                None => batch_action(put.job.as_str(), BatchAction::Upload(input_files(&["a"], pick.into()))),
            };
        }
        Command::CancelRevocations { .. } if pick < 128 => {
            return Command::WithdrawNotices(
                state.indexes().revoked().iter().map(|(_, id)| *id).step_by(2).collect(),
            );
        }
        Command::Token(_) if pick < 160 => {
            return crate::tokens::for_allocation(state, pick % 12).unwrap_or(command);
        }
        Command::RegisterTaskManager { capabilities, .. } if (128..144).contains(&pick) => {
            capabilities.kept_for.machine.extend(state.queues().keys().next_back().cloned());
        }
        Command::ChangeSettings(patch) => patch.keep_for_ms = Some(u64::from(pick) * 20),
        Command::RegisterTaskManager { id, .. } if pick < 128 => {
            if let Some(known) = state.task_managers().get(id) {
                let held: Vec<_> = known.slots.allocations().skip(usize::from(pick % 2)).copied().collect();
                return resuming(command, known.session.as_str(), &held);
            }
        }
        _ if pick >= 192 => return move_step(state, pick).unwrap_or(command),
        _ => {}
    }
    command
}

/// Any step for one of the two oldest slots of requirements, whether it applies or not.
fn move_step(state: &State, pick: u8) -> Option<Command> {
    let declared = state.allocations().iter().filter(|(_, slot)| slot.requirement.is_some());
    let (old, slot) = declared.take(usize::from(pick % 2) + 1).last()?;
    let step = match pick % 7 {
        0 => MoveStep::Plan(slot.task_manager.clone()),
        1..=3 => MoveStep::Begin,
        4 | 5 => MoveStep::StopOld,
        _ => MoveStep::End,
    };
    Some(Command::Move(MoveCommand {
        job: slot.job.clone(),
        requirement: slot.requirement.clone()?,
        old: *old,
        step,
    }))
}

/// The text of an idempotency key. At level 3, half of the keys belong to two sequences.
pub fn key(state: &State, number: u8) -> String {
    if state.feature_level() >= FeatureLevel::THREE && number >= 6 {
        format!("slotkeeper-seq:{}:{number}", number % 2)
    } else {
        format!("key-{number}")
    }
}
