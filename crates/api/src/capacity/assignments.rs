//! Incremental updates of the allocations that a TaskManager should hold.
//!
//! A server remembers the last list that it sent to each TaskManager, under a random version. A TaskManager
//! that names this version gets the difference. Any other version gets the full list, so a lost answer or a
//! new leader needs no special case.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use slotkeeper_state::{Grant, State};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::framework::allocations::Allocation;
use crate::ids::{AllocationId, Epoch, Generation, TaskManagerId};
use crate::render::AssignmentDetails;
use crate::workload::launch::Launch;
use crate::workload::relay::Question;

/// A TaskManager keeps so many launches without an allocation, because their batches may have more tasks.
const UNUSED_LAUNCHES_MAX: usize = 32;

/// How a TaskManager's list has changed.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AssignmentChanges {
    /// The epoch of the registration.
    #[schema(value_type = u64)]
    pub epoch: Epoch,
    /// The generation of the resulting list.
    #[schema(value_type = u64)]
    pub generation: Generation,
    /// The value for `since` in the next request.
    pub version: Uuid,
    /// The version to which these changes apply. Null means an empty list without launches.
    pub since: Option<Uuid>,
    /// The allocations that are new or have changed.
    pub changed: Vec<ChangedAllocation>,
    /// The allocations that the TaskManager should no longer hold.
    #[schema(value_type = Vec<Uuid>)]
    pub removed: Vec<AllocationId>,
    /// The launches that the TaskManager does not have yet, by their ids.
    #[serde(deserialize_with = "tolerant_launches")]
    pub launches: BTreeMap<String, Launch>,
    /// The ids of the launches that the TaskManager can forget.
    pub removed_launches: Vec<String>,
    /// With `questions_after`: the leader's open questions to the agent, by their numbers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = Object)]
    pub questions: BTreeMap<u64, Question>,
    /// With `questions_after`: the API addresses of the members, separated by commas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub servers: Option<String>,
}

/// An allocation whose launch is sent separately.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ChangedAllocation {
    /// The allocation, without `launch`.
    pub allocation: Allocation,
    /// The id of its launch, which lacks the variables that repeat the allocation's `task`.
    pub launch_id: Option<String>,
}

fn tolerant_launches<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<BTreeMap<String, Launch>, D::Error> {
    #[derive(Deserialize)]
    struct Tolerant(#[serde(deserialize_with = "crate::workload::launch::tolerant")] Option<Launch>);

    let launches = BTreeMap::<String, Tolerant>::deserialize(from)?;
    Ok(launches.into_iter().filter_map(|(id, launch)| Some((id, launch.0?))).collect())
}

/// The list that a server last sent to one TaskManager.
#[derive(Debug, Default)]
pub struct SentAssignments {
    version: Option<Uuid>,
    allocations: BTreeMap<AllocationId, SentAllocation>,
    /// The most recently assigned comes last.
    launch_ids: Vec<Arc<str>>,
}

/// The inputs of an allocation's JSON. Comparing them is much cheaper than rendering them.
#[derive(Debug)]
struct SentAllocation {
    grant: Grant,
    details: AssignmentDetails,
    launch_id: Option<Arc<str>>,
}

impl SentAssignments {
    /// The changes from `since` to `state`, under the unique `version`. `None` for an unknown TaskManager.
    pub fn advance(
        &mut self,
        state: &State,
        id: &TaskManagerId,
        since: Option<Uuid>,
        version: Uuid,
    ) -> Option<AssignmentChanges> {
        let task_manager = state.task_managers().get(id)?;
        if since != self.version {
            *self = Self::default();
        }

        let mut changes = AssignmentChanges {
            epoch: task_manager.epoch,
            generation: task_manager.generation,
            version,
            since: self.version.replace(version),
            changed: Vec::new(),
            removed: Vec::new(),
            launches: BTreeMap::new(),
            removed_launches: Vec::new(),
            questions: BTreeMap::new(),
            servers: None,
        };
        let mut earlier = std::mem::take(&mut self.allocations);
        for grant in state.assigned(id) {
            let details = AssignmentDetails::of(state, &grant);
            let launch_id = match earlier.remove(&grant.id) {
                Some(sent) if sent.grant == grant && sent.details == details => sent.launch_id,
                _ => self.add(details.render(&grant), &mut changes),
            };
            self.allocations.insert(grant.id, SentAllocation { grant, details, launch_id });
        }

        changes.removed = earlier.into_keys().collect();
        changes.removed_launches = self.remove_unused_launches();
        Some(changes)
    }

    /// Returns the id of the allocation's launch.
    fn add(&mut self, mut allocation: Allocation, changes: &mut AssignmentChanges) -> Option<Arc<str>> {
        let Some(launch) = allocation.launch.take() else {
            changes.changed.push(ChangedAllocation { allocation, launch_id: None });
            return None;
        };

        let json = serde_json::to_vec(&launch).expect("a launch is always JSON");
        let hash = hex::encode(&blake3::hash(&json).as_bytes()[..16]);
        let launch_id = match self.launch_ids.iter().rposition(|known| **known == hash) {
            Some(position) => self.launch_ids.remove(position),
            None => {
                changes.launches.insert(hash.clone(), launch);
                hash.as_str().into()
            }
        };

        self.launch_ids.push(Arc::clone(&launch_id));
        changes.changed.push(ChangedAllocation { allocation, launch_id: Some(hash) });
        Some(launch_id)
    }

    fn remove_unused_launches(&mut self) -> Vec<String> {
        let used: BTreeSet<_> =
            self.allocations.values().filter_map(|sent| sent.launch_id.as_deref()).collect();
        let excess = self.launch_ids.len().saturating_sub(used.len() + UNUSED_LAUNCHES_MAX);
        let unused = self.launch_ids.extract_if(.., |id| !used.contains(&**id));
        unused.take(excess).map(|id| id.to_string()).collect()
    }
}

/// The changes do not fit the TaskManager's list. Its next request gets the full list.
#[derive(Debug, thiserror::Error)]
#[error("the changes are for another version of the list")]
pub struct Gap;

/// A TaskManager's copy of its list, with each allocation converted to a `T`.
#[derive(Debug)]
pub struct ReceivedAssignments<T> {
    version: Option<Uuid>,
    allocations: BTreeMap<AllocationId, T>,
    launches: BTreeMap<String, Launch>,
}

impl<T> Default for ReceivedAssignments<T> {
    fn default() -> Self {
        Self { version: None, allocations: BTreeMap::new(), launches: BTreeMap::new() }
    }
}

impl<T> ReceivedAssignments<T> {
    pub fn version(&self) -> Option<Uuid> {
        self.version
    }

    /// Returns the full list of the changes' generation.
    pub fn apply(
        &mut self,
        changes: AssignmentChanges,
        convert: fn(Allocation) -> T,
    ) -> Result<impl Iterator<Item = &T>, Gap> {
        // After an error the list has no version.
        let own_version = self.version.take();
        if changes.since.is_none() {
            *self = Self::default();
        } else if changes.since != own_version {
            return Err(Gap);
        }

        for id in &changes.removed {
            self.allocations.remove(id);
        }
        for id in &changes.removed_launches {
            self.launches.remove(id);
        }
        self.launches.extend(changes.launches);

        for ChangedAllocation { mut allocation, launch_id } in changes.changed {
            if let Some(launch_id) = launch_id {
                allocation.launch = Some(self.launches.get(&launch_id).ok_or(Gap)?.clone());
            }
            self.allocations.insert(allocation.allocation_id, convert(allocation));
        }

        self.version = Some(changes.version);
        Ok(self.allocations.values())
    }
}
