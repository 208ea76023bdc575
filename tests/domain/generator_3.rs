//! The level-3 fields of the random commands.

use std::sync::Arc;

use slotkeeper::domain::*;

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
        Command::ChangeSettings(patch) => patch.keep_for_ms = Some(u64::from(pick) * 20),
        Command::RegisterTaskManager { id, .. } if pick < 128 => {
            if let Some(known) = state.task_managers().get(id) {
                let held: Vec<_> = known.slots.allocations().skip(usize::from(pick % 2)).copied().collect();
                return resuming(command, known.session.as_str(), &held);
            }
        }
        _ => {}
    }
    command
}

/// The text of an idempotency key. At level 3, half of the keys belong to two sequences.
pub fn key(state: &State, number: u8) -> String {
    if state.feature_level() >= FeatureLevel::THREE && number >= 6 {
        format!("slotkeeper-seq:{}:{number}", number % 2)
    } else {
        format!("key-{number}")
    }
}
