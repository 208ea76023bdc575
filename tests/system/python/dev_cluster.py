"""Clusters of tests/system/harness behind the Python client, for the tests of that client and of the dashboard."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

from harness import PROGRAM, Fleet, Sandbox, Security, Slotkeeper, own_user, start_dev, wait_for
from slotkeeper import Batch, Client, control

# The tests check results, not times. This limit only ends a test that would hang.
PATIENCE_SECONDS = 120
# On a busy machine, `wait` would otherwise warn of results that are still on their way to the store.
control.UPLOAD_WAIT = PATIENCE_SECONDS


class DevCluster(Client):
    def __init__(self, servers, heartbeat_timeout):
        super().__init__(servers, timeout=PATIENCE_SECONDS)
        self.servers, self.options = servers, ["--servers", ",".join(servers)]
        # The TaskManagers of `register` send no heartbeats.
        self.request("PATCH", "/v1/settings", {"heartbeat_timeout": heartbeat_timeout})

    def dev(self, *words):
        return Slotkeeper(self.servers).cli("dev", *words)

    def members(self, state):
        def listed():
            return [member for member in self.request("GET", "/v1/cluster")["members"] if member["state"] == state]

        return wait_for(f"a {state}", listed)

    def register(self, name, slots=4, **members):
        body = {"task_manager_id": name, "session_id": "session", "address": f"{name}:6122", "slots": slots, **members}
        return self.request("POST", "/v1/task-managers", body)["epoch"]

    def report_usage(self, slot, epoch, cpu_cores, memory_bytes):
        used = {
            "measured_ms": 1000,
            "cpu_ms": int(1000 * cpu_cores),
            "memory_bytes": memory_bytes,
            "memory_peak_bytes": memory_bytes,
        }
        body = {"epoch": epoch, "slots": [{"allocation_id": slot["allocation_id"], **used}]}
        self.request("POST", f"/v1/task-managers/{slot['task_manager_id']}/usage", body)


@contextmanager
def dev_cluster(heartbeat_timeout="1h", options=()):
    with Sandbox() as sandbox:
        # pytest shows the inherited standard error after a failure.
        dev = start_dev(sandbox, "--task-managers", 0, "--log", "error", *options, stderr=None)
        yield DevCluster(dev.servers, heartbeat_timeout)
        sandbox.terminate("dev", PATIENCE_SECONDS)


class SecureCluster(Client):
    """An administrator's client of one server that demands TLS and tokens."""

    def __init__(self, fleet: Fleet) -> None:
        (self.server,) = fleet.servers
        self.ca, self.token_file = fleet.ca, fleet.token_file
        self.options = ["--servers", self.server, *fleet.options]
        super().__init__(self.server, timeout=PATIENCE_SECONDS, token_file=self.token_file, tls_ca=self.ca)

    def tenant(self, queue):
        """Makes a queue, and returns a token for it with its id."""
        self.request("PUT", f"/v1/queues/{queue}", {})
        return self.request("POST", "/v1/tokens", {"name": f"{queue}-token", "role": "tenant", "queues": [queue]})


@contextmanager
def shell_agent(cluster: Client, folder: Path, options: str = "") -> Iterator[subprocess.Popen]:
    """Runs the agent `worker`, with four slots and the launcher `sh`. `options` are more lines of its file."""
    common = "id = 'worker'\nslots = 4\nwork_dir = 'work'\nlaunchers.sh.command = ['sh', '-c']"
    # The tests need no root, and an agent with a token must name a user that all work shares.
    if isinstance(cluster, SecureCluster):
        common += f"\nwork_user = '{own_user()}'"
    (folder / "agent.toml").write_text(f"{common}\n{options}")
    command = [PROGRAM, *cluster.options, "agent", "--config", "agent.toml"]
    with Sandbox(folder) as sandbox, sandbox.running("worker", command, cwd=folder, stderr=None) as process:
        # A submission to an empty fleet gives a warning.
        wait_for("the agent", lambda: list(cluster.items("/v1/task-managers")))
        yield process


@contextmanager
def batch_with_gaps(cluster: Client, folder: Path) -> Iterator[None]:
    """Runs the batch `job`. Rotation cuts the log of task 0, task 1 has the record of a full disk, and task 2 no log file."""
    script = """case $SLOTKEEPER_TASK_INDEX in
        0) for line in $(seq 100); do printf '%099d\\n' $line; done;;
        1) echo one; ln -s 10@4 ../stdout.log.lost;;
        2) echo two;;
    esac"""
    with shell_agent(cluster, folder, "output_file_size = '1KiB'\noutput_files_kept = 1"):
        cluster.submit("job", "sh", [script], tasks=3)
        assert cluster.wait("job", timeout=PATIENCE_SECONDS)["status"] == "succeeded"
        [last] = cluster.attempts("job", task=2)
        (folder / "work" / last["allocation_id"] / "stdout.log").unlink()
        yield


@contextmanager
def secure_cluster(folder: Path) -> Iterator[SecureCluster]:
    with Sandbox(folder) as sandbox:
        yield SecureCluster(Fleet(sandbox, servers=1, security=Security.FILES, work_user=None))


class InvitedCluster(Fleet):
    """Each person has the contexts in `folder / NAME`."""

    def client(self, person: str = "admin") -> Client:
        with mock.patch.dict(os.environ, XDG_CONFIG_HOME=str(self.folder / person)):
            return Client(timeout=PATIENCE_SECONDS)

    def add_user(self, name: str, queue: str) -> Client:
        self.add_person(name, queue)
        return self.client(name)


@contextmanager
def invited_cluster(folder: Path) -> Iterator[InvitedCluster]:
    """One server, whose agents run work as their own user, so that the tests need no root."""
    with Sandbox(folder) as sandbox:
        yield InvitedCluster(sandbox, servers=1, work_user=None)


@contextmanager
def shell_cluster(folder: Path, options: str = "") -> Iterator[DevCluster]:
    """A development cluster with the agent of `shell_agent`."""
    with dev_cluster() as cluster, shell_agent(cluster, folder, options):
        yield cluster


def outputs(client: Client, batch: Batch) -> list[str]:
    """What each task has printed, once the batch has succeeded."""
    assert client.wait(batch, timeout=PATIENCE_SECONDS)["status"] == "succeeded"
    return [b"".join(client.logs(batch, task=task["index"])).decode() for task in client.tasks(batch)]
