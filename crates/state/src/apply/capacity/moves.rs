//! Applies the steps of planned moves. The scheduler decides them.

use std::sync::Arc;

use crate::apply::Transaction;
use crate::{
    EndReason, Event, MoveCommand, MoveStep, Rejection, Reply, Revocation, RevocationCause, SlotMove, limits,
};

impl Transaction<'_> {
    pub(crate) fn move_slot(&mut self, command: &MoveCommand) -> Result<Reply, Rejection> {
        let MoveCommand { job, requirement, old, step } = command;
        let owner = self.job_of(job, None)?;
        let Some(line) = owner.requirements.get(requirement).filter(|_| owner.batch.is_none()) else {
            return Ok(Reply::Done);
        };
        let (lives, mut moves) = (line.granted.contains(old), line.moves.clone());
        let most = line.migrate().map_or(limits::MOVES_PARALLEL_MAX, |terms| terms.max_parallel);
        match (step, moves.under_way.iter().position(|moving| moving.old == *old)) {
            (MoveStep::Plan(to), None) if lives => {
                moves.planned.insert(*old, Some(to.clone()));
            }
            (MoveStep::Begin, None)
                if lives
                    && !line.is_moving(*old)
                    && moves.under_way.len() < usize::try_from(most).unwrap_or(usize::MAX) =>
            {
                let to = moves.planned.get(old).cloned().flatten();
                moves.under_way.push(SlotMove {
                    old: *old,
                    to,
                    replacement: None,
                    is_stopping: false,
                    has_failed: false,
                });
            }
            (MoveStep::StopOld, Some(index)) if lives => moves.under_way[index].is_stopping = true,
            (MoveStep::End, Some(index)) if !lives || line.pending() > 0 => {
                moves.under_way.remove(index);
            }
            _ => return Ok(Reply::Done),
        }
        self.change_requirement(job, requirement, |line| line.moves = moves);
        self.events.push(Event::AllocationMoving(Arc::new(command.clone())));
        if *step == MoveStep::StopOld {
            let moved = || {
                Arc::new(Revocation {
                    at: self.state.now,
                    for_job: job.clone(),
                    cause: RevocationCause::Moved,
                })
            };
            let revocation = self.allocation(*old).revocation.clone().unwrap_or_else(moved);
            let hung = self.allocation(*old).failing_check().cloned().map(EndReason::Unhealthy);
            self.evict(*old, hung.unwrap_or(EndReason::Revoked(revocation)));
        }
        Ok(Reply::Done)
    }
}
