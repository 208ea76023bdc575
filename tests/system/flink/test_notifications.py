"""The tests of `run` on `notify: [fail]`: one message for each failure, also when the controller is killed."""

import json
import os
import re
import signal

from harness import Sandbox, Security, wait_for, write_toml

from .clusters import NO_HANDOVER, Flink, patient_fleet, step
from .test_applications import Sums
from .test_state import NO_RESTART

ELECTION = "/v1/elections/flink.app.controller"
SENTENCE = r"version (\d+) failed at [\d-]+T[\d:.]+Z and ([\w ]+); `slotkeeper flink get app` shows the cause"


class Notifying(Sums):
    """A tenant's application, on a server that appends each notification to a file."""

    def __init__(self, sandbox: Sandbox, flink: Flink, **keys: object) -> None:
        self.received, self.expected = sandbox.folder / "notifications", []
        self.received.touch()
        config = write_toml(sandbox.folder / "server.toml", {"notify_command": f"cat >> {self.received}"})
        self.fleet = patient_fleet(sandbox, flink, 1, Security.FILES, servers=1, server_options=["--config", config])
        self.fleet.api("/v1/queues/team", "PUT", {})
        tenant = self.fleet.caller_with(self.fleet.create_token("team", "--role", "tenant", "--queue", "team"))
        super().__init__(tenant, sandbox, flink, **keys)

    def expect(self, *new: tuple[int, str]) -> None:
        """Waits for these versions and outcomes. Messages arrive in order, so a later call finds a surplus one."""
        self.expected += new
        wait_for("the notification", lambda: self.received.read_text().count("\n") >= len(self.expected))
        messages = [json.loads(line) for line in self.received.read_text().splitlines()]
        assert {(message["event"], message["job_id"]) for message in messages} == {("fail", "flink.app.controller")}
        sentences = [re.fullmatch(SENTENCE, message["detail"]) for message in messages]
        assert [found and (int(found[1]), found[2]) for found in sentences] == self.expected, messages

    def kill_controller(self) -> None:
        old = self.controller()
        os.kill(self.fleet.pid_of(old), signal.SIGKILL)
        wait_for("the next controller", lambda: self.fleet.api(ELECTION).get("allocation_id") not in (None, old["allocation_id"]))

    def wait_for_retirement(self) -> None:
        wait_for("all processes to end", lambda: not self.processes() and not self.controllers())


def test_each_failed_version_is_notified_once_although_the_controller_is_killed(sandbox: Sandbox, flink: Flink) -> None:
    app = Notifying(sandbox, flink)
    step("a first version that fails, before the controller retires")
    app.fail("ClassNotFoundException", notify=["fail"], **{"class": "Missing"})
    app.expect((1, "is stopped"))

    step("nothing without the key, which needs no restart")
    app.apply()
    before = app.processes()
    app.fail("memory", taskmanager_memory="100m")
    assert [change["field"] for change in app.apply(notify=["fail"])["changes"]] == ["notify"]
    assert app.processes() == before

    step("a refused version, whose own file lacks the key")
    app.fail("this version throws", args=app.named("throws"), notify=[])
    app.expect((5, "does not replace the running job"))

    step("a rollback is one message, although its controller is killed")
    app.write(args=app.named("other-uid"), config=NO_HANDOVER)
    request = app.state()["request"] + 1
    app.slotkeeper.cli("flink", "apply", app.file, "--wait", "0s")
    wait_for("the rollback", lambda: app.state()["history"][-1]["outcome"] == "rolled_back", interval=0.02)
    app.kill_controller()
    wait_for("the outcome", lambda: app.state()["answered"] == request)
    app.expect((6, "is rolled back to version 4"))

    step("a controller that dies between its two writes")
    # No signal can hit that moment, so the test makes the first write for the paused controller.
    os.kill(app.fleet.pid_of(app.controller()), signal.SIGSTOP)
    state = app.state()
    state["notification"] = state["notification"].replace("version 6", "version 99")
    app.fleet.api(f"{ELECTION}/records/state", "PUT", {"term": app.fleet.api(ELECTION)["term"], "value": json.dumps(state)})
    app.kill_controller()
    app.expect((99, "is rolled back to version 4"))

    step("the same refusal twice is two messages")
    for _ in range(2):
        assert "is no savepoint" in app.slotkeeper.run("flink", "apply", app.file, "--from", sandbox.folder / "nowhere").stderr
    app.finish()
    app.expect((7, "does not replace the running job"), (8, "does not replace the running job"))


def test_each_failure_of_the_running_job_is_notified_once(sandbox: Sandbox, flink: Flink) -> None:
    app = Notifying(sandbox, flink, notify=["fail"], config=NO_RESTART, restart={"stalled_after": "15s"})
    break_main, break_task, stall = (app.job.folder / name for name in ("break-main", "break-task", "stall"))
    app.apply()

    step("the job fails while its controller is killed, and so does the next start")
    break_main.touch()
    break_task.touch()
    app.kill_controller()
    wait_for("the second failure", lambda: app.state()["failures"] == 2)
    break_main.unlink()
    break_task.unlink()
    app.wait_for_phase("running")
    app.expect((1, "will be restarted"), (1, "will be restarted"))

    step("a stall")
    stall.touch()
    app.expect((1, "will be restarted"))
    stall.unlink()
    app.wait_for_phase("running")

    step("a failure after which the controller retires")
    app.apply(restart={"failed": False})
    break_task.touch()
    app.wait_for_retirement()
    app.expect((2, "is stopped"))

    step("a later controller repeats nothing")
    break_task.unlink()
    app.verb("restart")
    app.finish()
    app.expect()


def test_a_stable_version_that_keeps_restarting_after_its_start_is_notified_once(sandbox: Sandbox, flink: Flink) -> None:
    app = Notifying(sandbox, flink, notify=["fail"])
    app.apply()
    app.verb("suspend")
    (app.job.folder / "break-task").touch()
    assert "keeps restarting" in app.slotkeeper.run("flink", "resume", app.name).stderr
    (app.job.folder / "break-task").unlink()
    app.finish()
    app.expect((1, "Flink keeps trying to run it"))
