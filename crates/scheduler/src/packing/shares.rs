//! Rows for single devices. The capacity rows count a kind of device as one amount, but a share must lie on
//! one device.

use std::collections::BTreeMap;

use super::{Bin, Packing};
use crate::programme::Programme;
use slotkeeper_state::devices::WHOLE_DEVICE;
use slotkeeper_state::{DeviceDemand, Name};

/// Beyond this many variables the solver finds nothing in time, so further TaskManagers keep the summed rows
/// alone.
const VARIABLES_MAX: usize = 3_000;

/// Adds a variable for the slots of each class on each device, where shares are held or wanted.
pub(super) fn add_rows(packing: &Packing<'_>, programme: &mut Programme) {
    for bin in &packing.bins {
        for (kind, free) in bin.shape.devices().kinds() {
            let wanted: Vec<_> = bin
                .arrivals
                .iter()
                .filter_map(|arrival| {
                    let millis = packing.classes[arrival.class].devices()?.0.get(kind)?;
                    Some((arrival.variable, DeviceDemand::split(*millis)))
                })
                .collect();
            let freed = freed_by_device(bin, kind);
            let is_share = |millis: u16| (1..WHOLE_DEVICE).contains(&millis);
            let has_shares = wanted.iter().any(|(_, (_, each))| is_share(*each))
                || free.iter().any(|free| is_share(*free))
                || freed.values().flatten().any(|(_, millis)| is_share(*millis));
            if !has_shares || programme.variables.len() + wanted.len() * free.len() > VARIABLES_MAX {
                continue;
            }
            let leaving = |position| {
                freed
                    .get(&position)
                    .into_iter()
                    .flatten()
                    .map(|(variable, millis)| (*variable, -i128::from(*millis)))
            };
            let mut rows: Vec<Vec<_>> = (0..free.len()).map(|position| leaving(position).collect()).collect();
            for (arrival, (count, each)) in wanted {
                let mut parts = vec![(arrival, -i128::from(count))];
                for row in &mut rows {
                    let variable = programme.variable(0.0, (WHOLE_DEVICE / each.max(1)).into());
                    row.push((variable, each.into()));
                    parts.push((variable, 1));
                }
                programme.exactly(parts, 0);
            }
            rows.into_iter().zip(free).for_each(|(row, free)| programme.at_most(row, (*free).into()));
        }
    }
}

/// By the position of a device: the departures from it, and what each of their slots frees.
fn freed_by_device(bin: &Bin<'_>, kind: &Name) -> BTreeMap<usize, Vec<(usize, u16)>> {
    let mut freed: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for departure in &bin.departures {
        for share in departure.allocations[0].1.devices().iter().filter(|share| share.device.kind == *kind) {
            freed.entry(share.position.into()).or_default().push((departure.variable, share.millis));
        }
    }
    freed
}
