//! Has crun or runc set up a container, and takes its namespaces over.
//!
//! All of it runs as the work's user, who owns the directory and so could change any file in it.
//!
//! The programs `unshare` and `mount` set up the overlay. A forked supervisor would have to become traceable
//! by the work's user for that, while it holds the secrets of other work.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use rustix::process::Pid;

use super::super::process::cgroup::Cgroup;
use super::specification::Specification;
use super::{Container, ContainerPlan, Mount, accounts};
use crate::launch::images::LAYER_TREE;
use crate::launch::kernel::ProcessHandle;
use crate::launch::root_dir::RootDir;
use crate::launch::user::{User, as_user, remove_owned};

const TIMEOUT: Duration = Duration::from_secs(60);
const APPARMOR_SETTING: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";
const LOG: &str = "log";
const PID: &str = "pid";
/// The id of the process that holds the nested user namespace.
const NESTED_PID: &str = "nested-pid";
/// Mounts the layers, and runs the runtime. crun refuses a machine that has controllers in both versions of
/// cgroups, even where it is to use none, so it does not get to see version 2 there.
/// With ids as its second argument, it also leaves a process in a nested user namespace that has them.
const SCRIPT: &str = r#"mount -n -t overlay -o "$1" overlay root || exit
[ ! -d /sys/fs/cgroup/unified ] || mount -n -t tmpfs tmpfs /sys/fs/cgroup/unified
[ -z "$2" ] || unshare $2 sh -c 'sleep 60 & echo $! >nested-pid' || exit
shift 2; exec "$@""#;

/// One container that is to be set up.
pub(in crate::launch) struct Setup<'a> {
    pub(in crate::launch) plan: &'a ContainerPlan,
    /// Empty, and the user's.
    pub(in crate::launch) dir: &'a Path,
    pub(in crate::launch) user: Option<&'a User>,
    pub(in crate::launch) user_name: &'a str,
    /// The home directory, unless the image has one.
    pub(in crate::launch) home: &'a Path,
    pub(in crate::launch) memory_bytes: u64,
    pub(in crate::launch) cgroup: Option<&'a Cgroup>,
    /// Makes a command run in `dir`, as the user and in the slot's cgroup.
    pub(in crate::launch) confine: &'a dyn Fn(&mut Command) -> io::Result<()>,
}

/// The first of `runtimes` that can set up a container in the new directory `dir`, or why none can.
pub(in crate::launch) fn find(runtimes: &[PathBuf], dir: &Path) -> Result<PathBuf, String> {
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
            cgroup: None,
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

    /// runc and the hooks of devices need the id 0, and its capabilities. The work then gets its own ids from
    /// a nested user namespace.
    fn needs_root(&self) -> bool {
        !self.is_crun() || !self.plan.hooks.is_empty()
    }

    /// The cgroup that the container sees as the top one, in v2.
    fn top_cgroup(&self) -> Option<&Path> {
        // A systemd unit can forbid this namespace.
        static IS_ALLOWED: LazyLock<bool> = LazyLock::new(|| {
            Command::new("unshare")
                .args(["--user", "--cgroup", "true"])
                .output()
                .is_ok_and(|tried| tried.status.success())
        });
        let dir = self.cgroup?.v2_dir()?;
        IS_ALLOWED.then_some(dir)
    }

    /// Shows the slot's limits at the top of `/sys/fs/cgroup`. In v1 they are copies, because a second mount
    /// of a controller would mislead a JVM.
    fn limit_mounts(&self) -> io::Result<Vec<Mount>> {
        if let Some(dir) = self.top_cgroup() {
            return Ok(vec![Mount {
                source: dir.to_owned(),
                destination: "/sys/fs/cgroup".into(),
                is_read_only: true,
            }]);
        }

        let limits: Vec<_> = self.cgroup.into_iter().flat_map(Cgroup::v1_limits).collect();
        let dir = self.dir;
        let copy = |(destination, value): (PathBuf, Vec<u8>)| {
            let source = dir.join(destination.file_name().unwrap_or_default());
            fs::write(&source, value).map(|()| Mount { source, destination, is_read_only: false })
        };
        as_user(self.user, || limits.into_iter().map(copy).collect())
    }

    fn ids(&self) -> (u32, u32) {
        let own = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        self.user.map_or(own, |user| (user.uid, user.gid))
    }

    /// After a failure, a process of the runtime may be left in the slot.
    pub(in crate::launch) fn create(&self) -> io::Result<Container> {
        let lock = |layer: &PathBuf| File::open(layer).and_then(|entry| entry.lock_shared().map(|()| entry));
        let layers = self.plan.layers.iter().map(lock).collect::<io::Result<_>>()?;
        let (uid, gid) = self.ids();
        let is_nested = self.needs_root();
        let specification = Specification {
            plan: self.plan,
            is_crun: self.is_crun(),
            ids: (!is_nested).then_some((uid, gid)),
            limits: self.limit_mounts()?,
            shared_memory_bytes: self.memory_bytes,
        };
        let Self { plan, dir, user, user_name, home, .. } = *self;
        let overlay = as_user(user, || write_bundle(dir, &specification))?;
        // runc names a cgroup after it.
        let id = format!("slotkeeper-{}", uuid::Uuid::new_v4().simple());
        let mut create = Command::new("unshare");
        create
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", SCRIPT, "sh", &overlay])
            .arg(if is_nested { format!("--map-user={uid} --map-group={gid}") } else { String::new() })
            .arg(&plan.runtime);
        create.args(self.options()).args(["create", "--no-new-keyring", "--pid-file", PID, &id]);
        let taken = self.run(create).and_then(|()| as_user(user, || take_over(dir, is_nested)));
        if !self.is_crun() {
            let mut delete = Command::new(&plan.runtime);
            delete.args(self.options()).args(["delete", "--force", &id]);
            let _only_an_empty_cgroup_stays = self.run(delete);
        }
        let (namespaces, root) = taken?;
        let (home, code_dir) = as_user(user, || {
            let of_image = plan.home_of.as_ref().and_then(|user| accounts::home_of(&root, user));
            let name = if uid == 0 { "root" } else { user_name };
            accounts::add(&root, name, (uid, gid), of_image.as_deref().unwrap_or(home));
            // An image from scratch has none.
            let _hidden_by_a_file = root.create_dir_all(Path::new("tmp"));
            Ok((of_image, plan.code.as_ref().and_then(|code| code.dir_in(&root))))
        })?;
        Ok(Container {
            namespaces,
            root,
            home,
            code_dir,
            has_cgroup_namespace: self.top_cgroup().is_some(),
            _layers: layers,
        })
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
        let cause = lines.next().map_or_else(|| status.to_string(), str::to_owned);
        Err(io::Error::other(with_remedy(cause, fs::read_to_string(APPARMOR_SETTING).ok().as_deref())))
    }
}

/// Under AppArmor's restriction, a new user namespace has no capabilities, and the tools name only the
/// symptom.
fn with_remedy(cause: String, apparmor_setting: Option<&str>) -> String {
    let is_restricted = apparmor_setting.is_some_and(|value| value.trim() == "1");
    let is_denied =
        ["uid_map", "not permitted", "ermission denied"].iter().any(|words| cause.contains(words));
    if !(is_restricted && is_denied) {
        return cause;
    }
    format!(
        "`kernel.apparmor_restrict_unprivileged_userns` is 1, so load the AppArmor profile `slotkeeper` and \
         install the current drop-in containers.conf, or start the agent with `aa-exec -p slotkeeper --` \
         (docs/guides/containers.md#ubuntu-and-apparmor): {cause}"
    )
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

/// Opens the namespaces and the root of the runtime's process, which waits for a start.
fn take_over(dir: &Path, is_nested: bool) -> io::Result<(Vec<File>, RootDir)> {
    let mut namespaces = open_and_end(&dir.join(PID), &["root", "ns/user", "ns/mnt", "ns/ipc"])?;
    let root = RootDir(namespaces.remove(0));
    if is_nested {
        namespaces.extend(open_and_end(&dir.join(NESTED_PID), &["ns/user"])?);
    }
    Ok((namespaces, root))
}

/// Opens files in `/proc` of the process that `pid_file` names, and ends it.
fn open_and_end(pid_file: &Path, names: &[&str]) -> io::Result<Vec<File>> {
    let pid =
        fs::read_to_string(pid_file)?.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw);
    let pid = pid.ok_or_else(|| io::Error::other("the runtime has named no process"))?;
    let process = ProcessHandle::open(pid)?;

    // This fails for a process of another user, which therefore is never killed here.
    let files = names
        .iter()
        .map(|name| File::open(format!("/proc/{}/{name}", pid.as_raw_pid())))
        .collect::<io::Result<_>>()?;
    process.kill()?;
    process.wait(TIMEOUT)?;
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_user_namespace_names_the_apparmor_setting_only_where_that_is_on() {
        let denied = "unshare: write failed /proc/self/uid_map: Operation not permitted";
        assert!(
            with_remedy(denied.to_owned(), Some("1\n"))
                .starts_with("`kernel.apparmor_restrict_unprivileged_userns`")
        );
        for (cause, setting) in [(denied, Some("0\n")), (denied, None), ("no such image", Some("1\n"))] {
            assert_eq!(with_remedy(cause.to_owned(), setting), cause);
        }
    }
}
