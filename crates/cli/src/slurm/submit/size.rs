//! Turns the demand of a job into equal slots, one on each machine.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use slotkeeper_api::framework::constraints::{Constraint, LabelOperator};
use slotkeeper_api::ids::Name;
use slotkeeper_api::workload::launchers::COMMAND_SIZE_LABEL;
use slotkeeper_api::workload::listings::Machine;
use slotkeeper_base::terminal::printable;
use slotkeeper_slurm_daemon::protocol::Memory;

use super::super::getopt::ParsedOptions;
use super::super::{refused, say};
use super::demand::{Demand, hosts};
use crate::failure::Failure;

const SIZE_OPTIONS: &str = "nodes ntasks ntasks-per-node ntasks-per-gpu cpus-per-task cpus-per-gpu mincpus \
    mem mem-per-cpu mem-per-gpu gres gpus gpus-per-node gpus-per-task sockets-per-node cores-per-socket \
    threads-per-core exclusive constraint nodelist exclude";
/// Machines of one model report slightly different amounts of memory.
const EQUAL_MEMORY_PERCENT: u64 = 95;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Size {
    pub(super) nodes: u32,
    pub(super) tasks: u32,
    pub(super) names_tasks: bool,
    pub(super) cpus_per_task: u32,
    /// These four are for each node.
    pub(super) cpus: u32,
    pub(super) mebibytes: Option<u64>,
    pub(super) gpus: u32,
    pub(super) step_gpus: Option<u32>,
    pub(super) is_exclusive: bool,
    /// Keeps the job off machines of other sizes.
    pub(super) constraint: Option<Constraint>,
}

pub(super) fn unavailable(given: &ParsedOptions) -> Failure {
    let options = SIZE_OPTIONS.split(' ').filter_map(|name| given.last_of(&[name]));
    let options: String =
        options.map(|(name, value)| format!(" --{name}={value}").trim_end_matches('=').to_owned()).collect();
    let named = if options.is_empty() { options } else { format!(" for{}", printable(&options)) };
    refused(format!("Requested node configuration is not available{named}"))
}

fn takes_whole_machines(given: &ParsedOptions) -> bool {
    given.get("exclusive").is_some_and(|kind| !["user", "mcs"].contains(&kind))
}

/// Whether the size depends on the machines that there are.
pub(super) fn needs_machines(given: &ParsedOptions, demand: &Demand) -> Result<bool, Failure> {
    let nodes = node_range(given, demand)?;
    Ok(takes_whole_machines(given)
        || demand.names_all_memory
        || demand.machine_cpus.is_some()
        || nodes.start() < nodes.end())
}

fn node_range(given: &ParsedOptions, demand: &Demand) -> Result<RangeInclusive<u32>, Failure> {
    let named = u32::try_from(hosts(given, "nodelist")?.len()).unwrap_or(u32::MAX);
    let (least, most) = match &demand.nodes {
        Some(nodes) => nodes.clone().into_inner(),
        None if named > 0 => (named, named),
        None => (1, demand.tasks.into_iter().chain(demand.total_gpus()).min().unwrap_or(1)),
    };
    let Some(tasks) = demand.tasks else { return Ok(least..=most) };

    let needed = demand.tasks_per_node.map_or(1, |per_node| tasks.div_ceil(per_node));
    if needed > most {
        return Err(refused("--ntasks is more than the job's nodes times --ntasks-per-node"));
    }
    Ok(least.min(tasks).max(needed)..=most.min(tasks))
}

fn count<'a>(machines: impl IntoIterator<Item = &'a Machine>) -> u32 {
    machines.into_iter().map(|machine| machine.count).fold(0, u32::saturating_add)
}

pub(super) fn in_service(machines: &[Machine]) -> impl Iterator<Item = &Machine> {
    machines.iter().filter(|machine| machine.is_active() || machine.is_pool())
}

/// Admits the sizes of `chosen`, and no other of `all`.
fn size_constraint(chosen: &[&Machine], all: &[Machine]) -> Option<Constraint> {
    let label = Name::new(COMMAND_SIZE_LABEL).expect("the name is valid");
    let wanted: BTreeSet<_> = chosen.iter().map(|machine| machine.labels.get(&label)).collect();

    // A pool has no such label before its worker starts.
    let (op, sizes) = if wanted.contains(&None) {
        let present: BTreeSet<_> = all.iter().map(|machine| machine.labels.get(&label)).collect();
        (LabelOperator::NotIn, &present - &wanted)
    } else {
        (LabelOperator::In, wanted)
    };
    let values: Vec<_> = sizes.into_iter().flatten().cloned().collect();
    (!values.is_empty()).then_some(Constraint::Label { label, op, values })
}

impl Size {
    /// `machines` are those that satisfy the job's constraints, if it `needs_machines`.
    pub(super) fn of(given: &ParsedOptions, demand: &Demand, machines: &[Machine]) -> Result<Self, Failure> {
        let (least, most) = node_range(given, demand)?.into_inner();
        if let Some(nodes) = demand.nodes.as_ref().filter(|nodes| *nodes.start() > least) {
            say(&format!(
                "warning: {least} tasks cannot use {} nodes, so the job gets {least}",
                nodes.start()
            ));
        }

        // Of a range of nodes, Slurm gives as many as are free.
        let has_range =
            demand.nodes.is_some() && demand.total_gpus().is_none() && !given.has("use-min-nodes");
        let counts = least..=most.min(count(machines));
        if has_range || given.has("spread-job") {
            for nodes in counts.clone().rev() {
                let placed = Self::on(nodes, given, demand)?.placed(given, demand, machines);
                if let Some(size) = placed.filter(|size| size.is_free_on(machines)) {
                    return Ok(size);
                }
            }
        }
        for nodes in counts {
            if let Some(size) = Self::on(nodes, given, demand)?.placed(given, demand, machines) {
                return Ok(size);
            }
        }

        let may_span = least < most && count(machines) > 1;
        if takes_whole_machines(given) || demand.names_all_memory || demand.machine_cpus > Some(1) || may_span
        {
            return Err(unavailable(given).with_hint(
                "a job's nodes have one size; `sinfo -N -o '%N %c %m %G %f'` lists sizes and labels",
            ));
        }
        // If it does not fit, the server says why.
        Self::on(least, given, demand)
    }

    fn on(nodes: u32, given: &ParsedOptions, demand: &Demand) -> Result<Self, Failure> {
        let tasks = demand.tasks.unwrap_or(
            nodes.saturating_mul(demand.tasks_per_node.or(demand.implied_tasks_per_node).unwrap_or(1)),
        );
        let tasks_on_node = tasks.div_ceil(nodes);
        let gpus = demand.gpus.iter().map(|gpus| gpus.on_node(nodes, tasks_on_node)).max().unwrap_or(0);

        let cpus_per_task = given.count("cpus-per-task")?.unwrap_or(1);
        let sharing = if given.has("overcommit") { 1 } else { tasks_on_node };
        let for_gpus = given.count("cpus-per-gpu")?.unwrap_or(0).saturating_mul(gpus);
        let cpus =
            sharing.saturating_mul(cpus_per_task).max(for_gpus).max(given.count("mincpus")?.unwrap_or(0));

        if gpus == 0 && matches!(demand.memory, Some(Memory::Gpu(_))) {
            return Err(refused("--mem-per-gpu needs a GPU"));
        }
        Ok(Self {
            nodes,
            tasks,
            names_tasks: demand.names_tasks(),
            cpus_per_task,
            cpus,
            gpus,
            is_exclusive: given.has("exclusive") || demand.wants_all_memory(),
            mebibytes: demand
                .memory
                .map(|memory| memory.on_node(cpus, gpus))
                .filter(|mebibytes| *mebibytes > 0),
            ..Self::default()
        })
    }

    /// The size on `machines`. `None` if too few of them can hold it.
    fn placed(mut self, given: &ParsedOptions, demand: &Demand, machines: &[Machine]) -> Option<Self> {
        let has_cores = |machine: &Machine| machine.cpus >= demand.machine_cpus.unwrap_or(0);
        let fitting: Vec<_> =
            machines.iter().filter(|machine| self.fits(machine) && has_cores(machine)).collect();
        let is_whole = takes_whole_machines(given);
        if !is_whole && !demand.names_all_memory {
            if !machines.iter().all(has_cores) {
                self.constraint = size_constraint(&fitting, machines);
            }
            return (count(fitting) >= self.nodes).then_some(self);
        }

        // A slot has only what it asks for. So the job asks for all of one size of machine.
        let mut by_size = BTreeMap::<_, Vec<_>>::new();
        for &machine in &fitting {
            by_size.entry((machine.gpus, machine.cpus)).or_default().push(machine);
        }
        let mut sizes: Vec<_> = if is_whole {
            let sizes = by_size.values().map(|equal| self.whole(demand, equal, machines));
            sizes.filter(|size| machines.iter().all(|machine| !size.is_part_of(machine))).collect()
        } else {
            // Only all memory is wanted, so as the last choice the nodes may differ in their CPUs and GPUs.
            let choices = by_size.values().chain([&fitting]);
            choices
                .map(|chosen| Self { constraint: size_constraint(chosen, machines), ..self.clone() })
                .collect()
        };

        sizes.retain(|size| size.fits_on(machines));
        if demand.names_all_memory {
            sizes.iter_mut().for_each(|size| size.mebibytes = size.all_memory(machines));
        }
        sizes.into_iter().min_by_key(|size| (!size.is_free_on(machines), !size.fits_on(in_service(machines))))
    }

    /// The memory of the largest machines that can hold the job. A smaller amount could get a part of those.
    fn all_memory(&self, machines: &[Machine]) -> Option<u64> {
        let mut usable: Vec<_> = in_service(machines).collect();
        if !self.fits_on(usable.iter().copied()) {
            usable = machines.iter().collect();
        }

        let fitting = usable.iter().filter(|machine| self.fits(machine));
        let amounts: BTreeSet<_> = fitting.map(|machine| machine.memory_bytes >> 20).collect();
        let is_available =
            |amount: &u64| Self { mebibytes: Some(*amount), ..self.clone() }.fits_on(usable.iter().copied());
        let largest = amounts.iter().copied().rfind(is_available)?;
        let equal = amounts.into_iter().find(|amount| amount * 100 >= largest * EQUAL_MEMORY_PERCENT);
        equal.filter(|amount| *amount > 0)
    }

    fn whole(&self, demand: &Demand, equal: &[&Machine], all: &[Machine]) -> Self {
        let Machine { cpus, gpus, .. } = *equal[0];
        let present = equal.iter().map(|machine| machine.memory_bytes >> 20).min().unwrap_or(0);
        Self {
            cpus,
            gpus,
            mebibytes: self
                .mebibytes
                .and(demand.memory)
                .map(|memory| memory.on_node(cpus, gpus).min(present)),
            step_gpus: (1..gpus).contains(&self.gpus).then_some(self.gpus),
            constraint: size_constraint(equal, all),
            ..self.clone()
        }
    }

    fn fits(&self, machine: &Machine) -> bool {
        self.cpus <= machine.cpus
            && self.gpus <= machine.gpus
            && self.mebibytes.unwrap_or(0) <= machine.memory_bytes >> 20
            && self.constraint.as_ref().is_none_or(|constraint| machine.satisfies(constraint))
    }

    /// No constraint keeps a job off a larger machine that lacks the label of its size.
    fn is_part_of(&self, machine: &Machine) -> bool {
        self.fits(machine) && (self.cpus, self.gpus) != (machine.cpus, machine.gpus)
    }

    pub(super) fn fits_on<'a>(&self, machines: impl IntoIterator<Item = &'a Machine>) -> bool {
        count(machines.into_iter().filter(|machine| self.fits(machine))) >= self.nodes
    }

    fn is_free_on(&self, machines: &[Machine]) -> bool {
        self.fits_on(machines.iter().filter(|machine| {
            machine.is_active()
                && self.cpus <= machine.cpus_free
                && self.gpus <= machine.gpus_free
                && self.mebibytes.unwrap_or(0) <= machine.memory_free_bytes >> 20
        }))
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
        let size = Demand::of(&given).and_then(|demand| Size::of(&given, &demand, &[machine(8), machine(4)]));
        let size = size.map_err(|failure| failure.message)?;
        Ok((size.nodes, size.tasks, size.cpus, size.mebibytes, size.gpus))
    }

    #[test]
    fn all_memory_is_that_of_the_largest_machines_in_service_that_can_hold_the_job() {
        let machines = [(63, "active"), (64, "active"), (256, "active"), (512, "lost"), (16, "active")].map(
            |(gibibytes, state): (u64, &str)| Machine {
                cpus: 8,
                memory_bytes: gibibytes << 30,
                count: 1,
                state: state.to_owned(),
                ..Machine::default()
            },
        );

        for (line, expected) in [
            ("--mem=0", Some((1, 256))),
            ("--mem-per-cpu=0 --exclusive", Some((8, 256))),
            ("--mem=0 -N2", Some((1, 63))),
            ("--mem=0 -N5", Some((1, 16))),
            ("--mem=0 -N6", None),
        ] {
            let given = SBATCH.parse(&line.split(' ').map(str::to_owned).collect::<Vec<_>>()).unwrap();
            let demand = Demand { names_all_memory: true, ..Demand::of(&given).unwrap() };
            let size = Size::of(&given, &demand, &machines).ok();
            assert_eq!(size.map(|size| (size.cpus, size.mebibytes.unwrap() >> 10)), expected, "{line}");
        }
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
            ("--exclusive", (1, 1, 8, None, 2)),
            ("--exclusive -c5 --mem-per-cpu=100", (1, 1, 8, Some(800), 2)),
            ("--gpus=4 --gpus-per-task=1", (2, 4, 2, None, 2)),
            ("--gpus=3 --gpus-per-node=1", (3, 3, 1, None, 1)),
            ("-N1-4 -n12", (2, 12, 6, None, 0)),
            ("-N1 --sockets-per-node=1 --cores-per-socket=8", (1, 8, 8, None, 0)),
            ("--mem=1G --mem-per-cpu=2G -c2", (1, 1, 2, Some(4096), 0)),
            ("-N3 -n2", (2, 2, 1, None, 0)),
        ] {
            assert_eq!(size(line), Ok(expected), "{line}");
        }
        for (line, said) in [
            ("-n5 -N2 --ntasks-per-node=2", "more than"),
            ("--gres=gpu:h100:1 --gpus=a100:1", "another type"),
            ("--gpus=3 --gpus-per-task=2", "no multiple"),
            ("--gres=fpga:1", "only `gpu`"),
            ("-c0", "\"0\""),
        ] {
            assert!(size(line).unwrap_err().contains(said), "{line}");
        }
    }
}
