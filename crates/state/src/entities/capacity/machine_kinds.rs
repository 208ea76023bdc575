//! The distinct kinds of machines in the fleet, so that a submission does not look at each machine.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, OnceLock};

use crate::{Capabilities, Device, LauncherRules, Name, Offer, State};

/// What a registration says about the work that a machine accepts.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MachineKind {
    pub capabilities: Option<Arc<Capabilities>>,
    pub rules: Option<Arc<LauncherRules>>,
    pub device_kinds: BTreeSet<Name>,
    pub extended_resources: BTreeSet<Name>,
}

impl MachineKind {
    /// A kind without launchers.
    pub fn of_resources(offer: &Offer, devices: &[Device]) -> Self {
        let (Offer::Static { slot_profile: profile, .. } | Offer::Dynamic { total: profile, .. }) = offer;
        Self {
            capabilities: None,
            rules: None,
            device_kinds: devices.iter().map(|device| device.kind.clone()).collect(),
            extended_resources: profile.extended().keys().cloned().collect(),
        }
    }
}

/// A cache that each registration and removal of a TaskManager resets. It is no part of the state's value.
#[derive(Clone, Default)]
pub(crate) struct MachineKinds(Arc<OnceLock<BTreeSet<MachineKind>>>);

impl fmt::Debug for MachineKinds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MachineKinds").finish_non_exhaustive()
    }
}

impl State {
    pub fn machine_kinds(&self) -> &BTreeSet<MachineKind> {
        self.machine_kinds.0.get_or_init(|| {
            let mut kinds = BTreeSet::new();
            for known in self.task_managers.values() {
                kinds.insert(MachineKind {
                    capabilities: known.status.capabilities.clone(),
                    rules: known.launcher_rules.clone(),
                    ..MachineKind::of_resources(&known.offer, known.status.devices())
                });
            }
            kinds
        })
    }
}
