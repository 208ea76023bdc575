//! The leader keeps the history within `history_memory`.
//!
//! It writes a file, and then enters it into the log. A crash between the two leaves only an unused file.

use std::collections::BTreeSet;
use std::time::Duration;

use slotkeeper_api::ProblemCode;
use slotkeeper_state::history::Record;
use slotkeeper_state::{HistoryCommand, LogicalTime, State};
use tokio::time::{Instant, sleep};

use crate::response::error::Refusal;
use crate::{App, store};

const PAUSE: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A single failure must drop nothing while a large backlog moves to the store.
const OUTAGE_BEFORE_DROPS: Duration = Duration::from_secs(60);
/// A lookup reads a whole file, so files are small.
const SEGMENT_JOBS_MAX: usize = 1_000;
const SEGMENT_BYTES_MAX: u64 = 2 << 20;
/// A request that began while a job ran finds it in memory for so long after its end.
const AGE_MIN_MS: u64 = 6_000;

pub(crate) async fn run(app: App) {
    let mut failing_since = None;
    loop {
        let outcome = if app.leads() { shrink(&app).await } else { Ok(false) };
        if let Ok(may_go_on) = outcome {
            failing_since = None;
            if !may_go_on {
                sleep(PAUSE).await;
            }
            continue;
        }

        // The failure has raised its alarm.
        let outage = failing_since.get_or_insert_with(Instant::now).elapsed();
        if outage >= OUTAGE_BEFORE_DROPS {
            let must_drop = || app.state().history().must_drop_in_outage();
            while must_drop() && super::submit(&app, HistoryCommand::Drop).await.is_ok() {}
        }
        sleep(outage.clamp(PAUSE, RETRY_PAUSE_MAX)).await;
    }
}

/// Returns whether a further step is worth it at once.
async fn shrink(app: &App) -> Result<bool, Refusal> {
    let state = {
        let state = app.state();
        if state.history().bytes() <= state.history().settings.memory_bytes {
            return Ok(false);
        }
        state.without_indexes()
    };
    let store = match store::open(app) {
        Err(refusal) if refusal.code() == ProblemCode::NoStore => {
            if !state.history().must_drop() {
                return Ok(false);
            }
            return super::submit(app, HistoryCommand::Drop).await.map(|()| true);
        }
        opened => opened?,
    };

    let (records, is_full) = oldest(&state, state.time_at(app.services.clock.wall_ms()));
    if records.is_empty() {
        return Ok(false);
    }
    let jobs = records.iter().map(|record| (record.id.clone(), record.job.packed_in)).collect();
    let file = store.write_segment(state, records).await?;
    super::submit(app, HistoryCommand::Store { file, jobs }).await.map(|()| is_full)
}

/// The jobs of the next file, and whether they fill it.
fn oldest(state: &State, now: LogicalTime) -> (Vec<Record>, bool) {
    let history = state.history();
    let old = history.by_end.iter().take_while(|(end, _)| end.after(AGE_MIN_MS) <= now);

    let mut records = Vec::new();
    let mut counted = BTreeSet::new();
    let mut bytes = 0;
    for record in old.filter_map(|(_, id)| history.record(id)) {
        let own = record.shared().filter(|(hash, _)| counted.insert(*hash));
        bytes += record.job.bytes() + own.map(|(_, shared)| shared.len() as u64).sum::<u64>();
        records.push(record);
        if records.len() == SEGMENT_JOBS_MAX || bytes >= SEGMENT_BYTES_MAX {
            return (records, true);
        }
    }

    // If the index of the files takes most of the memory, small files would only make it larger.
    if history.packed_bytes < history.settings.memory_bytes / 2 {
        records.clear();
    }
    (records, false)
}
