//! The default of a new cluster. It packs batches, so that whole machines and devices stay free, and spreads
//! the slots of one service.
//!
//! On a fleet with devices, a slot of a service goes to a TaskManager without devices that it does not need,
//! then to the one with the fewest slots of its job, and then where `least_fragmentation` puts it.

use std::collections::BTreeMap;

use super::least_fragmentation::Growth;
use super::{LeastFragmentation, LeastUtilization};
use crate::context::Score;
use crate::filter::Part;
use crate::strategy::{Candidate, Strategy, View};
use slotkeeper_state::capacity::{Capacity, EquivalenceClass};
use slotkeeper_state::{Labels, ResourceProfile, TaskManagerId};

/// A job with more slots is spread by load, because counting them for each slot would take too long.
const COUNTED_MAX: usize = 128;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Auto;

impl Auto {
    /// The strategy that places `part`.
    pub(crate) fn for_part(part: &Part<'_>, capacity: &Capacity) -> &'static dyn Strategy {
        if part.is_batch {
            &LeastFragmentation
        } else if capacity.device_sets().all(|devices| devices.is_empty()) {
            &LeastUtilization
        } else {
            &Self
        }
    }
}

impl Strategy for Auto {
    fn name(&self) -> &'static str {
        "auto"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        let hosts: Vec<_> = view.job_hosts().take(COUNTED_MAX + 1).collect();
        if hosts.len() > COUNTED_MAX {
            return view.lowest(&ByLoad);
        }
        let mut own = BTreeMap::<&TaskManagerId, u32>::new();
        hosts.into_iter().for_each(|id| *own.entry(id).or_default() += 1);

        let growth = Growth::of(view);
        let apart = view.lowest(&Apart { growth: &growth, own: &own });
        if own.is_empty() || apart.is_some_and(|apart| view.extra_penalty(apart) == 0) {
            return apart;
        }

        let together = view.all_candidates().filter(|candidate| own.contains_key(candidate.id()));
        apart.into_iter().chain(together).min_by_key(|candidate| {
            (view.extra_penalty(*candidate), own.get(candidate.id()), view.score(&growth, *candidate))
        })
    }

    fn score(&self, view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        LeastFragmentation.score(view, candidate)
    }
}

/// The score of `least_fragmentation`, for the TaskManagers without a slot of the job.
struct Apart<'a> {
    growth: &'a Growth<'a>,
    own: &'a BTreeMap<&'a TaskManagerId, u32>,
}

impl Score for Apart<'_> {
    fn of_class(&self, shape: &EquivalenceClass, profile: &ResourceProfile) -> f64 {
        self.growth.of_class(shape, profile)
    }

    fn of_labels(&self, labels: &Labels) -> Option<f64> {
        self.growth.of_labels(labels)
    }

    fn admits(&self, id: &TaskManagerId) -> bool {
        !self.own.contains_key(id)
    }
}

struct ByLoad;

impl Score for ByLoad {
    fn of_class(&self, shape: &EquivalenceClass, _profile: &ResourceProfile) -> f64 {
        shape.load().0.into()
    }
}
