"""Slotkeeper's side of benches/flink-kafka."""

from typing import Any

from flink.test_applications import Applied
from harness import Sandbox, wait_for
from streaming.production import S3_VARIABLES, Laptop, Site

from .job import PROCESS_MEMORY, QUICK_RESTART, WORKING_TASKMANAGERS, Job, System

# The rival's processes have no processor quota, so these get none either.
AGENT_OPTIONS = ("--slots", 8, "--total-profile", "cpu=16,heap=16GiB", "--isolation", "off")


class Defaults(System):
    """`flink apply` on three servers and three agents, with TLS and tokens."""

    def __init__(self, sandbox: Sandbox, job: Job) -> None:
        super().__init__(sandbox, job)
        self.site = Site(sandbox, job.flink, servers=3)
        for index in range(WORKING_TASKMANAGERS + 1):
            self.site.start_agent(f"agent-{index}", AGENT_OPTIONS)

        self.laptop = Laptop(self.site, "owner")
        self.app = Applied(self.laptop, self.laptop.folder)
        # This replaces the tests' options for Java, restarts and leases.
        self.app.keys = self.file_keys()
        self.upgrade()

    def file_keys(self) -> dict[str, Any]:
        return {
            "name": self.app.name,
            "jar": self.laptop.copy(self.job.flink.jobs),
            "class": "Counts",
            "jars": [self.laptop.copy(jar) for jar in self.job.flink.connector],
            "storage_dir": self.job.storage,
            "parallelism": self.job.parallelism,
            "slots": self.job.workload.slots,
            "jobmanager_memory": PROCESS_MEMORY,
            "taskmanager_memory": PROCESS_MEMORY,
            "env": S3_VARIABLES,
            "config": self.job.options,
        }

    def rest(self, path: str) -> Any:
        return self.app.rest(path)

    def wait_until_complete(self) -> None:
        """There is neither a standby nor a spare."""

    def leader_pid(self) -> int:
        return self.site.pid_of(self.app.leader())

    def taskmanager_pid(self, resource_id: str) -> int:
        return self.site.pid_of(self.app.taskmanagers()[resource_id])

    def recover(self, pid: int, is_frozen: bool, since: float) -> None:
        """Slotkeeper gets no help."""

    def upgrade(self) -> None:
        self.app.apply(args=self.job.new_arguments())

    def rescale(self) -> None:
        self.app.apply(parallelism=self.job.parallelism)

    def stop(self) -> None:
        """The sandbox stops the agents. `flink down` would delete the logs."""


class Recipe(Defaults):
    """The settings for the quickest recovery."""

    def file_keys(self) -> dict[str, Any]:
        recipe = {"jobmanagers": 2, "spare_taskmanagers": 1, "commit": "early", "config": self.job.options | QUICK_RESTART}
        # The rival's ports have no TLS either.
        return super().file_keys() | recipe | {"tls": False}

    def recover(self, pid: int, is_frozen: bool, since: float) -> None:
        """As for the tuned rival, no JVM starts during the outage. On a real fleet it has other processors."""
        self._set_all_agents("cordon")
        wait_for("new output", lambda: self.job.traffic.is_visible(since))
        self._set_all_agents("uncordon")

    def _set_all_agents(self, verb: str) -> None:
        for index in range(WORKING_TASKMANAGERS + 1):
            self.site.api(f"/v1/task-managers/agent-{index}/{verb}", "POST", {})

    def wait_until_complete(self) -> None:
        self.app.wait_for_standby()
        wait_for("a ready spare", self.app.spares, interval=0.5)
