"""What a `read_committed` consumer sees through verbs, bad versions, kills and outages."""

import contextlib
import json
import os
import random
import signal
import time

from flink.clusters import step
from harness import Sandbox, wait_for

from .production import Counts, Systems, prepared


@contextlib.contextmanager
def storage_away(systems: Systems, app: Counts):
    processes = [systems.sandbox.processes[name] for name in app.remote.process_names]
    try:
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)


def kill(app: Counts, allocation: dict) -> None:
    os.kill(app.slotkeeper.pid_of(allocation), signal.SIGKILL)


class Walk:
    """Each method in STEPS disturbs the application, which must then commit new output."""

    STEPS = ("upgrade", "bad_version", "interrupted_upgrade", "rollback", "suspend_and_resume")
    STEPS += ("kill_jobmanager", "kill_taskmanager", "restart_broker", "storage_outage")

    def __init__(self, sandbox: Sandbox, systems: Systems, release: str, scheme: str, commit: str):
        seed = os.environ.get("CI_SEED", "1")
        step(f"seed {seed}")
        self.random, self.systems = random.Random(f"{seed} {release} {scheme}"), systems
        config = {"execution.checkpointing.timeout": "20s"}
        keys = {"parallelism": 2, "slots": 2, "spare_taskmanagers": 1, "commit": commit}
        _, self.app = prepared(sandbox, systems, release, scheme, config=config, **keys)

    def upgrade(self) -> None:
        self.app.apply(args=self.app.version(), upgrade=self.random.choice(["last_state", "savepoint"]))

    def bad_version(self) -> None:
        fault = self.random.choice(["throws", "crashes"])
        self.app.fail(f"this version {fault}", args=self.app.version(f"fault={fault}"))

    def interrupted_upgrade(self) -> None:
        app, request = self.app, self.app.state()["request"] + 1
        app.apply("--wait", "0s", args=app.version())
        phase = self.random.choice(["preparing", "starting"])
        wait_for("the upgrade", lambda: app.state()["phase"] == phase, interval=0.5)
        kill(app, app.controller())
        wait_for("the outcome", lambda: app.state()["answered"] == request, interval=1)
        assert app.state()["error"] is None, app.state()

    def rollback(self) -> None:
        self.app.verb("restart" if self.app.state()["version"] == 1 else "rollback")

    def suspend_and_resume(self) -> None:
        assert "/savepoints/" in self.app.verb("suspend")["restore"]["path"]
        self.app.verb("resume")

    def kill_jobmanager(self) -> None:
        kill(self.app, self.app.leader())

    def kill_taskmanager(self) -> None:
        wait_for("the spare", self.app.spares, interval=1)
        kill(self.app, self.app.working()[0])

    def restart_broker(self) -> None:
        self.systems.kafka.kill()
        self.systems.kafka.start()

    def storage_outage(self) -> None:
        (job,) = self.app.rest("/jobs")["jobs"]

        def failures() -> int:
            return self.app.rest(f"/jobs/{job['id']}/checkpoints")["counts"]["failed"]

        before = wait_for("Flink's count", lambda: [failures()])[0]
        # A JobManager that waits for the storage may count no failure. The outage then lasts for two timeouts.
        with storage_away(self.systems, self.app), contextlib.suppress(TimeoutError):
            wait_for("a failed checkpoint", lambda: failures() > before, seconds=40, interval=2)

    def run(self) -> None:
        self.app.apply()
        for name in self.random.sample(self.STEPS, len(self.STEPS))[: int(os.environ.get("SLOTKEEPER_FLINK_STEPS", "9"))]:
            step(name)
            unconfirmed = self.app.state()["unconfirmed_commit"]
            getattr(self, name)()
            self.app.traffic.wait_for_output()
            # These cancel running tasks, and so can interrupt a commit.
            if name not in ("restart_broker", "storage_outage", "kill_jobmanager"):
                assert self.app.state()["unconfirmed_commit"] == unconfirmed

        step("the output is exact, and old state goes")
        self.app.traffic.check_exact()
        self.app.apply(keep_state_for="1s")
        self.app.wait_for_clean_up()
        assert self.app.state()["lost_commit"] is None


def test_exactly_once_on_2_with_s3(sandbox: Sandbox, systems: Systems) -> None:
    Walk(sandbox, systems, "2.4", "s3a", "early").run()


def test_exactly_once_on_2_with_hdfs(sandbox: Sandbox, systems: Systems) -> None:
    Walk(sandbox, systems, "2.4", "hdfs", "when_safe").run()


def test_exactly_once_on_1_with_s3(sandbox: Sandbox, systems: Systems) -> None:
    Walk(sandbox, systems, "1.20", "s3a", "when_safe").run()


def test_exactly_once_on_1_with_hdfs(sandbox: Sandbox, systems: Systems) -> None:
    Walk(sandbox, systems, "1.20", "hdfs", "early").run()


def burst_while_suspended(app: Counts) -> None:
    app.verb("suspend")
    before = app.traffic.set_rate(50)
    wait_for("the burst", lambda: app.traffic.set_rate(50) > before)
    app.traffic.set_rate(0)


def test_an_outage_of_the_servers_beyond_the_transaction_timeout_loses_nothing(sandbox: Sandbox, systems: Systems) -> None:
    site, app = prepared(sandbox, systems, "2.4", "s3a", servers=3)
    app.apply(args=app.version("transaction.timeout.ms=20000"))

    def outage() -> None:
        app.traffic.set_rate(10)
        app.traffic.wait_for_output()
        site.kill_servers()
        began, before = time.monotonic(), app.traffic.set_rate(10)
        wait_for("records in the open transaction", lambda: app.traffic.set_rate(10) > before + 5)

        # On a quiet topic, the sink does not notice the abort. Kafka looks for expired transactions every 10 s.
        app.traffic.set_rate(0)
        wait_for("the transaction to expire", lambda: time.monotonic() - began > 35, interval=1)
        site.start_servers()
        app.traffic.check_exact()
        assert app.state()["lost_commit"] is None

    step("under the JobManager that has submitted the job")
    outage()
    step("under a leader that has recovered the job")
    outage()


def test_a_long_trial_loses_nothing_and_a_lost_commit_fails_its_version(sandbox: Sandbox, systems: Systems) -> None:
    site, app = prepared(sandbox, systems, "2.4", "s3a")
    app.apply()
    short = "transaction.timeout.ms=20000"

    step("a trial outlasts the timeout of a transaction on a quiet topic")
    burst_while_suspended(app)
    app.write(args=app.version(short), stable_after="25s")
    done = app.slotkeeper.run("flink", "apply", app.file)
    app.traffic.check_exact()
    assert done.returncode == 0 and "`stable_after` is 25 s" in done.stderr, done.stderr

    step("a checkpoint that has grown old leaves its commit unconfirmed")
    app.traffic.set_rate(10)
    app.traffic.wait_for_output()
    site.cli("task-managers", "cordon", "worker")
    kill(app, next(iter(app.taskmanagers().values())))
    wait_for("half the timeout", lambda: time.time() - json.loads(app.records()["restore"]["value"])["checkpoint_at"] / 1000 > 10)
    site.cli("task-managers", "uncordon", "worker")
    wait_for("the warning", lambda: app.state()["unconfirmed_commit"], interval=1)
    app.traffic.wait_for_output()

    step("a slow checkpoint loses a commit")
    burst_while_suspended(app)
    assert "rolled back" in app.fail("has lost a commit", args=app.version(short, "fault=slow_checkpoint"), stable_after="8s")
    assert "lost commit" in app.slotkeeper.run("flink", "get", "app").stdout
    metrics = site.opener.open(f"https://{site.servers[0]}/metrics").read().decode()
    assert 'slotkeeper_flink_commit_lost{flink_cluster="app"} 1' in metrics

    step("checkpoints that are too rare are named before anything stops, and refused")
    said = app.fail("shorten", args=app.version(short), config={"execution.checkpointing.interval": "1min"})
    assert said.index("warning: checkpoints come every 1 min") < said.index("starting the new processes"), said
