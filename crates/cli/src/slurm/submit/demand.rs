//! Reads the size options of a job or a step, and derives the counts that follow from several of them.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use slotkeeper_slurm_daemon::protocol::{GpuBinding, Gpus, Memory};
use slotkeeper_slurm_daemon::{hostlist, text};

use super::super::getopt::{ParsedOptions, count, invalid, unsupported};
use super::super::refused;
use crate::failure::Failure;

#[derive(Debug, Clone, Default)]
pub(in crate::slurm) struct Demand {
    pub(in crate::slurm) nodes: Option<RangeInclusive<u32>>,
    pub(in crate::slurm) tasks: Option<u32>,
    pub(in crate::slurm) tasks_per_node: Option<u32>,
    /// For a job, or for a step that inherits no number of tasks.
    pub(in crate::slurm) implied_tasks_per_node: Option<u32>,
    pub(in crate::slurm) memory: Option<Memory>,
    /// Whether `--mem=0` must become a number, because a slot without one would get less than all.
    pub(super) names_all_memory: bool,
    /// Each must hold.
    pub(in crate::slurm) gpus: Vec<Gpus>,
    pub(super) gpu_type: Option<String>,
    /// The fewest CPUs of a machine with the given sockets, cores and threads.
    pub(super) machine_cpus: Option<u32>,
}

pub(in crate::slurm) fn hosts(given: &ParsedOptions, name: &str) -> Result<Vec<String>, Failure> {
    Ok(given.read(name, hostlist::expand)?.unwrap_or_default())
}

/// Reads `2` or `2-4`.
fn range(text: &str) -> Option<RangeInclusive<u32>> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    Some(count(least)?..=count(most)?).filter(|range| !range.is_empty())
}

fn memory(given: &ParsedOptions) -> Result<Option<Memory>, Failure> {
    let Some((name, _)) = given.last_of(&["mem", "mem-per-cpu", "mem-per-gpu"]) else { return Ok(None) };
    let unit = match name {
        "mem" => Memory::Node,
        "mem-per-cpu" => Memory::Cpu,
        _ => Memory::Gpu,
    };
    Ok(given.read(name, text::memory)?.map(unit))
}

/// Reads the value of `--gpu-bind`.
pub(in crate::slurm) fn gpu_binding(text: &str) -> Result<GpuBinding, Failure> {
    let bare = text.trim_start_matches("verbose").trim_start_matches(',');
    let binding = match bare.split_once(':').unwrap_or((bare, "")) {
        // A task is bound to no CPU, so all GPUs are equally close.
        ("" | "none" | "closest", "") => Some(GpuBinding::All),
        ("single", tasks) => tasks.parse::<NonZeroU32>().ok().map(GpuBinding::Single),
        ("per_task", gpus) => count(gpus).map(GpuBinding::PerTask),
        ("map_gpu", list) => {
            list.split(',').map(|gpu| gpu.parse().ok()).collect::<Option<_>>().map(GpuBinding::Map)
        }
        _ => None,
    };
    binding.ok_or_else(|| unsupported(&format!("--gpu-bind={text}; none, single, per_task and map_gpu work")))
}

/// `total / each`, for two options whose quotient must be whole.
fn quotient(total: u32, each: u32, names: [&str; 2]) -> Result<u32, Failure> {
    if !total.is_multiple_of(each) {
        return Err(refused(format!("--{} is no multiple of --{}", names[0], names[1])));
    }
    Ok(total / each)
}

impl Demand {
    pub(in crate::slurm) fn of(given: &ParsedOptions) -> Result<Self, Failure> {
        let mut demand = Self {
            nodes: given.read("nodes", range)?,
            tasks: given.count("ntasks")?,
            tasks_per_node: given.count("ntasks-per-node")?,
            memory: memory(given)?,
            ..Self::default()
        };
        for name in ["sockets-per-node", "cores-per-socket", "threads-per-core"] {
            if let Some(factor) = given.read(name, range)? {
                demand.machine_cpus = Some(demand.machine_cpus.unwrap_or(1).saturating_mul(*factor.start()));
            }
        }

        let per_task = demand.read_gpus(given, "gpus-per-task")?;
        let per_node = demand.read_gpus(given, "gres")?.max(demand.read_gpus(given, "gpus-per-node")?);
        let total = demand.read_gpus(given, "gpus")?;
        let gpus = [per_task.map(Gpus::PerTask), per_node.map(Gpus::PerNode), total.map(Gpus::Total)];
        demand.gpus = gpus.into_iter().flatten().collect();

        if let (Some(total @ 1..), Some(each @ 1..)) = (total, per_node) {
            let nodes = quotient(total, each, ["gpus", "gpus-per-node"])?;
            if demand.nodes.replace(nodes..=nodes).is_some_and(|allowed| !allowed.contains(&nodes)) {
                return Err(refused("--gpus is not --nodes times --gpus-per-node or --gres"));
            }
        }
        if let (Some(total @ 1..), Some(each @ 1..)) = (total, per_task) {
            demand.require_tasks(quotient(total, each, ["gpus", "gpus-per-task"])?, "gpus-per-task")?;
        }
        if let Some(sharing) = given.count("ntasks-per-gpu")? {
            demand.share_gpus(sharing)?;
        }

        // Slurm derives the tasks of a fixed number of nodes from these options.
        let has_fixed_nodes = demand.nodes.as_ref().is_some_and(|nodes| nodes.start() == nodes.end());
        if has_fixed_nodes && !demand.names_tasks() {
            let of_gpus =
                per_task.map(|each| per_node.and_then(|all| all.checked_div(each)).unwrap_or(1).max(1));
            demand.implied_tasks_per_node = of_gpus.or(demand.machine_cpus);
        }
        Ok(demand)
    }

    pub(super) fn wants_all_memory(&self) -> bool {
        matches!(self.memory, Some(Memory::Node(0) | Memory::Cpu(0) | Memory::Gpu(0)))
    }

    pub(super) fn names_tasks(&self) -> bool {
        self.tasks.or(self.tasks_per_node).or(self.implied_tasks_per_node).is_some()
    }

    pub(super) fn total_gpus(&self) -> Option<u32> {
        self.gpus
            .iter()
            .find_map(|gpus| if let Gpus::Total(total @ 1..) = gpus { Some(*total) } else { None })
    }

    /// Returns the count of one option, and notes its type.
    fn read_gpus(&mut self, given: &ParsedOptions, name: &str) -> Result<Option<u32>, Failure> {
        let Some(text) = given.get(name) else { return Ok(None) };
        let amount = match text.strip_prefix("gres:").unwrap_or(text) {
            _ if name != "gres" => text,
            "none" | "NONE" => "0",
            "gpu" => "1",
            other => {
                let of_gpu = other.strip_prefix("gpu:").filter(|rest| !rest.contains(','));
                of_gpu.ok_or_else(|| unsupported(&format!("--gres={text}: only `gpu`")))?
            }
        };
        let (kind, number) = match amount.split_once(':') {
            Some((kind, number)) => (Some(kind), number),
            None if name == "gres" && amount.parse::<u32>().is_err() => (Some(amount), "1"),
            None => (None, amount),
        };

        if kind.is_some_and(|kind| self.gpu_type.get_or_insert_with(|| kind.to_owned()) != kind) {
            return Err(unsupported(&format!("--{name}={text} beside another type of GPU")));
        }
        Ok(Some(number.parse::<u16>().map_err(|_| invalid(name, text))?.into()))
    }

    fn require_tasks(&mut self, tasks: u32, option: &str) -> Result<(), Failure> {
        if *self.tasks.get_or_insert(tasks) != tasks {
            return Err(refused(format!("--gpus and --{option} give {tasks} tasks, unlike --ntasks")));
        }
        Ok(())
    }

    /// `--ntasks-per-gpu`: the tasks follow from the GPUs, or the GPUs from the tasks.
    fn share_gpus(&mut self, sharing: u32) -> Result<(), Failure> {
        if self.tasks_per_node.is_some() || matches!(self.gpus.first(), Some(Gpus::PerTask(_))) {
            return Err(refused("--ntasks-per-gpu excludes --ntasks-per-node and --gpus-per-task"));
        }

        match (self.gpus.last().copied(), self.tasks) {
            (Some(Gpus::Total(total @ 1..)), _) => {
                self.require_tasks(total.saturating_mul(sharing), "ntasks-per-gpu")?
            }
            (Some(Gpus::PerNode(each @ 1..)), _) => self.tasks_per_node = Some(each.saturating_mul(sharing)),
            (None, Some(tasks)) => {
                self.gpus.push(Gpus::Total(quotient(tasks, sharing, ["ntasks", "ntasks-per-gpu"])?))
            }
            (None, None) if self.nodes.is_some() => {
                self.gpus.push(Gpus::PerNode(1));
                self.tasks_per_node = Some(sharing);
            }
            _ => return Err(refused("--ntasks-per-gpu needs GPUs, --ntasks or --nodes")),
        }
        Ok(())
    }
}
