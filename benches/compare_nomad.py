"""Runs `sleep` processes under Slotkeeper and then under Nomad's raw_exec, each with one server, one agent and default timings.

  start    from the submission until all processes run
  memory   the growth of the proportional set size of the agent and its supervisors, for each process
  outage   the processes that outlive `kill -9` of the server, and its restart after --outage seconds
  crash    the processes that then outlive `kill -9` of the agent, and its restart

Slotkeeper's work has `keep_for`, as the deployment guides advise.
The exit status is 1 if Slotkeeper loses a process or, with at least 100 processes, misses a target.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import PROGRAM, between, parser, run

NOMAD = os.environ.get("NOMAD") or "nomad"
SLEEP, SLEEP_SECONDS = "/bin/sleep", "3600"
PATIENCE_SECONDS = 180
TARGET_COUNT, SPEED_RATIO_MIN, MIB_EACH_MAX = 100, 8, 2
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
  cpu_total_compute = 100000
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
        (folder / "agent.toml").write_text(f'[launchers.sleep]\ncommand = ["{SLEEP}"]\n')
        self.server = [PROGRAM, "server", "--data-dir", f"{folder}/server", "--api-addr", "127.0.0.1:7400"]
        self.server += ["--peer-addr", "127.0.0.1:7401", "--initial-cluster", "127.0.0.1:7401"]
        self.agent = [PROGRAM, "agent", "--id", "worker", "--config", f"{folder}/agent.toml", "--work-dir", f"{folder}/work"]
        self.agent += ["--total-profile", "cpu=500,heap=64GiB"]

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
        self.server, self.agent = command("server", NOMAD_SERVER), command("client", NOMAD_CLIENT)

    def serves(self) -> bool:
        # A new leader can sign workload identities only once it has made its key.
        return bool(call("GET", f"{self.API}/operator/keyring/keys"))

    def has_agent(self) -> bool:
        return any(node["Status"] == "ready" for node in call("GET", f"{self.API}/nodes"))

    def submit(self, count: int) -> None:
        task = {
            "Name": "sleep",
            "Driver": "raw_exec",
            "Config": {"command": SLEEP, "args": [SLEEP_SECONDS]},
            "Resources": {"CPU": 100, "MemoryMB": 64},
            # Nomad reserves disk space for the logs.
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 1},
        }
        group = {"Name": "sleep", "Count": count, "Tasks": [task], "EphemeralDisk": {"SizeMB": 10}}
        call("POST", f"{self.API}/jobs", {"Job": {"ID": "job", "TaskGroups": [group]}})

    def confirmed(self) -> int:
        return sum(allocation["ClientStatus"] == "running" for allocation in call("GET", f"{self.API}/allocations"))

    def delete(self) -> None:
        call("DELETE", f"{self.API}/job/job")


@dataclass(frozen=True)
class Figures:
    start_seconds: float
    idle_mib: float
    mib_each: float
    after_outage: int
    after_crash: int


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    """Polls with a tenth of a core at most, so that it does not slow the system with more processes."""
    deadline, cause = time.monotonic() + PATIENCE_SECONDS, ""
    while time.monotonic() < deadline:
        used = time.process_time()
        try:
            if condition():
                return
        except OSError as error:
            cause = f": {error}"
        time.sleep(max(0.01, 9 * (time.process_time() - used)))
    sys.exit(f"waited in vain for {what}{cause}")


def read(pid: int, name: str) -> str:
    try:
        return Path(f"/proc/{pid}/{name}").read_text()
    except OSError:
        return ""


def processes() -> set[int]:
    return {int(name) for name in os.listdir("/proc") if name.isdigit()}


def work() -> set[int]:
    return {pid for pid in processes() if read(pid, "cmdline").startswith(SLEEP)}


def mib(pids: set[int]) -> float:
    lines = (line for pid in pids for line in read(pid, "smaps_rollup").splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def measure(system: Slotkeeper | Nomad, log: Path, count: int, outage_seconds: int, watch_seconds: int) -> Figures:
    def start(command: list[str]) -> subprocess.Popen[bytes]:
        with log.open("a") as file:
            return subprocess.Popen(command, env={"PATH": os.environ["PATH"]}, stdout=file, stderr=file)

    def kill(process: subprocess.Popen[bytes]) -> None:
        process.kill()
        process.wait()

    def survivors(before: set[int]) -> int:
        wait_for("the agent", system.has_agent)
        # No condition shows that a process will not be stopped, so this watches for a fixed time.
        time.sleep(watch_seconds)
        return len(before & work())

    server = start(system.server)
    wait_for("the server", system.serves)
    others, agent = processes(), start(system.agent)
    wait_for("the agent", system.has_agent)
    idle_mib, began = mib(processes() - others), time.monotonic()
    system.submit(count)
    wait_for("the processes", lambda: len(work()) == count)
    start_seconds = time.monotonic() - began
    wait_for("the confirmations", lambda: system.confirmed() == count)
    before = work()
    mib_each = (mib(processes() - others - before) - idle_mib) / count

    kill(server)
    time.sleep(outage_seconds)
    server = start(system.server)
    after_outage = survivors(before)

    wait_for("the replacements", lambda: len(work()) == count)
    before = work()
    kill(agent)
    agent = start(system.agent)
    after_crash = survivors(before)

    # This shows that the new agent controls the processes, and lets it remove their cgroups.
    system.delete()
    wait_for("the end of the work", lambda: not work() and system.confirmed() == 0)
    agent.terminate()
    agent.wait(PATIENCE_SECONDS)
    kill(server)
    return Figures(start_seconds, idle_mib, mib_each, after_outage, after_crash)


def turn(kind: type[Slotkeeper | Nomad], count: int, outage_seconds: int, watch_seconds: int) -> Figures:
    with tempfile.TemporaryDirectory(prefix="slotkeeper-bench-") as folder:
        system, log = kind(Path(folder)), Path(folder, "log")
        try:
            found = measure(system, log, count, outage_seconds, watch_seconds)
        except (SystemExit, urllib.error.URLError):
            print(f"{system.version} logged last:", *log.read_text().splitlines()[-10:], sep="\n", file=sys.stderr)
            raise
        finally:
            # Nomad leaves a file system for the secrets of each task.
            mounts = [line.split()[1] for line in read(os.getpid(), "mounts").splitlines()]
            if inside := [mount for mount in mounts if mount.startswith(f"{folder}/")]:
                run(["umount", "--lazy", *inside])
    print(
        f"{system.version}: {count} processes start in {found.start_seconds:.2f} s, "
        f"and take {found.mib_each:.2f} MiB each above the idle agent's {found.idle_mib:.0f} MiB; "
        f"{found.after_outage} outlive the outage, and {found.after_crash} the crash",
        flush=True,
    )
    return found


def main() -> None:
    line = parser(__doc__, has_turns=False)
    line.add_argument("--count", type=between(1, 500), default=TARGET_COUNT, help="processes; Nomad needs 50 MiB for each (100)")
    line.add_argument("--outage", type=between(1, 300), default=20, help="seconds without the server (20)")
    line.add_argument("--watch", type=between(1, 300), default=20, help="seconds from each restart to the count (20)")
    options = line.parse_args()
    if os.getppid() != 1 or len(processes()) != 2:
        sys.exit("run benches/compare-nomad, which makes the namespaces")
    run(["ip", "link", "set", "lo", "up"])
    ours, theirs = (turn(kind, options.count, options.outage, options.watch) for kind in (Slotkeeper, Nomad))
    ratio = theirs.start_seconds / ours.start_seconds
    print(f"Slotkeeper starts them {ratio:.1f} times as fast")
    if min(ours.after_outage, ours.after_crash) < options.count:
        sys.exit("Slotkeeper has lost processes")
    if options.count >= TARGET_COUNT and (ratio < SPEED_RATIO_MIN or ours.mib_each > MIB_EACH_MAX):
        sys.exit(f"the targets are {SPEED_RATIO_MIN} times Nomad's speed, and {MIB_EACH_MAX} MiB for each process")


main()
