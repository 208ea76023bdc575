//! Gives a container the devices of its slot, by the specifications of the Container Device Interface.
//!
//! The device `0` of the kind `gpu` is `VENDOR/gpu=0`, as `nvidia-ctk cdi generate` names it.
//!
//! The files are read with serde, because the CDI crate brings a JSON Schema validator, another YAML parser
//! and a second TLS library.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::json;
use slotkeeper_api::capacity::devices::DeviceShare;

use super::{ContainerPlan, Mount};
use crate::work::GPU;

/// The hooks that run while the runtime sets a container up. It never starts one.
const HOOKS: [&str; 3] = ["prestart", "createRuntime", "createContainer"];

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Specification {
    kind: String,
    devices: Vec<Device>,
    /// For a container that has any of the devices.
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<HostMount>,
    hooks: Vec<Hook>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: PathBuf,
    host_path: Option<PathBuf>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct HostMount {
    host_path: PathBuf,
    container_path: PathBuf,
    #[serde(default)]
    options: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Hook {
    hook_name: String,
    path: PathBuf,
    #[serde(default)]
    args: Vec<String>,
    #[serde(default)]
    env: Vec<String>,
}

fn read(path: &Path) -> Result<Specification, String> {
    let text = fs::read_to_string(path).map_err(|error| error.to_string());
    // JSON is YAML too.
    let read = text.and_then(|text| serde_saphyr::from_str(&text).map_err(|error| error.to_string()));
    read.map_err(|problem| format!("`{}`: {}", path.display(), problem.lines().next().unwrap_or_default()))
}

/// Adds `devices` to `plan`, and their variables to `env`. A GPU without a specification is an error, because
/// frameworks would fall back to the processor in silence. Blocks.
pub(in crate::launch) fn apply(
    dirs: &[PathBuf],
    devices: &[DeviceShare],
    plan: &mut ContainerPlan,
    env: &mut BTreeMap<String, String>,
) -> Result<(), String> {
    if devices.is_empty() {
        return Ok(());
    }
    let files_of = |dir: &PathBuf| {
        let files = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let is_specification =
            |path: &PathBuf| path.extension().is_some_and(|end| end == "json" || end == "yaml");
        files.filter(is_specification).collect::<std::collections::BTreeSet<_>>()
    };
    let files: Vec<_> = dirs.iter().rev().flat_map(files_of).map(|path| read(&path)).collect();
    let mut used = Vec::new();
    for share in devices {
        let is_of_kind = |own: &Specification| own.kind.rsplit('/').next() == Some(share.kind.as_str());
        let found =
            files.iter().flatten().enumerate().filter(|(_, own)| is_of_kind(own)).find_map(|(place, own)| {
                Some((place, own, own.devices.iter().find(|device| device.name == share.id.as_str())?))
            });
        match found {
            Some((place, specification, device)) => {
                if !used.contains(&place) {
                    used.push(place);
                    specification.container_edits.apply(plan, env);
                }
                device.container_edits.apply(plan, env);
            }
            None if share.kind.as_str() == GPU => {
                let advice = "`nvidia-ctk cdi generate` writes one".to_owned();
                let cause = files.iter().find_map(|file| file.as_ref().err()).unwrap_or(&advice);
                return Err(format!("no CDI specification has the GPU `{}`; {cause}", share.id));
            }
            None => {}
        }
    }
    Ok(())
}

/// Adds the machine's InfiniBand devices, which are in `folder`, for a slot with a GPU. Without them, NCCL
/// would fall back to TCP in silence.
pub(in crate::launch) fn add_infiniband(folder: &Path, devices: &[DeviceShare], plan: &mut ContainerPlan) {
    let has_gpu = devices.iter().any(|share| share.kind.as_str() == GPU);
    let is_mounted = plan.mounts.iter().any(|mount| mount.destination.starts_with(folder));
    if has_gpu && !is_mounted && folder.is_dir() {
        plan.mounts.push(Mount::writable(folder));
    }
}

impl Edits {
    fn apply(&self, plan: &mut ContainerPlan, env: &mut BTreeMap<String, String>) {
        let variables = self.env.iter().filter_map(|variable| variable.split_once('='));
        env.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        // A user namespace can create no device node.
        let nodes = self.device_nodes.iter().map(|node| Mount {
            source: node.host_path.clone().unwrap_or_else(|| node.path.clone()),
            destination: node.path.clone(),
            is_read_only: false,
        });
        let mounts = self.mounts.iter().map(|mount| Mount {
            source: mount.host_path.clone(),
            destination: mount.container_path.clone(),
            is_read_only: mount.options.iter().any(|option| option == "ro"),
        });
        plan.mounts.extend(nodes.chain(mounts));
        for Hook { hook_name, path, args, env } in
            self.hooks.iter().filter(|hook| HOOKS.contains(&&*hook.hook_name))
        {
            if let Some(hooks) = plan.hooks.entry(hook_name).or_insert_with(|| json!([])).as_array_mut() {
                hooks.push(json!({"path": path, "args": args, "env": env}));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_slot_with_a_gpu_gets_the_infiniband_devices() {
        let machine = tempfile::tempdir().unwrap();
        let mounted = |folder: &Path, kind: &str| {
            let share = serde_json::from_value(json!({"kind": kind, "id": "0", "share": 1})).unwrap();
            let mut plan = ContainerPlan::default();
            add_infiniband(folder, &[share], &mut plan);
            plan.mounts.into_iter().map(|mount| mount.destination).collect::<Vec<_>>()
        };

        assert_eq!(mounted(machine.path(), GPU), [machine.path()]);
        assert!(mounted(machine.path(), "fpga").is_empty());
        assert!(mounted(&machine.path().join("absent"), GPU).is_empty());
    }
}
