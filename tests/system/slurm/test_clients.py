"""Unchanged clients, Open MPI and Lightning, with TLS, a user's token and `as_owner`."""

import re
import shutil
from pathlib import Path

import pytest

from . import clients
from .lab import until

RANKS = "from mpi4py import MPI; world = MPI.COMM_WORLD; print(world.rank, world.allreduce(1), MPI.Get_processor_name())"


@pytest.mark.parametrize("kills_leader", [False, True], ids=["calm", "failover"])
@pytest.mark.parametrize("name", [check.__name__ for check in clients.CHECKS])
def test_a_client(cluster, slurm_clients, name, kills_leader):
    until("earlier jobs have ended", lambda: not cluster.output("squeue -h"))
    folder = cluster.new_folder()
    shutil.copy(clients.__file__, folder)
    newest = "sacct -XnP -o JobID | tail -1"
    before = cluster.output(newest)
    client = cluster.spawn(f"timeout 400 python clients.py {name} >log 2>&1", folder, tools="slurm-clients")
    if kills_leader:
        until("it has submitted", lambda: client.poll() is not None or cluster.output(newest) != before)
        cluster.kill_leader()
    assert client.wait() == 0, (folder / "log").read_text()[-4000:]


def test_mpirun_spans_both_nodes(cluster, slurm_clients):
    line = f"""sbatch -QW -N2 --ntasks-per-node=2 -o out --wrap "mpirun --bind-to none python -c '{RANKS}'"; cat out"""
    lines = sorted(cluster.output(line, tools="slurm-clients").splitlines())
    assert lines == ["0 4 node1", "1 4 node1", "2 4 node2", "3 4 node2"]


@pytest.mark.parametrize("option", ["", "--mpi=pmix"])
def test_srun_never_runs_an_mpi_program_as_several_ranks_0_of_1(cluster, slurm_clients, option):
    ended = cluster.run(f"srun -N2 {option} python -c '{RANKS}'", tools="slurm-clients")
    assert ended.returncode != 0 and "0 1 " not in ended.stdout and "mpirun" in ended.stderr, ended


def test_a_job_whose_mpi_step_cannot_start_fails_whatever_its_script_returns(cluster, slurm_clients):
    assert cluster.run(f"""sbatch -W -N2 --wrap "srun python -c '{RANKS}'; date" """, tools="slurm-clients").returncode == 1


def test_lightning_trains_on_both_nodes_through_a_change_of_the_leader(cluster, lightning):
    folder = cluster.new_folder()
    for name in ["common.py", "train_lightning.py"]:
        shutil.copy(Path(__file__).parents[3] / "examples/training" / name, folder)
    step = "PL_TRAINER_NUM_NODES=2 GLOO_SOCKET_IFNAME=eth0 srun sh -c 'touch $SLURM_PROCID; exec python train_lightning.py'"
    (folder / "job.sh").write_text(f"#!/bin/sh\n#SBATCH --nodes=2 --ntasks-per-node=1 --output=out\n{step}\n")
    job = cluster.spawn("sbatch --wait job.sh", folder, tools="training")
    until("both ranks run", lambda: (folder / "0").exists() and (folder / "1").exists())
    cluster.kill_leader()
    assert job.wait(400) == 0, (folder / "out").read_text()
    ends = sorted(re.findall(r"rank (\d) of 2 ends .* weights (\w+)", (folder / "out").read_text()))
    assert [rank for rank, _ in ends] == ["0", "1"] and ends[0][1] == ends[1][1]
