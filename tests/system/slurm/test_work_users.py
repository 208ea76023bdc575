"""Slurm's steps and Open MPI on agents without `as_owner`, where each owner has a Unix user that has no account."""

import pytest

from .lab import USERS, until
from .test_clients import RANKS


@pytest.fixture(scope="module")
def folder(cluster):
    """A shared folder, while the agents run with the default users."""
    fleet, lab = cluster.fleet, cluster.lab
    commands = {node: lab.commands[node] for node in lab.nodes}
    until("earlier jobs have ended", lambda: not cluster.output("squeue -h"))
    for node, command in commands.items():
        fleet.restart_agent(node, [word for word in command if word != "--as-owner"])

    (shared := lab.folder / "shared").mkdir()
    shared.chmod(0o1777)
    yield shared
    for node, command in commands.items():
        fleet.restart_agent(node, command)


def test_the_steps_of_a_job_run_as_its_owners_user_on_both_nodes(cluster, folder):
    ids = {}
    for user in USERS:
        cluster.output(f"sbatch -QW -N2 -o {user}.out --wrap 'id -u; srun id -u'", folder=folder, user=user)
        found = (folder / f"{user}.out").read_text().split()
        assert len(found) == 3
        (ids[user],) = set(map(int, found))
    assert len({0, *ids.values(), *USERS.values()}) == 5


def test_mpirun_spans_both_nodes(cluster, slurm_clients, folder):
    line = f"""sbatch -QW -N2 --ntasks-per-node=2 -o mpi.out --wrap "mpirun --bind-to none python -c '{RANKS}'" """
    cluster.output(line, folder=folder, tools="slurm-clients")
    lines = sorted((folder / "mpi.out").read_text().splitlines())
    assert lines == ["0 4 node1", "1 4 node1", "2 4 node2", "3 4 node2"]
