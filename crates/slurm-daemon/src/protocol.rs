//! The messages between a command and the `node` of a slot. The first one of a link says what it is for.
//!
//! A job can outlive an upgrade, so a variant keeps its name and its meaning.

use std::num::NonZeroU32;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use slotkeeper_api::workload::batches::{BatchStatus, BatchTask};

use crate::accounting::Steps;
use crate::description::Variables;
use crate::hostlist;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// To the first node, from `srun` or `salloc`: the job ends with this link. The answer is `Job`.
    Own,
    Job(Variables),
    /// Ends the node with this status. The answer is `Done`. After `Reserved`, it ends only that step.
    Finish(Status),
    /// To the first node: keeps CPUs and GPUs for as long as the link lasts. The answer is `Reserved`.
    Reserve(StepRequest),
    Reserved(Step),
    /// Starts the tasks of a step on this node. The node closes the link after their last output.
    Start(Launch),
    /// The file for `terminal` is written.
    Ready,
    Output {
        task: u32,
        is_stderr: bool,
        data: Data,
    },
    Exited {
        task: u32,
        status: Status,
    },
    /// One `Input` may follow. So tasks that read nothing do not hold back a signal.
    WantsInput,
    /// Empty at the end.
    Input(Data),
    /// For the tasks of this link.
    Signal(i32),
    /// From `scancel`. The answer is `Done`.
    SignalJob {
        signal: i32,
        scope: Scope,
    },
    Done,
    Refused(String),
    /// To the first node: Slotkeeper cannot run a step, so the job must fail. The answer is `Done`.
    Unsupported(String),
    /// To the first node. The answer is `Steps`.
    ListSteps,
    Steps(Steps),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    Steps,
    Script,
    /// The script with its children, and so its steps.
    Full,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Code(u8),
    Signal(i32),
}

impl Status {
    pub const SUCCESS: Self = Self::Code(0);

    /// As `sacct` shows it.
    pub fn code_and_signal(self) -> (i32, i32) {
        match self {
            Self::Code(code) => (code.into(), 0),
            Self::Signal(signal) => (0, signal),
        }
    }

    /// As a shell gives it.
    pub fn code(self) -> u8 {
        match self {
            Self::Code(code) => code,
            Self::Signal(signal) => slotkeeper_base::terminal::status_of_process(None, Some(signal)),
        }
    }
}

impl From<std::process::ExitStatus> for Status {
    fn from(status: std::process::ExitStatus) -> Self {
        let code = || Self::Code(slotkeeper_base::terminal::status_of_process(status.code(), None));
        std::os::unix::process::ExitStatusExt::signal(&status).map_or_else(code, Self::Signal)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Data(pub Vec<u8>);

impl From<Data> for String {
    fn from(data: Data) -> Self {
        STANDARD.encode(data.0)
    }
}

impl TryFrom<String> for Data {
    type Error = base64::DecodeError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        STANDARD.decode(text).map(Self)
    }
}

/// The options of `srun` that choose machines, CPUs and GPUs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StepRequest {
    pub nodes: Option<u32>,
    pub tasks: Option<u32>,
    pub tasks_per_node: Option<u32>,
    pub cpus_per_task: Option<u32>,
    pub gpus: Option<Gpus>,
    pub required: Vec<String>,
    pub excluded: Vec<String>,
    /// The first of the job's machines that it may use.
    pub relative: usize,
    pub is_cyclic: bool,
    /// Whether it shares CPUs with other steps.
    pub overlaps: bool,
    /// Whether it may have more tasks than CPUs.
    pub overcommits: bool,
    pub name: String,
    pub memory: Option<Memory>,
    pub gpu_binding: Option<GpuBinding>,
    /// With `--exact`, its tasks may use only their own CPUs; with `--whole`, all of their nodes.
    pub is_exact: Option<bool>,
}

/// In MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Memory {
    Node(u64),
    Cpu(u64),
    Gpu(u64),
}

impl Memory {
    pub fn on_node(self, cpus: u32, gpus: u32) -> u64 {
        match self {
            Self::Node(all) => all,
            Self::Cpu(each) => each.saturating_mul(cpus.into()),
            Self::Gpu(each) => each.saturating_mul(gpus.into()),
        }
    }
}

/// Which of a step's GPUs on a node each task sees.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GpuBinding {
    All,
    /// So many tasks share each GPU.
    Single(NonZeroU32),
    PerTask(u32),
    /// The place of each task's GPU. The list repeats.
    Map(Vec<u32>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gpus {
    Total(u32),
    PerNode(u32),
    PerTask(u32),
}

impl Gpus {
    pub fn on_node(self, nodes: u32, tasks_on_node: u32) -> u32 {
        match self {
            Self::Total(count) => count.div_ceil(nodes),
            Self::PerNode(count) => count,
            Self::PerTask(count) => count.saturating_mul(tasks_on_node),
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Step {
    pub id: u32,
    pub parts: Vec<Part>,
    /// The `SLURM_*` variables of the job.
    pub job: Variables,
}

/// A machine of a job.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The task of the batch that holds it.
    pub slot: u32,
    pub id: String,
    /// The name by which the others reach it.
    pub host: String,
}

/// What a step has on one machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub machine: Machine,
    pub cpus: u32,
    #[serde(default)]
    pub mebibytes: u64,
    pub tasks: Vec<Task>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub rank: u32,
    /// Places among the GPUs of the slot. Without them it sees all.
    pub(crate) gpus: Option<Vec<u32>>,
    /// The CPUs that it may use.
    #[serde(default)]
    pub(crate) threads: Option<u32>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Launch {
    pub step: u32,
    pub command: Vec<String>,
    pub chdir: String,
    pub variables: Variables,
    pub tasks: Vec<Task>,
    /// Whether `terminal` runs rank 0.
    pub has_terminal: bool,
}

/// `count` things over `places`, as evenly as possible and the larger shares first.
pub(crate) fn spread(count: u32, places: u32) -> Vec<u32> {
    (0..places).map(|place| count / places + u32::from(place < count % places)).collect()
}

/// The machines of the running or ended `tasks`, in the order of their nodes.
pub fn machines_of(tasks: &[BatchTask]) -> Vec<Machine> {
    let machine = |task: &BatchTask| {
        let id = task
            .last_attempt
            .as_ref()
            .filter(|_| task.status != BatchStatus::Waiting)?
            .task_manager_id
            .to_string();
        Some(Machine { slot: task.index, host: id.clone(), id })
    };
    let mut machines: Vec<_> = tasks.iter().filter_map(machine).collect();
    machines.sort_by_cached_key(|machine| hostlist::order(&machine.id));
    machines
}
