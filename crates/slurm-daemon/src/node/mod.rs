//! `slotkeeper slurm node`: the first process of each slot of a job. It runs the tasks of steps, and the node
//! on the first machine also runs the script. Its exit status is that of the job.

pub mod head;
mod layout;
mod script;
pub mod signals;
pub mod tasks;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use slotkeeper_api::workload::attempts::AttemptOutcome;
use slotkeeper_api::workload::launch_terms::is_token_request;
use tokio::process::Child;
use tokio::sync::mpsc;
use tokio_util::task::TaskTracker;

use self::head::Head;
use self::signals::Signals;
use super::description::{Description, PACKED_VARIABLES, SCRIPT_FILE, Variables};
use super::link::{self, Link};
use super::protocol::{Machine, Message, Scope, Status, machines_of};
use super::{Host, link_commands, node_folder, refused, text, threads, variable};
use crate::SlurmError;
use slotkeeper_agent::{VISIBLE_GPUS, until_answered};

/// The slot of the first node, for `srun`.
pub const FIRST_SLOT: &str = "SLOTKEEPER_SLURM_FIRST_SLOT";
/// Tells `srun` that its SIGTERM came from the supervisor, which has sent one to the tasks too.
pub const STOPPING_FILE: &str = "stopping";
/// What a gang gives its members. Here a member is a machine, and no rank.
const RANK_VARIABLES: [&str; 7] =
    ["RANK", "NODE_RANK", "LOCAL_RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT", "PL_TRAINER_NUM_NODES"];

struct Node {
    description: Description,
    job: String,
    slot: u32,
    restarts: u32,
    folder: PathBuf,
    /// The variables of the slot.
    own: Variables,
    /// The variables of a login shell, for a script that does not inherit the submitter's.
    login: Variables,
    head: OnceCell<Head>,
    script: Cell<Option<Pid>>,
    /// The process group of each task, by step and rank.
    groups: RefCell<BTreeMap<(u32, u32), Pid>>,
    /// The steps with tasks here, and on the first node all steps.
    steps: TaskTracker,
    is_stopping: Cell<bool>,
    is_owned: Cell<bool>,
    finished: mpsc::UnboundedSender<Status>,
}

fn number(name: &str) -> Option<u64> {
    variable(name)?.parse().ok()
}

pub async fn run(arguments: &[String], cluster: &impl Host) -> Result<ExitCode, SlurmError> {
    let mut signals = Signals::listen()?;
    let (finished, mut finishes) = mpsc::unbounded_channel();
    let (description, script_arguments) =
        arguments.split_first().ok_or_else(|| refused("only a job runs this"))?;
    let mut node = Node::new(serde_json::from_str(description).map_err(io::Error::from)?, finished)?;
    let submitted = Variables::try_from(variable(PACKED_VARIABLES).unwrap_or_default())?;
    let prepared = tokio::select! {
        prepared = node.prepare(&submitted, cluster) => prepared,
        signal = signals.next_stop() => return Ok(exit(Status::Signal(signal.as_raw()))),
    };
    prepared?;
    let node = Rc::new(node);
    let serving = Rc::clone(&node);
    link::listen(&node.folder, cluster.clone(), move |link| {
        drop(tokio::task::spawn_local(Rc::clone(&serving).serve(link)))
    })?;

    let head = node.head.get();
    let script = head.filter(|_| node.description.script.is_some());
    let script = script.map(|head| head.start_script(&node, &submitted, script_arguments)).transpose()?;
    let status = node.supervise(script, &mut signals, &mut finishes, cluster).await?;
    if node.is_stopping.get() {
        // They have until the supervisor's SIGKILL.
        node.steps.close();
        node.steps.wait().await;
    }
    node.signal_steps(None, Signal::KILL.as_raw());
    if let Some(problem) = head.and_then(|head| head.unsupported.get())
        && status == Status::SUCCESS
        && node.description.script.is_some()
    {
        return Err(refused(format!("a step did not run: {problem}")));
    }

    // After a failure, the cluster stops the other members of the gang.
    if let Some(head) = head.filter(|_| status == Status::SUCCESS && !node.is_stopping.get()) {
        let finish = async |machine: &Machine| {
            Link::open(cluster, &node.job, machine.slot, Message::Finish(status)).await?.answer().await
        };
        tokio::select! {
            _ = futures::future::join_all(head.machines[1..].iter().map(finish)) => {}
            _ = signals.next_stop() => {}
        }
    }
    Ok(exit(status))
}

/// Dies of the signal that ended the script, so that the cluster records that signal.
fn exit(status: Status) -> ExitCode {
    if let Status::Signal(signal) = status {
        let _the_status_says_it_too = std::process::Command::new("/bin/sh")
            .arg("-c")
            .arg(format!("ulimit -c 0; kill -{signal} $$; exit 1"))
            .exec();
    }
    status.code().into()
}

impl Node {
    fn new(description: Description, finished: mpsc::UnboundedSender<Status>) -> Result<Self, SlurmError> {
        let folder = node_folder().ok_or_else(|| refused("only a job runs this"))?;
        std::fs::DirBuilder::new().mode(0o700).create(&folder)?;
        if description.script.is_some() {
            std::fs::rename(SCRIPT_FILE, folder.join(SCRIPT_FILE))?;
            std::fs::set_permissions(folder.join(SCRIPT_FILE), std::fs::Permissions::from_mode(0o700))?;
        }
        link_commands(&folder.join("bin"))?;
        std::os::unix::fs::symlink(std::env::current_exe()?, folder.join("program"))?;
        let umask = rustix::fs::Mode::from_bits_truncate(description.umask as rustix::fs::RawMode);
        rustix::process::umask(super::limits::allowed_umask(umask));

        let mut own = Variables(std::env::vars_os().collect());
        own.retain(|name| {
            !RANK_VARIABLES.contains(&name) && name != PACKED_VARIABLES && !is_token_request(name)
        });
        if threads::is_automatic() {
            own.remove(threads::THREADS);
        }
        let small = |name| number(name).and_then(|number| u32::try_from(number).ok()).unwrap_or(0);
        Ok(Self {
            description,
            job: variable("SLOTKEEPER_JOB_ID").unwrap_or_default(),
            slot: small("SLOTKEEPER_TASK_INDEX"),
            restarts: small("SLOTKEEPER_ATTEMPT").saturating_sub(1),
            folder,
            own,
            login: Variables::default(),
            head: OnceCell::new(),
            script: Cell::new(None),
            groups: RefCell::default(),
            steps: TaskTracker::new(),
            is_stopping: Cell::new(false),
            is_owned: Cell::new(false),
            finished,
        })
    }

    /// Learns the machines of the job. A first attempt on one machine asks no server.
    async fn prepare(&mut self, submitted: &Variables, cluster: &impl Host) -> Result<(), SlurmError> {
        let job = &self.job;
        if self.restarts > 0 && self.description.runs_once {
            let client = cluster.client()?;
            let earlier = until_answered(|| client.all_batch_attempts(job, Some(self.slot))).await?;
            if earlier.last().is_some_and(|attempt| attempt.outcome == AttemptOutcome::Interrupted) {
                return Err(refused("the job was interrupted, and may not run again"));
            }
        }
        let id = variable("SLOTKEEPER_TASK_MANAGER_ID").unwrap_or_default();
        let mut machines = vec![Machine { slot: self.slot, host: id.clone(), id }];
        let mut slots = Vec::new();
        if self.description.nodes > 1 {
            let client = cluster.client()?;
            machines = machines_of(&until_answered(|| client.all_batch_tasks(job, None)).await?);
            slots = until_answered(|| client.all_allocations_of_job(job)).await?;
        }
        let first = machines.first().filter(|_| machines.len() == self.description.nodes as usize);
        let first = first.ok_or_else(|| refused("a machine of the job has failed"))?.slot;
        self.own.set(FIRST_SLOT, first);
        if first == self.slot {
            head::find_hosts(&mut machines, &slots).await;
            if self.description.logs_in {
                self.login = script::login_variables(&self.folder, &self.own).await?;
            }
            self.head = Head::new(self, machines, submitted).into();
        }
        Ok(())
    }

    /// The variables of a script or a task: `given`, with those that depend on this machine and its slot.
    fn completed(&self, given: &Variables, cpus: u32) -> Variables {
        let mut variables = self.own.clone();
        variables.extend(given);
        let mut fixed = self.own.clone();
        fixed.retain(|name| name.starts_with("SLOTKEEPER_") || name == VISIBLE_GPUS);
        variables.extend(&fixed);
        threads::set_default(&mut variables, cpus);
        variables.set("SLURMD_NODENAME", self.own.get("SLOTKEEPER_TASK_MANAGER_ID").unwrap_or_default());
        variables.set("SLURM_CPUS_ON_NODE", self.description.cpus_per_node);
        if self.description.gpus_per_node > 0 {
            variables.set("SLURM_GPUS_ON_NODE", self.description.gpus_per_node);
        }
        variables.set("HOSTNAME", text::host_name());
        if variables.get("TMPDIR").is_none_or(|folder| !Path::new(folder).is_dir()) {
            variables.set("TMPDIR", "/tmp");
        }
        // So that `srun` is this program on every worker, whatever is installed there.
        let path = format!(
            "{}:{}",
            self.folder.join("bin").display(),
            variables.get("PATH").unwrap_or("/usr/bin:/bin")
        );
        variables.set("PATH", path);
        variables
    }

    async fn serve(self: Rc<Self>, mut link: Link) {
        match (link.incoming.recv().await, self.head.get()) {
            (Some(Message::Start(launch)), _) => {
                self.steps.track_future(tasks::run(&self, launch, link)).await
            }
            (Some(Message::Reserve(request)), Some(head)) => {
                self.steps.track_future(head.reserve(&self, &request, link)).await
            }
            (Some(Message::Own), Some(head)) => {
                self.is_owned.set(true);
                link.send(Message::Job(head.job.clone())).await;
                match link.incoming.recv().await {
                    Some(Message::Finish(status)) => self.finish(status, link).await,
                    _ => drop(self.finished.send(Status::Signal(Signal::HUP.as_raw()))),
                }
            }
            (Some(Message::Unsupported(problem)), Some(head)) => {
                head.unsupported.get_or_init(|| problem);
                link.send(Message::Done).await;
                link.close().await;
            }
            (Some(Message::ListSteps), Some(head)) => {
                let steps = head.record.borrow().clone();
                link.send(Message::Steps(steps)).await;
                link.close().await;
            }
            (Some(Message::Finish(status)), _) => self.finish(status, link).await,
            (Some(Message::SignalJob { signal, scope }), _) => {
                self.signal(scope, signal);
                link.send(Message::Done).await;
                link.close().await;
            }
            _ => {
                link.send(Message::Refused("this node of the job does not know the request".to_owned()))
                    .await;
                link.close().await;
            }
        }
    }

    async fn finish(&self, status: Status, link: Link) {
        link.send(Message::Done).await;
        let _the_other_end_sees_the_job_end =
            tokio::time::timeout(Duration::from_secs(1), link.close()).await;
        let _it_is_ending = self.finished.send(status);
    }

    fn signal(&self, scope: Scope, number: i32) {
        let Some(signal) = Signal::from_named_raw(number) else { return };
        let _it_has_just_ended = match (scope, self.script.get()) {
            (Scope::Script, Some(script)) => rustix::process::kill_process(script, signal),
            (Scope::Full, Some(script)) => rustix::process::kill_process_group(script, signal),
            // Each `srun` of the script passes it on.
            (Scope::Script | Scope::Full, None) if self.description.script.is_some() => Ok(()),
            _ => return self.signal_steps(None, number),
        };
    }

    fn signal_steps(&self, step: Option<u32>, signal: i32) {
        let Some(signal) = Signal::from_named_raw(signal) else { return };
        for (_, group) in
            self.groups.borrow().iter().filter(|((own, _), _)| step.is_none_or(|step| step == *own))
        {
            let _it_has_just_ended = rustix::process::kill_process_group(*group, signal);
        }
    }

    /// Passes signals on until the job ends.
    async fn supervise(
        &self,
        mut script: Option<(Child, File)>,
        signals: &mut Signals,
        finishes: &mut mpsc::UnboundedReceiver<Status>,
        cluster: &impl Host,
    ) -> Result<Status, SlurmError> {
        self.script.set(script.as_ref().and_then(|(child, _)| Pid::from_raw(child.id()?.try_into().ok()?)));
        let has_script = script.is_some();
        let needs_owner = self.head.get().is_some() && !has_script;
        let deadline = number("SLOTKEEPER_DEADLINE");
        let mut warning = self.description.warning;
        let warn_at =
            deadline.zip(warning).map(|(deadline, warning)| deadline.saturating_sub(warning.lead_seconds));
        // A warning at the very start would find no handler.
        let until_warning = warn_at.map(|at| Duration::from_secs(at.saturating_sub(text::now()).max(10)));
        let mut warning_time = std::pin::pin!(tokio::time::sleep(until_warning.unwrap_or(Duration::MAX)));
        let mut absence = std::pin::pin!(link::wait_for_absent(cluster));
        loop {
            let script_end = async { script.as_mut().ok_or(io::ErrorKind::NotFound)?.0.wait().await };
            let signal = tokio::select! {
                biased;
                signal = signals.next() => signal,
                status = script_end, if has_script => {
                    self.script.set(None);
                    // The SIGTERM that has ended the script may not have reached this task yet.
                    match tokio::time::timeout(Duration::from_millis(1), signals.next()).await {
                        Ok(signal) => signal,
                        Err(_) => return Ok(status?.into()),
                    }
                }
                Some(status) = finishes.recv() => return Ok(status),
                () = &mut warning_time, if warning.is_some() => Signal::URG,
                () = &mut absence, if needs_owner && !self.is_owned.get() => {
                    if self.is_owned.get() { continue } else { return Err(refused("its `srun` or `salloc` has gone")) }
                }
            };
            if signal == Signal::TERM {
                self.is_stopping.set(true);
                let _the_tasks_then_get_it_twice = File::create(self.folder.join(STOPPING_FILE));
                let Some((_, stderr)) = &mut script else { return Ok(Status::Signal(signal.as_raw())) };
                let _the_cluster_records_it_too = stderr.write_all(self.stop_line(deadline).as_bytes());
            } else if signal != Signal::URG {
                self.signal(Scope::Script, signal.as_raw());
            } else if let Some(warning) = warning.take() {
                self.signal(if warning.is_for_script { Scope::Script } else { Scope::Steps }, warning.signal);
            }
        }
    }

    /// People search their output files for these words.
    fn stop_line(&self, deadline: Option<u64>) -> String {
        let now = text::now();
        let cause =
            if deadline.is_some_and(|deadline| deadline <= now + 1) { " DUE TO TIME LIMIT" } else { "" };
        let machine = self.own.get("SLOTKEEPER_TASK_MANAGER_ID").unwrap_or_default();
        format!(
            "slotkeeper: error: *** JOB {} ON {machine} CANCELLED AT {}{cause} ***\n",
            self.job,
            text::date_text(now)
        )
    }
}
