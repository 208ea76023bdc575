//! Client calls that request, release and read allocations.

use std::time::Duration;

use slotkeeper_api::Page;
use slotkeeper_api::framework::allocations::EndedAllocation;
use slotkeeper_api::framework::allocations::{
    Allocation, AllocationDetails, AllocationState, AllocationsGranted, Release, Released, SlotRequest,
};

use crate::error::ClientError;
use crate::transport::call::Client;
use crate::transport::request::{Method, Request, Target};

/// The server starts a larger request only after it has sent all earlier answers.
const PIPELINED_SLOTS_MAX: u32 = 100;

/// Which allocations to list, and which page of them.
#[derive(Debug, Clone, Default)]
pub struct AllocationFilter {
    /// Only those on this TaskManager.
    pub task_manager: Option<String>,
    /// Only those of jobs in this queue.
    pub queue: Option<String>,
    /// Only those in this state.
    pub state: Option<AllocationState>,
    /// Items of a page, 1 to 1000; the server's default if missing.
    pub limit: Option<u32>,
    /// Where the page begins.
    pub cursor: Option<String>,
}

impl AllocationFilter {
    fn onto(&self, target: Target) -> Target {
        let limit = self.limit.map(|limit| limit.to_string());
        let state = self.state.map(|state| match state {
            AllocationState::Pending => "pending",
            AllocationState::Active => "active",
        });
        target
            .query_if("task_manager", self.task_manager.as_deref())
            .query_if("queue", self.queue.as_deref())
            .query_if("state", state)
            .query_if("limit", limit.as_deref())
            .query_if("cursor", self.cursor.as_deref())
    }
}

impl Client {
    /// Asks for slots. Waits as long as the request says, on top of the deadline of the call.
    ///
    /// # Errors
    /// See [`ClientError`]; `insufficient_resources` with reasons if there are not enough slots in time.
    pub async fn request_slots(
        &self,
        job_id: &str,
        request: &SlotRequest,
    ) -> Result<AllocationsGranted, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "allocations"])?;
        let wait = Duration::from_millis(request.wait.ms);
        let call = Request::new(Method::Post, target).with_body(request)?.waiting(wait);

        // A time limit leaves the fast path, and a folder needs a read from the store.
        let is_quick = request.slots <= PIPELINED_SLOTS_MAX
            && request.max_duration.is_none()
            && request.dir_id.is_none();
        self.call(if is_quick { call.pipelined() } else { call }).await
    }

    /// Releases one slot. Repeating the call is not an error.
    ///
    /// # Errors
    /// See [`ClientError`]; `unknown_allocation` if it never existed.
    pub async fn release_one(&self, job_id: &str, allocation_id: &str) -> Result<Released, ClientError> {
        let target = Target::new(&["v1", "jobs", job_id, "allocations", allocation_id])?;
        self.call(Request::new(Method::Delete, target).pipelined()).await
    }

    /// Releases slots. The response lists the ids that the job never held.
    pub async fn release(&self, job_id: &str, release: &Release) -> Result<Released, ClientError> {
        self.release_as(job_id, release, None).await
    }

    /// One page of the ended allocations that are remembered, newest first, of one job or of all.
    /// `filter.state` is ignored.
    pub async fn ended_allocations(
        &self,
        job_id: Option<&str>,
        filter: &AllocationFilter,
    ) -> Result<Page<EndedAllocation>, ClientError> {
        let target = match job_id {
            Some(job_id) => Target::new(&["v1", "jobs", job_id, "allocations"])?,
            None => Target::new(&["v1", "allocations"])?,
        };
        let target = AllocationFilter { state: None, ..filter.clone() }.onto(target).query("state", "ended");
        self.call(Request::new(Method::Get, target)).await
    }

    /// As [`Client::release`]. With `job_master_id`, a replaced job master is refused.
    pub async fn release_as(
        &self,
        job_id: &str,
        release: &Release,
        job_master_id: Option<&str>,
    ) -> Result<Released, ClientError> {
        let target =
            Target::new(&["v1", "jobs", job_id, "release"])?.query_if("job_master_id", job_master_id);
        self.call(Request::new(Method::Post, target).with_body(release)?.pipelined()).await
    }

    /// One page of all allocations.
    pub async fn allocations(&self, filter: &AllocationFilter) -> Result<Page<Allocation>, ClientError> {
        let target = filter.onto(Target::new(&["v1", "allocations"])?);
        self.call(Request::new(Method::Get, target)).await
    }

    /// One page of the allocations of a job.
    pub async fn allocations_of_job(
        &self,
        job_id: &str,
        filter: &AllocationFilter,
    ) -> Result<Page<Allocation>, ClientError> {
        let target = filter.onto(Target::new(&["v1", "jobs", job_id, "allocations"])?);
        self.call(Request::new(Method::Get, target)).await
    }

    /// All allocations of a job, page after page.
    pub async fn all_allocations_of_job(&self, job_id: &str) -> Result<Vec<Allocation>, ClientError> {
        let (mut all, mut filter) = (Vec::new(), AllocationFilter::default());
        loop {
            let page = self.allocations_of_job(job_id, &filter).await?;
            all.extend(page.items);
            match page.next_cursor {
                Some(cursor) => filter.cursor = Some(cursor),
                None => return Ok(all),
            }
        }
    }

    /// One allocation, alive or ended.
    pub async fn allocation(&self, allocation_id: &str) -> Result<AllocationDetails, ClientError> {
        let target = Target::new(&["v1", "allocations", allocation_id])?;
        self.call(Request::new(Method::Get, target)).await
    }
}
