"""The tests of `run` on batch applications: their result, restarts, and edits while they run."""

import subprocess
from pathlib import Path

from harness import PATIENCE_SECONDS, Sandbox, wait_for

from .clusters import LEASE, SMALL_PROCESSES, Flink, patient_fleet, step
from .test_applications import Applied

UNTIL_FINISHED = ("--until", "finished")


class Batches(Applied):
    """`java/Batches.java`, without a restart strategy."""

    def __init__(self, sandbox: Sandbox, flink: Flink) -> None:
        fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
        super().__init__(fleet, sandbox.folder, **{"jar": flink.jobs, "class": "Batches"})
        self.sandbox = sandbox
        self.keys["config"] = SMALL_PROCESSES | LEASE

    def jobs(self, *names: str) -> list:
        return [self.sandbox.folder, *names]

    def flag(self, name: str) -> Path:
        """Creates a file that `Batches.java` looks for."""
        file = self.sandbox.folder / name
        file.touch()
        return file

    def rows(self, table: str) -> int:
        return sum(len(file.read_text().splitlines()) for file in self.sandbox.folder.glob(f"{table}/*/part-*"))

    def start_waiting(self, name: str) -> subprocess.Popen:
        return self.sandbox.start(name, self.slotkeeper.command("flink", "apply", self.file, *UNTIL_FINISHED))

    def said_by(self, name: str) -> str:
        return (self.sandbox.folder / f"{name}.log").read_text()

    def without_yes(self) -> list[str]:
        return [word for word in self.slotkeeper.command("flink", "apply", self.file) if word != "--yes"]


def test_a_batch_application_finishes_or_fails_and_restarts_only_on_request(sandbox: Sandbox, flink: Flink) -> None:
    app = Batches(sandbox, flink)
    waits, fails = app.flag("load.waits"), app.flag("load.fails")
    app.keys = app.write(args=app.jobs("load"))
    done = app.slotkeeper.run("flink", "apply", app.file)
    assert done.returncode == 0 and "still running" in done.stderr, done.stderr

    step("the unchanged file waits for the failure, which is final")
    command = app.start_waiting("first")
    wait_for("the command to wait", lambda: "waiting for the application to finish" in app.said_by("first"))
    waits.unlink()
    assert command.wait(PATIENCE_SECONDS) == 1 and "a bad record" in app.said_by("first"), app.said_by("first")
    state = app.state()
    assert (state["phase"], state["restart_at"], state["history"][0]["outcome"]) == ("failed", None, "failed"), state

    step("with `restart.failed`, the command waits through a restart")
    app.write(restart={"failed": True}, stable_after="1m")
    command = app.start_waiting("second")
    wait_for("the failure", lambda: app.state()["failures"])
    fails.unlink()
    assert command.wait(PATIENCE_SECONDS) == 0, app.said_by("second")
    assert app.rows("load") == 100

    step("the same file again runs nothing")
    assert app.slotkeeper.cli("flink", "apply", app.file, *UNTIL_FINISHED)["application"]["phase"] == "finished"
    assert app.rows("load") == 100


def test_an_edit_stops_a_batch_job_only_after_a_question_and_never_rolls_back_to_it(sandbox: Sandbox, flink: Flink) -> None:
    app = Batches(sandbox, flink)
    app.flag("load.waits")
    app.apply("--wait", "0s", args=app.jobs("load"))
    wait_for("the JobManager", app.jobmanagers)

    step("the controller refuses an edit that came before the job was submitted")
    app.write(args=app.jobs("other"))
    assert sandbox.start("early", app.without_yes()).wait(PATIENCE_SECONDS) != 0
    assert "batch job" in app.said_by("early") and "--yes" in app.said_by("early"), app.said_by("early")
    app.wait_for_phase("running")

    step("the command refuses an edit of the running job")
    request = app.state()["request"]
    assert sandbox.start("late", app.without_yes()).wait(PATIENCE_SECONDS) == 2 and app.state()["request"] == request

    step("a change that needs no restart needs no question")
    app.write(notify=[], keep_state_for="1h")
    assert sandbox.start("harmless", app.without_yes()).wait(PATIENCE_SECONDS) == 0, app.said_by("harmless")

    step("a confirmed edit fails, and the earlier version stays stopped")
    app.flag("other.fails")
    assert "nothing runs" in app.fail("a bad record", *UNTIL_FINISHED, args=app.jobs("other"), stable_after="1m")


def test_no_restart_repeats_a_finished_batch_job(sandbox: Sandbox, flink: Flink) -> None:
    app = Batches(sandbox, flink)
    fails = app.flag("report.fails")
    said = app.fail("a bad record", *UNTIL_FINISHED, args=app.jobs("load", "report"), restart={"failed": True})
    assert "would repeat its finished jobs" in said and app.state()["restart_at"] is None and app.rows("load") == 100, said

    step("the unchanged file only reports the failure")
    fails.unlink()
    done = app.slotkeeper.run("flink", "apply", app.file, *UNTIL_FINISHED)
    assert done.returncode == 1 and "a bad record" in done.stderr and "flink restart" in done.stderr, done.stderr
    assert (app.rows("load"), app.rows("report")) == (100, 0)

    step("`flink restart` asks before it runs all jobs again")
    asking = [word for word in app.slotkeeper.command("flink", "restart", app.name) if word != "--yes"]
    done = subprocess.run(asking, input="", capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert done.returncode == 2 and "repeats the jobs" in done.stderr and app.rows("load") == 100, done.stderr
    done = app.slotkeeper.run("flink", "restart", app.name)
    assert done.returncode == 0 and "repeats the jobs that had finished" in done.stderr, done.stderr
    app.wait_for_phase("finished")
    assert (app.rows("load"), app.rows("report")) == (200, 100)
