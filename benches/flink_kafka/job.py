"""What all systems of benches/flink-kafka share: the job, its traffic and its options. Times are seconds since the epoch."""

from __future__ import annotations

import abc
import collections
import secrets
from dataclasses import dataclass
from typing import Any

from counterparts.kafka import Kafka
from harness import Sandbox, wait_for
from streaming.production import Installation, Systems, Traffic, s3_options

KEYS = 5000
STATE_BYTES = 20_000_000
WORKING_TASKMANAGERS = 2
PROCESS_MEMORY = "1600m"
# The tuned rival and Slotkeeper's recipe both have these.
QUICK_RESTART = {
    "heartbeat.interval": "1s",
    "heartbeat.timeout": "5s",
    "restart-strategy.type": "fixed-delay",
    "restart-strategy.fixed-delay.attempts": "1000000",
    "restart-strategy.fixed-delay.delay": "0s",
}
# The cooldown would only make one event wait for the previous one.
ADAPTIVE = {"jobmanager.scheduler": "adaptive", "jobmanager.adaptive-scheduler.executing.cooldown-after-rescaling": "0s"}


class TimedTraffic(Traffic):
    """Knows when each record was sent and seen. It parses each line once, so that polling takes little processor time."""

    def __init__(self, sandbox: Sandbox, kafka: Kafka, flink: Installation) -> None:
        super().__init__(sandbox, kafka, flink)
        self.offset = 0
        self.parsed: dict[str, list[list[int]]] = collections.defaultdict(list)
        self.sent_at: list[float] = []
        self.seen_at: dict[int, float] = {}
        self.first_unseen = 0

    def _read(self) -> None:
        with open(self.file, "rb") as file:
            file.seek(self.offset)
            *lines, _unfinished = file.read().split(b"\n")

        for line in lines:
            self.offset += len(line) + 1
            kind, *words = line.decode().split()
            values = [int(word) for word in words]
            self.parsed[kind].append(values)
            if kind == "put":
                self.sent_at.append(values[0] / 1000)
            elif kind == "got":
                self.seen_at.setdefault(values[1], values[0] / 1000)

        while self.first_unseen in self.seen_at:
            self.first_unseen += 1

    def lines(self, kind: str) -> list[list[int]]:
        self._read()
        return self.parsed[kind]

    def is_visible(self, sent_until: float) -> bool:
        """Whether the consumer has seen every record that was sent until then."""
        self._read()
        return self.sent_at[min(self.first_unseen, len(self.sent_at) - 1)] > sent_until

    def last_commit(self, before: float) -> float:
        return max(seen for seen in self.seen_at.values() if seen < before)

    def greatest_age(self, seen_after: float, sent_until: float, counted_from: float = 0) -> float:
        records = ((self.sent_at[number], seen) for number, seen in self.seen_at.items())
        return max(seen - max(sent, counted_from) for sent, seen in records if seen > seen_after and sent <= sent_until)


@dataclass(frozen=True)
class Workload:
    name: str
    is_adaptive: bool = False
    slots: int = 1


class Job:
    """A keyed count from Kafka to Kafka, with topics and a storage folder of its own."""

    def __init__(self, sandbox: Sandbox, systems: Systems, release: str, workload: Workload, interval: float) -> None:
        self.workload = workload
        self.flink = systems.flink(release)
        self.broker = systems.kafka.plain
        self.traffic = TimedTraffic(sandbox, systems.kafka, self.flink)
        self.storage = f"s3a://bucket/{self.traffic.name}"
        self.parallelism = WORKING_TASKMANAGERS * workload.slots

        self.options = s3_options(systems.s3) | {
            # Otherwise each write deletes the markers of all its parent folders, for which SeaweedFS takes locks.
            "s3.directory.marker.retention": "keep",
            "state.backend.type": "rocksdb",
            "execution.checkpointing.incremental": "true",
            "execution.checkpointing.interval": f"{round(interval * 1000)}ms",
        }
        if workload.is_adaptive:
            self.options |= ADAPTIVE

    def start_traffic(self, rate: int) -> None:
        """Starts with a record for each key, which builds the whole state."""
        self.traffic.set_rate(KEYS)
        wait_for("a record for each key", lambda: len(self.traffic.lines("put")) >= KEYS)
        self.traffic.set_rate(rate)

    def new_arguments(self) -> list[str]:
        """The arguments of a new version of java/Counts.java."""
        state = [f"keys={KEYS}", f"bytes={STATE_BYTES // KEYS}"]
        return [f"name={self.traffic.name}", f"bootstrap.servers={self.broker}", *state, f"version={secrets.token_hex(3)}"]

    def change_parallelism(self) -> None:
        """Alternates between all slots of the working TaskManagers and one fewer."""
        slots = WORKING_TASKMANAGERS * self.workload.slots
        self.parallelism = slots - 1 if self.parallelism == slots else slots


class System(abc.ABC):
    """One way to run the job. Its constructor starts the job."""

    def __init__(self, sandbox: Sandbox, job: Job) -> None:
        self.sandbox = sandbox
        self.job = job

    @abc.abstractmethod
    def rest(self, path: str) -> Any:
        """Asks the leading JobManager."""

    @abc.abstractmethod
    def wait_until_complete(self) -> None:
        """Waits for the standby and the spare, if the system has them."""

    @abc.abstractmethod
    def leader_pid(self) -> int: ...

    @abc.abstractmethod
    def taskmanager_pid(self, resource_id: str) -> int: ...

    @abc.abstractmethod
    def recover(self, pid: int, is_frozen: bool, since: float) -> None:
        """Does what the operator's tools do after a process was killed or frozen."""

    @abc.abstractmethod
    def upgrade(self) -> None: ...

    @abc.abstractmethod
    def rescale(self) -> None:
        """Applies the job's new parallelism."""

    @abc.abstractmethod
    def stop(self) -> None: ...

    def running_job(self, since: float = 0) -> str | None:
        """The job's REST path, if all its tasks run and it has started or restarted since then. Flink does not cache this."""
        for job in self.rest("/jobs/overview")["jobs"]:
            is_running = job["state"] == "RUNNING" and 0 < job["tasks"]["running"] == job["tasks"]["total"]
            if is_running and job["last-modification"] / 1000 > since:
                return f"/jobs/{job['jid']}"
        return None

    def subtasks(self, view: str = "") -> list[dict[str, Any]]:
        """The subtasks of all vertices, from a cache of 3 s. There are none unless the job runs with its parallelism."""
        job = self.running_job()
        vertices = self.rest(job)["vertices"] if job else []
        if any(vertex["parallelism"] != self.job.parallelism or vertex["status"] != "RUNNING" for vertex in vertices):
            return []
        return [subtask for vertex in vertices for subtask in self.rest(f"{job}/vertices/{vertex['id']}{view}")["subtasks"]]
