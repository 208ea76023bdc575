//! Has crun or runc set up a container, and takes its namespaces over.
//!
//! All of it runs as the work's user, who owns the directory and so could change any file in it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::Pid;

use super::specification::Specification;
use super::{Container, ContainerPlan, accounts};
use crate::agent::launch::images::LAYER_TREE;
use crate::agent::launch::kernel::ProcessHandle;
use crate::agent::launch::root_dir::RootDir;
use crate::agent::launch::user::{User, as_user, remove_owned};

const TIMEOUT: Duration = Duration::from_secs(60);
const LOG: &str = "log";
const PID: &str = "pid";
/// Mounts the layers, and runs the runtime. crun refuses a machine that has controllers in both versions of
/// cgroups, even where it is to use none, so it does not get to see version 2 there.
const SCRIPT: &str = r#"mount -n -t overlay -o "$1" overlay root || exit
[ ! -d /sys/fs/cgroup/unified ] || mount -n -t tmpfs tmpfs /sys/fs/cgroup/unified
shift; exec "$@""#;

/// One container that is to be set up.
pub(in crate::agent::launch) struct Setup<'a> {
    pub(in crate::agent::launch) plan: &'a ContainerPlan,
    /// Empty, and the user's.
    pub(in crate::agent::launch) dir: &'a Path,
    pub(in crate::agent::launch) user: Option<&'a User>,
    pub(in crate::agent::launch) user_name: &'a str,
    /// The home directory, unless the image has one.
    pub(in crate::agent::launch) home: &'a Path,
    pub(in crate::agent::launch) memory_bytes: u64,
    /// Makes a command run in `dir`, as the user and in the slot's cgroup.
    pub(in crate::agent::launch) confine: &'a dyn Fn(&mut Command) -> io::Result<()>,
}

/// The first of `runtimes` that can set up a container in the new directory `dir`, or why none can.
pub(in crate::agent::launch) fn find(runtimes: &[PathBuf], dir: &Path) -> Result<PathBuf, String> {
    let paths: Vec<_> = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    let installed = |name: &PathBuf| {
        paths
            .iter()
            .map(|dir| dir.join(name))
            .chain([name.clone()])
            .find(|path| path.is_absolute() && path.is_file())
    };
    let mut problems = Vec::new();
    for runtime in runtimes.iter().filter_map(installed) {
        let plan = ContainerPlan { runtime, ..ContainerPlan::default() };
        let confine = |command: &mut Command| {
            command.current_dir(dir);
            Ok(())
        };
        let setup = Setup {
            plan: &plan,
            dir,
            user: None,
            user_name: "",
            home: dir,
            memory_bytes: 0,
            confine: &confine,
        };
        let tried = fs::create_dir(dir).and_then(|()| setup.create().map(drop));
        let _the_next_try_reports_it = remove_owned(dir);
        match tried {
            Ok(()) => return Ok(plan.runtime),
            Err(error) => problems.push(format!("`{}` fails: {error}", plan.runtime.display())),
        }
    }
    let names: Vec<_> = runtimes.iter().map(|name| format!("`{}`", name.display())).collect();
    Err(problems
        .into_iter()
        .next()
        .unwrap_or_else(|| format!("no runtime is installed ({})", names.join(" or "))))
}

impl Setup<'_> {
    fn is_crun(&self) -> bool {
        self.plan.runtime.file_name().is_some_and(|name| name.to_string_lossy().contains("crun"))
    }

    /// runc needs a mapping for root, and the namespace has only one user.
    fn ids(&self) -> (u32, u32) {
        let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        if self.is_crun() { self.user.map_or(own, |user| (user.uid, user.gid)) } else { (0, 0) }
    }

    /// After a failure, a process of the runtime may be left in the slot.
    pub(in crate::agent::launch) fn create(&self) -> io::Result<Container> {
        let lock = |layer: &PathBuf| File::open(layer).and_then(|entry| entry.lock_shared().map(|()| entry));
        let layers = self.plan.layers.iter().map(lock).collect::<io::Result<_>>()?;
        let specification = Specification {
            plan: self.plan,
            is_crun: self.is_crun(),
            ids: self.ids(),
            shared_memory_bytes: self.memory_bytes,
        };
        let Self { plan, dir, user, user_name, home, .. } = *self;
        let overlay = as_user(user, || write_bundle(dir, &specification))?;
        // runc names a cgroup after it.
        let id = format!("slotkeeper-{}", uuid::Uuid::new_v4().simple());
        let mut create = Command::new("unshare");
        create
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", SCRIPT, "sh", &overlay])
            .arg(&plan.runtime);
        create.args(self.options()).args(["create", "--no-new-keyring", "--pid-file", PID, &id]);
        let taken = self.run(create).and_then(|()| as_user(user, || take_over(dir)));
        if !self.is_crun() {
            let mut delete = Command::new(&plan.runtime);
            delete.args(self.options()).args(["delete", "--force", &id]);
            let _only_an_empty_cgroup_stays = self.run(delete);
        }
        let (namespaces, root) = taken?;
        let home = as_user(user, || {
            let of_image = plan.home_of.as_ref().and_then(|user| accounts::home_of(&root, user));
            let name = if specification.ids.0 == 0 { "root" } else { user_name };
            accounts::add(&root, name, specification.ids, of_image.as_deref().unwrap_or(home));
            // An image from scratch has none.
            let _hidden_by_a_file = root.create_dir_all(Path::new("tmp"));
            Ok(of_image)
        })?;
        Ok(Container { namespaces, root, home, _layers: layers })
    }

    /// The slot's cgroup has the limits, so the runtime is to manage none.
    fn options(&self) -> [&'static str; 3] {
        [if self.is_crun() { "--cgroup-manager=disabled" } else { "--rootless=true" }, "--root", "state"]
    }

    fn run(&self, mut command: Command) -> io::Result<()> {
        let path = self.dir.join(LOG);
        let log = as_user(self.user, || File::create(&path))?;
        command.env_clear().env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        // The kernel's newer interface takes only 256 bytes for the list of layers.
        command.env("LIBMOUNT_FORCE_MOUNT2", "always");
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        (self.confine)(&mut command)?;
        let program = command.get_program().to_owned();
        let mut child =
            command.spawn().map_err(|error| io::Error::other(format!("`{}`: {error}", program.display())))?;
        let waited = ProcessHandle::open(Pid::from_child(&child)).and_then(|process| process.wait(TIMEOUT));
        if waited.is_err() {
            child.kill()?;
        }
        let status = child.wait()?;
        waited?;
        if status.success() {
            return Ok(());
        }
        let log = as_user(self.user, || fs::read_to_string(&path)).unwrap_or_default();
        let mut lines = log.lines().filter(|line| !line.contains("level=warning"));
        Err(io::Error::other(lines.next().map_or_else(|| status.to_string(), str::to_owned)))
    }
}

/// Returns the options of the overlay. They have at most 4 KiB, so each layer gets a link with a short name.
fn write_bundle(dir: &Path, specification: &Specification<'_>) -> io::Result<String> {
    ["root", "upper", "work", "empty"].iter().try_for_each(|name| fs::create_dir(dir.join(name)))?;
    let mut lower = String::new();
    for (number, layer) in specification.plan.layers.iter().enumerate() {
        std::os::unix::fs::symlink(layer.join(LAYER_TREE), dir.join(number.to_string()))?;
        lower += &format!("{number}:");
    }
    fs::write(dir.join("config.json"), specification.to_json().to_string())?;
    // Without `volatile`, the end of each container would wait for a sync of the whole file system.
    Ok(format!("userxattr,volatile,lowerdir={lower}empty,upperdir=upper,workdir=work"))
}

/// Opens the namespaces and the root of the runtime's process, which waits for a start, and ends it.
fn take_over(dir: &Path) -> io::Result<(Vec<File>, RootDir)> {
    let pid =
        fs::read_to_string(dir.join(PID))?.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the runtime has named no process"))?;
    let process = ProcessHandle::open(pid)?;
    // This fails for a process of another user, which therefore is never killed here.
    let open = |name: &str| File::open(format!("/proc/{}/{name}", pid.as_raw_pid()));
    let namespaces = ["ns/user", "ns/mnt", "ns/ipc"].into_iter().map(open).collect::<io::Result<_>>()?;
    let root = RootDir(open("root")?);
    process.kill()?;
    process.wait(TIMEOUT)?;
    Ok((namespaces, root))
}
