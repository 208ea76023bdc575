//! Limits of CPU, memory, processes and devices through Linux cgroups, v1 and v2.
//!
//! Each allocation gets a cgroup below that of its supervisor, so the limits of the service or container
//! still apply. No ancestor is changed.

#[cfg(target_os = "linux")]
mod device_program;
mod devices;
mod freezer;
pub(crate) mod reuse;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU32;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use slotkeeper_api::capacity::resources::Profile;
use uuid::Uuid;

pub(crate) use self::devices::DeviceNode;

const CPU_PERIOD_MICROS: u64 = 100_000;
/// The smallest quota that the kernel accepts.
const CPU_QUOTA_MICROS_MIN: u64 = 1000;
const DEFAULT_PIDS_MAX: u64 = 65_536;
/// In v2 a cgroup with limited children may hold no process, so the agent moves into this child.
const AGENT_LEAF: &str = "slotkeeper-agent";
const V1_ADVICE: &str = "this machine has cgroups v1, which systemd delegates only to root; \
                         boot it with `systemd.unified_cgroup_hierarchy=1`";
const V2_ADVICE: &str = "the agent needs a delegated cgroup (systemd: `Delegate=yes`)";
const NO_CPU: &str = "only memory is limited, because the cpu controller is not delegated \
                      (before systemd 252, add `Delegate=cpu` to `user@.service`)";

/// The cgroup below which those of the allocations are created.
#[derive(Debug)]
pub(crate) struct Parent(Cgroup);

impl Parent {
    /// The parent, or why this process cannot create cgroups. In v2 the first call moves the process into a
    /// leaf.
    pub(crate) fn of_this_process() -> Result<&'static Self, &'static str> {
        static PARENT: OnceLock<Result<Parent, String>> = OnceLock::new();
        PARENT
            .get_or_init(|| Self::find().map_err(|error| error.to_string()))
            .as_ref()
            .map_err(String::as_str)
    }

    fn find() -> io::Result<Self> {
        let own = own_directories()?;
        let parent = Self(match (own("cpu"), own("memory"), own("")) {
            (Some(cpu), Some(memory), _) => {
                // Most systems mount `cpuacct` together with `cpu`.
                let accounting = own("cpuacct").filter(|dir| *dir != cpu && is_writable(dir));
                let devices = own("devices").filter(|dir| is_writable(dir));
                let freezer = own("freezer").filter(|dir| *dir != cpu && *dir != memory && is_writable(dir));
                let pids = own("pids").filter(|dir| *dir != cpu && *dir != memory && is_writable(dir));
                Cgroup { cpu, memory, accounting, pids, devices, freezer, ..Cgroup::default() }
            }
            (_, _, Some(unified)) => {
                let dir = enable_controllers(&unified)?;
                Cgroup { cpu: dir.clone(), memory: dir, is_v2: true, ..Cgroup::default() }
            }
            _ => return Err(io::Error::other("no hierarchy with the cpu and memory controllers is mounted")),
        });
        parent.try_child(&[]).map_err(|error| {
            let advice = match (error.kind(), parent.0.is_v2) {
                (io::ErrorKind::PermissionDenied, false) => V1_ADVICE,
                (io::ErrorKind::PermissionDenied, true) => V2_ADVICE,
                _ => return error,
            };
            io::Error::other(format!("`{}`: {error}; {advice}", parent.0.memory.display()))
        })?;
        Ok(parent)
    }

    fn try_child(&self, denied: &[DeviceNode]) -> io::Result<()> {
        let probe = self.child(0);
        let created = probe.create(&Profile::default(), denied).map(drop);
        let _never_used = probe.remove();
        created
    }

    /// Why its children get no CPU limit, although they get a memory limit.
    pub(crate) fn missing_limit(&self) -> Option<&'static str> {
        (self.0.is_v2 && !lists(&self.0.cpu.join("cgroup.subtree_control"), "cpu")).then_some(NO_CPU)
    }

    /// Tries whether this process can close devices to a child.
    pub(crate) fn denies_devices(&self) -> Result<(), String> {
        let rights = match self.0.is_v2 {
            true => "cgroups v2 need root, or CAP_BPF, CAP_NET_ADMIN and the system call `bpf`",
            false => "cgroups v1 need root and the controller `devices`",
        };
        let tried = self.try_child(&DeviceNode::SAMPLES);
        tried.map_err(|error| format!("devices cannot be denied: {error}; {rights}"))
    }

    /// A cgroup with a new name, for the supervisor with this id. It does not exist yet.
    pub(crate) fn child(&self, supervisor: u32) -> Cgroup {
        let random = Uuid::new_v4().as_u128() >> 32;
        self.child_named(format!("{}{random:024x}", name_prefix(supervisor)))
    }

    /// Removes the cgroups of a dead supervisor that have no process.
    pub(crate) fn remove_empty_children(&self, supervisor: u32) {
        let entries = fs::read_dir(&self.0.memory).into_iter().flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
        for name in names.filter(|name| name.starts_with(&name_prefix(supervisor))) {
            let _it_has_processes = self.child_named(name).remove();
        }
    }

    fn child_named(&self, name: String) -> Cgroup {
        Cgroup {
            cpu: self.0.cpu.join(&name),
            memory: self.0.memory.join(&name),
            accounting: self.0.accounting.as_ref().map(|dir| dir.join(&name)),
            pids: self.0.pids.as_ref().map(|dir| dir.join(&name)),
            devices: self.0.devices.as_ref().map(|dir| dir.join(&name)),
            freezer: self.0.freezer.as_ref().map(|dir| dir.join(&name)),
            is_v2: self.0.is_v2,
            earlier_cpu_time: Duration::ZERO,
        }
    }
}

fn name_prefix(supervisor: u32) -> String {
    format!("slotkeeper-{supervisor:08x}")
}

/// The memory limit of a slot; 0 is none.
pub(crate) fn memory_bytes(profile: &Profile) -> u64 {
    let sizes = [
        profile.task_heap_memory,
        profile.task_off_heap_memory,
        profile.managed_memory,
        profile.network_memory,
    ];
    sizes.iter().fold(0, |sum, size| sum.saturating_add(size.bytes))
}

/// The lowest memory limit in bytes of this process's cgroup and its ancestors, such as a container's.
pub(crate) fn memory_limit() -> Option<u64> {
    let own = own_directories().ok()?;
    match own("memory") {
        Some(v1) => counter(&v1.join("memory.stat"), "hierarchical_memory_limit "),
        None => lowest_v2_limit(&own("")?),
    }
}

fn lowest_v2_limit(own: &Path) -> Option<u64> {
    let files = own.ancestors().flat_map(|dir| ["memory.max", "memory.high"].map(|name| dir.join(name)));
    files.filter_map(|file| counter(&file, "")).min()
}

/// [`own_directory`] for this process.
fn own_directories() -> io::Result<impl Fn(&str) -> Option<PathBuf>> {
    let mounts = fs::read_to_string("/proc/self/mountinfo")?;
    let memberships = fs::read_to_string("/proc/self/cgroup")?;
    Ok(move |controller: &str| own_directory(&mounts, &memberships, controller))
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

/// Whether a file with the names of controllers has this one.
fn lists(file: &Path, controller: &str) -> bool {
    fs::read_to_string(file).is_ok_and(|text| text.split_whitespace().any(|name| name == controller))
}

/// Makes `memory`, and if possible `cpu` and `pids`, available to children of the v2 cgroup `own`. Returns
/// their parent.
fn enable_controllers(own: &Path) -> io::Result<PathBuf> {
    let dir = own.parent().filter(|_| own.ends_with(AGENT_LEAF)).unwrap_or(own);
    let is_available = |name: &str| lists(&dir.join("cgroup.controllers"), name);
    let is_enabled = |name: &str| lists(&dir.join("cgroup.subtree_control"), name);
    if is_enabled("memory") && (is_enabled("cpu") || !is_available("cpu")) {
        return Ok(dir.to_owned());
    }
    // In a container, process 1 is the agent's own init process.
    let parent = Some(std::os::unix::process::parent_id()).filter(|parent| *parent == 1);
    let ours: Vec<String> =
        [std::process::id()].into_iter().chain(parent).map(|pid| pid.to_string()).collect();
    let processes = fs::read_to_string(dir.join("cgroup.procs"))?;
    if !is_available("memory") || !processes.lines().all(|pid| ours.iter().any(|our| our == pid)) {
        let problem = "needs the cpu and memory controllers and no other process (systemd: `Delegate=yes`)";
        return Err(io::Error::other(format!("the cgroup `{}` {problem}", dir.display())));
    }
    let leaf = dir.join(AGENT_LEAF);
    fs::create_dir_all(&leaf)?;
    for pid in processes.lines() {
        fs::write(leaf.join("cgroup.procs"), pid)?;
    }
    let available = ["cpu", "memory", "pids"].into_iter().filter(|name| is_available(name));
    let changes: Vec<String> = available.map(|name| format!("+{name}")).collect();
    fs::write(dir.join("cgroup.subtree_control"), changes.join(" "))?;
    Ok(dir.to_owned())
}

/// `top` and all cgroups below it, parents first.
fn subtree(top: &Path) -> Vec<PathBuf> {
    let (mut dirs, mut next) = (vec![top.to_owned()], 0);
    while let Some(dir) = dirs.get(next) {
        // A directory without children has two links. Listing its dozens of files costs much more.
        let may_have_children = dir.metadata().is_ok_and(|found| found.nlink() != 2);
        let entries = may_have_children.then(|| fs::read_dir(dir)).into_iter().flatten().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        dirs.extend(children.map(|entry| entry.path()));
        next += 1;
    }
    dirs
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryUse {
    pub(crate) needed_bytes: u64,
    /// What the kernel drops when memory is short.
    pub(crate) cache_bytes: u64,
}

/// The cgroup of one allocation: two directories in v1, the same one twice in v2.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cgroup {
    cpu: PathBuf,
    memory: PathBuf,
    /// The `cpuacct` directory, if v1 mounts that apart from `cpu`.
    #[serde(default)]
    accounting: Option<PathBuf>,
    /// The `pids` directory of v1.
    #[serde(default)]
    pids: Option<PathBuf>,
    /// The `devices` directory of v1. It exists only if a device is denied.
    #[serde(default)]
    devices: Option<PathBuf>,
    /// The `freezer` directory of v1. It exists only once the work has been frozen.
    #[serde(default)]
    freezer: Option<PathBuf>,
    is_v2: bool,
    /// The processor time of the tasks that had it before.
    #[serde(default)]
    earlier_cpu_time: Duration,
}

impl Cgroup {
    fn directories(&self) -> impl Iterator<Item = &PathBuf> {
        let cpu = (self.cpu != self.memory).then_some(&self.cpu);
        [&self.memory].into_iter().chain(cpu).chain(&self.accounting).chain(&self.pids)
    }

    /// Creates the cgroup with the limits of `profile`, and without access to `denied`. An amount of zero
    /// sets no limit. A process enters it by writing `0` to each of the returned files.
    pub(crate) fn create(&self, profile: &Profile, denied: &[DeviceNode]) -> io::Result<Vec<File>> {
        let directories = || self.directories().chain(self.devices.iter().filter(|_| !denied.is_empty()));
        for dir in directories() {
            fs::create_dir_all(dir)?;
            // Whatever the umask: runtimes such as the JVM read their limits here, also as another user.
            fs::set_permissions(dir, fs::Permissions::from_mode(0o755))?;
        }
        // In v2 the file is missing without the cpu controller, which the supervisor has reported.
        if profile.cpu_cores.millis > 0 && (!self.is_v2 || self.cpu.join("cpu.max").exists()) {
            self.limit_cpu(profile.cpu_cores.millis)?;
        }
        self.limit_memory(memory_bytes(profile))?;
        self.deny(denied)?;
        directories().map(|dir| self.open_entry(dir)).collect()
    }

    /// A new process has one thread. In v1, moving only that thread spares the kernel a global lock, which
    /// takes milliseconds to get and stops every fork on the machine.
    fn open_entry(&self, dir: &Path) -> io::Result<File> {
        File::create(dir.join(if self.is_v2 { "cgroup.procs" } else { "tasks" }))
    }

    /// A cgroup within this one, which tells the processes of one command from the others. Returns it with
    /// the files for entering it.
    pub(crate) fn create_inner(&self, name: &str) -> io::Result<(Self, Vec<File>)> {
        let memory = self.memory.join(name);
        fs::create_dir(&memory)?;
        let others = self.directories().skip(1).chain(self.devices.iter().filter(|dir| dir.exists()));
        let entries = [&memory].into_iter().chain(others).map(|dir| self.open_entry(dir));
        let entries = entries.collect::<io::Result<_>>()?;
        Ok((Self { cpu: memory.clone(), memory, is_v2: self.is_v2, ..Self::default() }, entries))
    }

    fn deny(&self, nodes: &[DeviceNode]) -> io::Result<()> {
        match &self.devices {
            _ if nodes.is_empty() => Ok(()),
            _ if self.is_v2 => devices::deny_in_v2(&self.memory, nodes),
            Some(dir) => devices::deny_in_v1(dir, nodes),
            None => Err(io::Error::other("no `devices` cgroup can be written")),
        }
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

    pub(crate) fn v2_dir(&self) -> Option<&Path> {
        self.is_v2.then_some(&self.memory)
    }

    /// In v1: the files in which programs in a container look for its limits, each with the slot's value.
    pub(crate) fn v1_limits(&self) -> impl Iterator<Item = (PathBuf, Vec<u8>)> {
        let files =
            [("memory", &self.memory, "memory.limit_in_bytes"), ("cpu", &self.cpu, "cpu.cfs_quota_us")];
        files.into_iter().filter_map(|(controller, dir, name)| {
            let top = Path::new("/sys/fs/cgroup").join(controller).join(name).canonicalize().ok()?;
            Some((top, fs::read(dir.join(name)).ok()?))
        })
    }

    /// Limits the processes and threads, by default to a share of the machine's. Returns whether it did.
    pub(crate) fn limit_pids(&self, count: Option<NonZeroU32>) -> bool {
        static DEFAULT: LazyLock<u64> = LazyLock::new(|| {
            let of_machine = |name| counter(&Path::new("/proc/sys/kernel").join(name), "");
            let shares = ["pid_max", "threads-max"].into_iter().filter_map(of_machine).map(|all| all / 4);
            shares.fold(DEFAULT_PIDS_MAX, u64::min)
        });

        let count = count.map_or(*DEFAULT, |count| count.get().into());
        let dir = self.v2_dir().or(self.pids.as_deref());
        dir.is_some_and(|dir| fs::write(dir.join("pids.max"), count.to_string()).is_ok())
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

    /// The processor time so far, and the bytes in use without the cache. `None` once the cgroup is gone.
    pub(crate) fn measure(&self) -> Option<(Duration, u64)> {
        Some((self.cpu_time()?, self.memory_use()?.needed_bytes))
    }

    pub(crate) fn memory_use(&self) -> Option<MemoryUse> {
        let total_file =
            self.memory.join(if self.is_v2 { "memory.current" } else { "memory.usage_in_bytes" });
        let total_before = counter(&total_file, "")?;
        let stat = fs::read_to_string(self.memory.join("memory.stat")).ok()?;
        let sum = |keys: &[&str]| -> u64 {
            let pairs = stat.lines().filter_map(|line| line.split_once(' '));
            pairs.filter(|(key, _)| keys.contains(key)).flat_map(|(_, value)| value.parse::<u64>()).sum()
        };

        let cache_bytes = if self.is_v2 {
            sum(&["active_file", "inactive_file", "slab_reclaimable"])
        } else {
            // Most of it describes cached files, and v1 does not say how much.
            let kernel = counter(&self.memory.join("memory.kmem.usage_in_bytes"), "").unwrap_or(0);
            sum(&["total_active_file", "total_inactive_file"]) + kernel
        };
        // The cache can grow or shrink between the readings.
        let needed_bytes = counter(&total_file, "")?.min(total_before).saturating_sub(cache_bytes);
        Some(MemoryUse { needed_bytes, cache_bytes })
    }

    pub(crate) fn cpu_time(&self) -> Option<Duration> {
        let total = if self.is_v2 {
            Duration::from_micros(counter(&self.cpu.join("cpu.stat"), "usage_usec ")?)
        } else {
            let dir = self.accounting.as_ref().unwrap_or(&self.cpu);
            Duration::from_nanos(counter(&dir.join("cpuacct.usage"), "")?)
        };
        Some(total.saturating_sub(self.earlier_cpu_time))
    }

    fn peak_file(&self) -> PathBuf {
        self.memory.join(if self.is_v2 { "memory.peak" } else { "memory.max_usage_in_bytes" })
    }

    /// The processes of this cgroup and of those that the work has created below it.
    pub(crate) fn processes(&self) -> Vec<i32> {
        let lists =
            subtree(&self.memory).into_iter().flat_map(|dir| fs::read_to_string(dir.join("cgroup.procs")));
        lists.flat_map(|list| list.lines().flat_map(str::parse).collect::<Vec<i32>>()).collect()
    }

    /// Kills all processes in one step, which no fork can outrun. Only v2 of Linux 5.14 and later can do
    /// that.
    pub(crate) fn kill(&self) {
        if self.is_v2 {
            // The caller also signals each process.
            let _ = fs::write(self.memory.join("cgroup.kill"), "1");
        }
    }

    /// Whether the kernel has killed a process of this cgroup for lack of memory.
    pub(crate) fn was_out_of_memory(&self) -> bool {
        let file = if self.is_v2 { "memory.events" } else { "memory.oom_control" };
        counter(&self.memory.join(file), "oom_kill ").is_some_and(|kills| kills > 0)
    }

    /// Removes the cgroup and those below it. One that does not exist is no error.
    pub(crate) fn remove(&self) -> io::Result<()> {
        let remains =
            |top: &&PathBuf| fs::remove_dir(top).is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        let tops = self.directories().chain(&self.devices).chain(&self.freezer).filter(remains);
        let children_first = tops.flat_map(|top| subtree(top).into_iter().rev());
        let failures: Vec<io::Error> = children_first.filter_map(|dir| fs::remove_dir(dir).err()).collect();
        failures.into_iter().find(|error| error.kind() != io::ErrorKind::NotFound).map_or(Ok(()), Err)
    }
}
