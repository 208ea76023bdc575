//! Places the steps of a job on its CPUs and GPUs. A step that does not fit beside the others waits.

use super::super::description::Description;
use super::super::protocol::{Gpus, Machine, Part, StepRequest, Task, spread};

/// What the running steps leave free on one machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Room {
    cpus: u32,
    gpus: Vec<u32>,
}

impl Room {
    pub(super) fn whole(job: &Description) -> Self {
        Self { cpus: job.cpus_per_node, gpus: (0..job.gpus_per_node).collect() }
    }

    pub(super) fn take(&mut self, part: &Part) {
        self.cpus = self.cpus.saturating_sub(part.cpus);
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
        if request.gpus.is_some_and(|gpus| gpus.on_node(nodes, most) > job.gpus_per_node) {
            return Err(format!(
                "it needs more GPUs than the {} that the job has on a node",
                job.gpus_per_node
            ));
        }
        if required > nodes as usize {
            // Any of the named machines will do.
            candidates.truncate(std::mem::take(&mut required));
        }
        Ok(Self { request, counts: spread(tasks, nodes), cpus_per_task, candidates, required })
    }

    /// `None` if it must wait.
    pub(super) fn place(&self, machines: &[Machine], rooms: &[Room]) -> Option<Vec<Part>> {
        let nodes = u32::try_from(self.counts.len()).ok()?;
        let gpus_for = |tasks| self.request.gpus.map(|gpus| gpus.on_node(nodes, tasks) as usize);
        let cpus_for = |tasks: u32| if self.request.overcommits { 0 } else { tasks * self.cpus_per_task };
        let mut candidates = self.candidates.iter().enumerate();
        let mut parts = Vec::new();
        let mut first_rank = 0;
        for (node, &count) in (0..).zip(&self.counts) {
            let fits =
                |room: &Room| room.cpus >= cpus_for(count) && room.gpus.len() >= gpus_for(count).unwrap_or(0);
            let (_, &place) =
                candidates.find(|(order, place)| *order < self.required || fits(&rooms[**place]))?;
            let room = Some(&rooms[place]).filter(|room| fits(room))?;
            let task = |local: u32| {
                let rank = if self.request.is_cyclic { local * nodes + node } else { first_rank + local };
                let own = match self.request.gpus {
                    Some(Gpus::PerTask(each)) => Some((local * each) as usize..((local + 1) * each) as usize),
                    _ => gpus_for(count).map(|all| 0..all),
                };
                Task { rank, gpus: own.map(|own| room.gpus[own].to_vec()) }
            };
            parts.push(Part {
                machine: machines[place].clone(),
                cpus: cpus_for(count),
                tasks: (0..count).map(task).collect(),
            });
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
