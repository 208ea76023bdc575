//! What a strategy chooses from, and how it says where the next slots go.

use slotkeeper_state::capacity::{EquivalenceClass, Load, Shared};
use slotkeeper_state::{Labels, Offer, Placement, ResourceProfile, TaskManagerId};

/// What a strategy would choose for the slots after the one that it has chosen for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchHint {
    /// That depends: it is asked for each.
    PerSlot,
    /// The chosen TaskManager, until it takes no more.
    Fill,
    /// Every other candidate that offers the same and has as much taken of it, once each, by labels and name.
    RoundRobin,
}

/// Where one TaskManager stands in a walk: its situation, and what names it.
#[derive(Debug, Clone)]
pub(crate) struct Place {
    pub(crate) member: Placement,
    pub(crate) shape: Shared<EquivalenceClass>,
    pub(crate) labels: Shared<Labels>,
}

/// A TaskManager that can take the slot.
#[derive(Debug, Clone, Copy)]
pub struct Candidate<'v> {
    pub(crate) member: &'v Placement,
    pub(crate) shape: &'v Shared<EquivalenceClass>,
    pub(crate) labels: &'v Shared<Labels>,
}

impl<'v> Candidate<'v> {
    pub(crate) fn new(
        member: &'v Placement,
        shape: &'v Shared<EquivalenceClass>,
        labels: &'v Shared<Labels>,
    ) -> Self {
        Self { member, shape, labels }
    }

    pub(crate) fn to_place(self) -> Place {
        Place { member: self.member.clone(), shape: self.shape.clone(), labels: self.labels.clone() }
    }

    pub(crate) fn shape(&self) -> &'v Shared<EquivalenceClass> {
        self.shape
    }

    /// The TaskManager's id.
    pub fn id(&self) -> &'v TaskManagerId {
        &self.member.task_manager
    }

    /// The TaskManager's labels.
    pub fn labels(&self) -> &'v Labels {
        self.labels
    }

    /// What it offers.
    pub fn offer(&self) -> &'v Offer {
        self.shape.offer()
    }

    /// How loaded it is, the slots that this request already got included.
    pub fn load(&self) -> Load {
        self.shape.load()
    }

    /// What is free.
    pub fn free(&self) -> ResourceProfile {
        self.shape.free()
    }

    /// What is free on its devices.
    pub fn devices(&self) -> &'v slotkeeper_state::DeviceRoom {
        self.shape.devices()
    }

    /// How many slots are taken.
    pub fn slots_used(&self) -> u32 {
        self.shape.slots_used()
    }
}
