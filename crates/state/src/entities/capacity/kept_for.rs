//! Machines, launchers and pools that are kept for some queues and the queues below them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::codec::{level_4, level_5};
use crate::entities::ids::{Name, QueueName};
use crate::{ImageRule, Lineage};

/// The queues that may use a TaskManager. A job must pass each set, and an empty set admits every job.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeptFor {
    /// What its agent names.
    pub machine: BTreeSet<QueueName>,
    /// What its pool names. `apply` sets it, so a worker cannot widen it.
    pub pool: BTreeSet<QueueName>,
    /// For the work of each launcher.
    pub launchers: BTreeMap<Name, BTreeSet<QueueName>>,
    /// The images of each launcher that has a rule for them. `apply` sets it.
    #[serde(with = "level_4")]
    pub images: BTreeMap<Name, ImageRule>,
    /// The launchers that run work as its owner, who must be a person. `apply` sets it.
    #[serde(with = "level_5")]
    pub(crate) for_people: BTreeSet<Name>,
}

impl KeptFor {
    pub fn admits(&self, queue: Lineage<'_>, launcher: Option<&Name>) -> bool {
        let admits =
            |kept: &BTreeSet<QueueName>| kept.is_empty() || queue.names().any(|name| kept.contains(name));
        admits(&self.machine)
            && admits(&self.pool)
            && !(queue.lacks_person && launcher.is_some_and(|name| self.for_people.contains(name)))
            && launcher.and_then(|name| self.launchers.get(name)).is_none_or(admits)
    }

    pub(crate) fn admits_image(&self, launch: &crate::entities::workload::work::Launch) -> bool {
        let image = launch.image();
        self.images.get(&launch.launcher).map_or(image.is_none(), |rule| rule.admits(image))
    }

    pub fn sets(&self) -> impl Iterator<Item = &BTreeSet<QueueName>> {
        [&self.machine, &self.pool].into_iter().chain(self.launchers.values())
    }
}
