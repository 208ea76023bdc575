//! The round loop's part in `optimal`, reservations, preemption and `defrag`. Other threads do the searches.

use std::time::Duration;

use slotkeeper_base::clock::thread_time;
use slotkeeper_base::logging;
use slotkeeper_scheduler::solver::{QUESTION_TIME, TimedSolver};
use slotkeeper_scheduler::{PlanAnswer, PlanQuestion};
use slotkeeper_state::Step;

use crate::intent::SubmitError;
use crate::round::builder::BatchBuilder;
use crate::round::speculation::{Draft, Measured};
use crate::round::submission::{Moving, RETRY_AFTER_MS};
use slotkeeper_base::background;

/// In a busy fleet, each answer is followed by the next question. With this rest, planning takes a fifth of a
/// core, and the provisional plans protect their holders meanwhile.
fn answer_and_rest(question: PlanQuestion) -> PlanAnswer {
    const REST_PER_WORK: u32 = 4;
    const REST_MAX: Duration = Duration::from_millis(250);

    let before = thread_time();
    let answer = question.answer();
    std::thread::sleep((thread_time().saturating_sub(before) * REST_PER_WORK).min(REST_MAX));
    answer
}

impl BatchBuilder {
    /// Starts the solver if the pass has paused for it, and it is not busy.
    pub(crate) fn ask_solver(&mut self, draft: &Draft) {
        if self.solving.is_some() || !self.scheduler.is_paused() {
            return;
        }
        let (failures, state) = (self.session.start_failures(), self.speculation.state());
        let question = self.scheduler.take_question(state, failures.avoidance(), draft.time(state));
        self.solving = question
            .map(|question| background::run(move || question.answer(&TimedSolver::new(QUESTION_TIME))));
    }

    /// Starts the search for victims and the planning of reservations, if the pass has asked for them.
    pub(crate) fn start_searches(&mut self, draft: &Draft) {
        if let Some(question) = self.scheduler.take_victim_question() {
            self.searching = Some(background::run(move || question.answer()));
        }

        let (failures, state) = (self.session.start_failures(), self.speculation.state());
        if let Some(question) =
            self.scheduler.take_plan_question(state, failures.avoidance(), draft.time(state))
        {
            self.planning = Some(background::run(move || answer_and_rest(*question)));
        }
    }

    /// Puts all commands of a plan into this round, or none.
    pub(crate) fn rearrange(&mut self, draft: &mut Draft, Moving { mut key, plan, reply_to }: Moving) {
        let state = self.speculation.state();
        if let Some(outcome) = key.as_ref().and_then(|key| state.replay(key)) {
            return draft.attach_to_batch(reply_to, outcome);
        }
        let commands = plan.commands(state, self.session.start_failures().avoidance());
        // The first command carries the key and the answer, so nothing is done if the key is refused.
        let measured: Vec<_> = match commands {
            Ok(commands) => {
                commands.into_iter().map(|command| Measured::new(Step::new(key.take(), command))).collect()
            }
            Err(rejection) => return draft.attach_to_batch(reply_to, self.speculation.refusal(rejection)),
        };
        if !draft.fits_with(&measured) {
            return reply_to.answer(Err(SubmitError::Overloaded { retry_after_ms: RETRY_AFTER_MS }));
        }
        if !reply_to.claim() {
            return;
        }
        let mut askers = vec![reply_to];
        for command in measured {
            if self.decide(draft, command, std::mem::take(&mut askers)).result.is_err() {
                return;
            }
        }
        logging::info!(moves = plan.moves.len(), grants = plan.grants.len(), "slots are moved");
    }
}
