//! The part of the fleet that a demand competes for. Demands without a TaskManager in common do not delay
//! each other.

use std::collections::BTreeSet;

use crate::filter::Part;
use slotkeeper_state::capacity::IndexEntry;
use slotkeeper_state::{Capabilities, Constraint, Name, Offer, QueueName, State, TaskManagerId};

/// A TaskManager, with all that an affinity asks about.
#[derive(Clone, Copy)]
pub(super) struct Host<'a> {
    pub(super) id: &'a TaskManagerId,
    pub(super) entry: &'a IndexEntry,
    capabilities: Option<&'a Capabilities>,
}

impl<'a> Host<'a> {
    pub(super) fn find(state: &'a State, id: &'a TaskManagerId) -> Option<Self> {
        let entry = state.indexes().capacity().seat(id)?;
        let capabilities = state.task_managers().get(id)?.status.capabilities.as_deref();
        Some(Self { id, entry, capabilities })
    }

    fn offers(&self, name: &Name) -> bool {
        let shape = &self.entry.shape;
        let (Offer::Static { slot_profile: offered, .. } | Offer::Dynamic { total: offered, .. }) =
            &**shape.offer();
        offered.extended().contains_key(name) || !shape.devices().free_of(name).is_empty()
    }

    /// Whether it runs the work of `launcher` for a job below the queues `teams`.
    fn serves(&self, teams: &[QueueName], launcher: Option<&Name>) -> bool {
        let Some(Capabilities { launchers, kept_for, .. }) = self.capabilities else {
            return launcher.is_none();
        };

        let is_open =
            |kept: &BTreeSet<QueueName>| kept.is_empty() || teams.iter().any(|team| kept.contains(team));
        let launches = |name| launchers.contains(name) && kept_for.launchers.get(name).is_none_or(is_open);
        is_open(&kept_for.machine) && is_open(&kept_for.pool) && launcher.is_none_or(launches)
    }
}

/// What one part of a demand asks of a TaskManager.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Terms {
    constraints: Vec<Constraint>,
    /// Extended resources and kinds of devices.
    resources: Vec<Name>,
    launcher: Option<Name>,
}

impl Terms {
    fn for_part(part: &Part<'_>) -> Self {
        let mut constraints = part.rules.constraints.clone();
        for constraint in &mut constraints {
            if let Constraint::Label { values, .. } = constraint {
                values.sort();
            }
        }
        constraints.sort();

        let extended = part.profile.into_iter().flat_map(|profile| profile.extended().keys());
        let kinds = part.devices().into_iter().flat_map(|devices| devices.0.keys());
        Self {
            constraints,
            resources: extended.chain(kinds).cloned().collect(),
            launcher: part.launcher().cloned(),
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Affinity {
    parts: BTreeSet<Terms>,
    /// The queues of the job that a TaskManager or a launcher is kept for.
    teams: Vec<QueueName>,
}

impl Affinity {
    pub(super) fn of(parts: &[Part<'_>], kept_for: &BTreeSet<QueueName>) -> Self {
        let queues = parts.first().into_iter().flat_map(|part| part.queue.names());
        let teams = queues.filter(|name| kept_for.contains(*name)).cloned().collect();
        Self { parts: parts.iter().map(Terms::for_part).collect(), teams }
    }

    /// False only if no slot of the demand can ever go to this TaskManager.
    pub(super) fn admits(&self, host: &Host<'_>) -> bool {
        self.parts.iter().any(|terms| {
            host.serves(&self.teams, terms.launcher.as_ref())
                && terms.constraints.iter().all(|rule| rule.admits(host.id, &host.entry.labels))
                && terms.resources.iter().all(|name| host.offers(name))
        })
    }

    /// Whether the two differ at most in their launchers, which one TaskManager may all have.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        fn placement(terms: &Terms) -> (&[Constraint], &[Name]) {
            (&terms.constraints, &terms.resources)
        }
        self.teams == other.teams && self.parts.iter().map(placement).eq(other.parts.iter().map(placement))
    }
}
