//! Places the steps of a job on its CPUs, memory and GPUs. A step that does not fit beside the others waits.

use std::ops::Range;

use super::super::description::Description;
use super::super::protocol::{GpuBinding, Gpus, Machine, Part, StepRequest, Task, spread};

/// What the running steps leave free on one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Room {
    cpus: u32,
    mebibytes: u64,
    gpus: Vec<u32>,
}

impl Room {
    pub(super) fn whole(job: &Description) -> Self {
        Self {
            cpus: job.cpus_per_node,
            mebibytes: job.mebibytes.unwrap_or(u64::MAX),
            gpus: (0..job.gpus_per_node).collect(),
        }
    }

    pub(super) fn take(&mut self, part: &Part) {
        self.cpus = self.cpus.saturating_sub(part.cpus);
        self.mebibytes = self.mebibytes.saturating_sub(part.mebibytes);
        self.gpus.retain(|gpu| {
            !part.tasks.iter().flat_map(|task| task.gpus.iter().flatten()).any(|own| own == gpu)
        });
    }
}

/// The tasks on each machine of a step, with the machines that it may use.
pub(super) struct Shape<'a> {
    request: &'a StepRequest,
    counts: Vec<u32>,
    cpus_per_task: u32,
    threads: u32,
    gpus: Option<Gpus>,
    /// Places among the job's machines, the required ones first.
    candidates: Vec<usize>,
    required: usize,
}

fn is_named(machine: &Machine, name: &str) -> bool {
    machine.id == name || machine.host == name
}

impl<'a> Shape<'a> {
    /// An error if the step could not run even alone.
    pub(super) fn of(
        request: &'a StepRequest,
        job: &Description,
        machines: &[Machine],
    ) -> Result<Self, String> {
        let place_of = |name: &String| {
            let place = machines.iter().position(|machine| is_named(machine, name));
            place.ok_or_else(|| format!("the job has no node `{name}`"))
        };
        let mut candidates = request.required.iter().map(place_of).collect::<Result<Vec<_>, _>>()?;
        candidates.sort_unstable();
        candidates.dedup();
        let mut required = candidates.len();
        let is_excluded = |place: usize| request.excluded.iter().any(|name| is_named(&machines[place], name));
        let others: Vec<_> = (request.relative..machines.len())
            .filter(|place| !candidates.contains(place) && !is_excluded(*place))
            .collect();
        let usable = u32::try_from(if required > 0 { required } else { others.len() }).unwrap_or(u32::MAX);
        candidates.extend(others);

        let needed =
            request.tasks.zip(request.tasks_per_node).map(|(tasks, per_node)| tasks.div_ceil(per_node));
        let nodes = request.nodes.or(needed).unwrap_or(usable);
        let tasks = request.tasks.unwrap_or(nodes.saturating_mul(request.tasks_per_node.unwrap_or(1)));
        let nodes = nodes.min(tasks);
        if nodes == 0 || nodes as usize > candidates.len() {
            return Err(format!(
                "it needs {} nodes, and the job has {} for it",
                nodes.max(1),
                candidates.len()
            ));
        }
        let most = tasks.div_ceil(nodes);
        // The job's `--cpus-per-task` counts only as far as it fits.
        let inherited = job.cpus_per_task.min(job.cpus_per_node / most).max(1);
        let cpus_per_task = request.cpus_per_task.unwrap_or(inherited);
        if most.saturating_mul(cpus_per_task) > job.cpus_per_node && !request.overcommits {
            return Err("More processors requested than permitted".to_owned());
        }
        if required > nodes as usize {
            // Any of the named machines will do.
            candidates.truncate(std::mem::take(&mut required));
        }

        let is_exact = request.is_exact.unwrap_or(request.cpus_per_task.is_some() || cpus_per_task > 1);
        let threads = if is_exact { cpus_per_task } else { (job.cpus_per_node / most).max(1) };
        let binds = request.gpu_binding.as_ref().is_some_and(|binding| *binding != GpuBinding::All);
        let of_job = job.step_gpus.or(binds.then_some(job.gpus_per_node));
        let gpus = request.gpus.or(of_job.map(Gpus::PerNode));

        let shape = Self {
            request,
            counts: spread(tasks, nodes),
            cpus_per_task,
            threads,
            gpus,
            candidates,
            required,
        };
        shape.excess(job).map_or(Ok(shape), Err)
    }

    /// What the step needs beyond its job's memory and GPUs.
    fn excess(&self, job: &Description) -> Option<String> {
        let gpus = self.gpus_for(self.counts[0]).unwrap_or(0);
        if gpus > job.gpus_per_node {
            return Some(format!(
                "it needs more GPUs than the {} that the job has on a node",
                job.gpus_per_node
            ));
        }
        if job.mebibytes.is_some_and(|granted| self.mebibytes_for(self.counts[0]) > granted) {
            return Some("Memory required by task is not available".to_owned());
        }

        let lacks_gpu = |count: &u32| {
            let gpus = self.gpus_for(*count).unwrap_or(0);
            gpus > 0 && (0..*count).any(|local| self.bound_gpus(local, gpus).end > gpus)
        };
        self.counts
            .iter()
            .any(lacks_gpu)
            .then(|| "--gpu-bind names a GPU that the step does not have".to_owned())
    }

    fn gpus_for(&self, tasks: u32) -> Option<u32> {
        Some(self.gpus?.on_node(u32::try_from(self.counts.len()).ok()?, tasks))
    }

    fn mebibytes_for(&self, tasks: u32) -> u64 {
        let cpus = tasks.saturating_mul(self.cpus_per_task);
        self.request.memory.map_or(0, |memory| memory.on_node(cpus, self.gpus_for(tasks).unwrap_or(0)))
    }

    /// Which of the step's `gpus` on a node the task at `local` sees.
    fn bound_gpus(&self, local: u32, gpus: u32) -> Range<u32> {
        let (first, count) = match (&self.request.gpu_binding, &self.gpus) {
            _ if gpus == 0 => (0, 0),
            (Some(GpuBinding::Single(sharing)), _) => (local / *sharing % gpus, 1),
            (Some(GpuBinding::Map(places)), _) => {
                (*places.iter().cycle().nth(local as usize).unwrap_or(&0), 1)
            }
            (Some(GpuBinding::PerTask(each)), _) | (None, Some(Gpus::PerTask(each))) => {
                (local.saturating_mul(*each), *each)
            }
            _ => (0, gpus),
        };
        first..first.saturating_add(count)
    }

    /// `None` if it must wait.
    pub(super) fn place(&self, machines: &[Machine], rooms: &[Room]) -> Option<Vec<Part>> {
        let nodes = u32::try_from(self.counts.len()).ok()?;
        let mut candidates = self.candidates.iter().enumerate();
        let mut parts = Vec::new();
        let mut first_rank = 0;
        for (node, &count) in (0..).zip(&self.counts) {
            let cpus = if self.request.overcommits { 0 } else { count * self.cpus_per_task };
            let mebibytes = self.mebibytes_for(count);
            let gpus = self.gpus_for(count);
            let fits = |room: &Room| {
                room.cpus >= cpus
                    && room.mebibytes >= mebibytes
                    && room.gpus.len() >= gpus.unwrap_or(0) as usize
            };
            let (_, &place) =
                candidates.find(|(order, place)| *order < self.required || fits(&rooms[**place]))?;
            let room = Some(&rooms[place]).filter(|room| fits(room))?;

            let task = |local: u32| Task {
                rank: if self.request.is_cyclic { local * nodes + node } else { first_rank + local },
                gpus: gpus
                    .map(|all| self.bound_gpus(local, all).map(|own| room.gpus[own as usize]).collect()),
                threads: Some(self.threads),
            };
            let tasks = (0..count).map(task).collect();
            parts.push(Part { machine: machines[place].clone(), cpus, mebibytes, tasks });
            first_rank += count;
        }
        Some(parts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job() -> (Description, Vec<Machine>) {
        let machine = |slot| Machine { slot, id: format!("n{slot}"), host: format!("10.0.0.{slot}") };
        let description =
            Description { cpus_per_node: 4, cpus_per_task: 2, gpus_per_node: 2, ..Description::default() };
        (description, vec![machine(0), machine(1)])
    }

    fn ranks(request: &StepRequest) -> Result<String, String> {
        let (job, machines) = job();
        let parts =
            Shape::of(request, &job, &machines)?.place(&machines, &vec![Room::whole(&job); 2]).unwrap();
        let ranks = |part: &Part| part.tasks.iter().map(|task| task.rank.to_string()).collect::<String>();
        Ok(parts
            .iter()
            .map(|part| format!("{}:{}", part.machine.id, ranks(part)))
            .collect::<Vec<_>>()
            .join(" "))
    }

    #[test]
    fn ranks_go_on_the_machines_as_the_options_say() {
        let tasks = |tasks| StepRequest { tasks: Some(tasks), ..StepRequest::default() };
        for (request, expected) in [
            (StepRequest::default(), "n0:0 n1:1"),
            (tasks(1), "n0:0"),
            (tasks(5), "n0:012 n1:34"),
            (StepRequest { is_cyclic: true, ..tasks(5) }, "n0:024 n1:13"),
            (StepRequest { required: vec!["10.0.0.1".to_owned()], ..tasks(2) }, "n1:01"),
            (StepRequest { excluded: vec!["n0".to_owned()], ..tasks(1) }, "n1:0"),
            (StepRequest { tasks_per_node: Some(2), ..tasks(2) }, "n0:01"),
        ] {
            assert_eq!(ranks(&request).as_deref(), Ok(expected), "{request:?}");
        }
        assert!(ranks(&tasks(9)).unwrap_err().contains("More processors"));
        assert!(ranks(&StepRequest { nodes: Some(3), ..tasks(3) }).unwrap_err().contains("needs 3 nodes"));
    }

    #[test]
    fn steps_beside_each_other_get_their_own_gpus_and_the_next_one_waits() {
        let (job, machines) = job();
        let request = StepRequest { tasks: Some(1), gpus: Some(Gpus::PerTask(1)), ..StepRequest::default() };
        let shape = Shape::of(&request, &job, &machines).unwrap();
        let mut rooms = vec![Room::whole(&job); 2];
        let mut taken = Vec::new();
        while let Some(parts) = shape.place(&machines, &rooms) {
            rooms[parts[0].machine.slot as usize].take(&parts[0]);
            taken.push((parts[0].machine.slot, parts[0].tasks[0].gpus.clone().unwrap()[0]));
        }
        assert_eq!(taken, [(0, 0), (0, 1), (1, 0), (1, 1)]);
    }
}
