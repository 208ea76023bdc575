//! Supervises one launched process on a thread of its own, from its start until its whole tree is gone.
//!
//! The process is reaped last. Until then its id, which is also the id of its session, cannot be reused.

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, Sender};
use std::thread;

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions};

use super::Supervisor;
use super::output::Output;
use super::watch::Watch;
use crate::agent::launch::account::is_usable_home;
use crate::agent::launch::cgroup::Cgroup;
use crate::agent::launch::inherited;
use crate::agent::launch::protocol::{End, EndDetails, Notice, Plan};
use crate::agent::launch::tree::{KILL_TIMEOUT, Tree};
use crate::agent::launch::user::{self, User, remove_owned};
use crate::agent::launch::work_dir::{AllocationDir, Processes, boot_id};
use crate::api::attempts::{LEFT_PROCESSES, StoppedBy};
use crate::api::launch::Exit;
use crate::api::stop::StopNotice;

const STDERR_WITHHELD: &str = "slotkeeper: this launcher has secrets; see `slotkeeper logs --stderr`\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Event {
    Exited { is_success: bool },
    OutOfMemory,
    Notice(Option<StopNotice>),
    Signal(Signal),
    Terminate(StoppedBy),
    Kill(StoppedBy),
    Expire,
}

pub(super) struct Job {
    pub(super) plan: Plan,
    pub(super) dir: AllocationDir,
    /// It does not exist yet.
    pub(super) cgroup: Option<Cgroup>,
    pub(super) supervisor: Supervisor,
    pub(super) events: Sender<Event>,
    pub(super) inbox: Receiver<Event>,
}

impl Job {
    pub(super) fn run(self) {
        let (end, details) =
            self.supervise().unwrap_or_else(|problem| (End::NotStarted(problem), EndDetails::default()));
        if let Some(Err(error)) = self.cgroup.as_ref().map(Cgroup::remove) {
            self.warn(format!("its cgroup cannot be removed: {error}"));
        }
        // On a full disk the scratch files may be what stands in the way. The agent removes them too.
        let record = || self.dir.mark_exited(end.clone(), details);
        if let Err(error) = record().or_else(|_| remove_owned(&self.dir.scratch()).and_then(|()| record())) {
            self.warn(format!("its end cannot be recorded: {error}"));
        }
        self.supervisor.ended(self.plan.id, end, details);
    }

    fn warn(&self, text: String) {
        self.supervisor.notify(Notice::Warning { id: self.plan.id, text });
    }

    /// Runs the process to its end.
    fn supervise(&self) -> Result<(End, EndDetails), String> {
        let mut record = Processes { cgroup: self.cgroup.clone(), leader: None, boot_id: boot_id() };
        let mut child = self.spawn(&record)?;
        let pid = Pid::from_child(&child);
        let mut tree = Tree::of_child(pid, &self.dir.0, self.cgroup.clone());
        record.leader = tree.leader();
        let watched = self.dir.mark_running(&record).and_then(|()| {
            notify_on_exit(pid, self.events.clone())?;
            let (supervisor, id) = (self.supervisor.clone(), self.plan.id);
            let warn = move |text| supervisor.notify(Notice::Warning { id, text });
            Output::capture(&mut child, &self.dir, &self.plan, warn)
        });
        let mut watch = Watch {
            plan: &self.plan,
            pid,
            tree: &mut tree,
            cgroup: self.cgroup.as_ref(),
            inbox: &self.inbox,
            details: EndDetails::default(),
            has_expired: false,
            ending_signal: None,
        };
        if watched.is_ok() {
            self.supervisor.notify(Notice::Started { id: self.plan.id, cgroup: self.cgroup.clone() });
        }
        let may_have_processes = watched.is_err() || watch.run();
        let Watch { mut details, has_expired, ending_signal, .. } = watch;
        // A process that keeps forking can escape a search, but not a signal to its group.
        let _ = rustix::process::kill_process_group(pid, Signal::KILL);
        while may_have_processes && let Err(left) = tree.kill() {
            let problem = format!("{left} processes still run {KILL_TIMEOUT:?} after SIGKILL");
            self.supervisor.notify(Notice::Stuck { id: self.plan.id, problem });
        }
        let (status, resident_peak_bytes) = reap(pid);
        details.memory_peak_bytes = details.memory_peak_bytes.max(resident_peak_bytes);
        let output = watched.map_err(|error| format!("the process cannot be supervised: {error}"))?;
        let mut exit = self.exit(status, ending_signal, output.finish());
        if details.left_processes && exit.code == Some(0) {
            exit.stderr_tail.push_str(LEFT_PROCESSES);
        }
        let end = match details.stopped_by {
            _ if has_expired => End::Expired,
            Some(_) => End::Stopped(exit),
            None => End::Exited(exit),
        };
        Ok((end, details))
    }

    fn was_out_of_memory(&self) -> bool {
        self.cgroup.as_ref().is_some_and(Cgroup::was_out_of_memory)
    }

    fn exit(&self, status: Option<ExitStatus>, ending_signal: Option<Signal>, stderr_tail: String) -> Exit {
        let out_of_memory = self.was_out_of_memory();
        // Work that has lost a process, or was told to stop, has not succeeded, whatever its first process
        // says.
        let cause = out_of_memory.then_some(Signal::KILL).or(ending_signal);
        let (code, signal) = match status {
            Some(status) if cause.is_some() && status.success() => (None, cause.map(Signal::as_raw)),
            Some(status) => (status.code(), status.signal()),
            None => (None, None),
        };
        // The tail enters the replicated state, and a program can print a secret in any form.
        let is_withheld = self.plan.has_secrets && !stderr_tail.is_empty();
        let stderr_tail = if is_withheld { STDERR_WITHHELD.to_owned() } else { stderr_tail };
        Exit { code, signal, out_of_memory, stderr_tail }
    }

    fn spawn(&self, record: &Processes) -> Result<Child, String> {
        let (plan, dir) = (&self.plan, &self.dir);
        // The record comes first, so that an agent finds whatever follows it.
        let created = dir.create(plan.allocation.clone()).and_then(|()| dir.mark_running(record));
        created.map_err(|error| format!("`{}` cannot be created: {error}", dir.0.display()))?;
        for file in &plan.files {
            let name = file.path.display();
            file.create(&dir.0).map_err(|error| format!("the file `{name}` cannot be created: {error}"))?;
        }
        let unpacked = super::unpack::unpack(&plan.dir_chunks, &dir.work());
        let unpacked = unpacked.map_err(|error| format!("the job's folder cannot be unpacked: {error}"))?;
        if let Some(user) = &plan.user {
            let unpacked: Vec<_> = unpacked.iter().map(|path| Path::new("work").join(path)).collect();
            let files = plan.files.iter().map(|file| &file.path).chain(&unpacked);
            let handed = dir.hand_to(user, files.map(PathBuf::as_path));
            handed.map_err(|error| format!("the files cannot be given to user {}: {error}", user.uid))?;
        }
        let entries =
            self.cgroup.as_ref().map(|cgroup| cgroup.create(&plan.profile, &plan.denied_devices)).transpose();
        let entries = entries.map_err(|error| format!("the cgroup cannot be created: {error}"))?;
        if let Some(count) = plan.pids_max
            && !self.cgroup.as_ref().is_some_and(|cgroup| cgroup.limit_pids(count.get()))
        {
            return Err("`pids_max` needs cgroups v2 with the pids controller".to_owned());
        }
        let mut command = Command::new(&plan.program);
        command.args(&plan.args).env_clear().envs(&plan.env);
        if let Some(home) = plan.home.as_ref().filter(|home| is_usable_home(home, plan.user.as_ref())) {
            command.env("HOME", home);
        }
        let (start, [stdout, stderr]) = super::job_paths::open(plan, dir)?;
        command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
        let work =
            CString::new(start.into_os_string().into_encoded_bytes()).map_err(|error| error.to_string())?;
        inherited::drop_oom_protection(&mut command);
        confine(&mut command, entries.unwrap_or_default(), plan.user.as_ref(), work);
        inherited::restore_open_files(&mut command);
        command.spawn().map_err(|error| {
            let is_denied = plan.user.is_some() && error.kind() == io::ErrorKind::PermissionDenied;
            let hint = if is_denied { "; its user must reach the program and `work_dir`" } else { "" };
            format!("`{}` did not start: {error}{hint}", plan.program.display())
        })
    }
}

/// Puts the process into its own session and its cgroups before it runs, so that no child of it can miss
/// them. It enters `work` as `user`, because that directory is closed to the supervisor.
fn confine(command: &mut Command, cgroup_entries: Vec<File>, user: Option<&User>, work: CString) {
    let (become_user, supervisor) = (user.map(user::becoming), rustix::process::getpid());
    let enter = move || -> io::Result<()> {
        rustix::process::setsid()?;
        for entry in &cgroup_entries {
            rustix::io::write(entry, b"0")?;
        }
        become_user.as_ref().map_or_else(user::withhold_capabilities, |step| step())?;
        // A killed supervisor cannot stop the work at its deadline. The kernel sends this signal when the
        // spawning thread ends, and that thread outlives the process otherwise. A change of user clears it.
        #[cfg(target_os = "linux")]
        rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
        if rustix::process::getppid() != Some(supervisor) {
            return Err(rustix::io::Errno::SRCH.into());
        }
        Ok(rustix::process::chdir(work.as_c_str())?)
    };
    // SAFETY: between fork and exec the closure only makes system calls. It takes no lock and does not
    // allocate.
    unsafe { command.pre_exec(enter) };
}

/// Sends `Exited` when the process ends, without reaping it.
fn notify_on_exit(pid: Pid, exits: Sender<Event>) -> io::Result<()> {
    let wait = move || {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        // Any other error means that the supervisor has reaped the process already.
        let status = rustix::io::retry_on_intr(|| rustix::process::waitid(WaitId::Pid(pid), options));
        let is_success = status.ok().flatten().is_some_and(|status| status.exit_status() == Some(0));
        let _ = exits.send(Event::Exited { is_success });
    };
    thread::Builder::new().name("launch-wait".to_owned()).spawn(wait).map(drop)
}

/// Waits for the process. Also returns the most resident memory of it or of a child that it has waited for.
fn reap(pid: Pid) -> (Option<ExitStatus>, u64) {
    let mut status = 0;
    // SAFETY: all zeros are a valid `rusage`.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid during the call.
    while unsafe { libc::wait4(pid.as_raw_pid(), &raw mut status, 0, &raw mut usage) } < 0 {
        if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return (None, 0);
        }
    }
    let unit_bytes = if cfg!(target_os = "macos") { 1 } else { 1024 };
    (Some(ExitStatus::from_raw(status)), u64::try_from(usage.ru_maxrss).unwrap_or(0) * unit_bytes)
}
