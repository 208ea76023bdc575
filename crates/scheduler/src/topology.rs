//! Keeps a gang within one rack, or whatever label `strategy_parameters.topology` names.
//!
//! It is only a preference, so it changes neither whether a gang fits, nor reservations or preemption.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::filter::Part;
use crate::placer::Placer;
use slotkeeper_state::{Name, PlacementRules};

const PARAMETER: &str = "topology";

/// The rules of `part`, with a preference for the fullest rack that holds all its slots, or else for the rack
/// with the most room. `None` if no label is named, or if the job has preferences of its own.
pub(crate) fn preferring_one_rack(placer: &Placer<'_>, part: Part<'_>) -> Option<PlacementRules> {
    let parameters = &placer.state.settings().scheduling.strategy_parameters;
    let (_, label) = parameters.iter().find(|(key, _)| key.as_str() == PARAMETER)?;
    let label = Name::new(label).ok()?;
    if !part.rules.prefer.labels.is_empty() {
        return None;
    }

    let context = placer.context(part);
    let mut rooms = BTreeMap::<&String, u32>::new();
    for (shape, group) in placer.capacity.open().iter() {
        let each = part.fits(shape);
        if each == 0 {
            continue;
        }

        for (labels, members) in group.by_labels().filter(|(labels, _)| context.filter.admits_labels(labels))
        {
            let Some(rack) = labels.get(&label) else { continue };
            let usable = members.keys().filter(|member| !context.avoided.contains(&member.task_manager));
            let room = rooms.entry(rack).or_default();
            *room = usable.fold(*room, |room, _| room.saturating_add(each));
        }
    }

    let (rack, _) = rooms.into_iter().min_by_key(|(_, room)| (Reverse(part.slots.min(*room)), *room))?;
    let mut rules = part.rules.clone();
    rules.prefer.labels.insert(label, rack.clone());
    Some(rules)
}
