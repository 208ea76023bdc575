"""A `slotkeeper dev` cluster, and servers with TLS and tokens, on free loopback ports, for the Python and UI tests."""

import json
import os
import secrets
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

from slotkeeper import Client

# The tests check results, not times. This limit only ends a test that would hang.
PATIENCE_SECONDS = 120


def wait_for(what, condition):
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"waited in vain for {what}"
        time.sleep(0.1)
    return result


class DevCluster(Client):
    def __init__(self, servers, heartbeat_timeout):
        super().__init__(servers, timeout=PATIENCE_SECONDS)
        self.servers, self.options = servers, ["--servers", ",".join(servers)]
        # The TaskManagers of `register` send no heartbeats.
        self.request("PATCH", "/v1/settings", {"heartbeat_timeout": heartbeat_timeout})

    def dev(self, *words):
        command = [os.environ["SLOTKEEPER_BIN"], *self.options, "--output", "json", "dev", *map(str, words)]
        return json.loads(subprocess.run(command, check=True, stdout=subprocess.PIPE, timeout=PATIENCE_SECONDS).stdout)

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
    command = [os.environ["SLOTKEEPER_BIN"], "--output", "json", "dev", "--port", "0", "--task-managers", "0", "--log", "error"]
    with subprocess.Popen([*command, *options], stdout=subprocess.PIPE, text=True) as process:
        try:
            announcement = ""
            for line in process.stdout:
                announcement += line
                if line.rstrip() == "}":
                    break
            yield DevCluster(json.loads(announcement)["servers"], heartbeat_timeout)
        finally:
            process.terminate()
            try:
                process.wait(PATIENCE_SECONDS)
            finally:
                process.kill()


class SecureCluster(Client):
    """An administrator's client of one server that demands TLS and tokens."""

    def __init__(self, server, folder):
        self.server, self.ca = server, folder / "ca.pem"
        self.options = ["--servers", server, "--tls-ca", self.ca, "--token-file", folder / "admin.token"]
        super().__init__(server, timeout=PATIENCE_SECONDS, token_file=folder / "admin.token", tls_ca=self.ca)

    def tenant(self, queue):
        """Makes a queue, and returns a token for it with its id."""
        self.request("PUT", f"/v1/queues/{queue}", {})
        return self.request("POST", "/v1/tokens", {"name": f"{queue}-token", "role": "tenant", "queues": [queue]})


@contextmanager
def shell_agent(cluster: Client, folder: Path, options: str = "") -> Iterator[subprocess.Popen]:
    """Runs the agent `worker`, with four slots and the launcher `sh`. `options` are more lines of its file."""
    common = "id = 'worker'\nslots = 4\nwork_dir = 'work'\nlaunchers.sh.command = ['sh', '-c']"
    (folder / "agent.toml").write_text(f"{common}\n{options}")
    with subprocess.Popen(
        [os.environ["SLOTKEEPER_BIN"], *cluster.options, "agent", "--config", "agent.toml"], cwd=folder
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def batch_with_gaps(cluster: Client, folder: Path) -> Iterator[None]:
    """Runs the batch `job`. Rotation cuts the log of task 0, task 1 has the record of a full disk, and task 2 no log file."""
    script = """case $SLOTKEEPER_TASK_INDEX in
        0) for line in $(seq 100); do printf '%099d\\n' $line; done;;
        1) echo one; ln -s 10@4 ../stdout.log.lost;;
    esac"""
    with shell_agent(cluster, folder, "output_file_size = '1KiB'\noutput_files_kept = 1"):
        cluster.submit("job", "sh", [script], tasks=3)
        assert cluster.wait("job", timeout=PATIENCE_SECONDS)["status"] == "succeeded"
        [last] = cluster.attempts("job", task=2)
        (folder / "work" / last["allocation_id"] / "stdout.log").unlink()
        yield


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


@contextmanager
def secure_cluster(folder):
    program = os.environ["SLOTKEEPER_BIN"]
    for words in (["ca"], ["cert", "server", "--host", "127.0.0.1"]):
        subprocess.run([program, "tls", *words, "--dir", folder], check=True, timeout=PATIENCE_SECONDS)
    (folder / "admin.token").write_text(secrets.token_hex(32))
    api, peer = free_addresses(2)
    command = [program, "server", "--data-dir", "data", "--api-addr", api, "--peer-addr", peer, "--initial-cluster", peer]
    command += ["--tls-cert", "server.pem", "--tls-key", "server-key.pem", "--tls-ca", "ca.pem"]
    with subprocess.Popen([*command, "--auth", "required", "--admin-token-file", "admin.token"], cwd=folder) as process:
        try:
            cluster = SecureCluster(api, folder)
            cluster.request("GET", "/v1/overview")
            yield cluster
        finally:
            process.kill()


class InvitedCluster(ExitStack):
    """A cluster made by `server --init` and invitations. Each person has the contexts in `folder / NAME`."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.servers: dict[str, subprocess.Popen] = {}

    def environment(self, person: str) -> dict[str, str]:
        return {**os.environ, "XDG_CONFIG_HOME": str(self.folder / person)}

    def run(self, *words: object, person: str = "admin", stdin: str = "") -> str:
        command = [os.environ["SLOTKEEPER_BIN"], *map(str, words)]
        options = {"env": self.environment(person), "stdout": subprocess.PIPE, "timeout": PATIENCE_SECONDS}
        return subprocess.run(command, check=True, input=stdin, text=True, **options).stdout.strip()

    def start(self, *words: object, person: str = "machine", **variables: str) -> subprocess.Popen:
        command, environment = [os.environ["SLOTKEEPER_BIN"], *map(str, words)], {**self.environment(person), **variables}
        process = self.enter_context(subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True))
        self.callback(process.kill)
        return process

    def client(self, person: str = "admin") -> Client:
        with mock.patch.dict(os.environ, self.environment(person)):
            return Client(timeout=PATIENCE_SECONDS)

    def add_server(self) -> str:
        """Returns its address once it votes."""
        api, peer = free_addresses(2)
        data = self.folder / f"server-{len(self.servers)}"
        words = ["server", "--data-dir", data, "--api-addr", api, "--peer-addr", peer]
        if self.servers:
            self.servers[api] = self.start(*words, SLOTKEEPER_INVITE=self.run("invite", "server"))
        else:
            self.servers[api] = self.start(*words, "--init")
            wait_for("the first invitation", (data / "admin.invite").exists)
            self.run("login", "--invite-file", data / "admin.invite")
        admin = self.client()

        def voters() -> list[str]:
            return [member["api_addr"] for member in admin.request("GET", "/v1/cluster")["members"] if member["role"] == "voter"]

        wait_for("the new voter", lambda: api in voters())
        return api

    def add_user(self, name: str, queue: str) -> Client:
        self.run("login", person=name, stdin=self.run("invite", "user", name, "--queue", queue))
        return self.client(name)

    def add_worker(self) -> None:
        words = ["agent", "--id", "worker", "--work-dir", self.folder / "work", "--allow-commands"]
        agent, admin = self.start(*words, SLOTKEEPER_INVITE=self.run("invite", "worker")), self.client()
        # Unlike a kill, this also ends its work.
        self.callback(agent.wait, PATIENCE_SECONDS)
        self.callback(agent.terminate)
        wait_for("the worker", lambda: list(admin.items("/v1/task-managers")))


@contextmanager
def invited_cluster(folder: Path) -> Iterator[InvitedCluster]:
    with InvitedCluster(folder) as cluster:
        cluster.add_server()
        yield cluster
