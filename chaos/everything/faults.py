"""The faults of one round. Each method injects one, and leaves its repair on `repairs`."""

import contextlib
import itertools
import os
import random
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

from audit import Audit, Fault
from copies import Copies
from harness import HUB, throttle, wait_for
from hosts import AGENTS, DISK_BYTES, HEARTBEAT_TIMEOUT_SECONDS, SERVERS, Hosts
from research import Research
from streams import Streams

# A round has one of each list. The first three need the servers, so they come first.
OPERATIONS = (None, "upgrade", "upgrade_by_savepoint", "bad_release", "drain", "notice")
SLOWNESS = (None, None, "slow_disks", "slow_links", "slow_agent_link")
WORK_FAULTS = (None, "bad_machine", "full_disk", "store_away", "lose_copy", "damage_copy", "registry_away")
WORK_FAULTS += ("receiver_away", "hide_copy_of_leader")
MACHINE_FAULTS = (None, "kill_agent", "pause_agent", "cut_agent", "kill_machine", "pause_machine", "cut_machine", "kill_worker")
MACHINE_FAULTS += ("stop_supervisor", "pause_supervisor")
OUTAGES = ("kill_servers", "pause_servers")
SERVER_FAULTS = (None, None, "kill_leader", "pause_leader", "cut_leader", "block_leader", *OUTAGES)
SYNC_MS, ROUND_TRIP_MS, AGENT_MEGABITS = 300, 320, 4
HANDOVER_MESSAGE = "this server is unfit to lead, and hands over"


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

    def leader(self) -> str:
        """An earlier fault of the round may have changed it."""
        return f"server-{self.hosts.leader()}"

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

    def slow_disks(self) -> None:
        """No slowness counts as a disturbance, so it excuses no lost work."""
        delay = ["--trace", "fsync,fdatasync", "--inject", f"fsync,fdatasync:delay_enter={SYNC_MS}ms"]
        for name in SERVERS:
            server = self.hosts.sandbox.processes[name].pid
            self.run_during_round(f"tracer-of-{name}", ["strace", "--follow-forks", "--quiet=all", "--attach", server, *delay])
        self.hosts.wait_for_alarm("slow_disk")

    def slow_links(self) -> None:
        """All packets between the servers pass through the relay. Its devices and their routes vanish with it."""
        devices = [f"slow-{name}={address}" for name, address in SERVERS.items()]
        self.run_during_round("relay", [sys.executable, Path(__file__).parents[1] / "lib/delay.py", ROUND_TRIP_MS // 2, *devices])
        for name in SERVERS:
            move = ["ip", "link", "set", f"slow-{name}", "netns", str(self.hosts.namespace_holder(name)), "up"]
            wait_for("the relay's device", lambda move=move: subprocess.call(move, stderr=subprocess.DEVNULL) == 0)

        for name, other in itertools.permutations(SERVERS, 2):
            subprocess.check_call(
                [*self.hosts.machines[name].prefix, "ip", "route", "add", SERVERS[other], "dev", f"slow-{name}"]
            )
        self.hosts.wait_for_alarm("slow_link")

    def slow_agent_link(self) -> None:
        """Limits both directions, and a pipeline starts whose folder no agent has."""
        name = self.rng.choice(sorted(AGENTS))
        for link in (throttle(name, AGENT_MEGABITS), throttle("eth0", AGENT_MEGABITS, self.hosts.machines[name].prefix)):
            self.first_repairs.callback(subprocess.check_call, [*link.prefix, "tc", "qdisc", "del", "dev", link.device, "root"])
        self.research.submit_pipeline()

    def run_during_round(self, name: str, command: list[object]) -> None:
        self.hosts.sandbox.start(name, command)
        self.first_repairs.callback(self.hosts.sandbox.terminate, name)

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
            self.hide_copy(server)
        wait_for("the store's alarm", lambda: "store_unavailable" in self.copies.alarms(), 60, 1)
        self.research.resume_without_input(job)

    def hide_copy(self, server: int) -> None:
        self.copies.hide(server)
        self.first_repairs.callback(self.hosts.unmount, self.copies.stores[server])

    def hide_copy_of_leader(self) -> None:
        """The leader needs no handover, because it must take and serve a new folder with the copies of the others."""
        self.hide_copy(self.hosts.leader())
        self.research.wait_for_start(self.research.submit_pipeline())
        wait_for("the copy's alarm", lambda: "store_degraded" in self.copies.alarms(), 60, 1)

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

    def receiver_away(self) -> None:
        """Returns once a message waits, so that it meets the other faults of the round in the outbox."""
        self.hosts.receiver.stop()
        self.first_repairs.callback(self.hosts.receiver.start)
        self.hosts.wait_for_alarm("notifications_failing")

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
        send(self.hosts.pids_on(self.agent), signal.SIGSTOP)
        self.audit.remove_idle_cgroups(self.agent)
        send(self.hosts.pids_on(self.agent), signal.SIGKILL)
        self.kill(self.agent)

    def pause_machine(self) -> None:
        self.pause(self.agent, self.hosts.pids_on(self.agent))

    def cut_machine(self) -> None:
        self.cut(self.agent, [HUB, *SERVERS.values(), *AGENTS.values()])

    def kill_worker(self) -> None:
        """A pool never restarts an agent, so the supervisor must kill the work without waiting for the lease."""
        self.disturbed.add(self.worker)
        # The pool drains a worker that has failed.
        self.drained.add(self.worker)
        work = self.hosts.work_of_worker(self.worker)
        send([self.workers[self.worker]], signal.SIGKILL)
        self.repairs.callback(self.wait_for_removal)

        def has_ended() -> bool:
            return not any(Path(f"/proc/{pid}").exists() for pid in work)

        wait_for(f"the end of the processes {work} of {self.worker}", has_ended, HEARTBEAT_TIMEOUT_SECONDS)
        self.audit.counts["processes killed with a worker"] += len(work)

    def kill_leader(self) -> None:
        self.kill(self.leader())

    def pause_leader(self) -> None:
        leader = self.leader()
        self.pause(leader, [self.hosts.sandbox.processes[leader].pid])

    def cut_leader(self) -> None:
        """Clients still reach the deposed leader."""
        self.cut(self.leader(), list(SERVERS.values()))

    def block_leader(self) -> None:
        """Nothing reaches the leader's two ports. Its own connections work, so its heartbeats prevent an election."""
        hosts, unfit = self.hosts, self.hosts.leader()
        name = f"server-{unfit}"
        before = hosts.sandbox.log(name).count(HANDOVER_MESSAGE)

        ports = ", ".join(addresses[unfit].split(":")[1] for addresses in (hosts.servers, hosts.peers))
        self.drop_packets(name, {"input": f"iif != lo tcp dport {{ {ports} }}"})
        wait_for(f"a successor of {name} whose alarm names the blocked port", lambda: self.is_replaced(unfit), 60, 0.5)

        # An election can come first, and then the fault has not tested the handover.
        self.audit.counts["handovers"] += hosts.sandbox.log(name).count(HANDOVER_MESSAGE) > before

    def is_replaced(self, unfit: int) -> bool:
        """Avoids `Hosts.api`, which could wait for the blocked server."""
        hosts, address = self.hosts, self.hosts.servers[unfit]
        cluster = hosts.ask_server((unfit + 1) % len(SERVERS), "/v1/cluster?consistency=stale")
        leaders = [member["api_addr"] for member in cluster["members"] if member["node_id"] == cluster.get("leader_id")]
        if leaders in ([], [address]):
            return False

        alarms = hosts.ask_server(hosts.servers.index(leaders[0]), "/v1/overview").get("alarms", [])
        sentence = f"{re.escape(address)} is unfit to lead: .*API port"
        return any(alarm["code"] == "server_unfit" and re.search(sentence, alarm["detail"]) for alarm in alarms)

    def kill_servers(self) -> None:
        for name in SERVERS:
            self.kill(name)

    def pause_servers(self) -> None:
        for name in SERVERS:
            self.pause(name, [self.hosts.sandbox.processes[name].pid])

    def kill(self, name: str) -> None:
        self.disturbed.add(name)
        self.hosts.sandbox.kill(name)
        self.repairs.callback(self.hosts.sandbox.start_again, name)

    def pause(self, name: str, pids: list[int]) -> None:
        self.disturbed.add(name)
        send(pids, signal.SIGSTOP)
        self.repairs.callback(send, pids, signal.SIGCONT)

    def cut(self, name: str, addresses: list[str]) -> None:
        others = f"{{ {', '.join(addresses)} }}"
        self.drop_packets(name, {"input": f"iif != lo ip saddr {others}", "output": f"oif != lo ip daddr {others}"})

    def drop_packets(self, name: str, match_of_hook: dict[str, str]) -> None:
        def nft(command: str) -> str:
            return subprocess.check_output([*self.hosts.machines[name].prefix, "nft", command], text=True)

        def reconnect() -> None:
            if not re.search("packets [1-9]", nft("list table cut")):
                raise RuntimeError(f"the partition of {name} dropped no packet")
            nft("delete table cut")

        self.disturbed.add(name)
        nft("add table cut")
        for hook, match in match_of_hook.items():
            nft(f"add chain cut {hook} {{ type filter hook {hook} priority 0; }}")
            nft(f"add rule cut {hook} {match} counter drop")
        self.repairs.callback(reconnect)

    def wait_for_removal(self) -> None:
        def is_gone() -> bool:
            return all(worker["worker_id"] != self.worker for worker in self.hosts.api("/v1/workers")["items"])

        wait_for(f"the removal of {self.worker}", is_gone, 120, 1)
