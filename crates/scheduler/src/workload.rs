//! The shapes of recent demand, from which `least_fragmentation` estimates what later demand can still use.
//!
//! They are the leader's own memory. A new leader starts from the newest allocations.

mod estimate;

use std::collections::VecDeque;
use std::sync::OnceLock;

pub(crate) use self::estimate::{Estimate, Host};
use slotkeeper_state::{Constraint, DeviceDemand, ResourceProfile, State, WorkSpec};

/// Arrivals that are remembered.
const ARRIVALS_MAX: usize = 2_048;
/// An estimate lasts for a quarter as many arrivals as it has seen, and for at most this many.
const ESTIMATE_LIFE_MAX: usize = 256;
/// The most slots that one arrival counts for, so that one large job does not hide all others.
const WEIGHT_MAX: u32 = 64;
/// Label constraints of one arrival are remembered up to this many values.
const VALUES_MAX: usize = 32;

/// What each slot of one arrival wanted.
#[derive(Debug, Clone)]
struct Arrival {
    host: Host,
    devices: DeviceDemand,
    /// Only those on labels, and only of demand for devices.
    constraints: Vec<Constraint>,
    weight: f64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Workload {
    arrivals: VecDeque<Arrival>,
    /// Computed at the first use, so that other strategies do not pay for it.
    estimate: OnceLock<Estimate>,
    estimate_age: usize,
}

impl Workload {
    pub(crate) fn of(state: &State) -> Self {
        let mut workload = Self::default();
        let newest: Vec<_> = state.allocations().iter().rev().take(ARRIVALS_MAX).collect();
        for (_, allocation) in newest.into_iter().rev() {
            let line = allocation
                .requirement
                .as_ref()
                .and_then(|name| state.jobs().get(&allocation.job)?.requirements.get(name));
            let constraints = line.map_or(&[][..], |line| &line.requirement.rules.constraints);
            workload.note(Some(&allocation.profile), allocation.work.as_deref(), constraints, 1);
        }
        workload
    }

    /// Remembers `slots` equal slots. Default slots without devices have no shape of their own.
    pub(crate) fn note(
        &mut self,
        profile: Option<&ResourceProfile>,
        work: Option<&WorkSpec>,
        constraints: &[Constraint],
        slots: u32,
    ) {
        let devices = WorkSpec::devices_of(work);
        if profile.is_none() && devices.is_none() {
            return;
        }
        if self.arrivals.len() == ARRIVALS_MAX {
            self.arrivals.pop_front();
        }
        self.arrivals.push_back(Arrival {
            host: profile.map(Host::of).unwrap_or_default(),
            devices: devices.cloned().unwrap_or_default(),
            constraints: devices.map(|_| on_labels(constraints)).unwrap_or_default(),
            weight: slots.clamp(1, WEIGHT_MAX).into(),
        });
        self.estimate_age += 1;
        if self.estimate_age >= (self.arrivals.len() / 4).min(ESTIMATE_LIFE_MAX) {
            (self.estimate, self.estimate_age) = (OnceLock::new(), 0);
        }
    }

    pub(crate) fn estimate(&self, state: &State) -> &Estimate {
        self.estimate.get_or_init(|| Estimate::of(&self.arrivals, state.indexes().capacity()))
    }
}

fn on_labels(constraints: &[Constraint]) -> Vec<Constraint> {
    let values = |constraint: &Constraint| match constraint {
        Constraint::Label { values, .. } => Some(values.len()),
        Constraint::SpreadBy { .. } | Constraint::TaskManager(_) => None,
    };
    let is_small = constraints.iter().filter_map(values).sum::<usize>() <= VALUES_MAX;
    constraints.iter().filter(|constraint| is_small && values(constraint).is_some()).cloned().collect()
}
