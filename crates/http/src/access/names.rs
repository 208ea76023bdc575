//! Keeps the names of other queues, and of their jobs, out of what a tenant reads.
//!
//! The scheduler and the state write their texts for operators, and the state keeps some of them. So the
//! names are replaced when a text is served, which needs each text to write them as in "job `7`" and
//! "queue `etl`". A tenant knows the names of the queues above its own, whose limits apply to it.

use std::sync::Arc;

use slotkeeper_api::access::hidden;
use slotkeeper_api::framework::allocations::EndedAllocation;
use slotkeeper_api::render;
use slotkeeper_api::workload::batch_controls::BatchDependency;
use slotkeeper_api::workload::batches::Batch;
use slotkeeper_state::token::{Access, Token, TokenHash};
use slotkeeper_state::{JobId, LogicalTime, Name, QueueName, State};

use super::Actor;

/// What to do with the id of a job that the state does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UnknownJobs {
    /// The id may be that of another queue's job which has been forgotten.
    Hide,
    /// The reader has written the id itself.
    Show,
}

impl Actor {
    /// The reader of a message that goes to the people of `queue`.
    pub(crate) fn reader_in_queue(queue: &QueueName) -> Self {
        Self(Some(Arc::new(Token {
            hash: TokenHash::of(&[]),
            name: Name::new("reader").expect("the name is valid"),
            access: Access::Tenant([queue.clone()].into()),
            created_at: LogicalTime::default(),
            expires_at: None,
            rate_limit: None,
        })))
    }

    /// Whether it may learn the name of `queue`. A worker needs no such name.
    pub(crate) fn knows_queue(&self, state: &State, queue: &QueueName) -> bool {
        match self.access() {
            Access::Tenant(own) => {
                self.sees_queue(state, queue) || own.iter().any(|own| state.is_within_queue(own, queue))
            }
            Access::Worker(_) => false,
            Access::Viewer | Access::Operator | Access::Admin => true,
        }
    }

    /// `id`, or what this actor gets in its place.
    pub(crate) fn shown_job(&self, state: &State, id: &JobId, unknown: UnknownJobs) -> JobId {
        let shown = match state.origin_of(id) {
            _ if self.sees_job(state, id) => return id.clone(),
            Some(_) => hidden::JOB,
            None if unknown == UnknownJobs::Show => return id.clone(),
            None => hidden::FORGOTTEN_JOB,
        };
        JobId::new(shown).expect("the name is valid")
    }

    /// The owner of `job` has written the ids that the job refers to.
    pub(crate) fn unknown_jobs_in(&self, state: &State, job: &JobId) -> UnknownJobs {
        if self.owns(state, job) { UnknownJobs::Show } else { UnknownJobs::Hide }
    }

    /// Replaces the jobs and queues in `text` that this actor may not learn of.
    pub(crate) fn hide_names(&self, state: &State, text: &mut String, unknown: UnknownJobs) {
        if !matches!(self.access(), Access::Tenant(_) | Access::Worker(_)) {
            return;
        }

        for job in quoted_after::<JobId>(text, "job `") {
            let shown = self.shown_job(state, &job, unknown);
            if shown != job {
                *text = text.replace(&format!("job `{job}`"), &hidden::job_text(&shown));
                *text = text.replace(&format!("cancel `{job}`"), "have that job cancelled");
            }
        }
        for queue in quoted_after::<QueueName>(text, "queue `") {
            if !self.knows_queue(state, &queue) {
                *text = text.replace(&format!("queue `{queue}`"), "another queue");
            }
        }
    }

    pub(crate) fn ended_allocation(
        &self,
        state: &State,
        ended: &slotkeeper_state::EndedAllocation,
    ) -> EndedAllocation {
        let mut shown = render::ended_allocation(ended);
        if let Some(detail) = &mut shown.reason_detail {
            self.hide_names(state, detail, UnknownJobs::Hide);
        }
        shown
    }

    /// `job` waits for these `dependencies`, also through other jobs.
    pub(crate) fn hide_dependencies<'a>(
        &self,
        state: &State,
        job: &JobId,
        dependencies: impl IntoIterator<Item = &'a mut BatchDependency>,
    ) {
        for dependency in dependencies {
            dependency.job_id = self.shown_job(state, &dependency.job_id, self.unknown_jobs_in(state, job));
        }
    }

    /// Hides the private variables of `batch`, and the jobs of other queues that it names.
    pub(crate) fn hide_in_batch(&self, state: &State, batch: &mut Batch) {
        let job = &batch.job_id;
        self.hide_private(state, job, batch.launch.as_mut());
        self.hide_dependencies(state, job, batch.dependencies.iter_mut().chain(&mut batch.blocked_by));

        for source in &mut batch.input_from {
            *source = self.shown_job(state, source, self.unknown_jobs_in(state, job));
        }
        for detail in batch.failures.iter_mut().filter_map(|failure| failure.detail.as_mut()) {
            self.hide_names(state, detail, UnknownJobs::Hide);
        }
    }
}

/// The names in `text` between `start` and the next backtick.
pub(crate) fn quoted_after<Name: std::str::FromStr>(text: &str, start: &str) -> Vec<Name> {
    text.split(start).skip(1).filter_map(|rest| rest.split_once('`')?.0.parse().ok()).collect()
}
