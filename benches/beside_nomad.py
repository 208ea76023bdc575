"""Slotkeeper and Nomad, each with one server, one agent and default timings, for `compare-nomad` and `batch`."""

from __future__ import annotations

import functools
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import BARE_VARIABLES, run
from harness import PROGRAM, Sandbox, http, wait_for

NOMAD = os.environ.get("NOMAD") or "nomad"
SLEEP, SLEEP_SECONDS = "/bin/sleep", "3600"
TRUE = "/bin/true"
AGENT_CORES, NOMAD_MHZ = 500, 100_000


NOMAD_COMMON = """
bind_addr = "127.0.0.1"
disable_update_check = true
advertise { http = "127.0.0.1", rpc = "127.0.0.1", serf = "127.0.0.1" }
consul { auto_advertise = false, server_auto_join = false, client_auto_join = false }
"""
NOMAD_SERVER = "server { enabled = true, bootstrap_expect = 1 }"
NOMAD_CLIENT = """
ports { http = 4656 }
plugin "raw_exec" { config { enabled = true } }
client {
  enabled = true
  servers = ["127.0.0.1:4647"]
  network_interface = "lo"
  cpu_total_compute = %d
  memory_total_mb = 65536
  gc_max_allocs = 1000
  options = {
    "driver.allowlist" = "raw_exec"
    "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
  }
}
"""


def call(method: str, url: str, body: object = None) -> Any:
    return http(url, method, body, timeout=30)


class Slotkeeper:
    API = "http://127.0.0.1:7400/v1"

    def __init__(self, folder: Path) -> None:
        self.version = run([PROGRAM, "--version"]).splitlines()[0]
        (folder / "agent.toml").write_text(f'[launchers.sleep]\ncommand = ["{SLEEP}"]\n[launchers.true]\ncommand = ["{TRUE}"]\n')
        self.server = [PROGRAM, "server", "--data-dir", f"{folder}/server", "--api-addr", "127.0.0.1:7400"]
        self.server += ["--peer-addr", "127.0.0.1:7401", "--initial-cluster", "127.0.0.1:7401"]
        self.agent = [PROGRAM, "agent", "--id", "worker", "--config", f"{folder}/agent.toml", "--work-dir", f"{folder}/work"]
        self.agent += ["--total-profile", f"cpu={AGENT_CORES},heap=64GiB"]

    def serves(self) -> bool:
        return bool(call("GET", f"{self.API}/overview"))

    def has_agent(self) -> bool:
        return bool(call("GET", f"{self.API}/task-managers/worker")["state"] == "active")

    def submit(self, count: int) -> None:
        requirement = {
            "name": "sleep",
            "desired": count,
            "profile": {"cpu_cores": 0.5, "task_heap_memory": "64MiB"},
            "launch": {"launcher": "sleep", "args": [SLEEP_SECONDS]},
            "on_disconnect": {"keep_for": "10m"},
        }
        call("PUT", f"{self.API}/jobs/job", {})
        call("PUT", f"{self.API}/jobs/job/requirements", {"version": 1, "requirements": [requirement]})

    def submit_batch(self, tasks: int, slots: int) -> None:
        batch = {
            "tasks": tasks,
            "profile": {"cpu_cores": 1000 * AGENT_CORES // slots / 1000, "task_heap_memory": "64MiB"},
            "launch": {"launcher": "true"},
            "on_disconnect": {"keep_for": "10m"},
        }
        call("PUT", f"{self.API}/jobs/job", {})
        call("PUT", f"{self.API}/jobs/job/batch", batch)

    def succeeded(self) -> int:
        batch = call("GET", f"{self.API}/jobs/job/batch")
        if batch["failed"]:
            sys.exit(f"a task failed: {batch['failures'][-1]}")
        return int(batch["succeeded"])

    def confirmed(self) -> int:
        return len(call("GET", f"{self.API}/allocations?state=active&limit=1000")["items"])

    def delete(self) -> None:
        call("DELETE", f"{self.API}/jobs/job")


class Nomad:
    API = "http://127.0.0.1:4646/v1"

    def __init__(self, folder: Path) -> None:
        def command(name: str, role: str) -> list[str]:
            (folder / f"{name}.hcl").write_text(NOMAD_COMMON + role)
            return [NOMAD, "agent", "-config", f"{folder}/{name}.hcl", "-data-dir", f"{folder}/{name}"]

        self.version = run([NOMAD, "version"]).splitlines()[0]
        self.server, self.agent = command("server", NOMAD_SERVER), command("client", NOMAD_CLIENT % NOMAD_MHZ)

    def serves(self) -> bool:
        # A new leader can sign workload identities only once it has made its key.
        return bool(call("GET", f"{self.API}/operator/keyring/keys"))

    def has_agent(self) -> bool:
        return any(node["Status"] == "ready" for node in call("GET", f"{self.API}/nodes"))

    def submit(self, count: int) -> None:
        self.register("service", count, [SLEEP, SLEEP_SECONDS], 100)

    def submit_batch(self, tasks: int, slots: int) -> None:
        self.register("batch", tasks, [TRUE], NOMAD_MHZ // slots)

    def succeeded(self) -> int:
        return int(call("GET", f"{self.API}/job/job/summary")["Summary"]["work"]["Complete"])

    def register(self, kind: str, count: int, command: list[str], mhz: int) -> None:
        task = {
            "Name": "work",
            "Driver": "raw_exec",
            "Config": {"command": command[0], "args": command[1:]},
            "Resources": {"CPU": mhz, "MemoryMB": 64},
            # Nomad reserves disk space for the logs.
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        }
        group = {"Name": "work", "Count": count, "Tasks": [task], "EphemeralDisk": {"SizeMB": 10}}
        call("POST", f"{self.API}/jobs", {"Job": {"ID": "job", "Type": kind, "TaskGroups": [group]}})

    def confirmed(self) -> int:
        return sum(allocation["ClientStatus"] == "running" for allocation in call("GET", f"{self.API}/allocations"))

    def delete(self) -> None:
        call("DELETE", f"{self.API}/job/job")


# These waits end a measurement, so they look often. The limit keeps them from slowing the system with more processes.
watch_for = functools.partial(wait_for, seconds=180, interval=0.01, cores_max=0.1)


def read(pid: int, name: str) -> str:
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except OSError:
        return ""


def processes() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


@contextmanager
def prepared(kind: type[Slotkeeper | Nomad]) -> Iterator[tuple[Slotkeeper | Nomad, Sandbox]]:
    """Yields a system that is configured in a new sandbox."""
    with Sandbox(variables=BARE_VARIABLES) as sandbox:
        try:
            yield kind(sandbox.folder), sandbox
        finally:
            # Nomad leaves a file system for the secrets of each task.
            mounts = [line.split()[1] for line in read(os.getpid(), "mounts").splitlines()]
            if inside := [mount for mount in mounts if mount.startswith(f"{sandbox.folder}/")]:
                run(["umount", "--lazy", *inside])


def enter_namespaces(script: str) -> None:
    if os.getppid() != 1 or len(processes()) != 2:
        sys.exit(f"run {script}, which makes the namespaces")
    run(["ip", "link", "set", "lo", "up"])
