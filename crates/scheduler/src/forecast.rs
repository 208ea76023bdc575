//! Placement on a [`Forecast`], under the limits that the job's queues would have then.

use crate::exact::Placed;
use crate::filter::Part;
use crate::placer::{Placer, by_task_manager};
use slotkeeper_state::{AllocationId, Forecast, State};

/// Allocations that are revoked together.
pub(crate) type Unit = Vec<AllocationId>;

impl<'a> Placer<'a> {
    /// This placer on the capacity of another state, with its own quota.
    pub(crate) fn on(&self, state: &'a State) -> Self {
        Self { state, capacity: state.indexes().capacity(), ..*self }
    }

    /// Like [`Placer::place`], with the capacity and the quota of `future`.
    pub(crate) fn place_in(&self, future: &State, parts: &[Part<'_>], is_elastic: bool) -> Option<Placed> {
        let quota = future.quota_of(future.jobs().get(parts.first()?.job)?)?;
        Placer { quota: &quota, ..self.on(future) }.place(parts, is_elastic)
    }

    /// Like [`Placer::fits`], with the capacity and the quota of `future`.
    pub(crate) fn fits_in(&self, future: &State, parts: &[Part<'_>]) -> bool {
        let quota = parts.first().and_then(|part| future.quota_of(future.jobs().get(part.job)?));
        quota.is_some_and(|quota| Placer { quota: &quota, ..self.on(future) }.fits(parts))
    }

    /// Takes each unit out of `units` that `parts` do not need, the last first, and returns those. All have
    /// ended in `future`, and the spared ones live there again.
    pub(crate) fn spare_needless(
        &self,
        future: &mut Forecast,
        units: &mut Vec<Unit>,
        parts: &[Part<'_>],
    ) -> Vec<AllocationId> {
        let mut spared = Vec::new();
        for index in (0..units.len()).rev() {
            let mut restored = Vec::new();
            for allocation in units[index].iter().filter_map(|id| self.state.allocations().get(id)) {
                if !future.undo_end(allocation) {
                    break;
                }
                restored.push(allocation);
            }

            let is_whole_unit_restored = restored.len() == units[index].len();
            if is_whole_unit_restored && self.fits_in(future, parts) {
                spared.extend(units.remove(index));
            } else {
                for allocation in restored {
                    future.assume_end(allocation);
                }
            }
        }
        spared
    }
}

pub(crate) fn assume_granted(future: &mut Forecast, parts: &[Part<'_>], placed: &Placed) {
    for (index, placements) in placed {
        let part = &parts[*index];
        for (id, slots) in by_task_manager(placements) {
            let shape = &future.indexes().capacity().seat(id).expect("a planned TaskManager is known").shape;
            let cost = part.cost_on(shape, slots).unwrap_or_default();
            let after = part.placed_on(shape, slots).expect("planned slots fit");
            future.assume_grant(part.job, id, after, &cost);
        }
    }
}

pub(crate) fn assume_ended(future: &mut Forecast, ended: impl IntoIterator<Item = AllocationId>) {
    for id in ended {
        if let Some(slot) = future.allocations().get(&id).cloned() {
            future.assume_end(&slot);
        }
    }
}
