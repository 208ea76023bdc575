"""The tests of `run` on the job autoscaler."""

import os
import signal
import subprocess
import time

from harness import PATIENCE_SECONDS, Sandbox, Slotkeeper, wait_for

from .clusters import ADAPTIVE, Flink, patient_fleet, start_flink_dev, step
from .test_applications import Applied, secured

# One subtask of the vertex `select` handles almost 50 records a second.
BASE_RATE = 28
AUTOSCALE = {"mode": "on", "window": "12s", "scale_down_after": "18s", "catch_up": "2m"}
QUICK = ADAPTIVE | {
    "metrics.fetcher.update-interval": "1s",
    "slot.idle.timeout": "5s",
    "resourcemanager.taskmanager-timeout": "10s",
}
FITS = "fits the load"


class Paced(Applied):
    """`java/PacedWork.java`, whose input rate the caller sets. It starts without input."""

    def __init__(self, slotkeeper: Slotkeeper, sandbox: Sandbox, flink: Flink, **keys: object) -> None:
        self.input, self.arrivals = sandbox.folder / "input", (0, 0, 0)
        self.set_rate(0)
        program = {"jar": flink.jobs, "class": "PacedWork", "args": [self.input]}
        super().__init__(slotkeeper, sandbox.folder, **program, config=QUICK, **keys)

    def set_rate(self, rate: int) -> None:
        (since_ms, count, old_rate), now_ms = self.arrivals, int(time.time() * 1000)
        self.arrivals = (now_ms, count + (now_ms - since_ms) * old_rate // 1000, rate)
        draft = self.input.with_suffix(".new")
        draft.write_text(" ".join(map(str, self.arrivals)))
        draft.replace(self.input)

    def scaling(self) -> dict:
        return self.verb("get")["application"].get("scaling") or {"status": "", "decisions": []}

    def wait_for_status(self, part: str) -> None:
        wait_for(f"the status `{part}`", lambda: part in self.scaling()["status"], interval=1)

    def job(self, path: str = "") -> dict:
        return wait_for("the job", lambda: [self.rest(f"/jobs/{job['id']}{path}") for job in self.rest("/jobs")["jobs"]])[0]

    def parallelism(self) -> list[int]:
        """Of each vertex, once all run."""

        def running() -> list[int]:
            vertices = self.job()["vertices"]
            return [each["parallelism"] for each in vertices] if all(each["status"] == "RUNNING" for each in vertices) else []

        return wait_for("all tasks to run", running, interval=1)

    def wait_for_parallelism(self, *expected: int) -> None:
        wait_for(f"the parallelism {expected}", lambda: self.parallelism() == list(expected), interval=1)

    def keeps_up(self) -> bool:
        """Whether the backlog is less than a second of input."""
        source = self.job()["vertices"][0]["id"]
        metrics = self.job(f"/vertices/{source}/subtasks/metrics?get=Source__arrivals.pendingRecords")
        return any(metric["sum"] < self.arrivals[2] for metric in metrics)


def test_the_autoscalers_decisions_hold_on_a_model(flink: Flink) -> None:
    command = [*flink.java("io.slotkeeper.flink.scaling.SizingCheck"), os.environ.get("CI_SEED", "1")]
    subprocess.run(command, check=True, timeout=PATIENCE_SECONDS)


def test_an_autoscaled_job_and_its_pool_follow_the_input(sandbox: Sandbox, flink: Flink) -> None:
    dev = start_flink_dev(sandbox, flink, "--task-managers", 0, home=flink.home)
    # A worker holds one TaskManager, or the JobManager and the controller.
    size = ["--total-profile", "cpu=2,heap=1300MiB", "--flink-version", flink.version]
    dev.cli("pools", "put", "flink", "--provider", "local", "--max", 8, "--idle-timeout", "2s", *size)
    dev.api("/v1/queues/team", "PUT", {"maximum": {"slots": 3}})
    # `max` bounds the processes that a busy machine has to start.
    app = Paced(dev, sandbox, flink, queue="team", slots=2, autoscale=AUTOSCALE | {"max": 4})
    app.apply()
    app.set_rate(BASE_RATE)
    app.wait_for_status(FITS)
    workers = len(dev.cli("pools", "workers"))

    step("the input rises fourfold; the job and the pool grow once the queue allows it")
    app.set_rate(4 * BASE_RATE)
    app.wait_for_status("queue `team`")
    assert len(app.taskmanagers()) == 1
    dev.api("/v1/queues/team", "PUT", {})
    wait_for("the job to keep up", app.keeps_up, interval=1)
    chosen, decisions = app.parallelism(), app.scaling()["decisions"]
    assert chosen[:2] == [1, 4] and len(dev.cli("pools", "workers")) == workers + 1, decisions
    assert decisions[0]["applied"] and "records/s" in decisions[0]["vertices"][0]["reason"]

    step("kill -9 of the controller and the JobManager loses no decision")
    for held in (app.controller(), app.leader()):
        os.kill(sandbox.launched()[held["allocation_id"]], signal.SIGKILL)
    app.wait_for_status("Measuring")
    app.wait_for_parallelism(*chosen)
    assert app.scaling()["decisions"] == decisions

    step("an upgrade keeps the chosen parallelism")
    # With this window the autoscaler makes no new decision.
    app.apply(args=[app.input, "second"], autoscale=AUTOSCALE | {"window": "1h"})
    app.wait_for_parallelism(*chosen)

    step("the input falls, and the job and the pool shrink")
    app.set_rate(BASE_RATE // 2)
    app.apply(autoscale=AUTOSCALE | {"max": 4})
    app.wait_for_parallelism(1, 1, 1)
    wait_for("one TaskManager", lambda: len(app.taskmanagers()) == 1)
    # The new JobManager has started beside the old one, and so not on the controller's worker.
    used = {held["task_manager_id"] for held in dev.api("/v1/allocations")["items"]}
    wait_for("the other workers to go", lambda: len(dev.cli("pools", "workers")) == len(used), interval=1)


def test_a_tenants_autoscaler_advises_and_then_scales_within_a_parent_queue(sandbox: Sandbox, flink: Flink) -> None:
    fleet, tenant = secured(sandbox, flink, agents=1, queue={})
    fleet.api("/v1/queues/department", "PUT", {"maximum": {"slots": 4}})
    fleet.api("/v1/queues/team", "PUT", {"parent": "department"})
    app = Paced(tenant, sandbox, flink, queue="team", slots=1, autoscale=AUTOSCALE | {"mode": "advise"})
    app.set_rate(4 * BASE_RATE)
    app.apply()
    app.wait_for_status("advice")
    advice, processes = app.scaling()["decisions"][-1], app.processes()
    assert not advice["applied"] and "the queue's limits allow 2 slots" in advice["vertices"][0]["reason"], advice
    assert app.parallelism() == [1, 1, 1]

    step("the mode changes without a restart, and the servers' leader is killed")
    app.apply(autoscale=AUTOSCALE)
    leader = fleet.leader()
    sandbox.kill(f"server-{leader}")
    fleet.start_server(leader)
    app.wait_for_status("stays at 2: the queue's limits")
    assert app.parallelism() == [1, 2, 2] and processes < app.processes()
    assert "the queue's limits allow 2 slots" in tenant.run("flink", "get", app.name).stdout


def test_a_step_that_fails_the_job_is_undone_and_an_upgrade_starts_with_the_chosen_size(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    app = Paced(fleet, sandbox, flink, slots=2, parallelism=2, autoscale=AUTOSCALE | {"exclude": ["store", "absent"]})
    app.input.with_suffix(".too-few").touch()
    app.set_rate(2)
    app.apply()
    wait_for("the step and its undoing", lambda: len(app.scaling()["decisions"]) == 2, interval=1)
    shrunk, undone = app.scaling()["decisions"]
    assert [(vertex["name"], vertex["to"]) for vertex in shrunk["vertices"]] == [("select", 1)]
    assert "does not fit one subtask" in undone["reason"] and undone["vertices"][0]["to"] == 2
    app.wait_for_parallelism(1, 2, 2)
    app.wait_for_status("No vertex matches `absent`")

    step("the new version never runs with the file's parallelism, except where it is excluded")
    applied = app.apply(parallelism=1, autoscale=AUTOSCALE | {"window": "1h", "exclude": ["store"]})
    assert app.parallelism() == [1, 2, 1] and applied["jobs"][0]["restarts"] == 0
