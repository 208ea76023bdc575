"""The cases of cases.txt give a user the same on Slotkeeper as on real Slurm."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

FUNCTIONS = r"""
script() { printf '%s\n' '#!/bin/bash' "$@" >job.sh; }
submit() { j=$(sbatch --parsable "$@"); }
started() { until [ -e "$1" ]; do sleep 0.2; done; }
ended() { while [ "$(squeue -h -j "$j" -o %i)" ]; do sleep 0.5; done; }
recorded() { sacct -XnP -j "$j" -o JobID,State,ExitCode | sort; }
is_open() { sacct -XnP -j "$j" -o JobName,State | grep -qE 'allocation|RUNNING|PENDING|REQUEUED'; }
state() { until [ "$(recorded)" ] && ! is_open; do sleep 0.5; done; recorded; }
"""
BLOCKS = Path(__file__).with_name("cases.txt").read_text().split("\n== ")[1:]
CASES = dict(block.split("\n", 1) for block in BLOCKS)
# Slurm takes minutes for these, so they begin first.
SLOW = ["a job requeues itself", "the time limit", "a warning before the time limit"]
# These need a free machine, or all its GPUs, so they come last.
LARGE = ["a whole machine", "more tasks than one machine has CPUs"]


@pytest.fixture(scope="module")
def results(request, cluster, slurm):
    chosen = [item.callspec.params["name"] for item in request.session.items if item.module is request.module]
    chosen.sort(key=lambda name: (name not in SLOW, name in LARGE))
    with ThreadPoolExecutor(6) as ours, ThreadPoolExecutor(6) as theirs:
        sides = [(ours, cluster), (theirs, slurm)]
        yield {name: [threads.submit(side.run, FUNCTIONS + CASES[name], 420) for threads, side in sides] for name in chosen}


def seen(ended):
    # Slotkeeper does not record who has cancelled a job.
    text = re.sub(r"CANCELLED by \d+", "CANCELLED", ended.stdout)
    # Slurm writes this into the output if its SIGCONT finds that the script has just ended.
    text = re.sub(r"slurmstepd-\w+: error: _handle_signal_container: failed signal 18 .* No such process\n", "", text)
    return re.sub(r"(?<![0-9a-f])[789]\d\d(?![0-9a-f])", "JOB", text) + f"status {ended.returncode}"


@pytest.mark.parametrize("name", CASES)
def test_as_on_slurm(name, results):
    ours, theirs = (future.result() for future in results[name])
    assert theirs.stdout and theirs.returncode >= 0, theirs
    assert seen(ours) == seen(theirs), f"Slotkeeper:\n{ours.stderr}\nSlurm:\n{theirs.stderr}"
