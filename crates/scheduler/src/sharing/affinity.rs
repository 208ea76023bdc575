//! The part of the fleet that a demand competes for. Demands without a TaskManager in common do not delay
//! each other.

use std::collections::BTreeSet;

use crate::filter::Part;
use slotkeeper_state::capacity::IndexEntry;
use slotkeeper_state::{Constraint, Name, Offer, QueueName, TaskManagerId};

/// For each part: its constraints, and the extended resources and kinds of devices that it names.
/// Then the nearest of its queues that something is kept for, so that each team can reserve its own machines.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Affinity(BTreeSet<(Vec<Constraint>, Vec<Name>)>, Option<QueueName>);

impl Affinity {
    pub(super) fn of(parts: &[Part<'_>], kept_for: &BTreeSet<QueueName>) -> Self {
        let of_part = |part: &Part<'_>| {
            let mut constraints = part.rules.constraints.clone();
            for constraint in &mut constraints {
                if let Constraint::Label { values, .. } = constraint {
                    values.sort();
                }
            }
            constraints.sort();
            let extended = part.profile.into_iter().flat_map(|profile| profile.extended().keys());
            let kinds = part.devices().into_iter().flat_map(|devices| devices.0.keys());
            (constraints, extended.chain(kinds).cloned().collect())
        };
        let team = parts.first().and_then(|part| part.queue.names().find(|name| kept_for.contains(*name)));
        Self(parts.iter().map(of_part).collect(), team.cloned())
    }

    /// False only if no slot of the demand can ever go to this TaskManager.
    pub(super) fn admits(&self, id: &TaskManagerId, entry: &IndexEntry) -> bool {
        let (Offer::Static { slot_profile: offered, .. } | Offer::Dynamic { total: offered, .. }) =
            &**entry.shape.offer();
        let has = |name: &Name| {
            offered.extended().contains_key(name) || !entry.shape.devices().free_of(name).is_empty()
        };
        self.0.iter().any(|(constraints, names)| {
            constraints.iter().all(|rule| rule.admits(id, &entry.labels)) && names.iter().all(has)
        })
    }
}
