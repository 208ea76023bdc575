//! The `config.json` of a container, by the OCI runtime specification.

use std::path::Path;

use serde_json::{Value, json};

use super::{ContainerPlan, Mount};

/// `/proc` is the machine's. These would expose the kernel's memory, or its settings to a root agent.
const MASKED: [&str; 4] = ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/sys/firmware"];
const READ_ONLY: [&str; 5] = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
const NETWORK_FILES: [&str; 2] = ["/etc/hosts", "/etc/resolv.conf"];

/// What differs between crun and runc, and between slots.
pub(super) struct Specification<'a> {
    pub(super) plan: &'a ContainerPlan,
    pub(super) is_crun: bool,
    /// The ids that the work sees as its own, if the runtime is to make its user namespace.
    pub(super) ids: Option<(u32, u32)>,
    pub(super) limits: Vec<Mount>,
    /// 0 leaves the kernel's default, which is half of the machine's memory.
    pub(super) shared_memory_bytes: u64,
}

impl Specification<'_> {
    fn bind(&self, Mount { source, destination, is_read_only }: &Mount) -> Value {
        // crun 1.8 applies `rro` only to a directory, and runc 1.1 cannot apply `ro` to a locked mount.
        let read_only = if self.is_crun && !source.is_dir() { "ro" } else { "rro" };
        let options: Vec<_> = ["rbind"].into_iter().chain(is_read_only.then_some(read_only)).collect();
        json!({"type": "bind", "source": source, "destination": destination, "options": options})
    }

    fn mounts(&self) -> Vec<Value> {
        let new = |kind: &str, destination: &str, options: &[&str]| json!({"type": kind, "source": kind, "destination": destination, "options": options});
        let size = match self.shared_memory_bytes {
            0 => "size=50%".to_owned(),
            bytes => format!("size={bytes}"),
        };
        let mut mounts = vec![
            self.bind(&Mount::writable("/proc")),
            self.bind(&Mount::read_only("/sys")),
            new("tmpfs", "/dev", &["nosuid", "mode=755", "size=64m"]),
            new("devpts", "/dev/pts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"]),
            new("tmpfs", "/dev/shm", &["nosuid", "nodev", "mode=1777", &size]),
        ];
        let network = NETWORK_FILES.iter().filter(|path| Path::new(path).exists());
        let mut given: Vec<_> = network
            .map(Mount::read_only)
            .chain(self.plan.mounts.clone())
            .chain(self.limits.clone())
            .collect();
        // A mount hides the earlier ones below it.
        given.sort_by_key(|mount| mount.destination.components().count());
        mounts.extend(given.iter().map(|mount| self.bind(mount)));
        mounts
    }

    /// The runtime runs as root of a user namespace that has only the work's user.
    pub(super) fn to_json(&self) -> Value {
        let (uid, gid) = self.ids.unwrap_or((0, 0));
        let mapping = |id: u32| json!([{"containerID": id, "hostID": 0, "size": 1}]);
        let mut specification = json!({
            "ociVersion": "1.0.2",
            "root": {"path": "root"},
            // It never runs. The runtime only checks that the program exists.
            "process": {"cwd": "/", "args": ["/proc/self/exe"], "user": {"uid": uid, "gid": gid}},
            "mounts": self.mounts(),
            "hooks": self.plan.hooks,
            "linux": {
                "namespaces": [{"type": "mount"}, {"type": "ipc"}],
                "maskedPaths": MASKED,
                "readonlyPaths": READ_ONLY,
            },
        });

        if self.ids.is_some() {
            let linux = &mut specification["linux"];
            linux["namespaces"] = json!([{"type": "user"}, {"type": "mount"}, {"type": "ipc"}]);
            linux["uidMappings"] = mapping(uid);
            linux["gidMappings"] = mapping(gid);
        }
        specification
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_specification_and_mounts_parents_first() {
        let mounts = vec![Mount::writable("/data/job/work"), Mount::read_only("/data")];
        let plan = ContainerPlan { mounts, ..ContainerPlan::default() };
        let own = Specification {
            plan: &plan,
            is_crun: true,
            ids: Some((7, 8)),
            limits: Vec::new(),
            shared_memory_bytes: 1 << 30,
        };
        let read: oci_spec::runtime::Spec = serde_json::from_value(own.to_json()).unwrap();
        let mounts = read.mounts().as_ref().unwrap();
        let place =
            |path: &str| mounts.iter().position(|mount| mount.destination() == Path::new(path)).unwrap();
        assert!(place("/data") < place("/data/job/work"));
        assert!(
            mounts[place("/dev/shm")].options().as_ref().unwrap().contains(&"size=1073741824".to_owned())
        );
    }
}
