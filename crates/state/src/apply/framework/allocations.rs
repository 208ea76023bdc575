//! Applies allocation decisions and releases.
//!
//! Every placement is validated again. If one no longer fits, the whole command is rejected; `apply` never
//! searches for an alternative.

use std::collections::BTreeSet;

use crate::allocation::{Allocation, EndReason};
use crate::apply::Transaction;
use crate::apply::placing::PlannedPlace;
use crate::apply::shape::{check_length, check_profile, check_work, invalid};
use crate::command::{Allocate, AllocationMode};
use crate::ids::{AllocationId, JobId};
use crate::limits;
use crate::outcome::{Grant, Rejection, Reply, StaleDecision};

impl Transaction<'_> {
    pub(crate) fn allocate(&mut self, request: &Allocate) -> Result<Reply, Rejection> {
        let Allocate { job: id, slots, profile, mode, placements, reasons, work, shortfall, .. } = request;
        if !(1..=limits::SLOTS_PER_REQUEST_MAX).contains(slots) {
            return Err(invalid("slots", &format!("1 to {}", limits::SLOTS_PER_REQUEST_MAX)));
        }
        check_length("reasons", reasons.len(), limits::REFUSAL_REASONS_MAX)?;
        if let Some(profile) = profile {
            check_profile("profile", profile)?;
        }
        check_work(work.as_deref(), *slots)?;
        check_length("shortfall", shortfall.as_deref().map_or(0, str::len), limits::SHORTFALL_BYTES_MAX)?;

        // The steps below look this job up several times.
        self.state.jobs.turn_to(id);
        let job = self.job_of(id, request.job_master_id.as_ref())?;
        crate::apply::workload::inputs::check_uploaded(job, work.as_deref())?;

        // The leader logs a refusal as a command without placements.
        let placed = u32::try_from(placements.len()).unwrap_or(u32::MAX);
        let missing = slots.checked_sub(placed).ok_or(Rejection::StaleDecision(StaleDecision::TooMany))?;
        if *mode == AllocationMode::AllOrNothing && missing > 0 {
            return Err(match placed {
                0 => Rejection::InsufficientResources {
                    reasons: reasons.clone(),
                    shortfall: shortfall.clone(),
                },
                _ => Rejection::StaleDecision(StaleDecision::TooFew),
            });
        }

        let planned = self
            .plan_slots((id, job), profile.as_ref(), work.as_ref(), placements)
            .map_err(Rejection::StaleDecision)?;
        let allocations = self.take_slots(id, None, planned, to_grant);
        Ok(Reply::Allocated { allocations, missing, reasons: reasons.clone() })
    }

    /// Ends those of `allocations` that the job holds. Allocations that ended earlier count as released, even
    /// if their record is gone, so a retry without a key gets the same answer.
    pub(crate) fn release(&mut self, id: &JobId, allocations: &[AllocationId]) -> Result<Reply, Rejection> {
        check_length("allocation_ids", allocations.len(), limits::ALLOCATIONS_PER_REQUEST_MAX)?;
        let job = self.state.jobs.get(id).ok_or_else(|| Rejection::UnknownJob(id.clone()))?;

        let mut held = Vec::new();
        // The answer is stored, so avoid spare capacity.
        let mut released = Vec::with_capacity(allocations.len());
        let mut unknown = Vec::new();
        let mut seen = BTreeSet::new();
        for allocation in allocations {
            // A single id skips the set, which would allocate memory.
            let is_duplicate = allocations.len() > 1 && !seen.insert(*allocation);
            if is_duplicate {
                continue;
            }

            if job.allocations.contains(allocation) {
                held.push(*allocation);
                released.push(*allocation);
            } else if self.was_held_by(id, *allocation) {
                released.push(*allocation);
            } else {
                unknown.push(*allocation);
            }
        }

        // A released task runs again, which must wait until its process has stopped.
        let evicts_tasks = self.state.feature_level() >= crate::FeatureLevel::FOUR;
        let tasks: Vec<_> =
            held.extract_if(.., |id| evicts_tasks && self.allocation(*id).batch_task().is_some()).collect();
        self.end_allocations(held, &EndReason::Released);
        for task in tasks {
            self.evict(task, EndReason::Released);
        }

        Ok(Reply::Released { released, unknown })
    }

    /// Whether `id` is an ended allocation of `job`. Once its record is gone, any id that was ever granted
    /// counts.
    pub(crate) fn was_held_by(&self, job: &JobId, id: AllocationId) -> bool {
        if self.state.allocations.contains_key(&id) {
            return false;
        }
        match self.state.ended_allocation(id) {
            Some(ended) => ended.job == *job,
            None => self.state.was_ever_allocated(id),
        }
    }
}

/// Describes a new allocation for the reply.
fn to_grant(id: AllocationId, allocation: &Allocation, place: &PlannedPlace) -> Grant {
    Grant::for_allocation(id, allocation, &place.address)
}
