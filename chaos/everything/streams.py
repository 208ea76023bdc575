"""The work of the queue `streams`, and the checks of its results."""

import collections
import uuid

from applications import Sums
from clusters import Flink
from harness import wait_for
from hosts import GUARANTEE_SECONDS, GUARANTEES, Hosts
from recovery import INCREMENTAL


class Streams:
    """A Flink application, whose queue lends the rest of its guarantee."""

    def __init__(self, hosts: Hosts, flink: Flink) -> None:
        self.tenant = hosts.add_tenant("streams")
        retention = {"savepoints": {"every": "2m", "keep": 1}, "keep_state_for": "1s"}
        self.app = Sums(self.tenant, hosts.sandbox, flink, config=INCREMENTAL, **retention)
        self.app.apply()
        self.stable_name, self.released_name, self.requests = "first", None, 1
        self.kept_starts = 1
        self.outcomes: collections.Counter[str] = collections.Counter()

    def places(self) -> list[str]:
        processes = self.app.jobmanagers() | self.app.taskmanagers() | self.app.controllers()
        return [held["task_manager_id"] for held in processes.values()]

    def release(self, mode: str, is_bad: bool = False) -> None:
        self.requests += 1
        self.released_name = "throws" if is_bad else f"release-{self.requests}"
        self.app.apply("--wait", "0s", args=self.app.named(self.released_name), upgrade=mode)

    def wait_for_progress(self) -> tuple[str, int]:
        """Waits for the outcome of a release and a new checkpoint. The result changes if the job restarts."""
        wait_for("the outcome of the release", lambda: self.app.state()["answered"] == self.requests, 400, 1)
        if self.released_name:
            version = self.app.verb("history")[-1]
            self.outcomes[version["outcome"]] += 1
            if version["outcome"] == "stable":
                self.stable_name, self.kept_starts = self.released_name, 2
            else:
                # The stable version has now started from two folders, and runs in a third.
                self.kept_starts = 3
                # Faults can fail a good version too, but never without a stated cause.
                print(f"    {self.released_name}: {version['outcome']}: {version['error']}", flush=True)
            self.released_name = None
        restores = self.app.checkpoint()["counts"]["restored"]
        assert self.app.running_name() == self.stable_name, f"the running version is not {self.stable_name}"
        return self.app.leader()["allocation_id"], restores

    def check_guarantee(self) -> None:
        """Asks for all that the queue has lent, except room for a move of the application."""
        job, cores = f"reclaim-{uuid.uuid4()}", GUARANTEES["streams"] - 4
        wanted = {"name": "lent", "min": cores, "desired": cores, "profile": {"cpu_cores": 1}}
        self.tenant.cli("jobs", "put", job, "--queue", "streams")
        self.tenant.api(f"/v1/jobs/{job}/requirements", "PUT", {"version": 1, "requirements": [wanted]})
        wait_for("the guarantee of streams", lambda: len(self.tenant.allocations(job)) == cores, GUARANTEE_SECONDS, 1)
        self.tenant.cli("jobs", "delete", job)

    def finish(self) -> None:
        def has_only_kept_starts() -> bool:
            return len({path.name for path in self.app.storage.glob("**/app-*")}) <= self.kept_starts

        # The controller cleans up only while the job runs.
        wait_for("the removal of earlier starts", has_only_kept_starts, interval=1)
        self.app.finish()
        self.tenant.cli("flink", "down", "app")
