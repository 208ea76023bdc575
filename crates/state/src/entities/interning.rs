//! Interning of names and profiles while a state is decoded.
//!
//! `apply` shares these values between allocations, but an encoded state has a copy for each. Interning only
//! reduces memory, including the peak during decoding, and has no observable effect.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserializer;

use super::framework::allocation::Allocation;
use super::ids::AllocationId;
use crate::collections::cow_map::CowMap;

/// Values of which equal ones are to be shared.
#[derive(Debug)]
struct Pool<T>(BTreeSet<T>);

impl<T> Default for Pool<T> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<T: Ord + Clone> Pool<T> {
    /// Replaces `value` with the first equal value seen.
    fn share(&mut self, value: &mut T) {
        match self.0.get(value) {
            Some(known) => *value = known.clone(),
            None => {
                self.0.insert(value.clone());
            }
        }
    }
}

/// Decodes the allocations of a state. Each is interned before the next is read, so that its memory is
/// reused.
pub(crate) fn allocations<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<CowMap<AllocationId, Arc<Allocation>>, D::Error> {
    let (mut jobs, mut task_managers, mut profiles) = (Pool::default(), Pool::default(), Pool::default());
    CowMap::deserialize_with(deserializer, |mut allocation: Allocation| {
        jobs.share(&mut allocation.job);
        task_managers.share(&mut allocation.task_manager);
        profiles.share(&mut allocation.profile);
        Arc::new(allocation)
    })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::codec;
    use crate::{AllocationPhase, JobId, State, TaskManagerId};

    #[test]
    fn allocations_that_are_read_share_what_is_equal_and_nothing_else() {
        let allocation = |task_manager: &str| Allocation {
            job: JobId::new("job").unwrap(),
            task_manager: TaskManagerId::new(task_manager).unwrap(),
            slot_index: 0,
            profile: Arc::default(),
            fencing_token: Default::default(),
            phase: AllocationPhase::Pending,
            requirement: None,
            granted_at: Default::default(),
            granted_in: Default::default(),
            revocation: None,
            devices: None,
            work: None,
            lingering: None,
            task: None,
            replica: None,
        };
        let mut state = State::new();
        let ids = (1..).map(|number| AllocationId(Uuid::from_u128(number)));
        state.allocations = ids.zip(["a", "b", "a"].map(allocation).map(Arc::new)).collect();
        let encoded = codec::encode(&state).unwrap();
        let read: State = codec::decode(&encoded, encoded.len()).unwrap();
        assert_eq!(read.allocations, state.allocations);
        let read: Vec<_> = read.allocations.values().collect();
        assert!(Arc::ptr_eq(&read[0].profile, &read[1].profile));
        assert!(std::ptr::eq(read[0].job.as_str(), read[1].job.as_str()));
        assert!(std::ptr::eq(read[0].task_manager.as_str(), read[2].task_manager.as_str()));
    }
}
