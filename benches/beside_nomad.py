"""Slotkeeper and Nomad, each with one server, one agent and default timings, for `compare-nomad` and `batch`."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import PROGRAM, run

NOMAD = os.environ.get("NOMAD") or "nomad"
SLEEP, SLEEP_SECONDS = "/bin/sleep", "3600"
PATIENCE_SECONDS = 180
TRUE = "/bin/true"
AGENT_CORES, NOMAD_MHZ = 500, 100_000
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))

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
    data = None if body is None else json.dumps(body).encode()
    with OPENER.open(
        urllib.request.Request(url, data, {"content-type": "application/json"}, method=method), timeout=30
    ) as answer:
        return json.load(answer)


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


def wait_for(what: str, condition: Callable[[], bool], seconds: float = PATIENCE_SECONDS, pause: float = 0.01) -> None:
    """Polls with a tenth of a core at most, so that it does not slow the system with more processes."""
    deadline, cause = time.monotonic() + seconds, ""
    while time.monotonic() < deadline:
        used = time.process_time()
        try:
            if condition():
                return
        except OSError as error:
            cause = f": {error}"
        time.sleep(max(pause, 9 * (time.process_time() - used)))
    sys.exit(f"waited in vain for {what}{cause}")


def read(pid: int, name: str) -> str:
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except OSError:
        return ""


def processes() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


def start(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    with log.open("a") as file:
        return subprocess.Popen(command, env={"PATH": os.environ["PATH"]}, stdout=file, stderr=file)


@contextmanager
def running(command: list[str], log: Path) -> Iterator[None]:
    process = start(command, log)
    try:
        yield
    finally:
        process.terminate()
        process.wait(PATIENCE_SECONDS)


@contextmanager
def prepared(kind: type[Slotkeeper | Nomad]) -> Iterator[tuple[Slotkeeper | Nomad, Path]]:
    """Yields a system that is configured in a temporary folder, and the file for its log."""
    with tempfile.TemporaryDirectory(prefix="slotkeeper-bench-") as folder:
        system, log = kind(Path(folder)), Path(folder, "log")
        try:
            yield system, log
        except (SystemExit, urllib.error.URLError):
            print(f"{system.version} logged last:", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise
        finally:
            # Nomad leaves a file system for the secrets of each task.
            mounts = [line.split()[1] for line in read(os.getpid(), "mounts").splitlines()]
            if inside := [mount for mount in mounts if mount.startswith(f"{folder}/")]:
                run(["umount", "--lazy", *inside])


def enter_namespaces(script: str) -> None:
    if os.getppid() != 1 or len(processes()) != 2:
        sys.exit(f"run {script}, which makes the namespaces")
    run(["ip", "link", "set", "lo", "up"])
