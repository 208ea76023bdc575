"""benches/flink-kafka. Both systems run `java/Counts.java` as an application, with a standby JobManager and RocksDB on S3."""

import argparse
import itertools
import os
import statistics

from clusters import TUNED, Standalone, start_zookeeper
from exactly_once import kill
from hadoop import fetch
from harness import Sandbox, http, wait_for
from production import CONFIG, JVM, S3_VARIABLES, Systems, Traffic, prepared, s3_options

EVENTS = ("kill_jobmanager", "kill_taskmanager", "upgrade")
KEYS = 5000
MEMORY = {"taskmanager.memory.managed.size": "256m"}
# Flink's scripts would pass these.
OPENS = [f"--add-opens=java.base/java.{name}=ALL-UNNAMED" for name in ("lang", "io", "nio", "net", "util", "util.concurrent")]


class OnSlotkeeper:
    def __init__(self, sandbox: Sandbox, systems: Systems, words: list[str]):
        keys = {"jobmanagers": 2, "stable_after": None, "taskmanager_memory": "1600m", "config": MEMORY}
        site, self.app = prepared(sandbox, systems, "2.2", "s3a", servers=3, **keys)
        # The standby needs another agent.
        site.start_agent("second")
        self.traffic, self.words, self.wait_for_standby = self.app.traffic, words, self.app.wait_for_standby
        self.upgrade()

    def kill_jobmanager(self) -> None:
        kill(self.app, self.app.leader())

    def kill_taskmanager(self) -> None:
        kill(self.app, next(iter(self.app.taskmanagers().values())))

    def upgrade(self) -> None:
        self.app.apply(args=self.app.version(*self.words))


class OnZooKeeper(Standalone):
    """A killed process starts again at once, as under systemd."""

    def __init__(self, sandbox: Sandbox, systems: Systems, words: list[str]):
        flink = systems.flink("2.2")
        self.traffic = Traffic(sandbox, systems.kafka, flink)
        self.storage = f"s3a://bucket/{self.traffic.name}"
        self.words = [f"name={self.traffic.name}", f"bootstrap.servers={systems.kafka.secure}", *words]
        self.variables = S3_VARIABLES | {"KAFKA_PASSWORD": systems.kafka.password, "FLINK_PLUGINS_DIR": f"{flink.home}/plugins"}
        (sandbox.folder / "broker.pem").symlink_to(systems.kafka.certificate)

        options = CONFIG | MEMORY | TUNED | s3_options(systems.s3) | start_zookeeper(sandbox, f"{fetch('hadoop')}/*")
        options |= {"high-availability.storageDir": self.storage, "execution.checkpointing.dir": f"{self.storage}/checkpoints"}
        super().__init__(sandbox, flink, "bench", options)

    def launch(self, name: str, command: list) -> None:
        classes = command.index("-cp") + 1
        command[classes] += "".join(f":{jar}" for jar in self.flink.connector)
        if "jobmanager" in name:
            command[classes + 1] = "org.apache.flink.container.entrypoint.StandaloneApplicationClusterEntryPoint"
            command += ["--job-classname", "Counts", *self.words]
        command[1:1] = [*JVM.split(), *OPENS]
        self.sandbox.start(name, command, env=os.environ | self.variables, cwd=self.sandbox.folder)

    def kill_jobmanager(self) -> None:
        leader = self.leader()
        self.sandbox.kill(f"bench-jobmanager-{leader}")
        self.start_jobmanager(leader)

    def kill_taskmanager(self) -> None:
        self.sandbox.kill("bench-taskmanager")
        self.start_taskmanager()

    def upgrade(self) -> None:
        """By hand: a stop with a savepoint, and at once new processes that start from it."""
        job = f"http://{self.address()}/jobs/{wait_for('the job', lambda: self.rest('/jobs'))['jobs'][0]['id']}"
        trigger = http(f"{job}/stop", "POST", {"targetDirectory": f"{self.storage}/savepoints"})["request-id"]
        savepoint = wait_for("the savepoint", lambda: http(f"{job}/savepoints/{trigger}").get("operation"))["location"]
        self.stop()

        self.options |= {"high-availability.cluster-id": trigger, "execution.state-recovery.path": savepoint}
        for index in range(2):
            self.start_jobmanager(index)
        self.start_taskmanager()


def gap_seconds(system, event: str) -> float:
    system.wait_for_standby()
    system.traffic.wait_for_output()
    first = len(system.traffic.lines("got")) - 1
    getattr(system, event)()
    for _ in range(2):
        system.traffic.wait_for_output()

    times = [line[0] for line in system.traffic.lines("got")[first:]]
    return max(later - earlier for earlier, later in itertools.pairwise(times)) / 1000


def measure(system, arguments: argparse.Namespace) -> dict[str, float]:
    system.traffic.set_rate(arguments.rate)
    wait_for("the whole state", lambda: len(system.traffic.lines("got")) > KEYS, interval=2)

    medians = {}
    for event in EVENTS:
        gaps = [gap_seconds(system, event) for _ in range(arguments.runs)]
        medians[event] = statistics.median(gaps)
        print(f"{type(system).__name__:13} {event:17} gaps in seconds: {gaps}", flush=True)
    system.traffic.check_exact(KEYS)
    return medians


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=int, choices=range(1, 11), default=5)
    parser.add_argument("--state-mb", type=int, default=500)
    parser.add_argument("--rate", type=int, default=100, help="records a second")
    arguments = parser.parse_args()

    words, results = [f"keys={KEYS}", f"bytes={arguments.state_mb * 1_000_000 // KEYS}"], []
    with Sandbox() as shared:
        systems = Systems(shared)
        for kind in (OnZooKeeper, OnSlotkeeper):
            with Sandbox() as sandbox:
                results.append(measure(kind(sandbox, systems, words), arguments))

    theirs, ours = results
    for event in EVENTS:
        print(f"{event:17} median {ours[event]:.1f} s against {theirs[event]:.1f} s: {ours[event] / theirs[event]:.2f}")


if __name__ == "__main__":
    main()
