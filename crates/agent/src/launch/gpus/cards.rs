//! Finds the machine's GPUs and their device nodes, in the order in which CUDA or ROCm numbers them.
//!
//! Both count only the cards that a process can open. No card is opened here, because that can take seconds.

use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use crate::launch::process::cgroup::DeviceNode;

#[derive(Debug)]
pub(super) struct Card {
    /// Its main node, which may be missing.
    pub(super) path: PathBuf,
    pub(super) nodes: Vec<DeviceNode>,
    uuid: Option<String>,
    /// False if a container or a cgroup keeps it from the agent.
    is_numbered: bool,
}

#[derive(Debug)]
pub(super) struct Cards {
    pub(super) all: Vec<Card>,
    /// The nodes that work needs for any card.
    pub(super) common: Vec<PathBuf>,
}

impl Cards {
    /// NVIDIA's cards, or else AMD's. `root` is `/` outside tests.
    pub(super) fn find(root: &Path) -> Self {
        let listed = Some(nvidia_cards(root)).filter(|cards| !cards.is_empty());
        let nvidia = listed.unwrap_or_else(|| nvidia_nodes(root));
        let (all, common) = match nvidia.is_empty() {
            false => (nvidia, &["dev/nvidiactl", "dev/nvidia-uvm"][..]),
            true => (amd_cards(root), &["dev/kfd"][..]),
        };
        Self { all, common: common.iter().map(|path| root.join(path)).collect() }
    }

    /// The place in `all` of the card with this number, or this start of a UUID.
    pub(super) fn place_of(&self, id: &str) -> Option<usize> {
        let mut numbered = self.all.iter().enumerate().filter(|(_, card)| card.is_numbered);
        let found = match id.parse() {
            Ok(number) => numbered.nth(number),
            Err(_) => {
                let mut named =
                    numbered.filter(|(_, card)| card.uuid.as_ref().is_some_and(|uuid| uuid.starts_with(id)));
                named.next().filter(|_| named.next().is_none())
            }
        };
        found.map(|(place, _)| place)
    }
}

impl Card {
    fn at(path: PathBuf) -> Self {
        let found = path.metadata().ok().filter(|found| found.file_type().is_char_device());
        let number = found.map(|found| found.rdev() as rustix::fs::Dev);
        let node = number
            .map(|number| DeviceNode { major: rustix::fs::major(number), minor: rustix::fs::minor(number) });
        // The mode of the file gives another error, and may admit the work's user.
        let is_denied = rustix::fs::access(&path, rustix::fs::Access::READ_OK) == Err(Errno::PERM);
        Self { path, nodes: Vec::from_iter(node), uuid: None, is_numbered: node.is_some() && !is_denied }
    }

    /// Adds the nodes for graphics and video of the card with this folder in `/sys`.
    fn with_drm_nodes(mut self, device: &Path) -> Self {
        for name in names(&device.join("drm")) {
            let text = fs::read_to_string(device.join("drm").join(name).join("dev")).unwrap_or_default();
            let node = text.trim().split_once(':').and_then(|(major, minor)| {
                Some(DeviceNode { major: major.parse().ok()?, minor: minor.parse().ok()? })
            });
            self.nodes.extend(node.filter(|node| !self.nodes.contains(node)));
        }
        self
    }
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    // Shorter names first, which orders numbers as well as PCI addresses.
    names.sort_by_key(|name| (name.len(), name.clone()));
    names
}

fn field<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(key)).map(str::trim)
}

/// In the order of their PCI addresses, from which the numbers of the nodes can differ.
fn nvidia_cards(root: &Path) -> Vec<Card> {
    let driver = root.join("proc/driver/nvidia/gpus");
    let card = |address: String| {
        let text = fs::read_to_string(driver.join(&address).join("information")).ok()?;
        let minor: u32 = field(&text, "Device Minor:")?.parse().ok()?;
        let mut card = Card::at(root.join(format!("dev/nvidia{minor}")));
        card.uuid = field(&text, "GPU UUID:").map(str::to_owned);
        card.is_numbered &= field(&text, "GPU Excluded:") != Some("Yes");
        if card.nodes.is_empty() {
            // The node can be created later.
            card.nodes.push(DeviceNode { major: DeviceNode::NVIDIA_MAJOR, minor });
        }
        Some(card.with_drm_nodes(&root.join("sys/bus/pci/devices").join(address)))
    };
    names(&driver).into_iter().filter_map(card).collect()
}

/// For a container that hides the driver's list.
fn nvidia_nodes(root: &Path) -> Vec<Card> {
    let dev = root.join("dev");
    let is_card = |name: &String| name.strip_prefix("nvidia").is_some_and(|rest| rest.parse::<u32>().is_ok());
    names(&dev).into_iter().filter(is_card).map(|name| Card::at(dev.join(name))).collect()
}

fn amd_cards(root: &Path) -> Vec<Card> {
    let topology = root.join("sys/class/kfd/kfd/topology/nodes");
    let card = |name: String| {
        let text = fs::read_to_string(topology.join(name).join("properties")).ok()?;
        // Processors are listed too, without a render node.
        let minor = field(&text, "drm_render_minor ")?.parse::<u32>().ok().filter(|minor| *minor > 0)?;
        let card = Card::at(root.join(format!("dev/dri/renderD{minor}")));
        Some(card.with_drm_nodes(&root.join(format!("sys/class/drm/renderD{minor}/device"))))
    };
    names(&topology).into_iter().filter_map(card).collect()
}
