//! Resource limits through cgroups v1 or v2, whichever has the controller.
//!
//! Dropping a limit removes it and moves its processes back. Without cgroups, a CPU limit of 10% is emulated
//! by stopping the process 90% of the time, and `how` says so. Setting a limit does not prove that it had an
//! effect.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

/// How long the kernel may take to clean up behind a process that has ended.
const EMPTY_WITHIN: Duration = Duration::from_secs(30);
/// The duty cycle that emulates a CPU limit without cgroups.
const STOPPED: Duration = Duration::from_millis(90);
const RUNNING: Duration = Duration::from_millis(10);

/// The cgroup API version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// Each controller has a tree of its own.
    One,
    /// One tree has all controllers.
    Two,
}

/// A cgroup with one controller. Dropping it moves its processes back and removes it.
pub struct Group {
    pub version: Version,
    pub folder: PathBuf,
    home: PathBuf,
}

impl Group {
    /// A group with this controller, if the machine lets us make one.
    pub fn new(controller: &str) -> Option<Self> {
        // `ip netns exec` mounts a new /sys without cgroups, so also try the parent process's mount.
        let caller = std::os::unix::process::parent_id().to_string();
        let caller = Path::new("/proc").join(caller).join("root/sys/fs/cgroup");
        [Path::new("/sys/fs/cgroup"), &caller].into_iter().find_map(|root| {
            Self::of_version_one(root, controller).or_else(|| Self::of_version_two(root, controller))
        })
    }

    fn of_version_one(root: &Path, controller: &str) -> Option<Self> {
        let root = root.join(controller);
        Self::below(&root, controller, (root.clone(), Version::One))
    }

    /// Enables the controller for the root's children. This fails in a container whose root cgroup has
    /// processes, which only the host's root may have.
    fn of_version_two(root: &Path, controller: &str) -> Option<Self> {
        std::fs::write(root.join("cgroup.subtree_control"), format!("+{controller}")).ok()?;
        let own = std::fs::read_to_string("/proc/self/cgroup").ok()?;
        let home = own.lines().find_map(|line| line.strip_prefix("0::/"))?;
        Self::below(root, controller, (root.join(home), Version::Two))
    }

    fn below(root: &Path, controller: &str, (home, version): (PathBuf, Version)) -> Option<Self> {
        let folder = root.join(format!("slotkeeper-{controller}-{}", std::process::id()));
        let is_made = root.join("cgroup.procs").exists() && std::fs::create_dir(&folder).is_ok();
        // Built lazily, because dropping a `Group` removes its folder.
        is_made.then(|| Self { version, folder, home })
    }

    /// Writes into a file of the group.
    pub fn set(&self, file: &str, value: impl ToString) -> Result<(), String> {
        let path = self.folder.join(file);
        std::fs::write(&path, value.to_string()).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// The number behind `name` in a file of the group.
    pub fn number(&self, file: &str, name: &str) -> Result<u64, String> {
        let text = std::fs::read_to_string(self.folder.join(file)).map_err(|error| error.to_string())?;
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|number| number.parse().ok()).ok_or_else(|| format!("no `{name}` in {text}"))
    }

    fn give_a_tenth_of_a_processor(&self, pid: u32) -> Result<(), String> {
        match self.version {
            Version::One => {
                self.set("cpu.cfs_period_us", 100_000)?;
                self.set("cpu.cfs_quota_us", 10_000)?;
            }
            Version::Two => self.set("cpu.max", "10000 100000")?,
        }
        self.set("cgroup.procs", pid)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let inside = std::fs::read_to_string(self.folder.join("cgroup.procs")).unwrap_or_default();
        for pid in inside.lines() {
            // The process may have just exited.
            let _gone = std::fs::write(self.home.join("cgroup.procs"), pid);
        }
        let deadline = Instant::now() + EMPTY_WITHIN;
        // A process that has ended is in the group until the kernel has cleaned up behind it.
        while std::fs::remove_dir(&self.folder).is_err() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// A process that gets a tenth of a processor until this is dropped.
pub enum Tenth {
    /// A cgroup enforces the limit.
    Group(Group),
    /// A thread stops it nine tenths of the time.
    Stops(Arc<Stops>, Option<JoinHandle<()>>),
}

/// State shared with the throttling thread.
#[derive(Default)]
pub struct Stops {
    is_over: AtomicBool,
    seen: AtomicU64,
}

impl Tenth {
    /// Throttles `pid`. The caller must not reap the process before dropping the result.
    pub fn of(pid: u32) -> Self {
        let limited = Group::new("cpu").filter(|group| group.give_a_tenth_of_a_processor(pid).is_ok());
        if let Some(group) = limited {
            return Self::Group(group);
        }
        let stops = Arc::<Stops>::default();
        let shared = Arc::clone(&stops);
        Self::Stops(stops, Some(std::thread::spawn(move || stop_again_and_again(pid, &shared))))
    }

    /// How often the process was held back so far.
    pub fn times(&self) -> u64 {
        match self {
            Self::Group(group) => group.number("cpu.stat", "nr_throttled").unwrap_or_default(),
            Self::Stops(stops, _) => stops.seen.load(Ordering::SeqCst),
        }
    }

    /// Describes the throttling mechanism.
    pub fn how(&self) -> String {
        match self {
            Self::Group(group) => format!("a control group of version {:?}", group.version),
            Self::Stops(..) => "stops, because no control group can be made here".to_owned(),
        }
    }
}

impl Drop for Tenth {
    fn drop(&mut self) {
        if let Self::Stops(stops, thread) = self {
            stops.is_over.store(true, Ordering::SeqCst);
            // A thread that panicked has printed why.
            let _ended = thread.take().map(JoinHandle::join);
        }
    }
}

fn stop_again_and_again(pid: u32, stops: &Stops) {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("a process id");
    while !stops.is_over.load(Ordering::SeqCst) {
        // The signal fails if the process is gone.
        let is_sent = kill_process(process, Signal::STOP).is_ok();
        std::thread::sleep(STOPPED);
        stops.seen.fetch_add(u64::from(is_stopped(pid)), Ordering::SeqCst);
        if !is_sent || kill_process(process, Signal::CONT).is_err() {
            return;
        }
        std::thread::sleep(RUNNING);
    }
}

/// Whether the kernel says that a process is stopped.
pub fn is_stopped(pid: u32) -> bool {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The name of the program stands in brackets before the state and may hold anything.
    text.rsplit(") ").next().is_some_and(|rest| rest.starts_with('T'))
}
