//! What a starting agent finds in its work directory.
//!
//! Only a living supervisor hands over a process, so neither a reboot nor a reused process id adopts
//! anything.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use serde::Deserialize as _;
use slotkeeper_api::capacity::task_managers::Resumes;
use slotkeeper_api::ids::{AllocationId, TaskManagerSession};
use slotkeeper_api::workload::attempts::StoppedBy;
use slotkeeper_api::workload::batches::Task;
use slotkeeper_api::workload::launch::Exit;
use slotkeeper_api::workload::launch_terms::requires_results;
use slotkeeper_base::logging::{info, warn};
use uuid::Uuid;

use super::link::Connected;
use super::protocol::{End, EndDetails};
use super::table::Table;
use crate::launch::work_dir::{Sessions, WorkDir};
use crate::work::Work;

/// Earlier sessions that a registration may name.
const SESSIONS_MAX: usize = 16;

/// A process that has ended while no agent ran.
#[derive(Debug)]
pub(crate) struct Exited {
    pub(crate) id: Uuid,
    pub(crate) task: Option<Task>,
    pub(crate) requires_results: bool,
    pub(crate) exit: Exit,
    pub(crate) details: EndDetails,
}

/// The work of earlier agents that the cluster may still count on.
#[derive(Debug, Default)]
pub(crate) struct Adopted {
    pub(crate) running: Vec<Work>,
    pub(crate) exited: Vec<Exited>,
    /// Tasks that have died with their supervisor. The cluster ends them at the registration, unless it had
    /// no confirmation yet. It would then start them again as the same attempt.
    pub(crate) crashed: Vec<Exited>,
    /// Killed because the lease was over.
    pub(crate) expired: Vec<Uuid>,
    pub(crate) sessions: Vec<TaskManagerSession>,
}

/// Kills all work that agents have launched in `work_dir`, also if their supervisors are dead.
pub fn kill_launched_work(work_dir: &Path) -> io::Result<()> {
    let work_dir = WorkDir(work_dir.canonicalize()?);
    work_dir.allocations().try_for_each(|id| work_dir.allocation_dir(id).kill_abandoned().map(drop))
}

impl Adopted {
    /// Takes over running processes, and kills those without a supervisor. Also returns the allocations that
    /// need no report, oldest first.
    pub(crate) fn find(
        work_dir: &WorkDir,
        table: &Table,
        supervisors: Vec<Connected>,
    ) -> io::Result<(Self, Vec<Uuid>)> {
        let mut adopted = Self::default();
        let in_supervisor = |error| io::Error::other(format!("the supervisor of an earlier agent: {error}"));
        for connected in supervisors {
            adopted.running.extend(table.adopt(connected).map_err(in_supervisor)?);
        }
        let running: BTreeSet<Uuid> = adopted.running.iter().map(|work| work.allocation_id).collect();
        let (mut settled, mut ended) = (Vec::new(), Vec::new());
        for id in work_dir.allocations().filter(|id| !running.contains(id)) {
            let dir = work_dir.allocation_dir(id);
            // One call for each, because batches leave many and the lease of adopted work is running.
            if let Some(at) = dir.ended_at() {
                settled.push((at, id));
                continue;
            }
            let processes = dir.kill_abandoned()?;
            if processes > 0 {
                warn!(processes, dir = %dir.0.display(), "killed processes that an earlier agent left running");
            }
            let record = dir.record()?;
            let allocation = record.allocation.unwrap_or_default();
            let task = Task::deserialize(&allocation["task"]).ok();
            let requires_results = requires_results(&allocation);
            let is_of_batch = task.as_ref().is_some_and(|task| task.batch);
            match record.end {
                Some((End::Exited(exit), details)) => {
                    adopted.exited.push(Exited { id, task, requires_results, exit, details })
                }
                // Without a report, the cluster would count it as a crash of this machine.
                Some((End::Stopped(exit), details)) if is_of_batch => {
                    adopted.exited.push(Exited {
                        id,
                        task,
                        requires_results,
                        exit,
                        details: details.stopped(),
                    });
                }
                Some((End::Expired, _)) => adopted.expired.push(id),
                None if is_of_batch => {
                    let details = EndDetails { stopped_by: Some(StoppedBy::Crash), ..EndDetails::default() };
                    adopted.crashed.push(Exited {
                        id,
                        task,
                        requires_results,
                        exit: Exit::default(),
                        details,
                    });
                    ended.push(id);
                }
                Some((End::NotStarted(_) | End::Stopped(_), _)) | None => ended.push(id),
            }
        }
        settled.sort();
        if adopted.ids().next().is_some() {
            let ended = adopted.exited.len() + adopted.expired.len();
            info!(running = running.len(), ended, "adopted the work of an earlier agent");
        }
        Ok((adopted, settled.into_iter().map(|(_, id)| id).chain(ended).collect()))
    }

    /// Reads the earlier sessions of this TaskManager, and adds `own` to the stored ones.
    pub(crate) fn continue_sessions(
        &mut self,
        work_dir: &WorkDir,
        task_manager_id: &str,
        own: &TaskManagerSession,
    ) -> io::Result<()> {
        let earlier = Some(work_dir.sessions()?).filter(|earlier| earlier.task_manager_id == task_manager_id);
        self.sessions = earlier.unwrap_or_default().session_ids;
        let mut session_ids: Vec<_> = self.sessions.iter().chain([own]).cloned().collect();
        if session_ids.len() > SESSIONS_MAX {
            // The first one is the last that the cluster is known to have registered.
            session_ids.remove(1);
        }
        work_dir.store_sessions(&Sessions { task_manager_id: task_manager_id.to_owned(), session_ids })
    }

    /// The allocations whose processes have ended.
    pub(crate) fn ended(&self) -> impl Iterator<Item = Uuid> {
        self.exited.iter().map(|exited| exited.id).chain(self.expired.iter().copied())
    }

    fn ids(&self) -> impl Iterator<Item = Uuid> {
        self.running.iter().map(|work| work.allocation_id).chain(self.ended())
    }

    /// What the registration says of this work.
    pub(crate) fn resumes(&self) -> Option<Resumes> {
        let allocation_ids = self.ids().map(AllocationId).collect();

        let mut resumes = Resumes::default();
        resumes.session_ids.clone_from(&self.sessions);
        resumes.allocation_ids = allocation_ids;
        (!self.sessions.is_empty()).then_some(resumes)
    }
}
