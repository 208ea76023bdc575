"""The measurements of benches/slurm."""

from __future__ import annotations

import statistics

from lab import Cluster, Lab, Slotkeeper, Slurm

WAITING = 10_000
# `sbatch --wait` of Slurm polls slowly. So the job tells its end through a pipe.
TRIVIAL = "sbatch -Q -o /dev/null --wrap 'echo >ended'; read -r <ended"
HELD = "sbatch -Q --hold --wrap true"


def milliseconds(cluster: Cluster, line: str, runs: int, pause: float = 0) -> float:
    """The median."""
    timed = f'began=$EPOCHREALTIME; {line}; echo "$began $EPOCHREALTIME"; sleep {pause}'
    lines = cluster.output(f"set -e; mkfifo ended; for _ in $(seq {runs}); do {timed}; done", seconds=1200).splitlines()
    return statistics.median(float(end) - float(start) for start, end in map(str.split, lines)) * 1000


def measure(cluster: Cluster, foreground: str) -> dict[str, float]:
    figures = {"from sbatch to the end of a trivial script": milliseconds(cluster, TRIVIAL, 21, pause=0.3)}
    figures["sbatch --wait of a trivial script"] = milliseconds(cluster, "sbatch -QW -o /dev/null --wrap true", 5)
    figures["one task in the foreground, with `run` and with `srun`"] = milliseconds(cluster, foreground, 21, pause=0.3)
    figures["1,000 sbatch calls in a loop"] = milliseconds(cluster, f"for _ in $(seq 1000); do {HELD}; done", 1)
    cluster.output(f"seq {WAITING - 1000} | xargs -P 4 -I _ {HELD}", seconds=1200)
    assert cluster.output("squeue -h -t PD | wc -l") == str(WAITING)
    figures["squeue with 10,000 waiting jobs"] = milliseconds(cluster, "squeue >/dev/null", 11)
    return figures


with Lab() as lab:
    ours = Slotkeeper(lab, profile="lan")
    theirs = Slurm(lab)
    for (name, own), other in zip(measure(ours, "slotkeeper run -- true").items(), measure(theirs, "srun true").values()):
        print(f"{name}: {own:.0f} ms; Slurm {other:.0f} ms; {own / other:.2f}")
