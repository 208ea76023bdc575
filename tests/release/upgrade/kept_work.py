"""What the upgrade must keep beside a Flink application: a batch, a service, logins, history and a schedule."""

import copy
import shutil
import tempfile
from pathlib import Path

from harness import PROGRAM, WORK_USER, Fleet, Slotkeeper, wait_for

# Task N runs until the folder has the file N, and notes each start there.
TASK = (
    'i=$SLOTKEEPER_TASK_INDEX; echo $i >>$0/starts; echo "task $i"; until [ -e $0/$i ]; do sleep 0.2; done; echo $i | tee result'
)
TASKS, PARALLEL = 12, 4
BATCH_KEYS = ("status", "tasks", "succeeded", "failed", "submitted_at", "ended_at", "results")
ATTEMPT_KEYS = ("task", "attempt", "allocation_id", "task_manager_id", "outcome", "exit_code", "started_at", "ended_at")


class Batch:
    """A third of its tasks end before the upgrade, a third run through it, and a third start after it."""

    def __init__(self, tenant: Slotkeeper, folder: Path) -> None:
        self.tenant, self.folder = tenant, folder
        folder.mkdir()
        shutil.chown(folder, WORK_USER)
        size = ["--tasks", TASKS, "--parallel", PARALLEL, "--profile", "cpu=0.5,heap=64MiB"]
        tenant.cli("submit", "batch", "--launcher", "sh", *size, "--", TASK, folder)
        self.let_end(PARALLEL)
        wait_for("the second third", lambda: len(self.starts()) == 2 * PARALLEL)

    def let_end(self, tasks: int) -> None:
        for index in range(tasks):
            (self.folder / str(index)).touch()

    def starts(self) -> list[int]:
        return sorted(map(int, (self.folder / "starts").read_text().split()))

    def finish(self) -> None:
        self.let_end(TASKS)
        self.tenant.cli("wait", "job", "batch")
        assert self.starts() == list(range(TASKS)), f"the tasks have started as {self.starts()}"
        self.tenant.cli("cp", "batch:result", self.folder / "results", "--all-tasks")
        for index in range(TASKS):
            log = self.tenant.run("logs", "batch", "--task", index)
            result = (self.folder / f"results/{index}/result").read_text()
            assert (log.returncode, log.stdout, result) == (0, f"task {index}\n{index}\n", f"{index}\n"), (log, result)


class Service:
    """A requirement with planned moves, which is how the manual of the last release runs a service."""

    NAME, REPLICAS = "web", 2

    def __init__(self, owner: Slotkeeper) -> None:
        self.owner = owner
        owner.cli("jobs", "put", self.NAME)
        self.declare("first")
        self.first = wait_for("the replicas", lambda: len(active := self.active()) == self.REPLICAS and active)

    def declare(self, version: str) -> None:
        options = ["--name", "server", "--desired", self.REPLICAS, "--max-parallel", 1, "--ready-after", "1s"]
        launch = ["--profile", "cpu=0.25,heap=64MiB", "--launcher", "sh", "--", f"echo {version}; exec sleep 1d"]
        self.owner.cli("requirements", "put", self.NAME, *options, *launch)

    def active(self) -> set[str]:
        return {key for key, held in self.owner.allocations(self.NAME).items() if held["state"] == "active"}

    def finish(self) -> None:
        """With the new program, the same declaration keeps the adopted replicas, and another one moves them."""
        self.declare("first")
        self.owner.cli("wait", "job", self.NAME)
        assert self.active() == self.first, f"the replicas were {self.first}, and are {self.active()}"
        assert self.logs() == ["first\n"] * self.REPLICAS, self.logs()

        self.declare("second")
        self.owner.cli("wait", "job", self.NAME)
        wait_for("the new replicas' output", lambda: self.logs() == ["second\n"] * self.REPLICAS)
        self.owner.cli("jobs", "delete", self.NAME)

    def logs(self) -> list[str]:
        return [self.owner.output("logs", self.NAME, "--task", index) for index in range(self.REPLICAS)]


class Logins:
    """Each kind of access that the earlier release grants, and a token that it has revoked."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.callers: dict[str, Slotkeeper] = {
            "admin": fleet.admin,
            "alice": fleet.add_person("alice", "team"),
            "alice's second computer": fleet.login("desktop", fleet.invite("user", "alice", "--queue", "team")),
            "bob": fleet.add_person("bob", "other"),
            "a script": fleet.caller_with(fleet.create_token("script", "--role", "tenant", "--queue", "team")),
            "a viewer": fleet.caller_with(fleet.create_token("viewer", "--role", "viewer")),
        }
        self.rights = {name: self.rights_of(caller) for name, caller in self.callers.items()}
        self.open_invitation = fleet.invite("user", "carol", "--queue", "team")

        self.revoked = fleet.add_person("dave", "team")
        fleet.output("tokens", "revoke", self.rights_of(self.revoked)["token_id"])

    @staticmethod
    def rights_of(caller: Slotkeeper) -> dict:
        token = caller.cli("tokens", "whoami")
        return {key: token.get(key) for key in ("token_id", "role", "queues", "user")}

    def upgrade_programs(self) -> None:
        for caller in (*self.callers.values(), self.revoked):
            caller.program = PROGRAM

    def check(self) -> None:
        for name, caller in self.callers.items():
            rights = self.rights_of(caller)
            assert rights == self.rights[name], f"{name} had {self.rights[name]}, and has {rights}"
        assert "unauthenticated" in self.revoked.run("tokens", "whoami").stderr, "a revoked login is not refused"

    def accept_open_invitation(self) -> None:
        rights = self.rights_of(self.fleet.login("carol", self.open_invitation))
        assert (rights["user"], rights["queues"]) == ("carol", ["team"]), rights


class History:
    """A succeeded, a failed and a cancelled batch in each of the three places of docs/design/services.md.

    Their worker is gone with its disk, so that only the store has their logs and results.
    """

    TASKS = 2
    STATUSES = ("succeeded", "failed", "cancelled")
    SCRIPT = 'i=$SLOTKEEPER_JOB_ID.$SLOTKEEPER_TASK_INDEX; echo "log $i"; echo "$i $(id -un)" >result; exit $0'

    def __init__(self, fleet: Fleet, owner: Slotkeeper) -> None:
        self.fleet, self.owner = fleet, owner
        self.statuses: dict[str, str] = {}
        fleet.start_agent("retired", ["--allow-commands"])

        self.run_batches("archived")
        self.archive_all()
        # The working state keeps one ended batch for each 256 KiB, and packs the older ones.
        fleet.api("/v1/settings", "PATCH", {"history_memory": f"{256 * len(self.STATUSES)}KiB"})
        self.run_batches("packed")
        self.run_batches("recent")

        # An agent completes its uploads before it exits.
        fleet.sandbox.terminate("retired")
        del fleet.sandbox.processes["retired"]
        shutil.rmtree(fleet.folder / "retired")

        if (counts := (self.count_in("store"), self.count_in("memory"))) != (len(self.STATUSES), 2 * len(self.STATUSES)):
            raise RuntimeError(f"the store and the memory have {counts} ended batches")
        self.first_answers = self.answers()
        self.check()

    def run_batches(self, place: str) -> None:
        for status in self.STATUSES:
            job = f"history-{place}-{status}"
            options = ["--tasks", self.TASKS, "--result", "result", *(["--hold"] if status == "cancelled" else [])]
            self.owner.cli("submit", job, *options, "--", "sh", "-c", self.SCRIPT, 3 if status == "failed" else 0)
            if status == "cancelled":
                self.owner.api(f"/v1/jobs/{job}/batch", "DELETE")
            self.owner.run("wait", "job", job)
            self.statuses[job] = status

    def count_in(self, place: str) -> float:
        return self.fleet.metric(f'slotkeeper_batches_ended{{place="{place}"}}')

    def archive_all(self) -> None:
        self.fleet.api("/v1/settings", "PATCH", {"history_memory": "0B"})
        wait_for("all ended batches to move to the store", lambda: self.count_in("memory") == 0, interval=1)

    def answers(self) -> dict:
        """The members that both releases have. A later release may add others."""
        columns = "JobID,User,Partition,State,ExitCode,NodeList,Submit,Start,End"
        rows = self.owner.output("slurm", "sacct", "-nXP", "-S", "2020-01-01", "-o", columns).splitlines()
        found: dict = {"sacct": sorted(row for row in rows if row.startswith("history-"))}
        for job in self.statuses:
            batch = self.owner.api(f"/v1/jobs/{job}/batch")
            attempts = self.owner.cli("jobs", "tasks", job, "--attempts")
            found[job] = [batch[key] for key in BATCH_KEYS], [[one[key] for key in ATTEMPT_KEYS] for one in attempts]
        return found

    def check(self) -> None:
        for key, answer in self.answers().items():
            assert answer == self.first_answers[key], f"the history had {self.first_answers[key]} for {key}, and has {answer}"

        for status in self.STATUSES:
            expected = sorted(job for job, its_status in self.statuses.items() if its_status == status)
            listed = [job["job_id"] for job in self.owner.cli("jobs", "list", "--state", status)]
            assert sorted(job for job in listed if job in self.statuses) == expected, f"the {status} jobs are {listed}"

        for job, status in self.statuses.items():
            assert any(row.startswith(job) for row in self.first_answers["sacct"]), f"`sacct` lacks {job}"
            if status != "cancelled":
                self.check_output(job)

    def check_output(self, job: str) -> None:
        for index in range(self.TASKS):
            with tempfile.TemporaryDirectory() as folder:
                self.owner.cli("cp", f"{job}:result", folder, "--task", index)
                found = (self.owner.output("logs", job, "--task", index), Path(folder, "result").read_text())
            assert found == (f"log {job}.{index}\n", f"{job}.{index} {WORK_USER}\n"), f"task {index} of {job} has {found}"


class Schedule:
    """A schedule of the last release, and a pipeline of a person who has the new program before the others."""

    NAME = "periodic"

    def __init__(self, owner: Slotkeeper, folder: Path) -> None:
        self.starts, self.pipeline = folder / "scheduled-starts", folder / "pipeline.yaml"
        self.starts.touch()
        shutil.chown(self.starts, WORK_USER)
        stage = "launch: {launcher: sh, args: [date]}"
        self.pipeline.write_text(f"{{name: first, {stage}}}\n---\n{{name: second, after: [first], {stage}}}\n")

        owner.cli("submit", self.NAME, "--every", "5s", "--launcher", "sh", "--", "echo $SLOTKEEPER_JOB_ID >>$0", self.starts)
        # Its runs would change the processes that each step compares.
        self.stored = owner.cli("schedules", "pause", self.NAME)
        self.owner = copy.copy(owner)
        self.owner.program = PROGRAM
        self.request = ["submit", "staged", "--spec", self.pipeline, "--wait"]

    def jobs(self, prefix: str = NAME) -> list[str]:
        return sorted(job["job_id"] for job in self.owner.cli("jobs", "list") if job["job_id"].startswith(prefix))

    def check_refusal(self) -> None:
        """Below level 7. The message must name the remedy, and the command must not submit a single job instead."""
        done = self.owner.run(*self.request)
        assert done.returncode != 0 and "finalize-upgrade" in done.stderr, f"a pipeline is not refused clearly: {done}"
        assert not self.jobs("staged"), f"the refused pipeline has left the jobs {self.jobs('staged')}"

    def check_runs(self) -> None:
        self.owner.cli(*self.request)

        found = self.owner.cli("schedules", "get", self.NAME)
        for key in ("every", "owner", "launch", "paused", "created_at"):
            assert found[key] == self.stored[key], f"the schedule was {self.stored}, and is {found}"
        self.owner.cli("schedules", "resume", self.NAME)
        wait_for("two scheduled runs", lambda: len(self.starts.read_text().split()) >= 2)
        self.owner.cli("schedules", "delete", self.NAME)

        runs = self.jobs()
        for run in runs:
            self.owner.cli("wait", "job", run)
        assert self.starts.read_text().split() == runs, f"the runs {runs} have started as {self.starts.read_text().split()}"
