"""Three systems that run `/bin/true` many times, for `batch`. Each call starts its system, and times one batch."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from beside_nomad import TRUE, running, wait_for
from cluster import PROGRAM, Cluster, cluster, empty_cluster, free_addresses, run

# It stands for `slotkeeper-work`, which only the package creates.
WORK_USER = "nobody"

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


def agent_size(slots: int) -> list[str]:
    return ["--slots", str(slots), "--total-profile", f"cpu={slots},heap={slots}GiB"]


def agent_command(folder: Path, servers: str, slots: int) -> list[str]:
    """An agent whose slots have one core and 1 GiB each, and whose launcher `true` runs `/bin/true`."""
    config = folder / "agent.toml"
    config.write_text(f'work_dir = "{folder}/work"\nlaunchers.true.command = ["{TRUE}"]')
    return [PROGRAM, "agent", "--id", "worker", "--servers", servers, "--config", str(config), *agent_size(slots)]


def batch_seconds(cli: list[str], job: str, tasks: int, work: tuple[str, ...] = ("--launcher", "true")) -> float:
    began = time.monotonic()
    run([*cli, "submit", job, "--tasks", str(tasks), *work])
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


def cli_of(folder: Path, person: str) -> list[str]:
    """The start of a command that uses the context of this person's `login`."""
    return ["env", "-i", f"HOME={folder / person}", PROGRAM]


def invitation(folder: Path, kind: str, *more: str) -> list[str]:
    """Makes an invitation, and returns the option that accepts it."""
    file = folder / f"{kind}.invite"
    file.touch(0o600)
    file.write_text(run([*cli_of(folder, "admin"), "invite", kind, *more]))
    return ["--invite-file", str(file)]


def start_secured(servers: Cluster) -> None:
    addresses = free_addresses(6)
    apis, peers = addresses[:3], addresses[3:]
    admin, first = cli_of(servers.folder, "admin"), servers.folder / "data-0/admin.invite"

    servers.start_server("data-0", apis[0], peers[0], ["--init"])
    wait_for("the first invitation", first.exists)
    run([*admin, "login", "--invite-file", str(first)])

    invited = invitation(servers.folder, "server")
    for number in (1, 2):
        servers.start_server(f"data-{number}", apis[number], peers[number], invited)
    wait_for("three voters", lambda: run([*admin, "members", "list"]).count("voter") == 3, pause=0.2)


def secured(tasks: int, slots: int) -> float:
    """Slotkeeper as docs/first-cluster.md sets it up: TLS, a tenant's token, and commands that run as a work user."""
    with empty_cluster() as servers:
        folder, alice = servers.folder, cli_of(servers.folder, "alice")
        # The work user must reach the folders of its tasks.
        folder.chmod(0o711)
        start_secured(servers)
        run([*alice, "login", *invitation(folder, "user", "alice", "--queue", "research")])

        agent = [*cli_of(folder, "worker"), "agent", "--id", "worker", "--work-dir", f"{folder}/work", *agent_size(slots)]
        agent += ["--allow-commands", "--work-user", WORK_USER, "--isolation", "required", *invitation(folder, "worker")]
        with running(agent, folder / "servers.log"):
            wait_for("the worker", lambda: "active" in run([*cli_of(folder, "admin"), "task-managers", "list"]), pause=0.2)
            batch_seconds(alice, "warm", slots, ("--", "sh", "-c", f'[ "$(id -un)" = {WORK_USER} ]'))
            return batch_seconds(alice, "job", tasks, ("--", TRUE))
