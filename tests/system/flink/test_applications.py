"""The tests of `run` on `flink apply`: upgrades under faults, rollback, savepoints, takeover and drains."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import time
import zipfile
from pathlib import Path

import pytest
from harness import TOP, Sandbox, Security, Slotkeeper, wait_for
from harness.releases import LAST_RELEASE

from .clusters import (
    FLINK_OPTIONS,
    LEASE,
    NO_HANDOVER,
    Flink,
    FlinkFleet,
    Launched,
    RunningSums,
    patient_fleet,
    step,
    version_for_earlier_releases,
)
from .test_recovery import INCREMENTAL, exists


class Applied(Launched):
    """An application of `flink apply`. `keys` are those of its file, and `config` is merged."""

    def __init__(self, slotkeeper: Slotkeeper, folder: Path, name: str = "app", **keys: object) -> None:
        super().__init__(slotkeeper, name)
        self.file, self.storage = folder / f"{name}.json", folder / "storage"
        self.keys = {"name": name, "storage_dir": self.storage, "jobmanager_memory": "900m", "taskmanager_memory": "1g"}
        self.keys |= {"stable_after": "1s", "config": FLINK_OPTIONS | LEASE}
        self.keys = self.write(**keys)

    def write(self, **changes: object) -> dict:
        keys = self.keys | changes
        keys["config"] = {key: str(value) for key, value in (self.keys["config"] | keys["config"]).items()}
        keys["args"] = [str(word) for word in keys.get("args", [])]
        self.file.write_text(json.dumps(keys, default=str))
        return keys

    def apply(self, *options: object, **changes: object) -> dict:
        """Applies changes that must succeed, and that stay for later calls."""
        self.keys = self.write(**changes)
        return self.slotkeeper.cli("flink", "apply", self.file, *options)

    def fail(self, cause: str, *options: object, **changes: object) -> str:
        self.write(**changes)
        done = self.slotkeeper.run("flink", "apply", self.file, *options)
        assert done.returncode == 1 and cause in done.stderr, done.stderr
        return done.stderr

    def verb(self, verb: str, *options: object) -> dict:
        return self.slotkeeper.cli("flink", verb, self.name, *options)

    def state(self) -> dict:
        return json.loads(self.slotkeeper.api(f"/v1/elections/flink.{self.name}.controller/records/state")["value"])

    def controllers(self) -> dict:
        return self.slotkeeper.allocations(f"flink.{self.name}.controller")

    def controller(self) -> dict:
        return next(iter(wait_for("the controller", self.controllers).values()))

    def kept_points(self) -> list[str]:
        """The newest state, and those from which the run and its version have started."""
        state = self.state()
        started_from = next(version.get("from") for version in state["history"] if version["number"] == state["version"])
        return [path for path in (self.listed()["restore"]["path"], state["run"]["from"], started_from) if path]

    def needs_folder(self, name: str) -> bool:
        """Whether a kept point on the local file system is in the run's folder, or refers to it."""
        files = [Path(path.removeprefix("file:"), "_metadata") for path in self.kept_points()]
        return any(name.encode() in bytes(file) + (file.read_bytes() if file.exists() else b"") for file in files)

    def marks(self) -> dict[str, str]:
        records = self.slotkeeper.api(f"/v1/elections/flink.{self.name}.inbox/records?prefix=ready.")["items"]
        return {record["key"].removeprefix("ready."): record["value"] for record in records}

    def spares(self) -> dict:
        """The TaskManagers that are warm, and that Flink does not use."""
        marks = self.marks()
        return {key: held for key, held in self.taskmanagers().items() if marks.get(key) == "ready"}

    def working(self) -> list[dict]:
        marks = self.marks()
        return [
            held
            for key, held in self.taskmanagers().items()
            if "slotkeeper.spare=true" not in held["launch"]["args"] or marks.get(key) == "admitted"
        ]

    def processes(self) -> set[str]:
        return {*self.jobmanagers(), *self.taskmanagers()}

    def wait_for_phase(self, phase: str) -> None:
        wait_for(f"the phase {phase}", lambda: self.state()["phase"] == phase)


class Sums(Applied):
    """`RunningSums`, whose job name tells its versions apart."""

    def __init__(self, slotkeeper: Slotkeeper, sandbox: Sandbox, flink: Flink, **keys: object) -> None:
        self.job = RunningSums(self, sandbox.folder / "job")
        program = {"jar": flink.jobs, "class": "RunningSums", "args": self.named("first")}
        super().__init__(slotkeeper, sandbox.folder, **program, **keys)

    def named(self, name: str) -> list:
        return [*self.job.arguments, name]

    def running_name(self) -> str:
        return wait_for("the job", lambda: [job for job in self.verb("get")["jobs"] if job["state"] == "running"])[0]["name"]

    def checkpoint(self) -> dict:
        self.job.forget_id()
        return self.job.wait_for_checkpoint()

    def finish(self) -> None:
        self.job.hurry()
        self.wait_for_phase("finished")
        wait_for("all processes to end", lambda: not self.processes() and not self.controllers())
        self.job.check_result()


def secured(sandbox: Sandbox, flink: Flink, agents: int, queue: dict, servers: int = 1) -> tuple[FlinkFleet, Slotkeeper]:
    fleet = patient_fleet(sandbox, flink, agents, security=Security.FILES, servers=servers)
    fleet.api("/v1/queues/team", "PUT", queue)
    tenant = fleet.caller_with(fleet.create_token("team", "--role", "tenant", "--queue", "team"))
    return fleet, tenant


def test_a_tenant_upgrades_and_rolls_back_and_drains_move_it(sandbox: Sandbox, flink: Flink) -> None:
    fleet, tenant = secured(sandbox, flink, agents=1, queue={})
    (sandbox.folder / "key").write_text("secret")
    app = Sums(tenant, sandbox, flink, queue="team", config=INCREMENTAL, env_files={"KEY": "key"})
    assert app.apply("--dry-run")["changes"] and not app.storage.exists() and app.listed() is None

    step("an administrator creates it for the tenant, and the same file again changes nothing")
    fleet.cli("flink", "apply", app.file)
    (copy,) = fleet.log_file(app.leader()).parent.glob(".slotkeeper/artifacts/*/*")
    assert copy.read_bytes() == flink.jobs.read_bytes()
    assert [plan.parent.stat().st_mode & 0o777 for plan in app.storage.glob("*/plan.*")] == [0o700]
    before = app.processes()
    assert app.apply()["changes"] == [] and app.processes() == before
    assert "flink apply" in tenant.run("flink", "up", "app").stderr

    step("an upgrade")
    applied = app.apply(args=app.named("second"))
    assert [change["field"] for change in applied["changes"]] == ["args"] and applied["application"]["version"] == 2
    assert app.running_name() == "second" and not app.processes() & before
    assert "Restoring job" in tenant.run("flink", "logs", "app").stdout

    step("state that does not fit rolls back")
    said = app.fail("Cannot map checkpoint/savepoint state", args=app.named("other-uid"), config=NO_HANDOVER)
    assert "rolled back; version 2" in said
    assert [version["outcome"] for version in app.verb("history")] == ["stable", "stable", "rolled_back"]
    assert app.running_name() == "second"

    step("a drain without a deadline moves all processes, with one restart")
    fleet.start_agent("other")
    fleet.cli("task-managers", "drain", "agent-0")
    wait_for("the drain", lambda: fleet.api("/v1/task-managers/agent-0")["state"] == "drained")
    assert app.checkpoint()["counts"]["restored"] == 1 and len(app.processes()) == 2
    app.finish()
    tenant.cli("flink", "down", "app")
    assert app.listed() is None and fleet.api("/v1/elections")["items"] == []


def test_each_bad_release_leaves_the_state_from_before(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink)
    step("a first version that fails leaves its log and no process")
    assert "nothing runs" in app.fail("ClassNotFoundException", **{"class": "Missing"})
    wait_for("all processes to end", lambda: not app.processes() and not app.controllers())
    assert "Missing" in app.slotkeeper.run("flink", "logs", "app").stdout
    app.apply()

    step("what fails before the switch does not touch the running job")
    before = app.processes()
    app.fail("ClassNotFoundException", **{"class": "Missing"})
    app.fail("Could not create the Java Virtual Machine", config={"env.java.opts.jobmanager": "-Xss1x"})
    app.fail("Could not create the Java Virtual Machine", config={"env.java.opts.taskmanager": "-Xss1x"})
    app.fail("memory", taskmanager_memory="100m")
    app.fail("cannot be placed", jobmanager_memory="1TiB")
    app.fail("cannot be placed", taskmanager_memory="1TiB")
    app.fail("is no savepoint", "--from", sandbox.folder / "nowhere")
    wait_for("the new processes to end", lambda: app.processes() == before)
    assert app.checkpoint()["counts"]["restored"] == 0

    step("state that does not fit")
    app.fail("Cannot map checkpoint/savepoint state", args=app.named("other-uid"), upgrade="savepoint", config=NO_HANDOVER)

    step("a crash loop commits nothing, although it starts empty and outlasts a checkpoint interval")
    app.fail("this version crashes", args=app.named("crashes"), upgrade="stateless", stable_after="1m")
    assert app.running_name() == "first"
    app.finish()


def test_a_full_queue_upgrades_and_rolls_back_in_its_own_room(sandbox: Sandbox, flink: Flink) -> None:
    _, tenant = secured(sandbox, flink, agents=1, queue={"maximum": {"slots": 3}})
    app = Sums(tenant, sandbox, flink)
    app.apply()
    app.apply(args=app.named("second"))

    step("a version that needs more room than there is")
    assert "rolled back" in app.fail("there is no room", parallelism=2)

    step("a JVM that never starts is rolled back without the command")
    app.apply("--wait", "0s", config={"env.java.opts.jobmanager": "-Xss1x"})
    wait_for("the outcome", lambda: app.state()["answered"] == 4)
    assert app.verb("history")[-1]["outcome"] == "rolled_back" and app.running_name() == "second"
    app.finish()


def test_savepoints_suspension_and_rollback_after_a_takeover(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink, config=INCREMENTAL)
    program = ["--jar", flink.jobs, "--class", "RunningSums", "--", *app.named("up")]
    app.up("--storage-dir", app.storage, *program, options=LEASE | INCREMENTAL)
    assert "not an application of `flink apply`" in app.slotkeeper.run("flink", "suspend", "app").stderr
    app.apply()
    manual = app.verb("savepoint")["path"]

    step("a suspended application has no process, and resumes from its savepoint")
    suspended = app.verb("suspend")["restore"]["path"]
    wait_for("all processes to end", lambda: not app.processes() and not app.controllers())
    assert app.apply()["application"]["phase"] == "suspended" and "/savepoints/" in suspended
    app.verb("resume")
    assert app.checkpoint()["latest"]["restored"]["external_path"] == suspended

    step("periodic savepoints need no restart, and their clean-up spares the restore points")
    before = app.processes()
    app.apply(savepoints={"every": "2s", "keep": 1}, keep_state_for="1s")
    first = wait_for("a savepoint", lambda: list(app.storage.glob("savepoints/app/periodic-*/*/_metadata")))[0]
    wait_for("its removal", lambda: not first.parents[1].exists())
    assert app.processes() == before and exists(manual) and exists(suspended)
    assert len(list(app.storage.glob("checkpoints/app-*"))) == 1
    # Those of the present start, and of `flink up`, whose files always stay.
    assert len({folder.name for folder in app.storage.glob("*-result-store/app-*")}) == 2

    step("a rollback to the version of `flink up` keeps the newest state")
    app.verb("rollback", "--to", 1)
    assert app.running_name() == "up"

    step("without its restore point it does not start empty")
    last = app.verb("suspend")["restore"]["path"]
    app.slotkeeper.cli("elections", "delete", "flink.app")
    assert "no checkpoint of it is known" in app.slotkeeper.run("flink", "resume", "app").stderr
    app.apply("--from", last)
    app.finish()


def test_a_given_path_outlives_a_failed_or_interrupted_start(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink)
    app.apply()
    path = app.verb("suspend")["restore"]["path"]
    app.fail("is no savepoint", "--from", sandbox.folder / "nowhere")
    assert app.state()["phase"] == "suspended"

    step("a corrected file does not start empty")
    app.verb("down")
    app.fail("memory", "--from", path, taskmanager_memory="100m")
    app.fail("choose one with `--from`", from_savepoint=str(sandbox.folder / "other"))
    assert app.apply()["application"]["history"][-1]["from"] == path

    step("a suspension during the start keeps the path")
    copy = shutil.copytree(app.verb("suspend")["restore"]["path"].removeprefix("file:"), sandbox.folder / "copy")
    app.apply("--from", copy, "--wait", "0s")
    app.wait_for_phase("starting")
    app.verb("suspend")
    assert app.verb("resume")["application"]["history"][-1]["from"] == str(copy)
    app.finish()

    step("a setting of the controller does not run finished work again")
    assert app.apply(savepoints={"keep": 4})["application"]["phase"] == "finished"
    app.job.check_result()


def with_released_plug_in(commit: str, sandbox: Sandbox, flink: Flink) -> tuple[Flink, Path]:
    """An installation with the plug-in of a release, and the current one to put in its place. Needs the git history."""
    own, sources = Flink(version_for_earlier_releases(flink.version), sandbox.folder), sandbox.folder / "released"
    current = own.plug_in.rename(sandbox.folder / "current.jar")

    sources.mkdir()
    archive = subprocess.check_output(["git", "-C", TOP, "archive", f"{commit}:flink"])
    subprocess.run(["tar", "-xC", sources], input=archive, check=True)
    subprocess.run([sources / "build", own.download, own.plug_in], check=True)
    return own, current


def test_an_application_of_the_last_release_keeps_running_and_gets_a_new_controller(sandbox: Sandbox, flink: Flink) -> None:
    own, current = with_released_plug_in(LAST_RELEASE, sandbox, flink)
    app = Sums(patient_fleet(sandbox, own, agents=1, servers=1), sandbox, own)
    done = app.slotkeeper.run("flink", "apply", app.file)
    assert done.returncode == 0 and "the plug-in of 0.7.0" in done.stderr, done.stderr
    current.rename(own.plug_in)
    processes, controllers = app.processes(), app.controllers().keys()
    assert app.apply()["changes"] == []

    step("a new key replaces only the controller")
    app.apply(restart={"failed": True})
    assert app.processes() == processes and not app.controllers().keys() & controllers
    assert '"heals":true' in app.slotkeeper.api("/v1/elections/flink.app.controller/records/version.2")["value"]
    app.apply(args=app.named("second"))
    app.finish()


def test_a_plug_in_that_would_ignore_its_options_is_refused(sandbox: Sandbox, flink: Flink) -> None:
    own = Flink(flink.version, sandbox.folder)
    app = Sums(patient_fleet(sandbox, own, agents=1, servers=1), sandbox, own)
    # The agent has started with the current plug-in.
    zipfile.ZipFile(own.plug_in, "w").close()

    done = app.slotkeeper.run(*app.up_arguments("--storage-dir", app.storage))
    assert done.returncode == 1 and "is too old for this agent" in done.stderr, done.stderr


@pytest.mark.parametrize("has_outdated_point", [False, True])
def test_apply_resumes_from_the_records_of_0_2_0(sandbox: Sandbox, flink: Flink, has_outdated_point: bool) -> None:
    """That release wrote no status and no restore point. Its leader may have followed a newer one."""
    fleet, election = patient_fleet(sandbox, flink, agents=1, servers=1), "/v1/elections/flink.app"
    app = Sums(fleet, sandbox, flink)
    app.up("--storage-dir", app.storage, "--jar", flink.jobs, "--class", "RunningSums", "--", *app.named("up"), options=LEASE)
    app.checkpoint()
    outdated = fleet.api(f"{election}/records/restore")["value"]
    wait_for("the restore point's files to go", lambda: not exists(json.loads(outdated)["path"]))
    app.verb("down", "--keep-jobs")

    step("the test takes the lease, and leaves the records as that release did")
    wait_for("the lease", lambda: fleet.api(f"{election}/campaign", "POST", {"candidate": "a", "lease": "1h"})["leader"] == "a")
    term, cluster = app.election()["term"], json.loads(fleet.api(f"{election}/records/cluster")["value"])
    del cluster["reports_status"]
    fleet.api(f"{election}/records/cluster", "PUT", {"term": term, "value": json.dumps(cluster)})
    if has_outdated_point:
        fleet.api(f"{election}/records/restore", "PUT", {"term": term, "value": outdated})
    else:
        fleet.api(f"{election}/records/restore?term={term}", "DELETE")
    fleet.api(f"{election}/resign", "POST", {"term": term})

    app.apply()
    assert app.checkpoint()["latest"]["restored"]
    app.finish()


def test_a_drain_of_a_taskmanager_alone_keeps_the_leader(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=2, servers=1)
    app = Sums(fleet, sandbox, flink)
    program = ["--jar", flink.jobs, "--class", "RunningSums", "--", *app.named("up")]
    app.up("--storage-dir", app.storage, *program, options=LEASE)
    (worker,), term = app.taskmanagers().values(), app.election()["term"]
    assert worker["task_manager_id"] != app.leader()["task_manager_id"]
    fleet.cli("task-managers", "drain", worker["task_manager_id"], "--deadline", "1h")
    wait_for("the replacement beside the old one", lambda: len(app.taskmanagers()) == 2)
    (spare,) = set(app.taskmanagers()) - {worker["allocation_id"]}
    wait_for("the drain", lambda: fleet.api(f"/v1/task-managers/{worker['task_manager_id']}")["state"] == "drained")
    assert app.checkpoint()["counts"]["restored"] == 1
    assert (set(app.taskmanagers()), app.election()["term"]) == ({spare}, term)
    app.job.hurry()
    wait_for("the end", lambda: app.listed()["result"] == "SUCCEEDED")
    app.job.check_result()


def test_a_drain_leaves_a_job_whose_program_forbids_restarts(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    app = Sums(fleet, sandbox, flink)
    app.apply(args=app.named("never-restarts"))
    before, leader = app.processes(), app.leader()
    fleet.start_agent("other")
    fleet.cli("task-managers", "drain", "agent-0", "--deadline", "1h")
    wait_for("the decision to stay", lambda: "would not restart" in fleet.log_of(leader) or not before <= app.processes())
    assert app.checkpoint()["counts"]["restored"] == 0 and before <= app.processes()
    app.finish()


class Faults:
    """Holds an upgrade in each phase, and kills a process there."""

    def __init__(self, fleet: FlinkFleet, app: Sums) -> None:
        self.fleet, self.app, self.stall = fleet, app, app.job.folder / "stall"

    def signal_controller(self, number: int) -> None:
        os.kill(self.fleet.pid_of(self.app.controller()), number)

    def upgrade(self, victim: str) -> None:
        app, request = self.app, self.app.state()["request"] + 1
        app.write(args=app.named(victim))
        self.fleet.sandbox.start("apply", self.fleet.command("flink", "apply", app.file))
        # A stalled task holds up the last checkpoint or savepoint.
        self.stall.touch()
        for phase in ("preparing", "saving", "switching", "starting"):
            if phase == "switching":
                self.stall.unlink(missing_ok=True)
                self.run_in_slices_until(phase)
            else:
                app.wait_for_phase(phase)
            if phase == "preparing":
                wait_for("the new job's submission", lambda: self.of_next_run(app.taskmanagers()))
            step(f"kill -9 of the {victim} in the phase {phase}")
            getattr(self, f"kill_{victim}")(phase)
            self.signal_controller(signal.SIGSTOP if phase == "saving" else signal.SIGCONT)
        wait_for("the outcome", lambda: app.state()["answered"] == request)
        assert app.state()["error"] is None and app.running_name() == victim, app.state()
        assert victim == "command" or self.fleet.sandbox.processes["apply"].wait(60) == 0
        assert ("/savepoints/" in app.state()["run"]["from"]) == (app.keys["upgrade"] == "savepoint"), app.state()

    def run_in_slices_until(self, phase: str) -> None:
        """The phase is short, so the controller is paused whenever the test looks."""
        pid = self.fleet.pid_of(self.app.controller())

        def reached() -> bool:
            os.kill(pid, signal.SIGCONT)
            time.sleep(0.005)
            os.kill(pid, signal.SIGSTOP)
            return self.app.state()["phase"] == phase

        wait_for(f"the phase {phase}", reached, interval=0)

    def kill_command(self, phase: str) -> None:
        command = self.fleet.sandbox.processes["apply"]
        log = self.fleet.sandbox.folder / "apply.log"
        wait_for("the command's request", lambda: "accepted" in log.read_text())
        self.fleet.sandbox.kill("apply")
        log.unlink()
        if phase != "starting":
            self.fleet.sandbox.start("apply", command.args)

    def kill_leader(self, _: str) -> None:
        leader = self.fleet.leader()
        self.fleet.sandbox.kill(f"server-{leader}")
        self.fleet.start_server(leader)

    def kill_controller(self, _: str) -> None:
        old = self.app.controller()["allocation_id"]
        self.signal_controller(signal.SIGKILL)
        election = "/v1/elections/flink.app.controller"
        wait_for("the next controller", lambda: self.fleet.api(election).get("allocation_id") not in (None, old))

    def of_next_run(self, allocations: dict) -> list[str]:
        """Those that have a process."""
        state, running = self.app.state(), self.fleet.sandbox.launched()
        option = f"high-availability.cluster-id={(state['next'] or state['run'])['id']}"
        return [key for key, held in allocations.items() if key in running and option in held["launch"]["args"]]

    def next_jobmanager_runs(self) -> bool:
        return bool(self.of_next_run(self.app.jobmanagers()))

    def kill_jobmanager(self, phase: str) -> None:
        app = self.app
        if phase == "saving" and app.keys["upgrade"] == "savepoint":
            # The hardest moment: the savepoint is complete, and the controller does not know it.
            folder = app.storage / f"savepoints/app/upgrade-{app.state()['trigger']}"
            wait_for("the savepoint to begin", folder.exists)
            self.signal_controller(signal.SIGSTOP)
            self.stall.unlink()
            wait_for("the savepoint", lambda: list(folder.glob("*/_metadata")), interval=0.005)
        self.signal_controller(signal.SIGSTOP)
        if phase == "starting":
            wait_for("the new job", lambda: app.rest("/jobs")["jobs"])
        elif phase == "switching":
            # The last kill has ended it, and the servers replace it without the controller.
            wait_for("the next version's JobManager", self.next_jobmanager_runs)
        running = self.fleet.sandbox.launched()
        victims = app.jobmanagers().keys() & running.keys()
        assert victims
        for key in victims:
            # The old leader exits by itself in a switch.
            with contextlib.suppress(ProcessLookupError):
                os.kill(running[key], signal.SIGKILL)
        wait_for("their end", lambda: not victims & app.jobmanagers().keys())
        if phase == "preparing":
            self.stall.unlink()
            app.running_name()
            self.stall.touch()


def upgrade_under_faults(sandbox: Sandbox, flink: Flink, mode: str) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1)
    app = Sums(fleet, sandbox, flink, upgrade=mode, config=INCREMENTAL)
    app.apply()
    for victim in ("jobmanager", "command", "leader", "controller"):
        Faults(fleet, app).upgrade(victim)
    app.finish()


def test_an_upgrade_from_the_last_state_is_exact_after_a_kill_at_each_step(sandbox: Sandbox, flink: Flink) -> None:
    upgrade_under_faults(sandbox, flink, "last_state")


def test_an_upgrade_from_a_savepoint_is_exact_after_a_kill_at_each_step(sandbox: Sandbox, flink: Flink) -> None:
    upgrade_under_faults(sandbox, flink, "savepoint")
