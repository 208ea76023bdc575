//! What only the first node of a job does: it knows the machines, runs the script, and places the steps.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use slotkeeper_api::framework::allocations::Allocation;
use slotkeeper_base::terminal::printable;
use tokio::sync::Notify;

use super::super::accounting::{StepRecord, Steps};
use super::super::description::Variables;
use super::super::link::Link;
use super::super::protocol::{Machine, Message, Part, Status, Step, StepRequest, spread};
use super::super::{hostlist, text, variable};
use super::layout::{Room, Shape};
use super::{Node, script};
use crate::SlurmError;
use slotkeeper_agent::{TERMINATION_MESSAGE_FILE, VISIBLE_GPUS};

const LOOKUP_TIME_MAX: Duration = Duration::from_secs(3);
const STEP_NAME_LETTERS_MAX: usize = 64;

pub(super) struct Head {
    pub(super) machines: Vec<Machine>,
    /// The `SLURM_*` variables that are the same on all nodes.
    pub(super) job: Variables,
    /// The steps that keep CPUs and GPUs.
    steps: RefCell<BTreeMap<u32, Vec<Part>>>,
    next_step: Cell<u32>,
    step_ended: Notify,
    pub(super) record: RefCell<Steps>,
    /// Why Slotkeeper could not run a step.
    pub(super) unsupported: OnceCell<String>,
}

async fn resolves(name: &str) -> bool {
    let lookup = || tokio::time::timeout(LOOKUP_TIME_MAX, tokio::net::lookup_host((name, 0)));
    name == text::host_name() || matches!(lookup().await, Ok(Ok(_)))
}

/// Programs connect to the names in `SLURM_JOB_NODELIST`. So an id that does not resolve gives way to the
/// agent's address, unless two machines would then have one name.
pub(super) async fn find_hosts(machines: &mut [Machine], slots: &[Allocation]) {
    let host_of = async |machine: &Machine| {
        let address =
            slots.iter().find(|slot| slot.task_manager_id.as_str() == machine.id).map(|slot| &*slot.address);
        match address {
            _ if resolves(&machine.id).await => machine.id.clone(),
            None => text::host_name(),
            Some(address) => {
                let bare = address.rsplit("://").next().unwrap_or(address);
                let without_port = bare.split_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
                without_port.map_or(bare, |(host, _)| host).to_owned()
            }
        }
    };
    let hosts = futures::future::join_all(machines.iter().map(host_of)).await;
    if hosts.iter().collect::<BTreeSet<_>>().len() == hosts.len() {
        machines.iter_mut().zip(hosts).for_each(|(machine, host)| machine.host = host);
    }
}

impl Head {
    pub(super) fn new(node: &Node, machines: Vec<Machine>, submitted: &Variables) -> Self {
        let size = &node.description;
        let mut job = submitted.clone();
        job.retain(|name| name.starts_with("SLURM_"));
        let array_count = job.get("SLURM_ARRAY_TASK_COUNT").and_then(|count| count.parse().ok());
        if array_count.is_some() {
            job.set("SLURM_ARRAY_JOB_ID", &node.job);
            job.set("SLURM_ARRAY_TASK_ID", node.slot);
        }
        let hosts: Vec<_> = machines.iter().map(|machine| machine.host.clone()).collect();
        // Without a number of tasks, Slurm tells how many fit. `mpirun` starts as many.
        let tasks_per_node = match job.get("SLURM_NTASKS") {
            Some(_) => spread(size.tasks, size.nodes),
            None => vec![size.cpus_per_node / size.cpus_per_task.max(1); machines.len()],
        };
        let values = [
            (
                &["SLURM_JOB_ID", "SLURM_JOBID"][..],
                text::task_id(&node.job, node.slot, array_count.unwrap_or(1)),
            ),
            (&["SLURM_JOB_NODELIST", "SLURM_NODELIST"], hostlist::compress(&hosts)),
            (&["SLURM_JOB_NUM_NODES", "SLURM_NNODES"], size.nodes.to_string()),
            (&["SLURM_TASKS_PER_NODE"], hostlist::repeated(&tasks_per_node)),
            (&["SLURM_JOB_CPUS_PER_NODE"], hostlist::repeated(&vec![size.cpus_per_node; machines.len()])),
            (&["SLURM_LAUNCH_NODE_IPADDR", "SLURM_SRUN_COMM_HOST"], hosts[0].clone()),
            (&["SLURM_CLUSTER_NAME"], "slotkeeper".to_owned()),
            (&["SLURM_JOB_USER"], text::unix_user()),
            (&["SLURM_JOB_UID"], rustix::process::getuid().as_raw().to_string()),
            (&["SLURM_JOB_GID"], rustix::process::getgid().as_raw().to_string()),
            (&["SLURM_JOB_START_TIME"], text::now().to_string()),
            (&["SLURM_JOB_END_TIME"], variable("SLOTKEEPER_DEADLINE").unwrap_or_default()),
            (&["SLURM_JOB_GPUS"], variable(VISIBLE_GPUS).unwrap_or_default()),
            (
                &["SLURM_RESTART_COUNT"],
                if node.restarts > 0 { node.restarts.to_string() } else { String::new() },
            ),
        ];
        for (names, value) in values.iter().filter(|(_, value)| !value.is_empty()) {
            names.iter().for_each(|name| job.set(name, value));
        }
        Self {
            machines,
            job,
            steps: RefCell::default(),
            next_step: Cell::new(0),
            step_ended: Notify::new(),
            record: RefCell::default(),
            unsupported: OnceCell::new(),
        }
    }

    /// Keeps room for a step until the link ends.
    pub(super) async fn reserve(&self, node: &Node, request: &StepRequest, mut link: Link) {
        let shape = match Shape::of(request, &node.description, &self.machines) {
            Ok(shape) => shape,
            Err(problem) => {
                link.send(Message::Refused(format!("Unable to create step for job {}: {problem}", node.job)))
                    .await;
                return link.close().await;
            }
        };
        let parts = loop {
            let ended = self.step_ended.notified();
            if let Some(parts) = shape.place(&self.machines, &self.rooms(node, request.overlaps)) {
                break parts;
            }
            tokio::select! { () = ended => {}, _ = link.incoming.recv() => return }
        };
        let id = self.next_step.replace(self.next_step.get() + 1);
        if !request.overlaps {
            self.steps.borrow_mut().insert(id, parts.clone());
        }
        self.record_start(id, request, &parts);
        self.store_record(node);
        link.send(Message::Reserved(Step { id, parts, job: self.job.clone() })).await;

        let status = match link.incoming.recv().await {
            Some(Message::Finish(status)) => status,
            _ => Status::Signal(Signal::KILL.as_raw()),
        };
        self.record.borrow_mut().end(id, status, text::now());
        self.store_record(node);
        self.steps.borrow_mut().remove(&id);
        self.step_ended.notify_waiters();
    }

    fn record_start(&self, id: u32, request: &StepRequest, parts: &[Part]) {
        let hosts: Vec<_> = parts.iter().map(|part| part.machine.id.clone()).collect();
        let tasks = parts.iter().flat_map(|part| &part.tasks);
        self.record.borrow_mut().records.push(StepRecord {
            id,
            name: request.name.chars().take(STEP_NAME_LETTERS_MAX).collect(),
            hosts: hostlist::compress(&hosts),
            tasks: tasks.clone().count().try_into().unwrap_or(u32::MAX),
            cpus: tasks.filter_map(|task| task.threads).fold(0, u32::saturating_add),
            start: text::now(),
            end: None,
        });
    }

    fn store_record(&self, node: &Node) {
        let draft = node.folder.join(TERMINATION_MESSAGE_FILE);
        // After a failed write the file is cut short, which `sacct` reports.
        let _ = std::fs::write(&draft, self.record.borrow_mut().bounded_text());
        let _ = std::fs::rename(draft, node.folder.with_file_name(TERMINATION_MESSAGE_FILE));
    }

    fn rooms(&self, node: &Node, overlaps: bool) -> Vec<Room> {
        let steps = self.steps.borrow();
        let room_on = |machine: &Machine| {
            let mut room = Room::whole(&node.description);
            steps
                .values()
                .flatten()
                .filter(|part| !overlaps && part.machine == *machine)
                .for_each(|part| room.take(part));
            room
        };
        self.machines.iter().map(room_on).collect()
    }

    /// Returns the script's process, and the file of its standard error.
    pub(super) fn start_script(
        &self,
        node: &Node,
        submitted: &Variables,
        arguments: &[String],
    ) -> Result<(tokio::process::Child, File), SlurmError> {
        let description = &node.description;
        let mut variables = node.login.clone();
        variables.extend(submitted);
        variables.extend(&self.job);
        ["SLURM_PROCID", "SLURM_LOCALID", "SLURM_NODEID", "SLURM_GTIDS"]
            .iter()
            .for_each(|name| variables.set(name, 0));
        variables.set("ENVIRONMENT", "BATCH");
        variables.set("SLURM_TASK_PID", std::process::id());
        let variables = node.completed(&variables, description.cpus_per_node);
        let path_of =
            |pattern: &String| Path::new(&description.chdir).join(file_name(pattern, &variables, None));
        // Otherwise its output would create the folder.
        std::fs::read_dir(&description.chdir)
            .map_err(|error| named(Path::new(&description.chdir), &error))?;
        let stdout = open_output(&path_of(&description.stdout), description.appends)?;
        let stderr = match &description.stderr {
            Some(pattern) => open_output(&path_of(pattern), description.appends)?,
            None => stdout.try_clone()?,
        };
        let start = || {
            let stdin = description.stdin.as_ref().map(path_of);
            let stdin =
                stdin.map(|path| File::open(&path).map_err(|error| named(&path, &error))).transpose()?;
            let mut command = script::command(&node.folder, variables.clone())?;
            command
                .args(arguments)
                .current_dir(&description.chdir)
                .env("PWD", &description.chdir)
                .process_group(0);
            command
                .stdin(stdin.map_or_else(Stdio::null, Stdio::from))
                .stdout(stdout)
                .stderr(stderr.try_clone()?);
            command.spawn().map_err(|error| named(Path::new(command.as_std().get_program()), &error))
        };
        let child = start().inspect_err(|error: &io::Error| {
            let _the_log_has_it_too =
                io::Write::write_all(&mut &stderr, format!("slotkeeper: error: {error}\n").as_bytes());
        });
        Ok((child?, stderr))
    }
}

fn named(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("`{}`: {error}", printable(&path.to_string_lossy())))
}

/// Always in append mode, so that two streams, or two tasks, can share a file.
pub fn open_output(path: &Path, appends: bool) -> io::Result<File> {
    let open = || {
        path.parent().map(std::fs::create_dir_all).transpose()?;
        let file = File::options().create(true).append(true).open(path)?;
        if !appends && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        Ok(file)
    };
    open().map_err(|error| named(path, &error))
}

/// Fills a pattern from the variables of a script, or from those of a step's task.
pub fn file_name(pattern: &str, variables: &Variables, step: Option<u32>) -> String {
    if pattern == "none" {
        return "/dev/null".to_owned();
    }
    let value = |name| variables.get(name).map(str::to_owned);
    text::file_name(pattern, |letter| match letter {
        'A' => value("SLURM_ARRAY_JOB_ID").or(value("SLURM_JOB_ID")),
        'a' => value("SLURM_ARRAY_TASK_ID").or(Some(text::NO_TASK.to_string())),
        'J' => Some(value("SLURM_JOB_ID")? + &step.map(|step| format!(".{step}")).unwrap_or_default()),
        'j' => value("SLURM_JOB_ID"),
        'N' => value("SLURMD_NODENAME"),
        'n' => value("SLURM_NODEID"),
        's' => Some(step.map_or("batch".to_owned(), |step| step.to_string())),
        't' => value("SLURM_PROCID"),
        'u' => value("SLURM_JOB_USER"),
        'x' => value("SLURM_JOB_NAME"),
        _ => None,
    })
}
