//! The leader submits the runs of schedules when they are due.
//!
//! It only proposes. The state accepts a run only for the schedule's next date, so a command that is
//! repeated, or that comes from a deposed leader, changes nothing.

mod calendar;

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_base::logging;
use slotkeeper_state::Command;
use slotkeeper_state::schedules::{DueRun, Schedule, ScheduleAction, ScheduleName};

pub use self::calendar::{Calendar, CalendarError, parse_run_date, run_date, run_id, time_zone};
use crate::context::Shared;
use crate::internal_queue::InternalQueue;
use crate::session::Session;

/// The longest sleep, after which the leader notices a new schedule or a step of the clock.
const SLEEP_MAX_MS: u64 = 1_000;
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Many schedules can be due at midnight, and the internal queue also carries the expiries of leases.
const COMMANDS_AT_ONCE: usize = 64;

type Entry = (ScheduleName, Arc<Schedule>);

/// Serves the schedules until the session ends.
pub(crate) async fn run(shared: Arc<Shared>, session: Arc<Session>, queue: InternalQueue) {
    tokio::select! {
        () = session.end.cancelled() => {}
        () = serve(&shared, &queue) => {}
    }
}

async fn serve(shared: &Shared, queue: &InternalQueue) {
    // The clock of the previous leader may have been ahead, so a session begins as after a step back.
    let mut previous_ms = u64::MAX;
    loop {
        let now_ms = shared.deps.clock.wall_ms();
        let has_clock_gone_back = now_ms < previous_ms;
        if has_clock_gone_back && !review_all(shared, queue).await {
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        previous_ms = now_ms;

        let (due, next_ms) = due_at(shared, now_ms);
        if due.is_empty() {
            tokio::time::sleep(Duration::from_millis((next_ms - now_ms).min(SLEEP_MAX_MS))).await;
        } else if !advance(shared, queue, &due).await {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

/// The first schedules that are due, and the earliest date of any run.
fn due_at(shared: &Shared, now_ms: u64) -> (Vec<Entry>, u64) {
    let state = shared.deps.replica.read();
    let by_date = &state.schedule_index().due;
    let due = by_date.iter().take_while(|(date_ms, _)| *date_ms <= now_ms).take(COMMANDS_AT_ONCE);
    let due = due.filter_map(|(_, name)| Some((name.clone(), Arc::clone(state.schedules().get(name)?))));
    (due.collect(), by_date.iter().next().map_or(u64::MAX, |(date_ms, _)| *date_ms))
}

/// Corrects the next date of every schedule. Returns whether all corrections were applied.
async fn review_all(shared: &Shared, queue: &InternalQueue) -> bool {
    let schedules = shared.deps.replica.read().schedules().clone();
    let all: Vec<Entry> =
        schedules.iter().map(|(name, schedule)| (name.clone(), Arc::clone(schedule))).collect();

    let mut is_done = true;
    for some in all.chunks(COMMANDS_AT_ONCE) {
        is_done &= advance(shared, queue, some).await;
        tokio::task::yield_now().await;
    }
    is_done
}

/// Returns whether the state has accepted all commands.
async fn advance(shared: &Shared, queue: &InternalQueue, schedules: &[Entry]) -> bool {
    let now_ms = shared.deps.clock.wall_ms();
    let commands = schedules.iter().filter_map(|(name, schedule)| {
        let action = next_action(name, schedule, now_ms)?;
        Some(queue.submit(Command::Schedule(name.clone(), action)))
    });

    let answers = futures::future::join_all(commands).await;
    answers.iter().all(|answer| answer.as_ref().is_ok_and(|outcome| outcome.result.is_ok()))
}

/// What a leader whose clock shows `now_ms` does with a schedule.
pub fn next_action(name: &ScheduleName, schedule: &Schedule, now_ms: u64) -> Option<ScheduleAction> {
    if schedule.pause.is_some() {
        return None;
    }
    action_by_calendar(name, schedule, now_ms).unwrap_or_else(|error| {
        logging::warn!(schedule = %name, %error, "a schedule is paused");
        Some(ScheduleAction::Pause(format!("because {error}").into()))
    })
}

fn action_by_calendar(
    name: &ScheduleName,
    schedule: &Schedule,
    now_ms: u64,
) -> Result<Option<ScheduleAction>, CalendarError> {
    let calendar = Calendar::of(&schedule.spec.recurrence)?;
    let due_ms = schedule.next_ms;
    let next_ms = calendar.upcoming_run(schedule, now_ms)?;

    // A clock that was behind can return to a time that has had its run.
    let is_due = due_ms <= now_ms && schedule.served_span(now_ms).is_none();
    if !is_due {
        return Ok((next_ms != due_ms).then_some(ScheduleAction::Reschedule { from_ms: due_ms, next_ms }));
    }

    let following_ms = calendar.date_after(due_ms, due_ms)?;
    let job = run_id(name, due_ms)?;
    let date = Some(run_date(&schedule.spec, due_ms)?);
    Ok(Some(ScheduleAction::Fire(DueRun { due_ms, following_ms, next_ms, job, date })))
}
