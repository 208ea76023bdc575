//! Turns the options of `srun` into the request for a step.

use std::num::NonZeroU32;

use slotkeeper_slurm_daemon::protocol::{GpuBinding, Gpus, StepRequest};
use slotkeeper_slurm_daemon::variable;

use super::super::getopt::{ParsedOptions, count, unsupported};
use super::super::submit::demand::{Demand, gpu_binding, hosts};
use crate::failure::Failure;

/// Refuses a step that Slotkeeper cannot run with so many `tasks`.
pub(in crate::slurm) fn check(given: &ParsedOptions, tasks: Option<u32>) -> Result<(), Failure> {
    if given.words.iter().any(|word| word == ":") {
        return Err(unsupported("heterogeneous steps (`:`); start one step for each part"));
    }
    is_cyclic(given)?;

    // A single task needs no other ranks.
    match given.get("mpi").map(str::to_owned).or_else(|| variable("SLURM_MPI_TYPE")) {
        Some(kind) if kind != "none" && tasks != Some(1) => {
            Err(unsupported(&format!("--mpi={kind} for several tasks; start an MPI program with mpirun")))
        }
        _ => Ok(()),
    }
}

fn is_cyclic(given: &ParsedOptions) -> Result<bool, Failure> {
    match given.get("distribution").and_then(|text| text.split([':', ',']).next()) {
        None | Some("block" | "*") => Ok(false),
        Some("cyclic") => Ok(true),
        Some(other) => Err(unsupported(&format!("--distribution={other}; block and cyclic work"))),
    }
}

/// The options, and for those that are missing the variables of the job.
pub(super) fn of(
    given: &ParsedOptions,
    of_job: impl Fn(&str) -> Option<String>,
) -> Result<StepRequest, Failure> {
    let inherited = |name: &str| count(of_job(name)?.rsplit(':').next()?);
    let demand = Demand::of(given)?;
    let required = hosts(given, "nodelist")?;
    let nodes = demand
        .nodes
        .as_ref()
        .map(|nodes| inherited("SLURM_JOB_NUM_NODES").unwrap_or(0).clamp(*nodes.start(), *nodes.end()));

    let mut tasks = demand.tasks;
    let mut tasks_per_node = demand.tasks_per_node;
    if tasks.or(tasks_per_node).is_none() {
        tasks = inherited("SLURM_NTASKS");
    }
    if tasks.or(tasks_per_node).is_none() {
        tasks_per_node = demand.implied_tasks_per_node;
    }

    let named_binding = given.get("gpu-bind").map(str::to_owned).or_else(|| of_job("SLURM_GPU_BIND"));
    let sharing =
        given.count("ntasks-per-gpu")?.or(inherited("SLURM_NTASKS_PER_GPU")).and_then(NonZeroU32::new);
    let gpu_binding =
        named_binding.as_deref().map(gpu_binding).transpose()?.or(sharing.map(GpuBinding::Single));

    let program = given.words.first().and_then(|path| path.rsplit('/').next());
    Ok(StepRequest {
        nodes,
        tasks,
        tasks_per_node,
        cpus_per_task: given.count("cpus-per-task")?,
        gpus: demand.gpus.first().copied().or(inherited("SLURM_GPUS_PER_TASK").map(Gpus::PerTask)),
        gpu_binding,
        memory: demand.memory,
        required,
        excluded: hosts(given, "exclude")?,
        relative: given.number("relative")?.unwrap_or(0),
        is_cyclic: is_cyclic(given)?,
        // A step within a step would wait for its own parent.
        overlaps: given.has("overlap")
            || given.has("external-launcher")
            || variable("SLURM_STEP_ID").is_some(),
        overcommits: given.has("overcommit"),
        is_exact: given.last_of(&["exact", "exclusive", "whole"]).map(|(name, _)| name != "whole"),
        name: given.get("job-name").or(program).unwrap_or_default().to_owned(),
    })
}
