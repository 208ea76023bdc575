//! Strategies that compare the slot with what is free as vectors: best fit and the dot product.
//!
//! The dimensions are CPU, all memory together, each extended resource and each kind of device, as shares of
//! the TaskManager's total. A static offer has slots in place of the first three. Scores are in millionths.

#![allow(clippy::cast_precision_loss, reason = "scores only rank")]

use crate::context::Score;
use crate::strategy::{Candidate, Strategy, View};
use crate::workload::Host;
use slotkeeper_state::capacity::EquivalenceClass;
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::{DeviceDemand, Offer, ResourceProfile};

/// Leaves the least free on the chosen TaskManager, as the sum over its dimensions.
#[derive(Debug, Clone, Copy, Default)]
pub struct BestFit;

impl Strategy for BestFit {
    fn name(&self) -> &'static str {
        "best_fit"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        view.lowest(&Sum(view.devices(), left_over))
    }

    fn score(&self, view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        view.score(&Sum(view.devices(), left_over), candidate)
    }
}

/// Puts a slot where most is free of what it needs most (Grandl et al., SIGCOMM 2014).
#[derive(Debug, Clone, Copy, Default)]
pub struct DotProduct;

impl Strategy for DotProduct {
    fn name(&self) -> &'static str {
        "dot_product"
    }

    fn choose<'v>(&self, view: &View<'v>) -> Option<Candidate<'v>> {
        view.lowest(&Sum(view.devices(), misalignment))
    }

    fn score(&self, view: &View<'_>, candidate: Candidate<'_>) -> Option<i64> {
        view.score(&Sum(view.devices(), misalignment), candidate)
    }
}

fn left_over(free: f64, taken: f64) -> f64 {
    free - taken
}

fn misalignment(free: f64, taken: f64) -> f64 {
    -free * taken
}

/// The sum over the dimensions of a function of the free share and of the share that the slot takes.
struct Sum<'a, F>(Option<&'a DeviceDemand>, F);

impl<F: Fn(f64, f64) -> f64> Score for Sum<'_, F> {
    fn of_class(&self, shape: &EquivalenceClass, profile: &ResourceProfile) -> f64 {
        let term = |total: f64, free: f64, taken: f64| {
            if total > 0.0 { self.1(free / total, taken / total) } else { 0.0 }
        };
        let mut sum = match &**shape.offer() {
            Offer::Static { slots, .. } => term((*slots).into(), shape.slots_free().into(), 1.0),
            Offer::Dynamic { total, .. } => {
                let free = shape.free();
                let [all, left, taken] = [total, &free, profile].map(Host::of);
                let named = total.extended().iter().map(|(name, total)| {
                    let [free, taken] = [&free, profile]
                        .map(|of| of.extended().get(name).map_or(0.0, |amount| *amount as f64));
                    term(*total as f64, free, taken)
                });
                term(all.cpu, left.cpu, taken.cpu)
                    + term(all.memory, left.memory, taken.memory)
                    + named.sum::<f64>()
            }
        };
        for (kind, free) in shape.devices().kinds() {
            let taken = self.0.and_then(|demand| demand.0.get(kind)).copied().unwrap_or(0);
            sum += term(
                free.len() as f64 * f64::from(WHOLE_DEVICE),
                free.iter().copied().map(f64::from).sum(),
                taken.into(),
            );
        }
        sum * 1e6
    }
}
