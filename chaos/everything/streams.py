"""The work of the queue `streams`, and the checks of its results."""

import collections
import shutil
import uuid

from counterparts.kafka import Kafka
from flink.clusters import FlinkJob
from flink.test_applications import Applied
from harness import HUB, WORK_USER, wait_for
from hosts import GUARANTEE_SECONDS, GUARANTEES, Hosts
from streaming.production import CONFIG, Installation, Traffic

# The value of this key of the running job tells the versions apart.
NAME_KEY = "pipeline.global-job-parameters.version"
SPARE_SECONDS = 180


class Streams:
    """A Flink application from Kafka to Kafka with a spare TaskManager, whose queue lends the rest of its guarantee."""

    def __init__(self, hosts: Hosts, flink: Installation) -> None:
        self.hosts, self.tenant = hosts, hosts.add_tenant("streams")
        kafka = Kafka(hosts.sandbox, HUB)
        self.traffic = Traffic(hosts.sandbox, kafka, flink)
        self.traffic.set_rate(10)

        password = hosts.secrets / "kafka.password"
        password.write_text(kafka.password)
        self.arguments = [f"name={self.traffic.name}", f"bootstrap.servers={kafka.secure}"]
        program = {"jar": flink.jobs, "jars": flink.connector, "class": "Counts", "args": self.arguments}
        access = {"files": [kafka.certificate], "env_files": {"KAFKA_PASSWORD": password}}
        retention = {"savepoints": {"every": "2m", "keep": 1}, "keep_state_for": "1s"}
        keys = {"config": CONFIG | {NAME_KEY: "first"}, "spare_taskmanagers": 1}
        self.app = Applied(self.tenant, hosts.folder, **keys, **program, **access, **retention)

        self.app.storage.mkdir()
        shutil.chown(self.app.storage, WORK_USER)
        self.app.apply()

        self.stable_name, self.released_name, self.requests = "first", None, 1
        self.outcomes: collections.Counter[str] = collections.Counter()

    def places(self, without: str = "") -> list[str]:
        """The machine of each process, except that of the allocation `without`."""
        processes = self.app.jobmanagers() | self.app.taskmanagers() | self.app.controllers()
        return [held["task_manager_id"] for key, held in processes.items() if key != without]

    def wait_for_spare(self) -> str:
        """Returns the allocation of the only spare, once its process runs and `flink get` counts it."""

        def ready() -> list[str]:
            spares = list(self.app.spares())
            is_running = len(spares) == 1 and spares[0] in self.hosts.sandbox.launched()
            return spares if is_running and self.app.verb("get").get("spares_ready") == 1 else []

        return wait_for("one spare TaskManager", ready, SPARE_SECONDS, 1)[0]

    def uses(self, allocation: str) -> bool:
        return any(held["allocation_id"] == allocation for held in self.app.working())

    def release(self, mode: str, is_bad: bool = False) -> None:
        self.requests += 1
        self.released_name = "throws" if is_bad else f"release-{self.requests}"
        arguments = [*self.arguments, "fault=throws"] if is_bad else self.arguments
        self.app.apply("--wait", "0s", args=arguments, config={NAME_KEY: self.released_name}, upgrade=mode)

    def running_name(self) -> str:
        job = FlinkJob(self.app).id
        config = wait_for("the job's configuration", lambda: self.app.rest(f"/jobs/{job}/config"))
        return config["execution-config"]["user-config"]["version"]

    def wait_for_progress(self) -> tuple[str, int]:
        """Waits for the outcome of a release, a new checkpoint and new output. The result changes if the job restarts."""
        wait_for("the outcome of the release", lambda: self.app.state()["answered"] == self.requests, 400, 1)
        if self.released_name:
            version = self.app.verb("history")[-1]
            self.outcomes[version["outcome"]] += 1
            if version["outcome"] == "stable":
                self.stable_name = self.released_name
            else:
                # Faults can fail a good version too, but never without a stated cause.
                print(f"    {self.released_name}: {version['outcome']}: {version['error']}", flush=True)
            self.released_name = None

        self.traffic.wait_for_output()
        restores = FlinkJob(self.app).wait_for_checkpoint()["counts"]["restored"]
        assert self.running_name() == self.stable_name, f"the running version is not {self.stable_name}"
        return self.app.leader()["allocation_id"], restores

    def check_guarantee(self) -> None:
        """Asks for all that the queue has lent, except room for a move of the application."""
        job, cores = f"reclaim-{uuid.uuid4()}", GUARANTEES["streams"] - 5
        wanted = {"name": "lent", "min": cores, "desired": cores, "profile": {"cpu_cores": 1}}
        self.tenant.cli("jobs", "put", job, "--queue", "streams")
        self.tenant.api(f"/v1/jobs/{job}/requirements", "PUT", {"version": 1, "requirements": [wanted]})
        wait_for("the guarantee of streams", lambda: len(self.tenant.allocations(job)) == cores, GUARANTEE_SECONDS, 1)
        self.tenant.cli("jobs", "delete", job)

    def finish(self) -> None:
        def has_only_kept_starts() -> bool:
            return all(map(self.app.needs_folder, {path.name for path in self.app.storage.glob("**/app-*")}))

        # The controller cleans up only while the job runs.
        wait_for("the removal of earlier starts", has_only_kept_starts, interval=1)
        self.traffic.check_exact()
        self.tenant.cli("flink", "down", "app")
        wait_for("all processes to end", lambda: not self.app.processes() and not self.app.controllers())
