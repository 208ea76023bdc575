"""Three systems that run `/bin/true` many times, for `batch`. Each call starts its system, and times one batch."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from beside_nomad import TRUE, running
from cluster import PROGRAM, Cluster, cluster, run

# The package has the server, the worker and the client in one process, and no journal.
HYPERQUEUE = f"""
import os, sys, time
from hyperqueue import Job, LocalCluster
from hyperqueue.cluster import WorkerConfig

def stop_waiting(jobs):
    if not all(job["completed"] for job in jobs.values()):
        raise BlockingIOError

def batch(tasks):
    began, job = time.monotonic(), Job()
    for _ in range(tasks):
        job.program(["{TRUE}"])
    number = client.submit(job).id
    # The package's own wait asks only once a second.
    while time.monotonic() < began + 600:
        try:
            assert not client.connection.wait_for_jobs((number,), stop_waiting), "a task failed"
            return time.monotonic() - began
        except BlockingIOError:
            time.sleep(0.025)
    sys.exit("the tasks do not end")

tasks, slots, folder = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3]
os.chdir(folder)
cluster = LocalCluster(folder + "/server", WorkerConfig(cores=slots))
client = cluster.client()
batch(slots)
print(batch(tasks))
"""


def xargs(tasks: int, slots: int) -> float:
    began = time.monotonic()
    subprocess.run(["xargs", "-n1", f"-P{slots}", TRUE], input=b"x\n" * tasks, check=True)
    return time.monotonic() - began


def hyperqueue(tasks: int, slots: int) -> float:
    with tempfile.TemporaryDirectory(prefix="slotkeeper-bench-") as folder:
        printed = run([os.environ["HYPERQUEUE_PYTHON"], "-c", HYPERQUEUE, str(tasks), str(slots), folder])
    return float(printed.split()[-1])


def agent_command(folder: Path, servers: str, slots: int) -> list[str]:
    """An agent whose slots have one core and 1 GiB each, and whose launcher `true` runs `/bin/true`."""
    config = folder / "agent.toml"
    config.write_text(f'work_dir = "{folder}/work"\nlaunchers.true.command = ["{TRUE}"]')
    size = ["--slots", str(slots), "--total-profile", f"cpu={slots},heap={slots}GiB"]
    return [PROGRAM, "agent", "--id", "worker", "--servers", servers, "--config", str(config), *size]


def batch_seconds(cli: list[str], job: str, tasks: int) -> float:
    began = time.monotonic()
    run([*cli, "submit", job, "--launcher", "true", "--tasks", str(tasks)])
    run([*cli, "wait", "job", job, "--for", "completed"])
    return time.monotonic() - began


@contextmanager
def warm_cluster(slots: int) -> Iterator[tuple[Cluster, list[str]]]:
    """Three servers and an agent that has run a batch. Also yields the start of a command."""
    with cluster(has_heartbeats=True) as servers:
        addresses = ",".join(member["api_addr"] for member in servers.ask("members list")["members"])
        with running(agent_command(servers.folder, addresses, slots), servers.folder / "servers.log"):
            cli = [PROGRAM, "--servers", addresses]
            batch_seconds(cli, "warm", slots)
            yield servers, cli


def slotkeeper(tasks: int, slots: int) -> float:
    with warm_cluster(slots) as (_, cli):
        return batch_seconds(cli, "job", tasks)
