"""Three systems that run `/bin/true` many times, for `batch`. Each call starts its system, and times one batch."""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from pathlib import Path

from common import BARE_PROGRAM, cluster, run
from harness import PROGRAM, WORK_USER, Fleet, Sandbox, tools, wait_for

TRUE = "/bin/true"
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


def python_with_hyperqueue() -> str:
    requirement = "hyperqueue==0.27.0"

    def install(folder: Path) -> None:
        tools.run_installer(sys.executable, "-m", "venv", folder)
        tools.run_installer(folder / "bin/python", "-I", "-m", "pip", "install", "--quiet", requirement)

    return str(tools.install_once("hyperqueue", install, requirement) / "bin/python")


def xargs(tasks: int, slots: int) -> float:
    began = time.monotonic()
    subprocess.run(["xargs", "-n1", f"-P{slots}", TRUE], input=b"x\n" * tasks, check=True)
    return time.monotonic() - began


def hyperqueue(tasks: int, slots: int) -> float:
    with tempfile.TemporaryDirectory(prefix="slotkeeper-bench-") as folder:
        printed = run([python_with_hyperqueue(), "-c", HYPERQUEUE, str(tasks), str(slots), folder])
    return float(printed.split()[-1])


def agent_size(slots: int) -> list[str]:
    return ["--slots", str(slots), "--total-profile", f"cpu={slots},heap={slots}GiB"]


def agent_options(folder: Path, slots: int) -> list[str]:
    """For an agent whose slots have one core and 1 GiB each, and whose launcher `true` runs `/bin/true`."""
    config = folder / "agent.toml"
    config.write_text(f'launchers.true.command = ["{TRUE}"]')
    return ["--config", str(config), *agent_size(slots)]


def batch_seconds(cli: list[str], job: str, tasks: int, work: tuple[str, ...] = ("--launcher", "true")) -> float:
    began = time.monotonic()
    run([*cli, "submit", job, "--tasks", str(tasks), *work])
    run([*cli, "wait", "job", job, "--for", "completed"])
    return time.monotonic() - began


def slotkeeper(tasks: int, slots: int) -> float:
    with cluster(has_heartbeats=True) as servers:
        servers.start_agent("worker", agent_options(servers.folder, slots), BARE_PROGRAM)
        cli = [PROGRAM, "--servers", ",".join(servers.servers)]

        batch_seconds(cli, "warm", slots)
        return batch_seconds(cli, "job", tasks)


def secured(tasks: int, slots: int) -> float:
    with Sandbox() as sandbox:
        _, alice = guide_cluster(sandbox, slots)
        return batch_seconds(alice, "job", tasks, ("--", TRUE))


def with_results(tasks: int, slots: int, program: str) -> float:
    """Each task prints one line and writes one result. The time ends when the store has all of them."""
    with Sandbox() as sandbox:
        # Release 0.7.0 has no user for each owner.
        fleet = Fleet(sandbox, program=program, work_user=WORK_USER)
        alice = add_worker_and_tenant(fleet, slots)
        batch_seconds(alice, "warm", slots, ("--", TRUE))

        def is_stored() -> bool:
            last = fleet.api(f"/v1/jobs/job/processes?task={tasks - 1}")["items"]
            return all(process.get("stored") for process in last)

        began = time.monotonic()
        batch_seconds(alice, "job", tasks, ("--result", "out", "--", "sh", "-c", "echo line; echo result >out"))
        wait_for("the last upload", is_stored, interval=0.02)
        return time.monotonic() - began


def add_worker_and_tenant(fleet: Fleet, slots: int) -> list[str]:
    """Returns the tenant's command."""
    options = ["--allow-commands", "--isolation", "required", *agent_size(slots)]
    fleet.start_agent("worker", options, ["env", "-i", fleet.program])
    return [*fleet.add_person("alice", "research").env, fleet.program]


def guide_cluster(sandbox: Sandbox, slots: int) -> tuple[Fleet, list[str]]:
    """As in docs/start/first-cluster.md: TLS, a tenant's token, and a user for each owner. Also returns the tenant's command."""
    fleet = Fleet(sandbox)
    alice = add_worker_and_tenant(fleet, slots)

    batch_seconds(alice, "warm", slots, ("--", "sh", "-c", '[ "$USER" = "slotkeeper-work-$(id -u)" ]'))
    return fleet, alice
