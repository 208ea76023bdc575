//! Restricts launched work to the GPUs of its slot.
//!
//! - The slot's cgroup denies the nodes of all other cards. `cards` finds them.
//! - Ranks of one gang can also open each other's cards, because NCCL and CUDA's IPC need that for
//!   peer-to-peer transfers.
//! - A process numbers only the cards that it can open, so the numbers in `CUDA_VISIBLE_DEVICES` change.

mod cards;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;

use serde::Deserialize as _;
use slotkeeper_api::capacity::task_managers::RegisterTaskManager;
use slotkeeper_api::ids::Name;
use slotkeeper_api::workload::launchers::{GPUS_RESTRICTED_LABEL, LABELS_MAX};
use slotkeeper_base::logging::{info, warn};

use self::cards::Cards;
use super::process::cgroup::DeviceNode;
use super::process::protocol::Hello;
use super::{LaunchConfig, Launchers, user};
use crate::work::{GPU, Work};

/// The list of its cards that the agent gives to work. CUDA and HIP read it.
pub const VISIBLE_GPUS: &str = "CUDA_VISIBLE_DEVICES";
/// AMD's lists, which override [`VISIBLE_GPUS`] or change what its numbers mean.
pub const AMD_VISIBLE_GPUS: [&str; 3] = ["ROCR_VISIBLE_DEVICES", "HIP_VISIBLE_DEVICES", "GPU_DEVICE_ORDINAL"];
/// The member that the agent adds to the document of a rank: the GPUs of its gang on this TaskManager.
const GANG_GPUS: &str = "gang_gpus";

/// Which GPUs launched work can open.
#[derive(Debug, Default)]
pub(crate) enum GpuAccess {
    /// The agent offers none, and leaves the machine's cards alone.
    #[default]
    NotOffered,
    All,
    Own(Restriction),
}

#[derive(Debug)]
pub(crate) struct Restriction {
    cards: Cards,
    /// The place in `cards` of each offered id.
    places: BTreeMap<String, usize>,
}

/// Why launched work can open all GPUs.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Unrestricted {
    #[error("the supervisor has no cgroups")]
    NotSupported,
    #[error("{0}")]
    Refused(String),
    #[error("with CUDA_DEVICE_ORDER={0}, the card of a number is not known")]
    Order(String),
    #[error("no device node of an NVIDIA or AMD card was found for the id `{0}`")]
    UnknownCard(String),
}

impl GpuAccess {
    /// Logs the result, and each node that a launcher's work cannot open. Blocks.
    pub(super) fn find(config: &LaunchConfig, launchers: &Launchers, supervisor: &Hello) -> Self {
        let offered = config.devices.iter().filter(|device| device.kind.as_str() == GPU);
        let ids: Vec<&str> = offered.map(|device| device.id.as_str()).collect();
        if ids.is_empty() {
            return Self::NotOffered;
        }
        let cards = Cards::find(Path::new("/"));
        warn_of_closed_nodes(&cards, &ids, launchers);
        if !config.isolate {
            return Self::All;
        }
        let order = std::env::var("CUDA_DEVICE_ORDER").ok();
        match can_deny(supervisor).and_then(|()| Restriction::new(cards, &ids, order)) {
            Ok(restriction) => {
                info!("launched processes can open only the GPUs of their slots");
                Self::Own(restriction)
            }
            Err(cause) => {
                warn!(%cause, "launched processes can open all GPUs");
                Self::All
            }
        }
    }

    /// Refuses a later supervisor that would leave the other cards open.
    pub(super) fn check(&self, supervisor: &Hello) -> io::Result<()> {
        let Self::Own(_) = self else { return Ok(()) };
        can_deny(supervisor).map_err(|cause| io::Error::other(format!("it cannot restrict GPUs: {cause}")))
    }

    /// Sets the label that tells the cluster, unless the owner's labels leave no room.
    pub(crate) fn report(&self, registration: &mut RegisterTaskManager) {
        let Ok(label) = Name::new(GPUS_RESTRICTED_LABEL) else { return };
        if matches!(self, Self::NotOffered) || registration.launchers.is_empty() {
            return;
        }
        if registration.labels.len() < LABELS_MAX || registration.labels.contains_key(&label) {
            registration.labels.insert(label, matches!(self, Self::Own(_)).to_string());
        }
    }

    /// Returns the nodes that `work` may not open, and numbers the GPUs in `env` as its process will.
    pub(super) fn restrict(&self, work: &Work, env: &mut BTreeMap<String, String>) -> Vec<DeviceNode> {
        let Self::Own(Restriction { cards, places }) = self else { return Vec::new() };
        let of_gang = work.document.get(GANG_GPUS).and_then(|ids| Vec::<String>::deserialize(ids).ok());
        let ids = of_gang.unwrap_or_else(|| gpus_of(work));
        let open: BTreeSet<usize> = ids.iter().filter_map(|id| places.get(id).copied()).collect();
        let renumbered = |id: &str| {
            // A UUID means the same card everywhere.
            let place = places.get(id).filter(|_| id.parse::<usize>().is_ok());
            let number = place.and_then(|place| open.iter().position(|other| other == place));
            number.map_or_else(|| id.to_owned(), |number| number.to_string())
        };
        if let Some(visible) = env.get_mut(VISIBLE_GPUS) {
            *visible = visible.split(',').map(renumbered).collect::<Vec<_>>().join(",");
        }
        let closed = cards.all.iter().enumerate().filter(|(place, _)| !open.contains(place));
        closed.flat_map(|(_, card)| card.nodes.iter().copied()).collect()
    }
}

impl Restriction {
    fn new(cards: Cards, ids: &[&str], order: Option<String>) -> Result<Self, Unrestricted> {
        let has_numbers = ids.iter().any(|id| id.parse::<usize>().is_ok());
        if let Some(order) = order.filter(|order| has_numbers && order != "PCI_BUS_ID") {
            return Err(Unrestricted::Order(order));
        }
        let placed = ids.iter().map(|id| match cards.place_of(id) {
            Some(place) => Ok(((*id).to_owned(), place)),
            None => Err(Unrestricted::UnknownCard((*id).to_owned())),
        });
        let places = placed.collect::<Result<_, _>>()?;
        Ok(Self { cards, places })
    }
}

fn can_deny(supervisor: &Hello) -> Result<(), Unrestricted> {
    supervisor.denies_devices.clone().ok_or(Unrestricted::NotSupported)?.map_err(Unrestricted::Refused)
}

/// Work has no means to create a node or to join a group, and CUDA would only say that it finds no device.
fn warn_of_closed_nodes(cards: &Cards, ids: &[&str], launchers: &Launchers) {
    if cards.all.is_empty() {
        return;
    }
    for path in cards.common.iter().filter(|path| !path.exists()) {
        warn!(node = %path.display(), "a device node of the GPUs is missing; create it at boot");
    }
    let offered = ids.iter().filter_map(|id| cards.place_of(id)).map(|place| &cards.all[place].path);
    let paths: Vec<_> = offered.chain(&cards.common).collect();
    for (name, (_, resolved)) in &launchers.0 {
        if let Some(path) =
            paths.iter().find(|path| user::is_closed_to(resolved.identity.user.as_ref(), path))
        {
            warn!(
                launcher = %name,
                node = %path.display(),
                "the launcher's user cannot open a GPU; add it to the node's group"
            );
        }
    }
}

/// The GPUs that this process can use. CUDA and ROCm number them from 0.
pub fn gpu_count() -> usize {
    let cards = Cards::find(std::path::Path::new("/"));
    (0..cards.all.len()).take_while(|number| cards.place_of(&number.to_string()).is_some()).count()
}

pub(super) fn gpus_of(work: &Work) -> Vec<String> {
    let shares = work.devices().into_iter().filter(|share| share.kind.as_str() == GPU);
    shares.map(|share| share.id.to_string()).collect()
}

/// Tells each launched rank the GPUs of its gang. The cluster grants all ranks of an attempt in one step, so
/// one list of assignments has them all.
pub(crate) fn note_gang_gpus(assigned: &mut [Work]) {
    let gang_of = |work: &Work| {
        let task = work.task().filter(|_| work.is_launched())?;
        Some((work.job_id.clone(), task.attempt, task.master_addr?, task.master_port?))
    };
    let mut gangs: BTreeMap<_, Vec<&mut Work>> = BTreeMap::new();
    for work in assigned {
        if let Some(gang) = gang_of(work) {
            gangs.entry(gang).or_default().push(work);
        }
    }
    for ranks in gangs.into_values().filter(|ranks| ranks.len() > 1) {
        let ids: BTreeSet<String> = ranks.iter().flat_map(|rank| gpus_of(rank)).collect();
        for rank in ranks {
            if let Some(members) = Arc::make_mut(&mut rank.document).as_object_mut() {
                members.insert(GANG_GPUS.to_owned(), ids.iter().cloned().collect());
            }
        }
    }
}
