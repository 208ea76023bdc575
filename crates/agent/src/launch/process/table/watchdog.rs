//! The agent's part in halting launched work on time, also if a supervisor has stalled.
//!
//! A supervisor that answers pings freezes and kills its work itself. For any other supervisor, the agent
//! looks at the processes, and kills those that still run at their deadline or after their grace.

use std::time::{Duration, Instant};

use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_base::logging::warn;
use tokio::sync::watch;
use uuid::Uuid;

use super::{Hold, Progress, State, Table};
use crate::launch::process::link::Link;
use crate::launch::process::protocol::{Request, boot_clock};
use crate::launch::process::tree::Tree;
use crate::launch::supervisor::deadlines::{HALT_LEAD_MAX, halt_lead};
use crate::message::Message;

/// A supervisor that has left a ping unanswered for this long has stalled.
const STALLED_AFTER: Duration = Duration::from_secs(2);

/// The agent's look at a process whose deadline is near.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Check {
    NotDue,
    /// On the boot clock.
    DueAt(Duration),
    Begun,
}

impl Table {
    /// Halts the processes whose deadline is near, while `remaining` is left of the lease.
    pub(in crate::launch) fn halt_early(&self, remaining: Duration) {
        if remaining <= HALT_LEAD_MAX {
            self.state().links.values_mut().for_each(Link::ping);
            self.halt_due(|keep_for| keep_for.saturating_add(remaining));
        }
    }

    /// The same once the lease is `overdue`. Also kills the processes that have been frozen for `frozen_max`.
    pub(in crate::launch) fn halt_overdue(&self, overdue: Duration, frozen_max: Duration) {
        self.overdue.send_replace(Some(overdue));
        {
            let State { links, processes, .. } = &mut *self.state();
            for (id, process) in processes.iter_mut() {
                if matches!(process.hold, Hold::Leased | Hold::Frozen)
                    && process.keep_for.saturating_add(frozen_max) <= overdue
                    && let Some(link) = links.get(&process.link)
                {
                    link.send(Request::Kill(*id));
                    process.hold = Hold::Killed;
                }
            }
        }
        self.halt_due(|keep_for| keep_for.saturating_sub(overdue));
    }

    /// Freezes each due process, or kills it if it is withdrawn, also within its grace. `time_left` gives
    /// the time until the deadline of work with a `keep_for`.
    fn halt_due(&self, time_left: impl Fn(Duration) -> Duration) {
        let State { links, processes, lease_length, .. } = &mut *self.state();
        let now = boot_clock();
        let mut unwatched = Vec::new();
        for (id, process) in processes.iter_mut() {
            let lead = halt_lead(*lease_length, process.keep_for);
            if time_left(process.keep_for) > lead {
                continue;
            }

            let mut link = links.get_mut(&process.link);
            if let Some(link) = &mut link {
                match process.hold {
                    Hold::Leased => {
                        link.send(Request::Freeze(*id));
                        process.hold = Hold::Frozen;
                    }
                    Hold::Withdrawn => {
                        link.send(Request::Kill(*id));
                        process.hold = Hold::Killed;
                    }
                    Hold::Frozen | Hold::Killed | Hold::Expired => {}
                }
                link.ping();
            }

            // A supervisor that cannot answer pings gets most of the lead to freeze the work.
            if process.check == Check::NotDue {
                process.check = Check::DueAt(now + lead * 3 / 5);
            }
            if let Check::DueAt(at) = process.check
                && link.is_none_or(|link| link.is_silent_for(lead / 2) || (at <= now && !link.answers_pings))
            {
                process.check = Check::Begun;
                unwatched.push(*id);
            }
        }

        if !unwatched.is_empty() {
            let this = self.clone();
            tokio::task::spawn_blocking(move || this.kill_running(unwatched));
        }
    }

    /// Kills those of the processes that have not stopped. Blocks.
    fn kill_running(&self, ids: Vec<Uuid>) {
        let began = Instant::now();
        let trees =
            ids.into_iter().filter_map(|id| Some((id, self.work_dir.allocation_dir(id).tree().ok()?)));
        let mut running: Vec<(Uuid, Tree)> = trees.collect();
        running.retain_mut(|(id, tree)| tree.is_running(began) && self.expire(*id));

        // The second search finds what was forked during the first.
        for (_, tree) in &mut running {
            tree.send_kill_since(began);
        }
        let killed_at = Instant::now();
        for (_, tree) in &mut running {
            tree.send_kill_since(killed_at);
        }

        for (id, _) in running {
            warn!(allocation = %id, "the supervisor has not halted this work by its deadline, so it is killed");
            let _the_agent_has_ended = self.messages.blocking_send(Message::Expired { id });
        }
    }

    /// Marks a process that the agent is about to kill. False if a new lease has come meanwhile.
    fn expire(&self, id: Uuid) -> bool {
        let State { links, processes, .. } = &mut *self.state();
        let Some(process) = processes.get_mut(&id).filter(|process| process.check == Check::Begun) else {
            return false;
        };

        process.hold = Hold::Expired;
        if let Some(link) = links.get(&process.link) {
            link.send(Request::Kill(id));
        }
        true
    }

    /// Waits for the end of a stop with this `grace`. `None` if the agent has ended.
    pub(in crate::launch) async fn wait_for_stop(
        &self,
        id: Uuid,
        grace: Duration,
        mut progress: watch::Receiver<Progress>,
    ) -> Option<Progress> {
        let is_over = |progress: &Progress| !matches!(progress, Progress::Starting | Progress::Running);
        let mut patience = grace.saturating_add(STALLED_AFTER);
        loop {
            if let Ok(last) = tokio::time::timeout(patience, progress.wait_for(is_over)).await {
                return last.ok().map(|last| last.clone());
            }

            let this = self.clone();
            tokio::task::spawn_blocking(move || this.finish_stop(id)).await.ok()?;
            patience = STALLED_AFTER;
        }
    }

    /// Kills a process whose grace is over, unless its supervisor answers. Blocks.
    fn finish_stop(&self, id: Uuid) {
        let may_end = {
            let State { links, processes, .. } = &mut *self.state();
            let Some(process) = processes.get(&id) else { return };
            let Some(link) = links.get_mut(&process.link) else { return };
            link.ping();
            let is_silent = link.is_silent_for(STALLED_AFTER / 2);
            if link.answers_pings && !is_silent {
                return;
            }
            // Only the supervisor knows whether it will still create the files of a start.
            is_silent && matches!(*process.progress.borrow(), Progress::Running)
        };

        if let Ok(Err(left)) = self.work_dir.allocation_dir(id).tree().map(|mut tree| tree.kill()) {
            self.set_progress(id, Progress::Stuck(format!("{left} processes survive SIGKILL")));
        } else if may_end {
            self.end_without_supervisor(id, StoppedBy::Cluster, "does not answer");
        }
    }

    /// Whether the supervisor for new work has stalled.
    pub(in crate::launch) fn is_own_stalled(&self) -> bool {
        let state = self.state();
        state.own.and_then(|own| state.links.get(&own)).is_some_and(|link| link.is_silent_for(STALLED_AFTER))
    }
}
