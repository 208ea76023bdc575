"""The tests of `run` on the state of `flink apply`: bad versions, backends, undoing, the clean-up and healing."""

import os
import random
import shutil
import signal
import subprocess
from collections.abc import Callable
from pathlib import Path

from harness import PATIENCE_SECONDS, Sandbox, wait_for

from .clusters import Flink, patient_fleet, start_flink_dev, step
from .test_applications import Sums, secured
from .test_recovery import INCREMENTAL, exists

NO_RESTART = {"restart-strategy.type": "none"}
BAD_VERSIONS = {
    "commit-fails": "this version cannot commit",
    "gives-up": "its sources ended right after the start",
    "claims": "the program sets the claim mode CLAIM",
    "own-path": "the program restores /elsewhere",
    "throws": "this version throws",
}


def started(sandbox: Sandbox, flink: Flink, **keys: object) -> Sums:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink, **keys)
    app.apply()
    return app


def changelog(sandbox: Sandbox) -> dict:
    options = {"enabled": "true", "storage": "filesystem", "dstl.dfs.base-path": f"file://{sandbox.folder}/changelog"}
    return {f"state.changelog.{key}": value for key, value in options.items()}


def restore_after_a_kill(app: Sums) -> None:
    """Shows that the newest checkpoint has all its files."""
    restores = app.checkpoint()["counts"]["restored"]
    (worker,) = app.taskmanagers().values()
    os.kill(app.slotkeeper.pid_of(worker), signal.SIGKILL)
    wait_for("the restore", lambda: app.checkpoint()["counts"]["restored"] > restores)


def aside(app: Sums) -> list:
    """The arguments of a version whose output does not count."""
    folder = app.job.folder.with_name("aside")
    folder.mkdir(exist_ok=True)
    return [folder, app.job.COUNT, "aside"]


def run_folders(app: Sums) -> set[Path]:
    return set(app.storage.glob("checkpoints/app-*"))


def wait_for_clean_up(app: Sums) -> None:
    """Until no grace period is left, and each folder holds a restore point or is named in the metadata of one."""

    def is_done() -> bool:
        return not app.state()["kept"] and all(app.needs_folder(folder.name) for folder in run_folders(app))

    wait_for("the clean-up", is_done, interval=1)


def test_the_rules_on_state_hold_without_a_cluster(sandbox: Sandbox, flink: Flink) -> None:
    command = [*flink.java("io.slotkeeper.flink.controller.StateCheck"), sandbox.folder]
    subprocess.run(command, check=True, timeout=PATIENCE_SECONDS)


def test_a_version_that_cannot_commit_ends_or_overrides_its_restore_is_rolled_back(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink)
    step("a stateless application starts from its savepoint, and an option of the program is named")
    app.fail("nowhere", upgrade="stateless", from_savepoint=sandbox.folder / "nowhere")
    applied = app.apply(config={"execution.checkpointing.interval": "1h"})
    assert "sets `execution.checkpointing.interval` to 1 s" in applied["application"]["warning"], applied
    for name in ("commit-fails", "gives-up"):
        step(name)
        assert "rolled back; version 2 runs" in app.fail(BAD_VERSIONS[name], args=app.named(name))

    step("own-path")
    before = app.processes()
    app.fail(BAD_VERSIONS["own-path"], args=app.named("own-path"))
    assert before <= app.processes()
    app.finish()


def test_a_commit_that_fails_late_in_the_background_is_rolled_back(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink)
    printed = app.fail("commit fails late", args=app.named("commit-fails-late"), stable_after="12s")
    assert "rolled back; version 1 runs" in printed, printed
    app.finish()


def test_unaligned_checkpoints_are_named_and_a_savepoint_has_the_new_files_format(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink, config=INCREMENTAL | {"execution.checkpointing.unaligned.enabled": "true"})

    def upgrade_is_native(**changes: object) -> bool:
        applied = app.apply(**changes)["application"]
        path = applied["history"][-1]["from"]
        assert "/savepoints/" in path and applied["warning"] is None, applied
        # Only a native savepoint has RocksDB's own files.
        return b"MANIFEST" in Path(path.removeprefix("file:"), "_metadata").read_bytes()

    step("an upgrade from an unaligned checkpoint has a warning")
    assert "takes unaligned checkpoints" in app.apply(args=app.named("second"))["application"]["warning"]

    step("one from a savepoint has none, and the running version's format does not count")
    assert not upgrade_is_native(args=app.named("third"), upgrade="savepoint", savepoints={"format": "canonical"})

    step("without a format, RocksDB gets its own")
    assert upgrade_is_native(args=app.named("fourth"), savepoints={})

    step("a format that the file names counts")
    assert upgrade_is_native(args=app.named("fifth"), savepoints={"format": "native"})

    step("a change of the backend takes a canonical one, whatever the files say")
    assert not upgrade_is_native(config={"state.backend.type": "hashmap"}, savepoints={"format": "native"})
    app.finish()


def test_a_savepoint_outlasts_a_pause_of_its_jobmanager(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink, config={"slotkeeper.leader.lease": "5min", "heartbeat.timeout": "1h"})
    pid, stall = app.slotkeeper.pid_of(app.leader()), app.job.folder / "stall"
    stall.touch()
    command = sandbox.start("savepoint", app.slotkeeper.command("flink", "savepoint", app.name))
    wait_for("the savepoint to begin", lambda: list(app.storage.glob("savepoints/app/manual-*")))
    os.kill(pid, signal.SIGSTOP)
    wait_for("a call to time out", lambda: "Flink gives no answer" in app.slotkeeper.log_of(app.controller()))
    os.kill(pid, signal.SIGCONT)
    stall.unlink()
    assert command.wait(PATIENCE_SECONDS) == 0
    (savepoint,) = app.verb("get")["application"]["savepoints"]
    assert exists(savepoint["path"])
    app.finish()


def test_a_fresh_start_and_an_end_of_input_are_undone_until_the_grace_ends(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink)
    app.write(args=aside(app))
    app.slotkeeper.cli("flink", "apply", app.file, "--fresh", "--yes")
    first, second = app.verb("history")
    assert exists(first["rollback_from"]) and second["rollback_from"] is None and second["from"] is None
    assert first["rollback_from"] in app.slotkeeper.run("flink", "history", "app").stdout

    step("a rollback returns to the state from before, and could be undone too")
    history = app.verb("rollback")["application"]["history"]
    assert history[2]["from"] == first["rollback_from"] and history[0]["rollback_from"] is None
    assert exists(history[1]["rollback_from"])

    step("a version whose source forgets its position finishes, and the rollback does not start empty")
    app.write(args=app.named("forgets"))
    done = app.slotkeeper.run("flink", "apply", app.file)
    assert done.returncode == 0 and "ended right after its start" in done.stderr, done.stderr
    app.wait_for_phase("finished")
    history = app.verb("rollback")["application"]["history"]
    assert history[4]["from"] == history[3]["from"] and len(run_folders(app)) == 5

    step("after the grace only the running version's state and its start stay")
    app.apply(keep_state_for="1s")
    wait_for("the clean-up", lambda: len(run_folders(app)) == 2)
    assert exists(history[4]["from"]) and all(version["rollback_from"] is None for version in app.verb("history"))
    app.finish()


def test_every_backend_upgrades_and_the_clean_up_spares_shared_files(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink, keep_state_for="1s")
    step("a change of the backend takes a savepoint")
    assert "/savepoints/" in app.apply(config=INCREMENTAL)["application"]["history"][-1]["from"]

    step("the changelog is switched on, upgraded and switched off")
    app.apply(config=INCREMENTAL | changelog(sandbox))
    app.apply(args=app.named("second"))
    wait_for_clean_up(app)
    restore_after_a_kill(app)
    # The changelog still builds on the files of the last version without it.
    assert len(run_folders(app)) == 3
    app.apply(config=INCREMENTAL | {"state.changelog.enabled": "false"})

    step("claimed files outlast the clean-up")
    app.apply(claim_mode="claim")
    app.apply(args=app.named("claims"))
    wait_for_clean_up(app)
    restore_after_a_kill(app)
    app.finish()


def test_the_changelog_builds_on_a_savepoint_or_checkpoint_and_deletes_neither(sandbox: Sandbox, flink: Flink) -> None:
    def files_of(path: str) -> set[Path]:
        return set(Path(path.removeprefix("file:")).iterdir())

    def newest_metadata() -> bytes:
        return Path(app.listed()["restore"]["path"].removeprefix("file:"), "_metadata").read_bytes()

    def upgrade_and_materialize(path: str, **changes: object) -> None:
        """`path` holds the state that the changelog builds on, or is empty for the upgrade's checkpoint."""
        often = {"state.changelog.periodic-materialize.interval": "15s"}
        applied = app.apply(config=changelog(sandbox) | often, **changes)
        path = path or applied["application"]["history"][-1]["from"]
        restore_after_a_kill(app)
        wait_for("a materialization", lambda: path.encode() not in newest_metadata())
        restore_after_a_kill(app)
        # Beside the metadata, three operators and the keyed state have a file each.
        assert len(files_of(path)) == 5, files_of(path)

    app = started(sandbox, flink, config={"execution.checkpointing.data-inline-threshold": "0"})
    step("from a checkpoint of the heap")
    upgrade_and_materialize("")

    step("an upgrade from a checkpoint that builds on a savepoint")
    savepoint = app.verb("suspend")["restore"]["path"]
    app.apply(config={"state.changelog.periodic-materialize.interval": "1h"})
    upgrade_and_materialize(savepoint, args=app.named("second"))
    app.finish()


def test_forst_upgrades_rolls_back_and_suspends(sandbox: Sandbox, flink: Flink) -> None:
    config = {"state.backend.type": "forst", "execution.checkpointing.incremental": "true"}
    app = started(sandbox, flink, config=config, keep_state_for="1s")
    app.fail(BAD_VERSIONS["commit-fails"], args=app.named("commit-fails"))
    assert "/savepoints/" in app.verb("suspend")["restore"]["path"]
    app.verb("resume")
    app.finish()


def test_a_failed_or_stalled_application_heals_and_a_cancelled_one_stays_down(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink, config=NO_RESTART, restart={"stalled_after": "15s"})

    def wait_for_healing(cause: str) -> None:
        wait_for("the new start", lambda: (state := app.state())["phase"] == "running" and cause in (state["warning"] or ""))
        assert app.state()["error"] is None and app.state()["version"] == 1

    step("the first cause stays in view while later starts fail with another")
    (app.job.folder / "break-main").touch()
    (app.job.folder / "break-task").touch()
    wait_for("the second failure", lambda: app.state()["failures"] == 2)
    first, later = app.verb("get")["application"]["error"].splitlines()
    assert "break-task exists" in first and "break-main exists" in later
    (app.job.folder / "break-main").unlink()
    (app.job.folder / "break-task").unlink()
    wait_for_healing("break-task exists")

    step("a stall")
    (app.job.folder / "stall").touch()
    wait_for("the end of the stalled run", lambda: app.state()["failures"] == 3)
    (app.job.folder / "stall").unlink()
    wait_for_healing("no checkpoint for 15 s")

    step("a cancelled job stays down")
    app.checkpoint()
    app.rest(f"/jobs/{app.job.id}?mode=cancel", "PATCH")
    wait_for("all processes to end", lambda: not app.processes() and not app.controllers())
    assert (app.state()["phase"], app.state()["restart_at"]) == ("suspended", None)

    step("so does a failed one whose file says so")
    app.apply(restart={"failed": False}, suspended=False)
    (app.job.folder / "break-task").touch()
    wait_for("all processes to end", lambda: not app.processes() and not app.controllers())
    assert (app.state()["phase"], app.state()["restart_at"]) == ("failed", None)
    (app.job.folder / "break-task").unlink()
    app.verb("restart")
    app.finish()


def heal_restart_and_roll_back(app: Sums, disturb: Callable[[], None] = lambda: None) -> None:
    """`disturb` is called while each of the three is under way."""

    def request(verb: str) -> dict:
        number, before = app.state()["request"] + 1, app.processes()
        app.verb(verb, "--wait", "0s")
        wait_for("the request to be taken", lambda: app.state()["request"] == number)
        disturb()
        wait_for("the outcome", lambda: app.state()["answered"] == number)
        state = app.state()
        assert (state["phase"], state["error"]) == ("running", None) and not app.processes() & before, state
        return state

    app.apply(config=NO_RESTART)
    step("a failed job starts again")
    (app.job.folder / "break-task").touch()
    wait_for("the failure", lambda: app.state()["failures"])
    (app.job.folder / "break-task").unlink()
    disturb()
    app.wait_for_phase("running")
    assert "break-task exists" in app.state()["warning"]

    step("a restart keeps the version")
    assert request("restart")["version"] == 1

    step("a rollback undoes a fresh start")
    app.write(args=aside(app))
    app.slotkeeper.cli("flink", "apply", app.file, "--fresh")
    earlier = app.verb("history")[0]["rollback_from"]
    assert exists(earlier) and request("rollback")["run"]["from"] == earlier
    app.finish()


def test_a_tenants_job_heals_restarts_and_rolls_back_while_the_servers_leader_changes(sandbox: Sandbox, flink: Flink) -> None:
    fleet, tenant = secured(sandbox, flink, agents=1, queue={}, servers=3)

    def kill_leader() -> None:
        leader = fleet.leader()
        sandbox.kill(f"server-{leader}")
        wait_for("another leader", lambda: fleet.leader() != leader)
        fleet.start_server(leader)

    heal_restart_and_roll_back(Sums(tenant, sandbox, flink), kill_leader)


def test_a_job_on_a_pool_heals_restarts_and_rolls_back(sandbox: Sandbox, flink: Flink) -> None:
    dev = start_flink_dev(sandbox, flink, "--task-managers", 0, home=flink.home)
    # A worker holds one TaskManager, or the JobManager and the controller.
    size = ["--total-profile", "cpu=2,heap=1300MiB", "--flink-version", flink.version]
    dev.cli("pools", "put", "flink", "--provider", "local", "--max", 6, "--idle-timeout", "2s", *size)
    heal_restart_and_roll_back(Sums(dev, sandbox, flink, spare_taskmanagers=1, commit="early"))
    wait_for("the workers to go", lambda: dev.cli("pools", "workers") == [])


def test_the_file_suspends_and_restart_and_down_keep_the_state(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink)
    assert app.apply(suspended=True)["application"]["phase"] == "suspended" and not app.processes()
    app.apply(suspended=False)
    before = app.processes()
    assert app.verb("restart")["application"]["version"] == 1 and not app.processes() & before

    step("an unchanged file is no success while the job fails")
    (app.job.folder / "break-task").touch()
    wait_for("the refusal", lambda: "version 1 is failing" in app.slotkeeper.run("flink", "apply", app.file).stderr)
    (app.job.folder / "break-task").unlink()
    app.checkpoint()

    step("an edit of a suspended file starts nothing")
    applied = app.apply(suspended=True, args=app.named("second"))
    assert "/savepoints/" in applied["restore"]["path"] and applied["application"]["history"][-1]["outcome"] == "pending"
    assert app.apply()["changes"] == [] and "resume" in app.slotkeeper.run("flink", "restart", "app").stderr
    app.verb("resume")
    assert app.running_name() == "second"

    step("a path that was given during a suspension holds for a later edit")
    copy = shutil.copytree(app.verb("suspend")["restore"]["path"].removeprefix("file:"), sandbox.folder / "copy")
    app.apply("--from", copy, suspended=True)
    assert app.apply(suspended=False, args=app.named("third"))["application"]["history"][-1]["from"] == str(copy)

    step("the savepoint of `down` starts the next application")
    path = app.slotkeeper.run("flink", "down", app.name, "--savepoint", "--yes", "-o", "table").stdout.strip()
    assert app.listed() is None
    assert "has savepoints of that name" in app.slotkeeper.run("flink", "apply", app.file, "--dry-run").stderr
    app.apply(suspended=False, upgrade="stateless", from_savepoint=path)
    app.finish()


def test_a_stuck_savepoint_does_not_block_the_fix_and_an_old_checkpoint_may(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink)
    app.apply(args=app.named("hangs"))
    (app.job.folder / "hang").touch()
    wait_for("the job to hang", (app.job.folder / "hanging").exists)
    app.verb("savepoint", "--wait", "0s")
    wait_for("the savepoint", lambda: app.verb("get")["application"]["savepoints"])

    step("with a limit on the checkpoint's age the upgrade waits, until a later one replaces it")
    app.apply("--wait", "0s", args=app.named("second"), checkpoint_max_age="5s")
    app.wait_for_phase("saving")
    app.write(checkpoint_max_age=None, upgrade="savepoint")
    done = app.slotkeeper.run("flink", "apply", app.file)
    assert done.returncode == 0 and "its last checkpoint counts" in done.stderr, done.stderr
    assert [version["outcome"] for version in app.verb("history")] == ["stable", "failed", "stable"]
    app.finish()


class Walk:
    """Random verbs, bad versions and kills. Each step leaves a job that runs with the application's own state."""

    def __init__(self, sandbox: Sandbox, flink: Flink, seed: str) -> None:
        self.random = random.Random(seed)
        config = INCREMENTAL | self.random.choice([{}, changelog(sandbox)])
        self.app = started(sandbox, flink, config=config, keep_state_for="1s")

    def upgrade(self) -> None:
        choose = self.random.choice
        keys = {"upgrade": choose(["last_state", "savepoint"]), "claim_mode": choose(["no_claim", "legacy"])}
        self.app.apply(args=self.app.named(str(self.random.getrandbits(32))), **keys)

    def bad_version(self) -> None:
        name = self.random.choice(sorted(BAD_VERSIONS))
        self.app.fail(BAD_VERSIONS[name], args=self.app.named(name))

    def interrupted_upgrade(self) -> None:
        app, request = self.app, self.app.state()["request"] + 1
        app.apply("--wait", "0s", args=app.named(str(self.random.getrandbits(32))))
        phase = self.random.choice(["preparing", "starting"])
        wait_for("the upgrade", lambda: (state := app.state())["phase"] == phase or state["answered"] == request)
        os.kill(app.slotkeeper.pid_of(app.controller()), signal.SIGKILL)
        wait_for("the outcome", lambda: app.state()["answered"] == request)

    def fresh_and_back(self) -> None:
        version = self.app.state()["version"]
        self.app.write(args=aside(self.app), keep_state_for="1h")
        self.app.slotkeeper.cli("flink", "apply", self.app.file, "--fresh", "--yes")
        self.app.verb("rollback", "--to", version)

    def restart(self) -> None:
        self.app.verb("restart")

    def suspend_and_resume(self) -> None:
        self.app.verb("suspend")
        self.app.verb("resume")

    def kill_jobmanager(self) -> None:
        old = self.app.leader()
        os.kill(self.app.slotkeeper.pid_of(old), signal.SIGKILL)
        wait_for("the next leader", lambda: self.app.leader()["allocation_id"] != old["allocation_id"])

    def run(self, count: int) -> None:
        steps = [self.upgrade, self.bad_version, self.interrupted_upgrade, self.fresh_and_back]
        steps += [self.restart, self.suspend_and_resume, self.kill_jobmanager]
        for index in range(count):
            # Every kind of step comes once before any comes again.
            if index % len(steps) == 0:
                self.random.shuffle(steps)
            chosen = steps[index % len(steps)]
            step(chosen.__name__)
            chosen()
            wait_for_clean_up(self.app)
            restore_after_a_kill(self.app)
        self.app.finish()


def test_random_verbs_bad_versions_and_kills_leave_an_exact_output(sandbox: Sandbox, flink: Flink) -> None:
    seed = os.environ.get("CI_SEED", "1")
    step(f"seed {seed}")
    Walk(sandbox, flink, seed).run(int(os.environ.get("SLOTKEEPER_FLINK_STEPS", "7")))
