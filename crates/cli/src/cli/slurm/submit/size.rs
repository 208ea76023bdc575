//! Turns nodes, tasks and CPUs into equal slots, one on each machine.

use super::super::getopt::{Given, count, invalid, unsupported};
use super::super::{refused, say};
use crate::api::listings::Machine;
use crate::cli::failure::Failure;
use crate::slurm::protocol::Gpus;
use crate::slurm::{hostlist, text};

pub(super) const UNAVAILABLE: &str = "Requested node configuration is not available";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) nodes: u32,
    pub(super) tasks: u32,
    pub(super) cpus_per_task: u32,
    /// These three are for each node.
    pub(super) cpus: u32,
    pub(super) mebibytes: Option<u64>,
    pub(super) gpus: u32,
    pub(super) is_exclusive: bool,
}

/// The least of `--nodes MIN-MAX`.
pub(in crate::cli::slurm) fn nodes(given: &Given) -> Result<Option<u32>, Failure> {
    given.read("nodes", |text| count(text.split('-').next()?))
}

pub(in crate::cli::slurm) fn hosts(given: &Given, name: &str) -> Result<Vec<String>, Failure> {
    Ok(given.read(name, hostlist::expand)?.unwrap_or_default())
}

/// The GPUs, and their type if one is named.
pub(in crate::cli::slurm) fn gpus(given: &Given) -> Result<Option<(Gpus, Option<String>)>, Failure> {
    let of_task = given.last_of(&["gpus-per-task"]);
    let Some((name, text)) = of_task.or(given.last_of(&["gres", "gpus", "gpus-per-node"])) else {
        return Ok(None);
    };
    let amount = match text.strip_prefix("gres:").unwrap_or(text) {
        _ if name != "gres" => text,
        "none" => "0",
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
    let number = number.parse::<u16>().map_err(|_| invalid(name, text))?.into();
    let gpus = match name {
        "gpus" => Gpus::Total(number),
        "gpus-per-task" => Gpus::PerTask(number),
        _ => Gpus::PerNode(number),
    };
    Ok(Some((gpus, kind.map(str::to_owned))))
}

/// Whether the size depends on the machines that there are.
pub(super) fn needs_machines(given: &Given) -> bool {
    let may_span = given.has("ntasks") || given.has("gpus");
    given.has("exclusive") || (may_span && !given.has("nodes") && !given.has("ntasks-per-node"))
}

impl Size {
    pub(super) fn of(given: &Given, machines: &[Machine]) -> Result<Self, Failure> {
        let tasks = given.count("ntasks")?;
        let per_node = given.count("ntasks-per-node")?;
        let named = u32::try_from(hosts(given, "nodelist")?.len()).ok().filter(|count| *count > 0);
        let of_tasks = per_node.map(|per_node| tasks.unwrap_or(1).div_ceil(per_node));
        let mut size = match nodes(given)?.or(named).or(of_tasks) {
            Some(nodes) => Self::on(nodes, given)?,
            None => Self::on_fewest(given, machines)?,
        };
        if per_node.is_some_and(|per_node| size.tasks.div_ceil(size.nodes) > per_node) {
            return Err(refused("--ntasks is more than --nodes times --ntasks-per-node"));
        }
        if given.get("exclusive") == Some("") {
            // A slot has only the CPUs that it asks for: here all of the smallest machine that fits.
            let whole =
                machines.iter().filter(|machine| size.fits(machine)).map(|machine| machine.cpus).min();
            size.cpus = whole.unwrap_or(size.cpus);
        }
        Ok(size)
    }

    fn on_fewest(given: &Given, machines: &[Machine]) -> Result<Self, Failure> {
        let total_gpus = gpus(given)?.map(|(gpus, _)| if let Gpus::Total(count) = gpus { count } else { 1 });
        let most = given.count("ntasks")?.or(total_gpus).unwrap_or(1);
        let present: u32 = machines.iter().map(|machine| machine.count).sum();
        for nodes in 1..=most.min(present) {
            let size = Self::on(nodes, given)?;
            if machines.iter().filter(|machine| size.fits(machine)).map(|machine| machine.count).sum::<u32>()
                >= nodes
            {
                return Ok(size);
            }
        }
        Self::on(1, given)
    }

    fn on(mut nodes: u32, given: &Given) -> Result<Self, Failure> {
        let per_node = given.count("ntasks-per-node")?.unwrap_or(1);
        let tasks = given.count("ntasks")?.unwrap_or(nodes.saturating_mul(per_node));
        if tasks < nodes {
            say(&format!("warning: {tasks} tasks cannot use {nodes} nodes, so the job gets {tasks}"));
            nodes = tasks;
        }
        let tasks_on_node = tasks.div_ceil(nodes);
        let cpus_per_task = given.count("cpus-per-task")?.unwrap_or(1);
        let gpus = gpus(given)?.map_or(0, |(gpus, _)| gpus.on_node(nodes, tasks_on_node));
        let sharing = if given.has("overcommit") { 1 } else { tasks_on_node };
        let for_gpus = given.count("cpus-per-gpu")?.unwrap_or(0).saturating_mul(gpus);
        let cpus =
            sharing.saturating_mul(cpus_per_task).max(for_gpus).max(given.count("mincpus")?.unwrap_or(0));
        let mebibytes = match given.last_of(&["mem", "mem-per-cpu", "mem-per-gpu"]) {
            None => None,
            Some(("mem-per-gpu", _)) if gpus == 0 => return Err(refused("--mem-per-gpu needs a GPU")),
            Some((name, _)) => {
                let factor =
                    [("mem-per-cpu", cpus), ("mem-per-gpu", gpus)].into_iter().find(|(own, _)| *own == name);
                let factor = factor.map_or(1, |(_, factor)| factor);
                given.read(name, text::memory)?.map(|each| each.saturating_mul(factor.into()))
            }
        };
        // `--mem=0` is all the memory of the machine.
        let is_exclusive = given.has("exclusive") || mebibytes == Some(0);
        let mebibytes = mebibytes.filter(|mebibytes| *mebibytes > 0);
        Ok(Self { nodes, tasks, cpus_per_task, cpus, mebibytes, gpus, is_exclusive })
    }

    fn fits(&self, machine: &Machine) -> bool {
        self.cpus <= machine.cpus
            && self.gpus <= machine.gpus
            && self.mebibytes.unwrap_or(0) <= machine.memory_bytes >> 20
    }
}

#[cfg(test)]
mod tests {
    use super::super::options::SBATCH;
    use super::*;

    fn size(line: &str) -> Result<(u32, u32, u32, Option<u64>, u32), String> {
        let machine =
            |cpus| Machine { cpus, gpus: 2, memory_bytes: 16 << 30, count: 2, ..Machine::default() };
        let given = SBATCH.parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap();
        let size = Size::of(&given, &[machine(8), machine(4)]).map_err(|failure| failure.message)?;
        Ok((size.nodes, size.tasks, size.cpus, size.mebibytes, size.gpus))
    }

    #[test]
    fn a_job_gets_at_least_what_it_asks_for_on_the_fewest_machines() {
        for (line, expected) in [
            ("-n8 --mem-per-cpu=100", (1, 8, 8, Some(800), 0)),
            ("-n5 -c2", (2, 5, 6, None, 0)),
            ("-N2 --ntasks-per-node=2 --gpus-per-task=1 --mem=1G", (2, 4, 2, Some(1024), 2)),
            ("-n6 --ntasks-per-node=2", (3, 6, 2, None, 0)),
            ("--gpus=4", (2, 2, 1, None, 2)),
            ("--gres=gpu:a100:2 --cpus-per-gpu=3", (1, 1, 6, None, 2)),
            ("--exclusive", (1, 1, 4, None, 0)),
            ("--mem=1G --mem-per-cpu=2G -c2", (1, 1, 2, Some(4096), 0)),
            ("-N3 -n2", (2, 2, 1, None, 0)),
        ] {
            assert_eq!(size(line), Ok(expected), "{line}");
        }
        for (line, said) in
            [("-n5 -N2 --ntasks-per-node=2", "more than"), ("--gres=fpga:1", "only `gpu`"), ("-c0", "\"0\"")]
        {
            assert!(size(line).unwrap_err().contains(said), "{line}");
        }
    }
}
