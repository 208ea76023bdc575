//! The variables of a step's tasks.

use slotkeeper_slurm_daemon::description::Variables;
use slotkeeper_slurm_daemon::protocol::{Part, Step};
use slotkeeper_slurm_daemon::{hostlist, limits, variable};

use super::super::getopt::ParsedOptions;
use crate::failure::Failure;

/// Without a process manager interface, each task of an MPI program would be rank 0 of 1, and succeed. With
/// these, `MPI_Init` of Open MPI and of MPICH fails, and prints the value.
const MPI_GUARDS: [&str; 2] = ["OMPI_MCA_pml", "PMI_PORT"];
pub(super) const MPI_ADVICE: &str = "srun_of_Slotkeeper_cannot_start_MPI_ranks__use_mpirun";
/// They start the ranks themselves.
const MPI_LAUNCHERS: [&str; 6] =
    ["orted", "prted", "hydra_pmi_proxy", "hydra_bstrap_proxy", "mpirun", "mpiexec"];

pub(in crate::slurm) fn allow_mpi(variables: &mut Variables) {
    for name in MPI_GUARDS {
        if variables.get(name) == Some(MPI_ADVICE) {
            variables.remove(name);
        }
    }
}

/// Those that are the same for all tasks.
pub(super) fn of_step(given: &ParsedOptions, step: &Step) -> Result<Variables, Failure> {
    let export = given.get("export").map(str::to_owned).or_else(|| variable("SLURM_EXPORT_ENV"));
    let mut variables = step.job.clone();
    variables.extend(&Variables::exported(export.as_deref())?);
    limits::export(given.get("propagate"), &mut variables)?;

    let hosts: Vec<_> = step.parts.iter().map(|part| part.machine.host.clone()).collect();
    let counts: Vec<_> =
        step.parts.iter().map(|part| part.tasks.len().try_into().unwrap_or(u32::MAX)).collect();
    let tasks: u32 = counts.iter().sum();
    let values = [
        (&["SLURM_STEP_ID", "SLURM_STEPID"][..], step.id.to_string()),
        (&["SLURM_STEP_NODELIST"], hostlist::compress(&hosts)),
        (&["SLURM_STEP_NUM_NODES", "SLURM_NNODES"], hosts.len().to_string()),
        (&["SLURM_STEP_NUM_TASKS", "SLURM_NTASKS", "SLURM_NPROCS"], tasks.to_string()),
        (&["SLURM_STEP_TASKS_PER_NODE", "SLURM_TASKS_PER_NODE"], hostlist::repeated(&counts)),
    ];
    for (names, value) in &values {
        names.iter().for_each(|name| variables.set(name, value));
    }
    if given.has("preserve-env") {
        let mut of_job = step.job.clone();
        of_job.retain(|name| {
            ["SLURM_NNODES", "SLURM_NTASKS", "SLURM_NPROCS", "SLURM_TASKS_PER_NODE"].contains(&name)
        });
        variables.extend(&of_job);
    }
    for (option, name) in
        [("cpus-per-task", "SLURM_CPUS_PER_TASK"), ("ntasks-per-node", "SLURM_NTASKS_PER_NODE")]
    {
        given.get(option).into_iter().for_each(|value| variables.set(name, value));
    }
    let program = given.words[0].rsplit('/').next().unwrap_or_default();
    let is_launcher =
        MPI_LAUNCHERS.iter().any(|name| program.starts_with(name)) || given.has("external-launcher");
    if given.has("mpi") || given.has("pty") || is_launcher {
        allow_mpi(&mut variables);
    } else if tasks > 1 {
        MPI_GUARDS.iter().for_each(|name| variables.set(name, MPI_ADVICE));
    }
    Ok(variables)
}

pub(super) fn of_node(of_step: &Variables, place: usize, part: &Part) -> Variables {
    let mut variables = of_step.clone();
    let ranks: Vec<_> = part.tasks.iter().map(|task| task.rank.to_string()).collect();
    variables.set("SLURM_NODEID", place);
    variables.set("SLURM_GTIDS", ranks.join(","));
    variables.set("SLURMD_NODENAME", &part.machine.id);
    variables
}
