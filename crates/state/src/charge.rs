//! What a queue is charged for a slot: all that the slot keeps from other jobs.
//!
//! The planner and `apply` share these rules. Both begin at feature level 3.
//!
//! - An exclusive TaskManager is charged whole, once. Further slots on it cost nothing.
//! - A launched process could use any amount of a resource that its profile omits. If its queues limit that
//!   resource, the slot gets the amount of the default slot.

use std::borrow::Cow;

use crate::capacity::EquivalenceClass;
use crate::{FeatureLevel, Job, Offer, Resource, ResourceProfile, State, Usage, WorkSpec};

/// The rules for the slots of one request or requirement.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Charging {
    /// By the positions of `ResourceProfile::plain`.
    omitted: [bool; 5],
    charges_workers: bool,
    is_exclusive: bool,
}

impl Charging {
    pub fn of(state: &State, job: &Job, wanted: Option<&ResourceProfile>, work: Option<&WorkSpec>) -> Self {
        if state.feature_level() < FeatureLevel::THREE {
            return Self::default();
        }
        let mut omitted = [false; 5];
        if let Some(wanted) = wanted.filter(|_| work.is_some_and(|work| work.launch.is_some())) {
            for resource in state.limited_resources(job) {
                if let Resource::Plain(position) = resource {
                    omitted[position] = wanted.amount(&resource) == 0;
                }
            }
        }
        Self { omitted, charges_workers: true, is_exclusive: work.is_some_and(|work| work.exclusive) }
    }

    /// `wanted` with the omitted amounts, on a TaskManager with this offer.
    #[inline]
    pub fn completed<'a>(
        self,
        offer: &Offer,
        wanted: Option<&'a ResourceProfile>,
    ) -> Option<Cow<'a, ResourceProfile>> {
        let wanted = wanted?;
        let (Offer::Dynamic { slot_profile, .. }, true) = (offer, self.omitted != [false; 5]) else {
            return Some(Cow::Borrowed(wanted));
        };
        let default = slot_profile.plain();
        let added =
            std::array::from_fn(|position| if self.omitted[position] { default[position] } else { 0 });
        Some(Cow::Owned(
            wanted.checked_add(&ResourceProfile::from_plain(added)).expect("omitted amounts are 0"),
        ))
    }

    /// What any number of slots cost together on `shape`; `None` if each is charged by itself.
    #[inline]
    pub fn of_worker(self, shape: &EquivalenceClass) -> Option<Usage> {
        match shape.owner() {
            _ if !self.charges_workers => None,
            Some(_) => shape.is_charged_whole().then(Usage::default),
            None => self.is_exclusive.then(|| shape.whole_charge()),
        }
    }

    /// Whether the slots take TaskManagers that are charged whole.
    pub fn takes_workers(self) -> bool {
        self.is_exclusive
    }
}
