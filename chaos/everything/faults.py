"""The faults of one round. Each method injects one, and leaves its repair on `repairs`."""

import contextlib
import os
import random
import re
import signal
import subprocess
import threading

from audit import Audit, Fault
from copies import Copies
from harness import HUB, wait_for
from hosts import AGENTS, DISK_BYTES, SERVERS, Hosts
from research import Research
from streams import Streams

# A round has one of each list. The first two need the servers, so they come first.
OPERATIONS = (None, "upgrade", "upgrade_by_savepoint", "bad_release", "drain", "notice")
WORK_FAULTS = (None, "bad_machine", "full_disk", "store_away", "lose_copy", "damage_copy", "registry_away")
MACHINE_FAULTS = (None, "kill_agent", "pause_agent", "cut_agent", "kill_machine", "pause_machine", "cut_machine", "kill_worker")
MACHINE_FAULTS += ("stop_supervisor", "pause_supervisor")
SERVER_FAULTS = (None, None, "kill_leader", "pause_leader", "cut_leader", "kill_servers")


def send(pids: list[int], number: int) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


class Faults:
    def __init__(
        self, hosts: Hosts, audit: Audit, streams: Streams, research: Research, copies: Copies, rng: random.Random
    ) -> None:
        self.hosts, self.audit, self.streams, self.research = hosts, audit, streams, research
        self.copies, self.rng = copies, rng
        # Other repairs wait for work that needs the store and the disks, so `first_repairs` come before them.
        self.repairs, self.first_repairs = contextlib.ExitStack(), contextlib.ExitStack()
        self.leader = f"server-{hosts.leader()}"
        self.workers = wait_for("a worker of the pool", hosts.workers, 120, 1)
        self.worker = rng.choice(sorted(self.workers))
        # An agent with Flink processes is hit more often.
        agents = [*AGENTS, *sorted(name for name in streams.places() * 2 if name in AGENTS)]
        self.agent, self.to_drain, self.to_break = (rng.choice(agents) for _ in range(3))
        self.drained: set[str] = set()
        self.disturbed: set[str] = set()

    def inject(self, name: str) -> None:
        targets = {"drain": self.to_drain, "notice": self.worker, "kill_worker": self.worker}
        targets |= dict.fromkeys(("bad_machine", "full_disk"), self.to_break)
        if machine := targets.get(name, self.agent if name in MACHINE_FAULTS else None):
            self.audit.faults.append(Fault(name, machine))
        getattr(self, name)()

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

    def bad_machine(self) -> None:
        """Each task that starts there fails at once."""
        mark = self.hosts.shared / f"{self.to_break}.bad"
        mark.touch()
        # This ends a quarantine, and would also end a drain.
        if self.to_break not in self.drained:
            self.repairs.callback(self.hosts.cli, "task-managers", "uncordon", self.to_break)
        self.first_repairs.callback(mark.unlink)

    def full_disk(self) -> None:
        """Also takes each block that the agent frees."""
        file, is_over = self.hosts.folder / self.to_break / "filler", threading.Event()

        def fill() -> None:
            with file.open("wb") as filler:
                while not is_over.wait(0.1):
                    # A failed call keeps the blocks that it has got.
                    with contextlib.suppress(OSError):
                        os.posix_fallocate(filler.fileno(), 0, DISK_BYTES)

        self.disturbed.add(self.to_break)
        filler = threading.Thread(target=fill, daemon=True)
        filler.start()
        for repair in (file.unlink, filler.join, is_over.set):
            self.first_repairs.callback(repair)
        wait_for("a full disk", lambda: os.statvfs(file).f_bavail < 256, 60)

    def store_away(self) -> None:
        """A majority of the copies fails, or all do, and a pipeline starts whose folder no agent has."""
        job = self.research.submit_pipeline("--hold")
        for server in self.rng.sample(range(len(SERVERS)), self.rng.choice((2, 3))):
            self.copies.hide(server)
            self.first_repairs.callback(self.hosts.unmount, self.copies.stores[server])
        wait_for("the store's alarm", lambda: "store_unavailable" in self.copies.alarms(), 60, 1)
        self.research.resume_without_input(job)

    def lose_copy(self) -> None:
        self.copies.lose(self.rng.randrange(len(SERVERS)))

    def damage_copy(self) -> None:
        """On the leader, whose copy serves the reads."""
        self.copies.damage(self.hosts.leader(), self.rng)

    def registry_away(self) -> None:
        """A job starts whose image no agent has."""
        job = self.research.submit_image("--hold")
        self.hosts.registry.stop()
        self.first_repairs.callback(self.hosts.registry.start)
        self.research.resume_without_input(job)

    def stop_supervisor(self) -> None:
        self.disturbed.add(self.agent)
        send([self.hosts.supervisor_of(self.agent)], signal.SIGTERM)

    def pause_supervisor(self) -> None:
        self.pause(self.agent, [self.hosts.supervisor_of(self.agent)])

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
        self.repairs.callback(self.hosts.sandbox.start_again, name)

    def pause(self, name: str, pids: list[int]) -> None:
        self.disturbed.add(name)
        send(pids, signal.SIGSTOP)
        self.repairs.callback(send, pids, signal.SIGCONT)

    def cut(self, name: str, addresses: list[str]) -> None:
        def nft(command: str) -> str:
            return subprocess.check_output([*self.hosts.machines[name].prefix, "nft", command], text=True)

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
