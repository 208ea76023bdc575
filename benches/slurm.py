"""The measurements of benches/slurm. The systems run one after the other. Jobs wait because others have taken all cores."""

from __future__ import annotations

import statistics
from argparse import Namespace

from cluster import between, parser
from lab import Cluster, Lab, Slotkeeper, Slurm, until

CALLS, WAITING, RUNS = 1000, 10_000, 21
# `sbatch --wait` of Slurm polls slowly. So the job tells its end through a pipe.
TRIVIAL = "sbatch -Q -o /dev/null --wrap 'echo >ended'; read -r <ended"
SUBMIT = "sbatch -Q --wrap true"


def milliseconds(cluster: Cluster, line: str, runs: int, pause: float = 0) -> float:
    """The median."""
    timed = f'began=$EPOCHREALTIME; {line}; echo "$began $EPOCHREALTIME"; sleep {pause}'
    lines = cluster.output(f"set -e; mkfifo ended; for _ in $(seq {runs}); do {timed}; done", seconds=1200).splitlines()
    return statistics.median(float(end) - float(start) for start, end in map(str.split, lines)) * 1000


def take_nodes(cluster: Cluster) -> None:
    nodes = cluster.output("sinfo -h -N -o %c").split()
    for cpus in nodes:
        cluster.output(f"sbatch -Q -o /dev/null -c {cpus} --wrap 'exec sleep infinity'")
    until("the nodes are taken", lambda: cluster.output("squeue -h -t R | wc -l") == str(len(nodes)))


def measure(cluster: Cluster, foreground: str, options: Namespace) -> dict[str, float]:
    calls, waiting, runs = options.calls, options.waiting, options.runs
    figures = {"from sbatch to the end of a trivial script": milliseconds(cluster, TRIVIAL, runs, pause=0.3)}
    figures["sbatch --wait of a trivial script"] = milliseconds(cluster, "sbatch -QW -o /dev/null --wrap true", min(runs, 5))
    figures["one task in the foreground, with `run` and with `srun`"] = milliseconds(cluster, foreground, runs, pause=0.3)

    take_nodes(cluster)
    figures[f"{calls:,} sbatch calls in a loop"] = milliseconds(cluster, f"for _ in $(seq {calls}); do {SUBMIT}; done", 1)

    cluster.output(f"seq {waiting - calls} | xargs -P 4 -I _ {SUBMIT}", seconds=1200)
    assert cluster.output("squeue -h -t PD | wc -l") == str(waiting)
    figures[f"squeue with {waiting:,} waiting jobs"] = milliseconds(cluster, "squeue >/dev/null", min(runs, 11))
    return figures


def main() -> None:
    line = parser(__doc__)
    line.add_argument("--calls", type=between(1, WAITING), default=CALLS, help=f"timed calls of sbatch ({CALLS})")
    line.add_argument("--waiting", type=between(1, WAITING), default=WAITING, help=f"waiting jobs for squeue ({WAITING})")
    line.add_argument("--runs", type=between(1, 100), default=RUNS, help=f"most runs for a median ({RUNS})")
    options = line.parse_args()
    options.calls = min(options.calls, options.waiting)

    with Lab() as lab:
        slotkeeper = Slotkeeper(lab, profile="lan")
        ours = measure(slotkeeper, "slotkeeper run -- true", options)

        # Scheduling its waiting jobs would take CPU time from Slurm.
        for name in (*lab.nodes, "server-0", "server-1", "server-2"):
            lab.terminate(name)

        for name, other in measure(Slurm(lab), "srun true", options).items():
            print(f"{name}: {ours[name]:.0f} ms; Slurm {other:.0f} ms; {ours[name] / other:.2f}", flush=True)


main()
