"""Measures what idle agents cost the leader, and how a cluster that is short of processor time recovers from a pause.

Three servers have TLS, tokens and default settings, and each agent has a launcher. The cost is the leader's use with the
agents, minus its use without them. Then each server gets a CPU quota, of which the leader uses 70 %, and all pause for 8 s.

The cluster is steady when every agent has a lease under its first registration, and new connections are at their earlier
rate. It must stay so for 10 s. The script asks the agents and the kernel, so that it takes none of the leader's quota.

Needs: root, iproute2, and the cgroup controller `cpu`.
Exit status: 1 if the cluster is not steady within 15 s or loses a worker. 2 if the run is void: the host had no idle time.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from common import Cluster, between, parser, run
from harness import Sandbox, Security, write_toml

SHARE_OF_QUOTA = 0.7
PAUSE_SECONDS = 8
TARGET_SECONDS = 15
WATCH_SECONDS = 45
# Also the time that a fleet gets to settle. It is two leases.
STEADY_SECONDS = 10
IDLE_SHARE_MIN = 0.1
CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 100_000
# The kernel takes no smaller quota.
QUOTA_US_MIN = 1000


class Use(NamedTuple):
    """The leader's use in one window, the new connections of all processes in each second, and the host's idle share."""

    cores: float
    connections: float
    memory_mib: float
    opened: list[int]
    idle_share: float


class Host:
    """Counts from its creation."""

    def __init__(self) -> None:
        self.first_ticks = self.ticks()
        self.accepted = self.accepted_connections()

    @staticmethod
    def ticks() -> list[int]:
        return [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]

    @staticmethod
    def accepted_connections() -> int:
        names, values = (line.split() for line in Path("/proc/net/snmp").read_text().splitlines() if line.startswith("Tcp:"))
        return int(values[names.index("PassiveOpens")])

    def idle_share(self) -> float:
        spent = [now - first for now, first in zip(self.ticks(), self.first_ticks, strict=True)]
        idle, waiting_for_disk = spent[3:5]
        return (idle + waiting_for_disk) / sum(spent)

    def opened_after_a_second(self) -> int:
        """Waits a second, and returns the number of new connections since the last call."""
        time.sleep(1)
        before, self.accepted = self.accepted, self.accepted_connections()
        return self.accepted - before


def processor_seconds(pid: int) -> float:
    user, system = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def server_pids(fleet: Cluster) -> list[int]:
    return [fleet.sandbox.processes[f"server-{index}"].pid for index in range(len(fleet.servers))]


def measure(fleet: Cluster, seconds: int) -> Use:
    time.sleep(STEADY_SECONDS)
    leader = fleet.leader()
    pid = server_pids(fleet)[leader]
    host, began, before = Host(), time.monotonic(), processor_seconds(pid)
    opened = [host.opened_after_a_second() for _ in range(seconds)]
    cores = (processor_seconds(pid) - before) / (time.monotonic() - began)
    if fleet.leader() != leader:
        print("VOID: the leader changed during a measurement")
        sys.exit(2)

    memory_mib = fleet.metric("process_resident_memory_bytes") / 2**20
    return Use(cores, fleet.metric("slotkeeper_http_connections"), memory_mib, opened, host.idle_share())


@contextmanager
def agents(fleet: Cluster, count: int) -> Iterator[None]:
    config = write_toml(fleet.folder / "agent.toml", {"launchers": {"sh": {"command": ["/bin/sh", "-c"]}}})
    names = [f"agent-{number}" for number in range(count)]

    def start(name: str) -> None:
        fleet.start_agent(name, ["--config", config, "--slots", 4, "--socket", fleet.folder / f"{name}.socket"])

    try:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(start, names))
        yield
    finally:
        # The sandbox would end one after the other.
        for name in fleet.sandbox.processes.keys() & names:
            fleet.sandbox.processes[name].terminate()


def has_lease(fleet: Cluster, name: str, epoch: int) -> bool:
    with suppress(OSError), socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(1)
        connection.connect(str(fleet.folder / f"{name}.socket"))
        view = json.loads(connection.makefile().readline())
        return bool(view.get("epoch") == epoch and view.get("lease_remaining_ms"))
    return False


@contextmanager
def quota(pid: int, quota_us: int) -> Iterator[None]:
    is_v2 = (CGROUPS / "cgroup.controllers").exists()
    top = CGROUPS if is_v2 else CGROUPS / "cpu"
    group = top / f"slotkeeper-bench-{pid}"
    group.mkdir()
    try:
        if is_v2:
            (group / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))
        (group / "cgroup.procs").write_text(str(pid))
        yield
    finally:
        for member in (group / "cgroup.procs").read_text().split():
            (top / "cgroup.procs").write_text(member)
        group.rmdir()


def pause(pids: list[int]) -> None:
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        time.sleep(PAUSE_SECONDS)
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def seconds_until_steady(fleet: Cluster, epochs: dict[str, int], opened_max: float) -> float | None:
    host, began, since = Host(), time.monotonic(), None
    while since is not None or time.monotonic() - began < WATCH_SECONDS:
        opened = host.opened_after_a_second()
        leases = sum(has_lease(fleet, name, epoch) for name, epoch in epochs.items())
        now = time.monotonic() - began
        print(f"  {now:4.1f} s: {leases} leases, {opened} new connections", file=sys.stderr)
        if leases < len(epochs) or opened > opened_max:
            since = None
        elif since is None:
            since = now
        elif now - since >= STEADY_SECONDS:
            break
    return since


def print_costs(count: int, alone: Use, steady: Use) -> None:
    each_ms = (steady.cores - alone.cores) / count * 1000
    rates = [sum(use.opened) / len(use.opened) for use in (steady, alone)]
    print(f"{count} idle agents; the figures without agents are in brackets")
    print(f"the leader's processor: {steady.cores:.1%} of a core ({alone.cores:.1%}); {each_ms:.3f} ms a second for each agent")
    print(f"the leader's connections: {(steady.connections - alone.connections) / count:.2f} for each agent")
    print(f"new connections a second: {rates[0]:.1f} ({rates[1]:.1f})")
    print(f"the leader's memory: {steady.memory_mib:.0f} MiB ({alone.memory_mib:.0f} MiB)", flush=True)


def recover(fleet: Cluster, steady: Use) -> tuple[bool, float]:
    """Returns whether the cluster has met the target, and the host's idle share meanwhile."""
    epochs, pids = fleet.epochs(), server_pids(fleet)
    quota_us = max(QUOTA_US_MIN, round(steady.cores / SHARE_OF_QUOTA * PERIOD_US))
    with ExitStack() as quotas:
        for pid in pids:
            quotas.enter_context(quota(pid, quota_us))
        time.sleep(STEADY_SECONDS)
        leases = sum(has_lease(fleet, name, epoch) for name, epoch in epochs.items())
        print(f"each server's quota: {quota_us / PERIOD_US:.1%} of a core; {leases} agents keep their lease under it", flush=True)

        pause(pids)
        host = Host()
        # Single seconds scatter around the steady rate.
        seconds = seconds_until_steady(fleet, epochs, opened_max=1.5 * max(steady.opened) + 5)
        idle_share = host.idle_share()

    active = fleet.api("/v1/task-managers?state=active&limit=1000")["items"]
    lost = len(epochs.items() - {(agent["task_manager_id"], agent["epoch"]) for agent in active})
    outcome = f"not steady within {WATCH_SECONDS} s" if seconds is None else f"steady after {seconds:.0f} s"
    print(f"after a pause of {PAUSE_SECONDS} s: {outcome} (target: {TARGET_SECONDS} s); lost workers: {lost}")
    return seconds is not None and seconds <= TARGET_SECONDS and not lost, idle_share


def main() -> int:
    line = parser(__doc__)
    line.prog = "benches/heartbeats agents"
    line.add_argument("--agents", type=between(1, 1000), default=200, help="real agents (200)")
    # After this time, the followers have closed the connections over which they forwarded the agents' first polls.
    line.add_argument("--seconds", type=between(1, 600), default=90, help="length of each measurement of the cost (90)")
    options = line.parse_args()
    run(["ip", "link", "set", "lo", "up"])

    with Sandbox() as sandbox:
        fleet = Cluster(sandbox, Security.FILES)
        alone = measure(fleet, options.seconds)
        with agents(fleet, options.agents):
            steady = measure(fleet, options.seconds)
            print_costs(options.agents, alone, steady)
            has_recovered, idle_share = recover(fleet, steady)

    least = min(alone.idle_share, steady.idle_share, idle_share)
    print(f"the host's idle time: {steady.idle_share:.0%} with steady agents, {idle_share:.0%} after the pause")
    if least < IDLE_SHARE_MIN:
        print(f"VOID: the host was idle for only {least:.0%} of a measurement")
        return 2
    return 0 if has_recovered else 1


if __name__ == "__main__":
    sys.exit(main())
