//! Makes a job of the history look like any other to the handlers.
//!
//! A request about one job runs [`with_job`], and `App::state` then shows that job wherever it is. A write
//! first returns the job to the working state. `listing` fills pages, and `upkeep` moves jobs to the store.

pub(crate) mod listing;
pub(crate) mod upkeep;

use std::cell::RefCell;
use std::ops::Deref;
use std::sync::Arc;

use slotkeeper_api::ProblemCode;
use slotkeeper_api::cluster::store::lost_file;
use slotkeeper_leader::Intent;
use slotkeeper_state::history::{Record, Segment};
use slotkeeper_state::{Command, HistoryCommand, JobId, State};
use slotkeeper_store::service::lost;
use slotkeeper_store::service::segments::Records;

use crate::App;
use crate::response::error::Refusal;

tokio::task_local! {
    static SUBJECT: Subject;
}

/// The job of the present request.
struct Subject {
    id: JobId,
    /// As it was at the request's start. It serves if the job is in the store, or moves there meanwhile.
    record: Option<Record>,
    /// The last state that showed it.
    shown: RefCell<Option<Arc<State>>>,
}

/// The applied state, or a copy without indexes that also has the request's job.
enum StateView<Locked> {
    Applied(Locked),
    WithJob(Arc<State>),
}

impl<Locked: Deref<Target = State>> Deref for StateView<Locked> {
    type Target = State;

    fn deref(&self) -> &State {
        match self {
            Self::Applied(state) => state,
            Self::WithJob(state) => state,
        }
    }
}

pub(crate) fn view<Locked: Deref<Target = State>>(state: Locked) -> impl Deref<Target = State> {
    match SUBJECT.try_with(|subject| subject.shown_in(&state)) {
        Ok(Some(copy)) => StateView::WithJob(copy),
        _ => StateView::Applied(state),
    }
}

impl Subject {
    fn shown_in(&self, state: &State) -> Option<Arc<State>> {
        if state.jobs().contains_key(&self.id) {
            return None;
        }
        let mut shown = self.shown.borrow_mut();
        if shown.as_ref().is_none_or(|shown| shown.revision() != state.revision()) {
            let history = state.history();
            let record = history
                .record(&self.id)
                .or_else(|| self.record.clone().filter(|record| history.has(&record.id)))?;
            let mut copy = state.without_indexes();
            copy.show_record(&record, false);
            *shown = Some(Arc::new(copy));
        }
        shown.clone()
    }
}

/// With `skips_lost`, a file that is missing or damaged has no jobs.
async fn read_segment(app: &App, segment: &Segment, skips_lost: bool) -> Result<Arc<Records>, Refusal> {
    let problem = "older jobs are in the store, and this server lacks the option `store`";
    let member_count = || app.services.cluster.picture().members.len();
    let service = app.store.as_ref().filter(|service| service.is_in_use(member_count));
    let service = service.ok_or_else(|| Refusal::new(ProblemCode::StoreUnavailable, problem))?;
    match service.read_segment(&segment.file.key).await? {
        Some(records) => Ok(records),
        None if skips_lost => Ok(Arc::default()),
        None => Err(lost::problem(&lost_file(&app.services.replica.read(), segment)).into()),
    }
}

/// A job of the history, with the number of its segment if it is in the store.
async fn find(app: &App, id: &JobId) -> Result<Option<(Option<u64>, Record)>, Refusal> {
    let segment = {
        let state = app.services.replica.read();
        if state.jobs().contains_key(id) {
            return Ok(None);
        }
        if let Some(record) = state.history().record(id) {
            return Ok(Some((None, record)));
        }
        state.history().segment_of(id).cloned()
    };
    let Some(segment) = segment else { return Ok(None) };

    // Boxed, so that other requests need no memory for it.
    let records = Box::pin(read_segment(app, &segment, false)).await?;
    Ok(records.get(id).map(|record| (Some(segment.file.number), record.clone())))
}

/// Fails if the job is in a store that is away.
pub(crate) async fn with_job<T>(app: &App, id: &JobId, work: impl Future<Output = T>) -> Result<T, Refusal> {
    let record = find(app, id).await?.map(|(_, record)| record);
    Ok(SUBJECT.scope(Subject { id: id.clone(), record, shown: RefCell::default() }, work).await)
}

/// Returns a job to the working state, if it is in the history. The caller has checked the rights.
pub(crate) async fn unpack(app: &App, id: &JobId) -> Result<(), Refusal> {
    // The job can move to the store before the first command is applied.
    for _ in 0..2 {
        let Some((number, record)) = find(app, id).await? else { break };
        let command = HistoryCommand::Unpack { job: id.clone(), stored: number.zip(Some(record)) };
        Box::pin(submit(app, command)).await?;
    }
    Ok(())
}

pub(crate) async fn submit(app: &App, command: HistoryCommand) -> Result<(), Refusal> {
    app.submit(None, Intent::Command(Command::History(command))).await.map(drop)
}
