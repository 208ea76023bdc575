"""The faults of one round. Each method injects one, and leaves its repair on `repairs`."""

import contextlib
import os
import random
import re
import signal
import subprocess

from fleet import wait_for
from hosts import AGENTS, SERVERS, Hosts
from network import HUB
from work import Streams

# A round has one of each list. An operation needs the servers, so it comes first.
OPERATIONS = (None, "upgrade", "upgrade_by_savepoint", "bad_release", "drain", "notice")
MACHINE_FAULTS = (None, "kill_agent", "pause_agent", "cut_agent", "kill_machine", "pause_machine", "cut_machine", "kill_worker")
SERVER_FAULTS = (None, None, "kill_leader", "pause_leader", "cut_leader", "kill_servers")


def send(pids: list[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Faults:
    def __init__(self, hosts: Hosts, streams: Streams, rng: random.Random) -> None:
        self.hosts, self.streams, self.repairs = hosts, streams, contextlib.ExitStack()
        self.leader = f"server-{hosts.leader()}"
        self.workers = wait_for("a worker of the pool", hosts.workers, 120, 1)
        self.worker = rng.choice(sorted(self.workers))
        # An agent with Flink processes is hit more often.
        agents = [*AGENTS, *sorted(name for name in streams.places() * 2 if name in AGENTS)]
        self.agent, self.to_drain = rng.choice(agents), rng.choice(agents)
        self.drained: set[str] = set()
        self.disturbed: set[str] = set()

    def upgrade(self) -> None:
        self.streams.release("last_state")

    def upgrade_by_savepoint(self) -> None:
        self.streams.release("savepoint")

    def bad_release(self) -> None:
        self.streams.release("last_state", is_bad=True)

    def drain(self) -> None:
        self.drained.add(self.to_drain)
        self.hosts.cli("task-managers", "drain", self.to_drain, "--deadline", "30s")
        self.repairs.callback(self.hosts.cli, "task-managers", "uncordon", self.to_drain)
        path = f"/v1/task-managers/{self.to_drain}"
        self.repairs.callback(wait_for, "the drain", lambda: self.hosts.api(path)["state"] == "drained", 120, 1)

    def notice(self) -> None:
        self.drained.add(self.worker)
        self.hosts.cli("task-managers", "notice", self.worker, "--deadline", "30s")
        self.repairs.callback(self.wait_for_removal)

    def kill_agent(self) -> None:
        self.kill(self.agent)

    def pause_agent(self) -> None:
        self.pause(self.agent, [self.hosts.sandbox.processes[self.agent].pid])

    def cut_agent(self) -> None:
        """The agent's work still reaches the other agents."""
        self.cut(self.agent, list(SERVERS.values()))

    def kill_machine(self) -> None:
        # No process may see another one end.
        for number in (signal.SIGSTOP, signal.SIGKILL):
            send(self.hosts.pids_on(self.agent), number)
        self.kill(self.agent)

    def pause_machine(self) -> None:
        self.pause(self.agent, self.hosts.pids_on(self.agent))

    def cut_machine(self) -> None:
        self.cut(self.agent, [HUB, *SERVERS.values(), *AGENTS.values()])

    def kill_worker(self) -> None:
        self.disturbed.add(self.worker)
        # The pool drains a worker that has failed.
        self.drained.add(self.worker)
        send([self.workers[self.worker]], signal.SIGKILL)
        self.repairs.callback(self.wait_for_removal)

    def kill_leader(self) -> None:
        self.kill(self.leader)

    def pause_leader(self) -> None:
        self.pause(self.leader, [self.hosts.sandbox.processes[self.leader].pid])

    def cut_leader(self) -> None:
        """Clients still reach the deposed leader."""
        self.cut(self.leader, list(SERVERS.values()))

    def kill_servers(self) -> None:
        for name in SERVERS:
            self.kill(name)

    def kill(self, name: str) -> None:
        self.disturbed.add(name)
        self.hosts.sandbox.kill(name)
        self.repairs.callback(self.hosts.start_again, name)

    def pause(self, name: str, pids: list[int]) -> None:
        self.disturbed.add(name)
        send(pids, signal.SIGSTOP)
        self.repairs.callback(send, pids, signal.SIGCONT)

    def cut(self, name: str, addresses: list[str]) -> None:
        def nft(command: str) -> str:
            return subprocess.check_output([*self.hosts.inside[name], "nft", command], text=True)

        def reconnect() -> None:
            if not re.search("packets [1-9]", nft("list table cut")):
                raise RuntimeError(f"the partition of {name} dropped no packet")
            nft("delete table cut")

        self.disturbed.add(name)
        nft("add table cut")
        for hook, match in (("input", "iif eth0 ip saddr"), ("output", "oif eth0 ip daddr")):
            nft(f"add chain cut {hook} {{ type filter hook {hook} priority 0; }}")
            nft(f"add rule cut {hook} {match} {{ {', '.join(addresses)} }} counter drop")
        self.repairs.callback(reconnect)

    def wait_for_removal(self) -> None:
        def is_gone() -> bool:
            return all(worker["worker_id"] != self.worker for worker in self.hosts.api("/v1/workers")["items"])

        wait_for(f"the removal of {self.worker}", is_gone, 120, 1)
