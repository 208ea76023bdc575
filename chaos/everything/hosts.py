"""The fleet of the scenario: three servers and three agents on hosts of their own, and a pool on the hub."""

import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path

from clusters import Flink
from fleet import PROGRAM, Fleet, Sandbox, Slotkeeper, http, wait_for
from network import HUB, add_host, add_hub

SERVERS = {f"server-{index}": f"10.78.0.{index + 1}" for index in range(3)}
AGENTS = {f"agent-{index}": f"10.78.0.{index + 11}" for index in range(3)}
# In cores. The agents have 12 together, and the pool adds 4.
GUARANTEES = {"streams": 8, "research": 4}
HEARTBEAT_TIMEOUT_SECONDS = 15
AGENT_FILE = f"""
ended_kept = 10000
[launchers.sh]
command = ["sh"]
[launchers.python]
command = [{json.dumps(sys.executable)}, "-S"]
"""


def processes() -> list[Path]:
    """The run has a PID namespace of its own, so it has started all of these."""
    return list(Path("/proc").glob("[0-9]*"))


class Hosts(Fleet):
    def __init__(self, sandbox: Sandbox, flink: Flink) -> None:
        Slotkeeper.__init__(self, [f"{address}:7400" for address in SERVERS.values()])
        self.sandbox, self.folder, self.flink_home = sandbox, sandbox.folder, flink.home
        add_hub()
        self.inside = {name: add_host(sandbox, name, address) for name, address in (SERVERS | AGENTS).items()}
        self.write_configuration()
        self.server_options = ["--config", self.folder / "server.toml", "--profile", "wan"]
        self.secure()
        for index in range(3):
            self.start_server(index)
        settings = {"heartbeat_timeout": f"{HEARTBEAT_TIMEOUT_SECONDS}s", "preemption": "on", "preemption_grace": "2s"}
        self.api("/v1/settings", "PATCH", settings | {"reclaim": "any"})
        for name in AGENTS:
            self.add_agent(name)
        self.wait_until_whole()
        size = ["--total-profile", "cpu=2,heap=4GiB", "--flink-version", flink.version]
        self.cli("pools", "put", "pool", "--provider", "local", "--max", 2, "--idle-timeout", "5s", *size)

    def write_configuration(self) -> None:
        (self.folder / "agent.toml").write_text(AGENT_FILE)
        worker = ["nsenter", "--net=/proc/1/ns/net", PROGRAM, "agent", "--config", f"{self.folder}/agent.toml"]
        worker += ["--address", HUB, "--flink-home", str(self.flink_home)]
        provider = f'kind = "process"\nwork_dir = "{self.folder}/pool"\ncommand = {json.dumps(worker)}\n'
        (self.folder / "server.toml").write_text(f"[providers.local]\n{provider}")

    def create_certificates(self) -> None:
        for words in (["ca"], ["cert", "server", *(f"--host={address}" for address in SERVERS.values())]):
            subprocess.run([PROGRAM, "tls", *words, "--dir", self.secrets], check=True, stdout=subprocess.DEVNULL)

    def start_server(self, index: int) -> None:
        name, peers = f"server-{index}", [f"{address}:7401" for address in SERVERS.values()]
        own = ["--api-addr", self.servers[index], "--peer-addr", peers[index], "--data-dir", self.folder / name]
        options = ["--initial-cluster", ",".join(peers), *self.server_options]
        self.sandbox.start(name, [*self.inside[name], PROGRAM, "server", *own, *options])

    def add_agent(self, name: str) -> None:
        token = self.create_token(name, "--role", "worker", "--task-manager", name)
        own = ["--id", name, "--address", AGENTS[name], "--work-dir", self.folder / name]
        cluster = ["--servers", ",".join(self.servers), "--tls-ca", self.ca, "--token-file", token]
        offer = ["--config", self.folder / "agent.toml", "--flink-home", self.flink_home, "--total-profile", "cpu=4,heap=8GiB"]
        self.sandbox.start(name, [*self.inside[name], PROGRAM, "agent", *own, *cluster, *offer])

    def add_tenant(self, queue: str) -> Slotkeeper:
        self.api(f"/v1/queues/{queue}", "PUT", {"guaranteed": {"cpu_cores": GUARANTEES[queue]}})
        tenant = Slotkeeper(self.servers)
        tenant.use_credentials(self.ca, self.create_token(queue, "--role", "tenant", "--queue", queue))
        return tenant

    def start_again(self, name: str) -> None:
        self.sandbox.start(name, self.sandbox.processes[name].args)

    def wait_until_whole(self) -> None:
        for name in SERVERS | AGENTS:
            assert self.sandbox.processes[name].poll() is None, f"{name} has ended by itself"
        for server in self.servers:
            wait_for(server, lambda server=server: http(f"https://{server}/v1/overview", opener=self.opener), 60)

        def are_active() -> bool:
            known = self.api("/v1/task-managers?state=active")["items"]
            return set(AGENTS) <= {agent["task_manager_id"] for agent in known if agent["health"] != "suspect"}

        wait_for("all agents", are_active, 60, 1)

    def pids_on(self, name: str) -> list[int]:
        """All processes of a host, except the one that holds its namespace."""
        holder, found = self.sandbox.processes[f"network-of-{name}"].pid, []
        for process in processes():
            with contextlib.suppress(OSError):
                if int(process.name) != holder and os.path.samefile(process / "ns/net", f"/proc/{holder}/ns/net"):
                    found.append(int(process.name))
        return found

    def workers(self) -> dict[str, int]:
        """The process id of the agent of each running worker."""
        running = {worker["worker_id"] for worker in self.api("/v1/workers")["items"] if worker["state"] == "running"}
        found = {}
        for process in processes():
            with contextlib.suppress(OSError):
                name = (process / "fd/2").readlink().parent.name
                if name in running and "\0agent\0" in (process / "cmdline").read_text():
                    found[name] = int(process.name)
        return found
