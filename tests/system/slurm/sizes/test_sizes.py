"""All pairs of size options give a job at least what real Slurm gives it on unequal nodes, or are refused by name."""

import itertools
import re

import pytest

from slurm.lab import Lab, Node, until

NODES = {"node1": Node(16, 32, 4), "node2": Node(16, 32, 4), "node3": Node(8, 16, 2), "node4": Node(4, 8, 0)}
VALUES = {
    "nodes": [1, 2, "1-3"],
    "ntasks": [2, 4, 20],
    "ntasks-per-node": [1, 2],
    "ntasks-per-gpu": [1, 2],
    "cpus-per-task": [2, 3],
    "cpus-per-gpu": [2],
    "mincpus": [6],
    "mem": ["1G", "20G"],
    "mem-per-cpu": [300],
    "mem-per-gpu": [500],
    "gres": ["gpu:2"],
    "gpus": [2, 4, 6],
    "gpus-per-node": [2],
    "gpus-per-task": [1, 2],
    "cores-per-socket": [8],
    "exclusive": [""],
}
# A job's nodes have one size (docs/guides/slurm.md), and no equal shares of these nodes have 40 CPUs.
NEEDS_UNEQUAL_NODES = "--ntasks=20 --cpus-per-task=2"
TASK = "echo task $SLURMD_NODENAME $SLURM_CPUS_ON_NODE ${OMP_NUM_THREADS:-0} $CUDA_VISIBLE_DEVICES"
SCRIPT = f"#!/bin/sh\necho script $SLURM_CPUS_ON_NODE ${{OMP_NUM_THREADS:-0}}; squeue -h -O tres-alloc:; srun sh -c '{TASK}'\n"


def pairs():
    options = [[f"--{name}={value}".rstrip("=") for value in values] for name, values in VALUES.items()]
    return [" ".join(pair) for two in itertools.combinations(options, 2) for pair in itertools.product(*two)]


@pytest.fixture(scope="session")
def lab():
    with Lab(NODES) as lab:
        yield lab


class Job:
    def __init__(self, cluster, options):
        folder = cluster.new_folder()
        (folder / "job.sh").write_text(SCRIPT)
        submitted = cluster.run(f"sbatch -o out {options} job.sh", folder=folder)
        self.refusal = submitted.stderr if submitted.returncode else None
        # Slurm accepts some jobs that can never start.
        until("the job has ended", lambda: re.fullmatch("|Partition.*|BadConstraints", cluster.output("squeue -h -o %r")))
        cluster.output("scancel --me")

        self.text = (folder / "out").read_text() if (folder / "out").exists() else ""
        self.tasks = [line.split()[1:] for line in self.text.splitlines() if line.startswith("task")]
        self.nodes = {task[0] for task in self.tasks}
        self.gpus = {(task[0], gpu) for task in self.tasks for visible in task[3:] for gpu in visible.split(",")}

    def amount(self, name):
        number, unit = re.search(rf"{name}=([\d.]+)(G?)", self.text).groups()
        return float(number) * (1024 if unit else 1)


@pytest.mark.parametrize("options", pairs())
def test_a_pair(cluster, slurm, options):
    ours, theirs = Job(cluster, options), Job(slurm, options)
    both = f"Slotkeeper:\n{ours.refusal or ours.text}\nSlurm:\n{theirs.refusal or theirs.text}"
    if ours.refusal:
        assert any(name in ours.refusal for name in re.findall("--[a-z-]+", options)), both
        assert not theirs.tasks or options == NEEDS_UNEQUAL_NODES, both
        return

    cpus, threads = re.search(r"script (\d+) (\d+)", ours.text).groups()
    assert ours.tasks and cpus == threads, both
    each = re.search(r"--cpus-per-task=(\d+)", options)
    assert not each or {task[2] for task in ours.tasks} == {each[1]}, both
    assert sum(int(task[2]) for task in ours.tasks) <= ours.amount("cpu"), both
    if "--exclusive" in options:
        assert {NODES[node].cpus for node in ours.nodes} == {int(cpus)}, both
        gpus = sum(NODES[node].gpus for node in ours.nodes)
        assert not gpus or ours.amount("gpu") == gpus, both
    if not theirs.tasks:
        return

    # Each scheduler may choose another number of nodes from a range, and other whole machines.
    scale = len(ours.nodes) / len(theirs.nodes) if "1-3" in options and "--ntasks=" not in options else 1
    tasks = round(len(theirs.tasks) * scale)
    if spread := re.fullmatch(r"--ntasks-per-node=(\d) --gpus=6", options):
        # These GPUs need two nodes. Slurm 22.05 allocates CPUs for the tasks of both, but starts fewer tasks.
        tasks = int(spread[1]) * len(theirs.nodes)
        assert tasks == theirs.amount("cpu"), both
    assert len(ours.tasks) == tasks, both
    if "--exclusive" not in options or "gpu:" in options or "--gpus" in options:
        assert len(ours.gpus) == round(len(theirs.gpus) * scale), both
    if "--exclusive" not in options:
        assert ours.amount("cpu") >= theirs.amount("cpu") * scale, both
    if "--mem" in options:
        share = ours.amount("cpu") / theirs.amount("cpu") if "--exclusive" in options and "-cpu=" in options else scale
        assert ours.amount("mem") >= theirs.amount("mem") * share, both


def test_the_comparison_sees_the_tasks_and_gpus_of_both(cluster, slurm):
    for side in cluster, slurm:
        job = Job(side, "--gpus=6 --gpus-per-task=1")
        assert (len(job.tasks), len(job.gpus), job.amount("cpu")) == (6, 6, 6), job.text
