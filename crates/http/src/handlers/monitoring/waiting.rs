//! The requests that wait for slots, which the figures of every server include.
//!
//! The requests live in the leader's memory, and the leader sends the other servers a copy.

use std::sync::Arc;
use std::time::Duration;

use slotkeeper_state::State;
use slotkeeper_state::figures::{WaitingRequests, WorkFigures};

use crate::App;

const SHARE_EVERY: Duration = Duration::from_millis(500);

/// Keeps the other servers' copies up to date while this server leads.
pub(crate) async fn share(app: App) {
    loop {
        app.services.cluster.share_waiting_requests().await;
        tokio::time::sleep(SHARE_EVERY).await;
    }
}

impl App {
    /// The requests that wait at the leader of `state`. Without that leader, their callers have to ask again.
    pub(crate) fn waiting_requests(&self, state: &State) -> Arc<WaitingRequests> {
        let requests = self.services.replica.waiting_requests();
        let is_current = requests.session == state.session() && self.services.cluster.hears_leader();
        if is_current { requests } else { Arc::default() }
    }

    pub(crate) fn work_figures(&self, state: &State) -> WorkFigures {
        state.work_figures(&self.waiting_requests(state))
    }
}
