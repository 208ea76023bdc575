//! CPU and memory limits through Linux cgroups, v1 and v2.
//!
//! Each allocation gets a cgroup below that of its supervisor, so the limits of the service or container
//! still apply. No ancestor is changed.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::api::resources::Profile;

const CPU_PERIOD_MICROS: u64 = 100_000;
/// The smallest quota that the kernel accepts.
const CPU_QUOTA_MICROS_MIN: u64 = 1000;
/// In v2 a cgroup with limited children may hold no process, so the agent moves into this child.
const AGENT_LEAF: &str = "slotkeeper-agent";

/// The cgroup below which those of the allocations are created.
#[derive(Debug)]
pub(super) struct Parent(Cgroup);

impl Parent {
    /// The parent, or why this process cannot create cgroups. In v2 the first call moves the process into a
    /// leaf.
    pub(super) fn of_this_process() -> Result<&'static Self, &'static str> {
        static PARENT: OnceLock<Result<Parent, String>> = OnceLock::new();
        PARENT
            .get_or_init(|| Self::find().map_err(|error| error.to_string()))
            .as_ref()
            .map_err(String::as_str)
    }

    fn find() -> io::Result<Self> {
        let mounts = fs::read_to_string("/proc/self/mountinfo")?;
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let own = |controller| own_directory(&mounts, &memberships, controller);
        let parent = Self(match (own("cpu"), own("memory"), own("")) {
            (Some(cpu), Some(memory), _) => {
                // Most systems mount `cpuacct` together with `cpu`.
                let accounting = own("cpuacct").filter(|dir| *dir != cpu && is_writable(dir));
                Cgroup { cpu, memory, accounting, is_v2: false }
            }
            (_, _, Some(unified)) => {
                let dir = enable_controllers(&unified)?;
                Cgroup { cpu: dir.clone(), memory: dir, accounting: None, is_v2: true }
            }
            _ => return Err(io::Error::other("no hierarchy with the cpu and memory controllers is mounted")),
        });
        let probe = parent.child();
        let created = probe.create(&Profile::default());
        let _never_used = probe.remove();
        created.map(|_| parent)
    }

    /// A cgroup with a new name. It does not exist yet.
    pub(super) fn child(&self) -> Cgroup {
        let name = format!("slotkeeper-{}", Uuid::new_v4().simple());
        Cgroup {
            cpu: self.0.cpu.join(&name),
            memory: self.0.memory.join(&name),
            accounting: self.0.accounting.as_ref().map(|dir| dir.join(&name)),
            is_v2: self.0.is_v2,
        }
    }
}

/// This process's directory in the v1 hierarchy of `controller`, or for an empty name in the v2 hierarchy.
/// The texts have the formats of proc_pid_mountinfo(5) and cgroups(7).
fn own_directory(mounts: &str, memberships: &str, controller: &str) -> Option<PathBuf> {
    let lists = |names: &str| names.split(',').any(|name| name == controller);
    let path = memberships.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        lists(controllers).then_some(Path::new(path))
    })?;
    mounts.lines().find_map(|line| {
        let (mount, source) = line.split_once(" - ")?;
        let (mut mount, mut source) = (mount.split(' ').skip(3), source.split(' '));
        let is_wanted = match source.next()? {
            "cgroup2" => controller.is_empty(),
            "cgroup" => lists(source.nth(1)?),
            _ => false,
        };
        let (root, mount_point) = (mount.next()?, mount.next()?);
        Some(Path::new(mount_point).join(path.strip_prefix(root).ok().filter(|_| is_wanted)?))
    })
}

fn is_writable(dir: &Path) -> bool {
    rustix::fs::access(dir, rustix::fs::Access::WRITE_OK).is_ok()
}

/// The number in a file, or behind `key` in a file of several.
fn counter(file: &Path, key: &str) -> Option<u64> {
    fs::read_to_string(file).ok()?.lines().find_map(|line| line.strip_prefix(key)?.parse().ok())
}

/// Makes `cpu` and `memory` available to children of the v2 cgroup `own`, and returns their parent.
fn enable_controllers(own: &Path) -> io::Result<PathBuf> {
    let dir = own.parent().filter(|_| own.ends_with(AGENT_LEAF)).unwrap_or(own);
    let lists_both = |file: &str| {
        let text = fs::read_to_string(dir.join(file)).unwrap_or_default();
        ["cpu", "memory"].iter().all(|wanted| text.split_whitespace().any(|name| name == *wanted))
    };
    if lists_both("cgroup.subtree_control") {
        return Ok(dir.to_owned());
    }
    // In a container, process 1 is the agent's own init process.
    let parent = Some(std::os::unix::process::parent_id()).filter(|parent| *parent == 1);
    let ours: Vec<String> =
        [std::process::id()].into_iter().chain(parent).map(|pid| pid.to_string()).collect();
    let processes = fs::read_to_string(dir.join("cgroup.procs"))?;
    if !lists_both("cgroup.controllers") || !processes.lines().all(|pid| ours.iter().any(|our| our == pid)) {
        let problem = "needs the cpu and memory controllers and no other process (systemd: `Delegate=yes`)";
        return Err(io::Error::other(format!("the cgroup `{}` {problem}", dir.display())));
    }
    let leaf = dir.join(AGENT_LEAF);
    fs::create_dir_all(&leaf)?;
    for pid in processes.lines() {
        fs::write(leaf.join("cgroup.procs"), pid)?;
    }
    let has_pids = fs::read_to_string(dir.join("cgroup.controllers"))?.contains("pids");
    let pids = if has_pids { " +pids" } else { "" };
    fs::write(dir.join("cgroup.subtree_control"), format!("+cpu +memory{pids}"))?;
    Ok(dir.to_owned())
}

/// `top` and all cgroups below it, parents first.
fn subtree(top: &Path) -> Vec<PathBuf> {
    let (mut dirs, mut next) = (vec![top.to_owned()], 0);
    while let Some(dir) = dirs.get(next) {
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        dirs.extend(children.map(|entry| entry.path()));
        next += 1;
    }
    dirs
}

/// The cgroup of one allocation: two directories in v1, the same one twice in v2.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cgroup {
    cpu: PathBuf,
    memory: PathBuf,
    /// The `cpuacct` directory, if v1 mounts that apart from `cpu`.
    #[serde(default)]
    accounting: Option<PathBuf>,
    is_v2: bool,
}

impl Cgroup {
    fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        let cpu = (self.cpu != self.memory).then_some(&self.cpu);
        [&self.memory].into_iter().chain(cpu).chain(&self.accounting)
    }

    /// Creates the cgroup with the limits of `profile`; an amount of zero sets no limit. A process enters it
    /// by writing `0` to each of the returned files.
    pub(super) fn create(&self, profile: &Profile) -> io::Result<Vec<File>> {
        for dir in self.directories() {
            fs::create_dir_all(dir)?;
            // Whatever the umask: runtimes such as the JVM read their limits here, also as another user.
            fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
        }
        if profile.cpu_cores.millis > 0 {
            self.limit_cpu(profile.cpu_cores.millis)?;
        }
        let sizes = [
            profile.task_heap_memory,
            profile.task_off_heap_memory,
            profile.managed_memory,
            profile.network_memory,
        ];
        self.limit_memory(sizes.iter().fold(0, |sum: u64, size| sum.saturating_add(size.bytes)))?;
        self.directories().map(|dir| File::create(dir.join("cgroup.procs"))).collect()
    }

    /// If CPU is overcommitted, busy slots share it by their weights. One core has the kernel's default
    /// weight.
    fn limit_cpu(&self, millis: u64) -> io::Result<()> {
        let set = |file: &str, value: String| fs::write(self.cpu.join(file), value);
        let quota = millis.saturating_mul(CPU_PERIOD_MICROS / 1000).max(CPU_QUOTA_MICROS_MIN);
        let quota_set = if self.is_v2 {
            set("cpu.weight", (millis / 10).clamp(1, 10_000).to_string())?;
            set("cpu.max", format!("{quota} {CPU_PERIOD_MICROS}"))
        } else {
            set("cpu.shares", (millis.saturating_mul(1024) / 1000).clamp(2, 262_144).to_string())?;
            set("cpu.cfs_quota_us", quota.to_string())
        };
        // The kernel refuses a quota beyond its range, and v1 one above that of an ancestor, which then is
        // the limit.
        quota_set
            .or_else(|error| if error.kind() == io::ErrorKind::InvalidInput { Ok(()) } else { Err(error) })
    }

    /// Returns whether the limit is set.
    pub(super) fn limit_pids(&self, count: u32) -> bool {
        self.is_v2 && fs::write(self.memory.join("pids.max"), count.to_string()).is_ok()
    }

    fn limit_memory(&self, bytes: u64) -> io::Result<()> {
        let set = |file: &str, value: u64| fs::write(self.memory.join(file), value.to_string());
        if self.is_v2 {
            // Otherwise the kernel kills one process, and the others go on as if their work were whole.
            set("memory.oom.group", 1)?;
        }
        if bytes == 0 {
            return Ok(());
        }
        let (limit, swap) = match self.is_v2 {
            true => ("memory.max", ("memory.swap.max", 0)),
            false => ("memory.limit_in_bytes", ("memory.memsw.limit_in_bytes", bytes)),
        };
        set(limit, bytes)?;
        // The file is missing if the kernel does not count swap.
        let _ = set(swap.0, swap.1);
        Ok(())
    }

    /// The processor time so far, and the bytes in use without the inactive file cache. `None` once the
    /// cgroup is gone.
    pub(super) fn measure(&self) -> Option<(Duration, u64)> {
        let (time, used, cache) = if self.is_v2 {
            (
                Duration::from_micros(counter(&self.cpu.join("cpu.stat"), "usage_usec ")?),
                "memory.current",
                "inactive_file ",
            )
        } else {
            let file = self.accounting.as_ref().unwrap_or(&self.cpu).join("cpuacct.usage");
            (Duration::from_nanos(counter(&file, "")?), "memory.usage_in_bytes", "total_inactive_file ")
        };
        let cache = counter(&self.memory.join("memory.stat"), cache).unwrap_or(0);
        Some((time, counter(&self.memory.join(used), "")?.saturating_sub(cache)))
    }

    /// The processes of this cgroup and of those that the work has created below it.
    pub(super) fn processes(&self) -> Vec<i32> {
        let lists =
            subtree(&self.memory).into_iter().flat_map(|dir| fs::read_to_string(dir.join("cgroup.procs")));
        lists.flat_map(|list| list.lines().flat_map(str::parse).collect::<Vec<i32>>()).collect()
    }

    /// Kills all processes in one step, which no fork can outrun. Only v2 of Linux 5.14 and later can do
    /// that.
    pub(super) fn kill(&self) {
        if self.is_v2 {
            // The caller also signals each process.
            let _ = fs::write(self.memory.join("cgroup.kill"), "1");
        }
    }

    /// Whether the kernel has killed a process of this cgroup for lack of memory.
    pub(super) fn was_out_of_memory(&self) -> bool {
        let file = if self.is_v2 { "memory.events" } else { "memory.oom_control" };
        counter(&self.memory.join(file), "oom_kill ").is_some_and(|kills| kills > 0)
    }

    /// Removes the cgroup and those below it. One that does not exist is no error.
    pub(super) fn remove(&self) -> io::Result<()> {
        let children_first = self.directories().flat_map(|top| subtree(top).into_iter().rev());
        let failures: Vec<io::Error> = children_first.filter_map(|dir| fs::remove_dir(dir).err()).collect();
        failures.into_iter().find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
    }
}

/// A plain directory stands in for the v2 hierarchy. `tests/privileged` uses the machine's real one.
#[cfg(test)]
mod tests {
    use super::*;

    fn hierarchy(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().unwrap();
        files.iter().for_each(|(name, text)| fs::write(dir.path().join(name), text).unwrap());
        dir
    }

    #[test]
    fn the_own_directory_is_found_in_both_versions_and_below_the_root_of_a_mount() {
        let mounts = "30 25 0:26 / /sys/fs/cgroup/unified rw shared:4 - cgroup2 cgroup2 rw\n\
                      31 25 0:27 /docker/a /sys/fs/cgroup/cpu,cpuacct rw - cgroup cgroup rw,cpu,cpuacct\n\
                      32 25 0:28 / /sys/fs/cgroup/cpuset rw - cgroup cgroup rw,cpuset";
        let memberships = "3:cpuset:/\n2:cpu,cpuacct:/docker/a/b\n0::/system.slice/a:b.service";
        let own = |controller| own_directory(mounts, memberships, controller);
        assert_eq!(own("cpu"), Some("/sys/fs/cgroup/cpu,cpuacct/b".into()));
        assert_eq!(own(""), Some("/sys/fs/cgroup/unified/system.slice/a:b.service".into()));
        assert_eq!(own("memory"), None);
    }

    #[test]
    fn v2_gets_the_quota_and_the_sum_of_the_memory() {
        let dir = hierarchy(&[("cpu.max", "max 100000\n"), ("memory.events", "oom 1\noom_kill 0\n")]);
        let cgroup =
            Cgroup { cpu: dir.path().into(), memory: dir.path().into(), accounting: None, is_v2: true };
        let profile = r#"{"cpu_cores":1.5,"task_heap_memory":4096,"network_memory":8192}"#;
        cgroup.create(&serde_json::from_str(profile).unwrap()).unwrap();
        let read = |name| fs::read_to_string(dir.path().join(name)).unwrap();
        assert_eq!(
            ["cpu.max", "cpu.weight", "memory.max", "memory.swap.max"].map(read),
            ["150000 100000", "150", "12288", "0"]
        );
        assert!(!cgroup.was_out_of_memory());
        fs::write(dir.path().join("memory.events"), "oom 1\noom_kill 1\n").unwrap();
        assert!(cgroup.was_out_of_memory());
    }

    #[test]
    fn v2_is_measured_without_the_inactive_file_cache() {
        let dir = hierarchy(&[
            ("cpu.stat", "usage_usec 2500000\nuser_usec 7\n"),
            ("memory.current", "9000\n"),
            ("memory.stat", "anon 5000\nactive_file 1000\ninactive_file 3000\n"),
        ]);
        let cgroup =
            Cgroup { cpu: dir.path().into(), memory: dir.path().into(), accounting: None, is_v2: true };
        assert_eq!(cgroup.measure(), Some((Duration::from_millis(2_500), 6_000)));
        drop(dir);
        assert_eq!(cgroup.measure(), None);
    }

    #[test]
    fn v2_is_changed_only_if_the_agent_is_alone_in_its_cgroup() {
        let (own, controllers) = (std::process::id().to_string(), ("cgroup.controllers", "cpu io memory\n"));
        let shared = hierarchy(&[controllers, ("cgroup.procs", &format!("{own}\n0\n"))]);
        assert!(enable_controllers(shared.path()).unwrap_err().to_string().contains("Delegate=yes"));
        assert!(!shared.path().join(AGENT_LEAF).exists());

        let alone = hierarchy(&[controllers, ("cgroup.procs", &own)]);
        assert_eq!(enable_controllers(alone.path()).unwrap(), alone.path());
        let read = |name| fs::read_to_string(alone.path().join(name)).unwrap();
        assert_eq!(
            ["slotkeeper-agent/cgroup.procs", "cgroup.subtree_control"].map(read),
            [&own, "+cpu +memory"]
        );
    }
}
