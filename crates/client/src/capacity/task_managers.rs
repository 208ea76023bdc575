//! Client calls for TaskManagers, used by agents and by operators.

use std::time::Duration;

use slotkeeper_api::Page;
use slotkeeper_api::capacity::assignments::AssignmentChanges;
use slotkeeper_api::capacity::task_managers::KeptCordon;
use slotkeeper_api::capacity::task_managers::StuckSlots;
use slotkeeper_api::capacity::task_managers::{
    AssignedAllocations, Confirmed, Drain, Heartbeat, HeartbeatAnswer, RegisterTaskManager, StatusReport,
    TaskManager, TaskManagerChanged, TaskManagerRegistered, TaskManagerState,
};
use slotkeeper_api::units::DurationText;

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// Which TaskManagers to list, and which page of them.
#[derive(Debug, Clone, Default)]
pub struct TaskManagerFilter {
    /// Only those in this state.
    pub state: Option<TaskManagerState>,
    /// Only those with this label: `key` or `key=value`.
    pub label: Option<String>,
    /// Items of a page, 1 to 1000; the server's default if missing.
    pub limit: Option<u32>,
    /// Where the page begins.
    pub cursor: Option<String>,
}

impl Client {
    /// Registers a TaskManager, or registers it again.
    pub async fn register(
        &self,
        registration: &RegisterTaskManager,
    ) -> Result<TaskManagerRegistered, ClientError> {
        let target = Target::new(&["v1", "task-managers"])?;
        self.call(Request::new(Method::Post, target).with_body(registration)?.repeatable()).await
    }

    /// Renews a TaskManager's lease. Heartbeats are idempotent, so they carry no key.
    ///
    /// # Errors
    /// See [`ClientError`]; `unknown_task_manager` and `stale_epoch` ask for a new registration.
    pub async fn heartbeat(&self, id: &str, heartbeat: &Heartbeat) -> Result<HeartbeatAnswer, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "heartbeat"])?;
        self.call(Request::new(Method::Post, target).with_body(heartbeat)?.unkeyed()).await
    }

    /// What a TaskManager should hold, as soon as its generation is not `generation` or after `wait`.
    pub async fn assigned_allocations(
        &self,
        id: &str,
        generation: u64,
        wait: Duration,
    ) -> Result<AssignedAllocations, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "allocations"])?
            .query("generation", &generation.to_string())
            .query("wait", &DurationText::from(wait).to_string());
        self.call(Request::new(Method::Get, target).waiting(wait)).await
    }

    /// As [`Self::assigned_allocations`], but only what has changed `since` an earlier answer.
    #[doc(hidden)] // Internal.
    pub async fn assignment_changes(
        &self,
        id: &str,
        generation: u64,
        since: Option<&str>,
        questions_after: Option<u64>,
        wait: Duration,
    ) -> Result<AssignmentChanges, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "assignments"])?
            .query("generation", &generation.to_string())
            .query_if("since", since)
            .query_if("questions_after", questions_after.map(|after| after.to_string()).as_deref())
            .query("wait", &DurationText::from(wait).to_string());
        let changes: AssignmentChanges = self.call(Request::new(Method::Get, target).waiting(wait)).await?;
        if let Some(servers) = &changes.servers {
            self.note_members(Some(servers));
        }
        Ok(changes)
    }

    /// Tells what a TaskManager has started and what it could not start.
    pub async fn report_status(&self, id: &str, confirm: &StatusReport) -> Result<Confirmed, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "confirm"])?;
        self.call(Request::new(Method::Post, target).with_body(confirm)?.repeatable()).await
    }

    /// One page of the TaskManagers.
    pub async fn task_managers(&self, filter: &TaskManagerFilter) -> Result<Page<TaskManager>, ClientError> {
        let limit = filter.limit.map(|limit| limit.to_string());
        let target = Target::new(&["v1", "task-managers"])?
            .query_if("state", filter.state.map(TaskManagerState::as_str))
            .query_if("label", filter.label.as_deref())
            .query_if("limit", limit.as_deref())
            .query_if("cursor", filter.cursor.as_deref());
        self.call(Request::new(Method::Get, target)).await
    }

    /// All TaskManagers that `filter` lets through, page after page.
    pub async fn all_task_managers(
        &self,
        mut filter: TaskManagerFilter,
    ) -> Result<Vec<TaskManager>, ClientError> {
        let mut all = Vec::new();
        loop {
            let page = self.task_managers(&filter).await?;
            all.extend(page.items);
            match page.next_cursor {
                Some(cursor) => filter.cursor = Some(cursor),
                None => return Ok(all),
            }
        }
    }

    /// All cordons and drains that are kept for TaskManagers that are not registered.
    pub async fn kept_cordons(&self) -> Result<Vec<KeptCordon>, ClientError> {
        let (mut all, mut cursor) = (Vec::new(), None::<String>);
        loop {
            let target = Target::new(&["v1", "cordons"])?.query_if("cursor", cursor.as_deref());
            let page: Page<KeptCordon> = self.call(Request::new(Method::Get, target)).await?;
            all.extend(page.items);
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(all);
            }
        }
    }

    /// One TaskManager.
    pub async fn task_manager(&self, id: &str) -> Result<TaskManager, ClientError> {
        let target = Target::new(&["v1", "task-managers", id])?;
        self.call(Request::new(Method::Get, target)).await
    }

    /// Gives a TaskManager no new slots.
    pub async fn cordon_task_manager(&self, id: &str) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "cordon"])?;
        self.call(Request::new(Method::Post, target).repeatable()).await
    }

    /// Gives a TaskManager new slots again; also ends a drain.
    pub async fn uncordon_task_manager(&self, id: &str) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "uncordon"])?;
        self.call(Request::new(Method::Post, target).repeatable()).await
    }

    /// Gives a TaskManager no new slots and waits for the old ones to end.
    pub async fn drain_task_manager(
        &self,
        id: &str,
        drain: &Drain,
    ) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "drain"])?;
        self.call(Request::new(Method::Post, target).with_body(drain)?.repeatable()).await
    }

    /// Deregisters a TaskManager in this registration; its allocations are released.
    ///
    /// # Errors
    /// See [`ClientError`]; `stale_epoch` says that another registration has taken its place, which stays.
    pub async fn leave_task_manager(&self, id: &str, epoch: u64) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id])?.query("epoch", &epoch.to_string());
        self.call(Request::new(Method::Delete, target)).await
    }

    /// Deregisters a TaskManager, whatever its registration; its allocations are released.
    pub async fn remove_task_manager(&self, id: &str) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id])?;
        self.call(Request::new(Method::Delete, target)).await
    }

    /// Replaces the list of a TaskManager's slots whose work could not be stopped.
    pub async fn report_stuck_slots(
        &self,
        id: &str,
        slots: &StuckSlots,
    ) -> Result<TaskManagerChanged, ClientError> {
        let target = Target::new(&["v1", "task-managers", id, "stuck-slots"])?;
        self.call(Request::new(Method::Put, target).with_body(slots)?).await
    }
}
