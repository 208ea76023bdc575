"""The work of the two tenants, and the checks of its results. Each tenant uses only its own token."""

import collections
import uuid
from pathlib import Path

from applications import Sums
from clusters import Flink
from fleet import wait_for
from hosts import GUARANTEES, Hosts
from recovery import INCREMENTAL

HERE = Path(__file__).parent
KEEP_SECONDS = 25
GUARANTEE_SECONDS = 60


class Streams:
    """A Flink application, whose queue lends the rest of its guarantee."""

    def __init__(self, hosts: Hosts, flink: Flink) -> None:
        self.tenant = hosts.add_tenant("streams")
        self.app = Sums(self.tenant, hosts.sandbox, flink, config=INCREMENTAL, savepoints={"every": "2m", "keep": 1})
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
        self.app.finish()
        self.tenant.cli("flink", "down", "app")


class Research:
    """Batches that keep the fleet full, and one gang at a time."""

    TASKS, RANKS, STEPS = 100, 3, 300

    def __init__(self, hosts: Hosts) -> None:
        self.tenant, self.shared = hosts.add_tenant("research"), hosts.folder / "shared"
        self.open: dict[str, list[str]] = {"gang": [], "batch": []}
        self.submitted: collections.Counter[str] = collections.Counter()
        self.submit_more()

    def submit_more(self) -> None:
        self.collect()
        if not self.open["gang"]:
            # A rank fails when it loses another one, which uses up a retry.
            self.submit("gang", "python", "rank.py", "--gang", "--tasks", self.RANKS, "--retries", 50, "--priority", 1)
        while len(self.open["batch"]) < 3:
            # No task fails by itself, and no fault may use up a retry.
            self.submit("batch", "sh", "task.sh", "--tasks", self.TASKS, "--parallel", 16, "--retries", 0)

    def submit(self, kind: str, launcher: str, script: str, *options: object) -> None:
        self.submitted[kind] += 1
        job = f"{kind}-{self.submitted[kind]}"
        (self.shared / job).mkdir(parents=True)
        terms = ["--profile", "cpu=1,heap=128MiB", "--keep-for", f"{KEEP_SECONDS}s", *options]
        program = ["--launcher", launcher, "--file", HERE / script, "--", script, self.shared / job, self.STEPS]
        self.tenant.cli("submit", job, *terms, *program)
        self.open[kind].append(job)

    def collect(self) -> bool:
        """Checks and deletes the jobs that have ended. Returns whether all have."""
        twice = list(self.shared.glob("*/*.twice"))
        assert not twice, f"two copies of a task ran at once: {twice}"
        for kind, jobs in self.open.items():
            for job in list(jobs):
                batch = self.tenant.api(f"/v1/jobs/{job}/batch")
                assert batch["failed"] == 0, f"a task of {job} has failed: {batch}"
                if batch["status"] == "succeeded":
                    self.check_result(kind, self.shared / job)
                    self.tenant.cli("jobs", "delete", job)
                    jobs.remove(job)
        return not any(self.open.values())

    def check_result(self, kind: str, folder: Path) -> None:
        if kind == "gang":
            found = (folder / "checkpoint").read_text()
            assert found == f"{self.STEPS} {sum(range(self.STEPS + 1)) * sum(range(self.RANKS))}", f"{folder} has {found}"
        else:
            squares = {int(file.stem): file.read_text() for file in folder.glob("*.result")}
            assert squares == {index: f"{index**2}\n" for index in range(self.TASKS)}, f"{folder} has {squares}"

    def check_guarantee(self) -> None:
        def is_met() -> bool:
            # All batches can end together, and a queue without demand gets nothing.
            self.submit_more()
            return len(self.tenant.api("/v1/allocations")["items"]) >= GUARANTEES["research"]

        wait_for("the guarantee of research", is_met, GUARANTEE_SECONDS, 1)

    def finish(self) -> None:
        (self.shared / "hurry").touch()
        wait_for("all tasks", self.collect, interval=1)
