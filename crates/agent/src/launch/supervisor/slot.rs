//! The directory, user, cgroup and container that all processes of one slot share.
//!
//! The first process and each command of `exec` start through here, so they cannot differ.

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use rustix::process::Pid;

#[cfg(target_os = "linux")]
use super::super::process::namespace_filter;
use super::failure::SpawnError;
use super::files;
use super::process::SupervisedProcess;
use super::reuse::{CgroupFiles, Parts};
use crate::launch::container::runtime::Setup;
use crate::launch::container::{Container, ContainerPlan};
use crate::launch::kernel;
use crate::launch::plan::account::is_usable_home;
use crate::launch::process::cgroup::{self, Cgroup};
use crate::launch::process::inherited;
use crate::launch::process::protocol::Plan;
use crate::launch::process::tree::Tree;
use crate::launch::shared_folder::SharedFolder;
use crate::launch::user::{self, User};
use crate::launch::work_dir::AllocationDir;

/// Below this limit, the arguments and the first pages of a program may not fit.
#[cfg(target_os = "linux")]
const SHARED_MEMORY_LIMIT_MIN: u64 = 4 << 20;

/// Runs in a child between fork and exec. It only makes system calls: it takes no lock and does not allocate.
type PreExecHook = Box<dyn Fn() -> io::Result<()> + Send + Sync>;

/// What a new process has as its standard input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum StandardInput {
    Plain,
    /// A terminal, which becomes the controlling terminal of the process.
    Terminal,
}

/// The system call that creates a process.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ForkKind {
    Fork,
    /// The child shares the supervisor's memory until exec.
    Vfork,
}

pub(super) struct Slot {
    pub(super) plan: Arc<Plan>,
    pub(super) dir: AllocationDir,
    pub(super) cgroup: Option<Cgroup>,
    pub(super) container: Option<Container>,
    temp_dir: Option<PathBuf>,
    pub(super) shared_folder: Option<Arc<SharedFolder>>,
    _environment: Option<File>,
}

impl Slot {
    /// Creates the files, the cgroup and the container, as far as `parts` lacks them. Adds what it has
    /// created to `parts`.
    pub(super) fn prepare(process: &SupervisedProcess, parts: &mut Parts) -> Result<Self, SpawnError> {
        let SupervisedProcess { plan, dir, cgroup, .. } = process;
        let mut slot = Self {
            plan: Arc::clone(plan),
            dir: dir.clone(),
            cgroup: cgroup.clone(),
            container: None,
            temp_dir: None,
            shared_folder: files::create(process, parts)?,
            _environment: files::open_environment(process).map_err(SpawnError::Environment)?,
        };

        if let Some(wanted) = &process.temp_dir {
            parts.temp_dir = parts.temp_dir.take().or_else(|| files::create_temp_dir(wanted));
            // A worker in a container may have no `/tmp` that it can write.
            slot.temp_dir =
                Some(if parts.temp_dir.is_some() { wanted.path().to_owned() } else { dir.scratch() });
        }
        if parts.cgroup.is_none() {
            parts.cgroup = slot.create_cgroup()?;
        }
        if let Some(wanted) = &plan.container {
            slot.container = Some(slot.create_container(wanted, &parts.cgroup_entries())?);
        }
        Ok(slot)
    }

    fn create_cgroup(&self) -> Result<Option<(Cgroup, CgroupFiles)>, SpawnError> {
        let Plan { profile, denied_devices, pids_max, .. } = &*self.plan;
        let create = |cgroup: &Cgroup| {
            let entries = cgroup.create(profile, denied_devices)?.into();
            Ok((cgroup.clone(), CgroupFiles { entries, peak: cgroup.open_peak() }))
        };
        let created = self.cgroup.as_ref().map(create).transpose();
        let created = created.map_err(SpawnError::Cgroup)?;

        let has_pids_limit = self.cgroup.as_ref().is_some_and(|cgroup| cgroup.limit_pids(*pids_max));
        if pids_max.is_some() && !has_pids_limit {
            return Err(SpawnError::NoPidsController);
        }
        Ok(created)
    }

    fn create_container(
        &self,
        wanted: &ContainerPlan,
        cgroup_files: &Arc<[File]>,
    ) -> Result<Container, SpawnError> {
        let Self { plan, dir, .. } = self;
        let variable = |name: &str| plan.env.get(name).map_or("", String::as_str);
        let setup = Setup {
            plan: wanted,
            dir: &dir.container(),
            user: plan.user.as_ref(),
            user_name: variable("USER"),
            home: Path::new(variable("HOME")),
            memory_bytes: cgroup::memory_bytes(&plan.profile),
            cgroup: self.cgroup.as_ref(),
            confine: &|command| self.confine(command, cgroup_files, &dir.container()),
        };

        setup.create().map_err(|error| {
            let _nothing_more_can_be_done = Tree::left_behind(None, &dir.0, self.cgroup.clone()).kill();
            let is_out_of_memory = self.cgroup.as_ref().is_some_and(Cgroup::was_out_of_memory);
            if is_out_of_memory { SpawnError::ContainerMemory } else { SpawnError::Container(error) }
        })
    }

    pub(super) fn user(&self) -> Option<&User> {
        self.plan.user.as_ref()
    }

    /// The directory in which processes start.
    pub(super) fn start_dir(&self) -> PathBuf {
        let image_dir = self.container.as_ref().and_then(|container| container.code_dir.as_ref());
        match self.plan.paths.chdir.as_ref().or(image_dir) {
            Some(dir) => self.dir.work().join(dir),
            None => self.dir.work(),
        }
    }

    fn variables(&self) -> BTreeMap<&OsStr, &OsStr> {
        let home = match &self.container {
            Some(container) => container.home.as_ref(),
            None => self.plan.home.as_ref().filter(|home| is_usable_home(home, self.user())),
        };
        let planned = self.plan.env.iter().map(|(name, value)| (OsStr::new(name), OsStr::new(value)));
        let folders = [("HOME", home), ("TMPDIR", self.temp_dir.as_ref())].into_iter();
        planned
            .chain(folders.filter_map(|(name, path)| Some((OsStr::new(name), path?.as_os_str()))))
            .collect()
    }

    /// A command with the slot's variables.
    pub(super) fn command(&self, program: &Path, args: &[String]) -> Command {
        let mut command = Command::new(program);
        command.args(args).env_clear().envs(self.variables());
        command
    }

    /// Starts the plan's process, with `stdio` as its standard input, output and error.
    pub(super) fn spawn_first(
        &self,
        stdio: [OwnedFd; 3],
        cgroup_files: &Arc<[File]>,
    ) -> Result<Pid, SpawnError> {
        let Plan { program, args, .. } = &*self.plan;
        #[cfg(target_os = "linux")]
        if self.may_share_memory() {
            let spawn = |enter: PreExecHook| {
                let prepare = || enter().map(|()| inherited::reset_open_files());
                // SAFETY: both steps only make system calls, and the saved user id stays.
                unsafe { super::vfork::spawn(program, args, &self.variables(), &stdio, &prepare) }
            };
            let spawned =
                self.pre_exec_hook(cgroup_files, &self.start_dir(), ForkKind::Vfork).and_then(spawn);
            if self.user().is_some() {
                let _the_next_child_does_it = user::restore_dumpable(user::was_dumpable());
            }
            return spawned.map_err(|error| self.start_failure(program, error));
        }

        let [stdin, stdout, stderr] = stdio;
        let mut command = self.command(program, args);
        command.stdin(stdin).stdout(stdout).stderr(stderr);
        self.spawn(command, cgroup_files, StandardInput::Plain)
    }

    /// Whether the first process may start by `vfork`, which shares the supervisor's memory until exec. A
    /// command of `exec` never may: if the slot ran out of memory just then, the kernel would kill the
    /// supervisor too.
    #[cfg(target_os = "linux")]
    fn may_share_memory(&self) -> bool {
        // The dumpable attribute belongs to the shared address space, and the child may set it.
        let is_dumpable = user::was_dumpable();
        // The OOM killer spares a `vfork` child. Its exec would fail instead, with an error that hides the
        // cause.
        let has_tiny_limit = (1..SHARED_MEMORY_LIMIT_MIN).contains(&cgroup::memory_bytes(&self.plan.profile));
        is_dumpable && !has_tiny_limit && self.container.is_none()
    }

    /// Starts `command` in the slot.
    pub(super) fn spawn(
        &self,
        mut command: Command,
        cgroup_files: &Arc<[File]>,
        input: StandardInput,
    ) -> Result<Pid, SpawnError> {
        let confined = self.confine(&mut command, cgroup_files, &self.start_dir());
        if input == StandardInput::Terminal {
            // SAFETY: between fork and exec the closure only makes one system call, on an open file.
            let set_terminal =
                || Ok(rustix::process::ioctl_tiocsctty(unsafe { std::os::fd::BorrowedFd::borrow_raw(0) })?);
            // SAFETY: as above.
            unsafe { command.pre_exec(set_terminal) };
        }

        inherited::restore_defaults(&mut command);
        let child = confined.and_then(|()| command.spawn());
        let child = child.map_err(|error| self.start_failure(Path::new(command.get_program()), error))?;
        Ok(Pid::from_child(&child))
    }

    fn start_failure(&self, program: &Path, error: io::Error) -> SpawnError {
        let hint = match error.kind() {
            io::ErrorKind::NotFound if self.container.is_some() => "; the image lacks it, or its interpreter",
            io::ErrorKind::PermissionDenied if self.user().is_some() => {
                "; the program must be executable, and its user must reach the program and `work_dir`"
            }
            _ => "",
        };
        let warning = self.plan.warning.as_ref().map(|warning| format!("; {warning}")).unwrap_or_default();
        SpawnError::Program { program: program.to_owned(), error, hints: format!("{hint}{warning}") }
    }

    /// Makes `command` enter the slot before exec.
    fn confine(&self, command: &mut Command, cgroup_files: &Arc<[File]>, start_dir: &Path) -> io::Result<()> {
        let enter = self.pre_exec_hook(cgroup_files, start_dir, ForkKind::Fork)?;
        // SAFETY: the step only makes system calls.
        unsafe { command.pre_exec(enter) };
        Ok(())
    }

    /// The environment of a set-up, if the supervisor can mount it read-only. A container does that itself.
    fn tree_to_protect(&self) -> io::Result<Option<CString>> {
        let Plan { setup: Some(setup), container: None, .. } = &*self.plan else { return Ok(None) };
        if setup.built_for.is_some() || !kernel::may_mount() {
            return Ok(None);
        }
        Ok(Some(CString::new(setup.tree().as_os_str().as_encoded_bytes())?))
    }

    /// Builds the hook that puts a process into its own session and its cgroups before exec, so that no
    /// descendant escapes them. The hook enters `start_dir` as the work's user, because the supervisor has no
    /// access to it.
    fn pre_exec_hook(
        &self,
        cgroup_files: &Arc<[File]>,
        start_dir: &Path,
        fork_kind: ForkKind,
    ) -> io::Result<PreExecHook> {
        // The hook must not allocate, so all that it needs is prepared here.
        let clone_files = |files: &[File]| files.iter().map(File::try_clone).collect::<io::Result<Vec<_>>>();
        let cgroup_files = Arc::clone(cgroup_files);
        let namespaces =
            self.container.as_ref().map(|container| clone_files(&container.namespaces)).transpose()?;
        let start_dir = CString::new(start_dir.as_os_str().as_encoded_bytes())?;
        let shares_memory = fork_kind == ForkKind::Vfork;
        let become_user = self.user().map(|user| user::becoming(user, shares_memory));
        let has_own_cgroup_view =
            self.container.as_ref().is_some_and(|container| container.has_cgroup_namespace);
        // The runtime starts before the container exists, and its hooks need the namespaces.
        #[cfg(target_os = "linux")]
        let is_filtered =
            namespace_filter::is_wanted() && self.plan.container.is_some() == self.container.is_some();
        let read_only = self.tree_to_protect()?;
        let supervisor = rustix::process::getpid();
        let has_oom_protection = inherited::has_oom_protection();

        Ok(Box::new(move || {
            inherited::reset_protection(has_oom_protection)?;

            rustix::process::setsid()?;
            for entry in cgroup_files.iter() {
                rustix::io::write(entry, b"0")?;
            }

            if let Some(tree) = &read_only {
                let _the_agent_finds_any_change = kernel::make_read_only(tree);
            }
            match &become_user {
                Some(switch_user) => switch_user()?,
                None => user::withhold_capabilities()?,
            }
            if let Some(namespaces) = &namespaces {
                kernel::enter_namespaces(namespaces, has_own_cgroup_view)?;
            }
            #[cfg(target_os = "linux")]
            if is_filtered {
                namespace_filter::install()?;
            }

            // A killed supervisor cannot stop the work at its deadline. The kernel sends this signal when the
            // spawning thread ends, which otherwise outlives the process. A change of user clears it.
            #[cfg(target_os = "linux")]
            rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
            if rustix::process::getppid() != Some(supervisor) {
                return Err(rustix::io::Errno::SRCH.into());
            }

            Ok(rustix::process::chdir(start_dir.as_c_str())?)
        }))
    }
}
