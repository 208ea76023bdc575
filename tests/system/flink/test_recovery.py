"""The tests of `run` on a job's state: failed applications, new versions, savepoints, outages and backups."""

import os
import re
import shutil
import signal
from pathlib import Path

from harness import PROGRAM, Sandbox, wait_for

from .clusters import ADAPTIVE, LEASE, Flink, Launched, RunningSums, dashed, patient_fleet, step

# Incremental checkpoints share files, also when they are small.
INCREMENTAL = {
    "state.backend.type": "rocksdb",
    "execution.checkpointing.incremental": "true",
    "execution.checkpointing.data-inline-threshold": "0",
}


class Application:
    """`RunningSums` as an application on one agent."""

    def __init__(self, sandbox: Sandbox, flink: Flink) -> None:
        self.fleet = patient_fleet(sandbox, flink, agents=1)
        self.cluster = Launched(self.fleet, "app")
        self.job = RunningSums(self.cluster, sandbox.folder / "job")
        self.jar, self.storage = flink.jobs, sandbox.folder / "storage"

    def up(self, *options: str, name: str = "first", error: str = "") -> None:
        """Runs `flink up`, which must fail with `error` if there is one."""
        program = ["--jar", self.jar, "--class", "RunningSums", "--", *self.job.arguments, name]
        words = self.cluster.up_arguments("--storage-dir", self.storage, *options, *program, options=LEASE | INCREMENTAL)
        done = self.fleet.run(*words)
        assert done.returncode == (1 if error else 0) and error in done.stderr, done.stderr
        self.job.forget_id()

    def stop(self) -> None:
        self.fleet.cli("flink", "down", "app", "--keep-jobs")

    def restored(self) -> str:
        return (self.job.wait_for_checkpoint()["latest"]["restored"] or {}).get("external_path", "")

    def wait_for_end(self, result: str) -> dict:
        wait_for("the cluster to end", lambda: self.cluster.listed()["result"] == result and not self.cluster.jobmanagers())
        return self.cluster.listed()

    def wait_for_listed(self, text: str) -> None:
        wait_for(f"`flink list` to show `{text}`", lambda: text in self.fleet.run("flink", "list").stdout)


def exists(checkpoint: str) -> bool:
    return Path(checkpoint.removeprefix("file:"), "_metadata").exists()


def test_a_failed_application_names_its_exception_and_resumes(sandbox: Sandbox, flink: Flink) -> None:
    app = Application(sandbox, flink)
    app.up("-D", "restart-strategy.type=none")
    app.job.wait_for_checkpoint()

    step("a failed job keeps its checkpoint")
    (app.job.folder / "break-task").touch()
    kept = app.wait_for_end("FAILED")["restore"]["path"]
    app.wait_for_listed("break-task exists")

    step("`flink up` reports a job that keeps restarting")
    app.up(error="restarting: java.lang.IllegalStateException: break-task exists")
    (app.job.folder / "break-task").unlink()
    assert app.restored() == kept
    app.wait_for_listed("1 running")
    wait_for("the kept checkpoint to go", lambda: not exists(kept))

    step("an exception in main() loses no state, in a failover or in a start")
    (app.job.folder / "break-main").touch()
    os.kill(app.fleet.pid_of(app.cluster.leader()), signal.SIGKILL)
    app.wait_for_listed("break-main exists")
    app.stop()
    app.up(error="break-main exists")
    app.stop()
    (app.job.folder / "break-main").unlink()
    app.job.hurry()
    app.up()
    assert app.wait_for_end("SUCCEEDED")["restore"] is None
    app.job.check_result()


def test_new_arguments_and_savepoints_take_effect_or_are_refused(sandbox: Sandbox, flink: Flink) -> None:
    app = Application(sandbox, flink)
    app.up()
    app.job.wait_for_checkpoint()
    job_id = app.job.id
    app.stop()

    step("options that contradict the kept state are refused, and new arguments run with it")
    app.up("-D", "execution.state-recovery.path=/nowhere", error="add `--fresh`")
    assert "give `--jar`" in app.fleet.run("flink", "up", "app").stderr
    # Flink would otherwise wait five minutes for a client to read the result of the stop below.
    app.up("-D", "rest.async.store-duration=1s", name="second")
    assert app.restored()
    (job,) = app.cluster.listed()["jobs"]
    assert job.items() >= {"id": job_id, "name": "second", "state": "running", "error": None}.items()

    step("a job resumes from the savepoint with which it stopped, also after a start from a wrong path")
    app.cluster.rest(f"/jobs/{job_id}/stop", "POST", {"targetDirectory": f"file://{app.storage}/savepoints"})
    savepoint = app.wait_for_end("SUCCEEDED")["restore"]["path"]
    app.up("-D", f"execution.state-recovery.path={sandbox.folder}/nowhere", error="Cannot find checkpoint or savepoint")
    app.stop()
    app.up()
    assert "/savepoints/" in savepoint and app.restored() == savepoint
    app.stop()

    step("--fresh starts from the given path, or else empty")
    app.up("--fresh", "-D", f"execution.savepoint.path={savepoint}")
    assert app.restored() == savepoint
    app.stop()
    app.up("--fresh")
    assert not app.restored() and exists(savepoint)


def test_a_job_resumes_from_its_newest_checkpoint_after_a_restore(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1)
    cluster = Launched(fleet, "session")
    started = cluster.up("--slots", 2, "--storage-dir", sandbox.folder / "storage", options=LEASE | ADAPTIVE)
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-t", "remote", *dashed(started["client_configuration"]))
    job.wait_for_parallelism(2)
    fleet.cli("backup", sandbox.folder / "backup")

    step("Flink replaces the plan and the checkpoint that the backup names")
    bounds = {task["id"]: {"parallelism": {"lowerBound": 1, "upperBound": 1}} for task in job.details()["vertices"]}
    cluster.rest(f"/jobs/{job.id}/resource-requirements", "PUT", bounds)
    job.wait_for_parallelism(1)
    newest = job.wait_for_checkpoint()["latest"]["completed"]["id"]

    step("all servers are lost, and one is restored")
    for index in range(3):
        sandbox.kill(f"server-{index}")
        shutil.rmtree(sandbox.folder / f"server-{index}")
    place = ["--data-dir", sandbox.folder / "restored", "--api-addr", fleet.servers[0], "--peer-addr", fleet.peers[0]]
    fleet.cli("restore", sandbox.folder / "backup", *place)
    sandbox.start("server-0", [PROGRAM, "server", *place])
    assert job.wait_for_checkpoint()["latest"]["restored"]["id"] >= newest
    job.finish()


def test_a_leader_without_a_lease_restores_no_task(sandbox: Sandbox, flink: Flink) -> None:
    app = Application(sandbox, flink)
    app.up()
    app.job.wait_for_checkpoint()
    leader = app.cluster.leader()
    for index in range(3):
        sandbox.kill(f"server-{index}")
    wait_for("the lease to run out", lambda: "Could not renew the lease" in app.fleet.log_of(leader))

    step("a task fails while no server answers")
    (app.job.folder / "break-task").touch()
    # If the outage has met a checkpoint's write, the job's master waits for it and answers no request.
    held_back = re.compile("(?s)break-task exists.*(Lost the lease|TimeoutException)")
    wait_for("the restart to be held back", lambda: held_back.search(app.fleet.log_of(leader)))
    assert "Restoring job" not in app.fleet.log_of(leader)
    (app.job.folder / "break-task").unlink()
    for index in range(3):
        app.fleet.start_server(index)
    assert app.restored()
    app.job.hurry()
    app.wait_for_end("SUCCEEDED")
    app.job.check_result()
