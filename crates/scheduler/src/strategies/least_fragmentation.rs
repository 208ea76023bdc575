//! Places each slot where the resources that later demand cannot use grow least.
//!
//! `workload` learns that demand from the arrivals. Scores are in millionths of a device, or of a core on a
//! TaskManager without devices.

use crate::context::Score;
use crate::strategy::{Candidate, Strategy, View};
use crate::workload::{Estimate, Host};
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::{DeviceDemand, Labels, Offer, ResourceProfile};

/// Wastes the least.
#[derive(Debug, Clone, Copy, Default)]
pub struct LeastFragmentation;

impl Strategy for LeastFragmentation {
    fn name(&self) -> &'static str {
        "least_fragmentation"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        view.lowest(&Growth::of(view))
    }

    fn score(&self, view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        view.score(&Growth::of(view), candidate)
    }
}

pub(super) struct Growth<'v> {
    estimate: &'v Estimate,
    devices: Option<&'v DeviceDemand>,
    has_prices: bool,
}

impl<'v> Growth<'v> {
    pub(super) fn of(view: &View<'v>) -> Self {
        let (estimate, devices) = (view.estimate(), view.devices());
        Self { estimate, devices, has_prices: devices.is_some_and(|devices| estimate.has_prices(devices)) }
    }
}

impl Score for Growth<'_> {
    fn of_class(&self, shape: &EquivalenceClass, profile: &ResourceProfile) -> f64 {
        let is_static = matches!(**shape.offer(), Offer::Static { .. });
        if is_static && shape.devices().is_empty() {
            // Equal slots leave no fragments.
            return shape.slots_free().into();
        }
        1e3 * self
            .estimate
            .growth((Host::of(&shape.free()), shape.devices()), (Host::of(profile), self.devices))
    }

    fn of_labels(&self, labels: &Labels) -> Option<f64> {
        self.devices.filter(|_| self.has_prices).map(|devices| 1e3 * self.estimate.price(devices, labels))
    }
}
