"""The tests of `run` on what a new version restores: doomed upgrades, claim modes, and starts without state."""

import itertools
import os
import signal
from pathlib import Path

from harness import TOP, Sandbox, wait_for

from .clusters import NO_HANDOVER, Flink, patient_fleet, step
from .test_applications import Applied, Sums, with_released_plug_in
from .test_recovery import INCREMENTAL
from .test_state import aside, restore_after_a_kill, started

DROPS_STATE = "execution.state-recovery.ignore-unclaimed-state"
# Its plug-in writes checkpoints and records that need a repair.
RELEASE_0_6_0 = "e9583a74"


def test_an_upgrade_that_cannot_restore_is_refused_and_a_rollback_drops_added_state(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink)
    before = app.processes()

    step("a lost operator and another maximum parallelism leave the job alone")
    said = app.fail(DROPS_STATE, args=app.named("other-uid"))
    assert "version 1 runs" in said and "Keyed Aggregation" in said, said
    app.fail("has the maximum parallelism 128, and the job sets 64", config={"pipeline.max-parallelism": 64})
    wait_for("the new processes to end", lambda: app.processes() == before)
    assert app.checkpoint()["counts"]["restored"] == 0

    step("without a handover, the rollback's error names the same key")
    said = app.fail(DROPS_STATE, args=app.named("other-uid"), config=NO_HANDOVER)
    assert "rolled back" in said and "allowNonRestoredState" not in said, said

    step("a rollback drops the state that the later version has added")
    app.apply(args=app.named("adds-state"))
    assert "has dropped the state of operator" in app.verb("rollback")["application"]["warning"]
    assert app.running_name() == "first"
    app.finish()


def test_a_rollback_does_not_drop_the_state_of_a_renamed_operator(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink)
    applied = app.apply(args=app.named("other-uid"), config={DROPS_STATE: "true"})
    assert "has dropped the state of operator" in applied["application"]["warning"]

    done = app.slotkeeper.run("flink", "rollback", app.name)
    assert done.returncode == 1 and "version 2 runs" in done.stderr and DROPS_STATE in done.stderr, done.stderr


def started_with_old_files(sandbox: Sandbox, flink: Flink, **keys: object) -> Sums:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink, config=INCREMENTAL, **keys)
    app.apply(args=app.named("old-files"))
    return app


def survive_upgrades(sandbox: Sandbox, flink: Flink, combinations: list[tuple]) -> None:
    """Each combination has three upgrades, and then a restart from a checkpoint, which needs all files of that one."""
    app = started_with_old_files(sandbox, flink, keep_state_for="1s", stable_after="0s")
    for upgrade, claim_mode, savepoint_format in combinations:
        step(f"upgrade: {upgrade}, claim_mode: {claim_mode}, format: {savepoint_format}")
        keys = {"upgrade": upgrade, "claim_mode": claim_mode, "savepoints": {"format": savepoint_format, "keep": 1}}
        for number in range(3):
            app.apply(args=app.named(f"old-files {upgrade} {claim_mode} {savepoint_format} {number}"), **keys)
        app.apply(upgrade="last_state")
        app.verb("restart")
    restore_after_a_kill(app)
    app.finish()


def test_a_job_that_builds_on_native_savepoints_survives_upgrades(sandbox: Sandbox, flink: Flink) -> None:
    survive_upgrades(sandbox, flink, [("savepoint", "claim", None), ("savepoint", "legacy", "native")])


def test_the_other_claim_modes_and_formats_survive_upgrades(sandbox: Sandbox, flink: Flink) -> None:
    """An upgrade from a checkpoint takes no savepoint. A savepoint is never reused unless the file says so."""
    combinations = [("last_state", mode, None) for mode in ("claim", "legacy", "no_claim", None)]
    combinations += itertools.product(["savepoint"], ["claim", "legacy", "no_claim"], ["canonical"])
    survive_upgrades(sandbox, flink, [*combinations, ("savepoint", None, "native")])


def test_a_restart_recovers_an_application_that_0_6_0_could_not_start(sandbox: Sandbox, flink: Flink) -> None:
    own, current = with_released_plug_in(RELEASE_0_6_0, sandbox, flink)
    app = started_with_old_files(sandbox, own, claim_mode="claim", upgrade="savepoint")
    app.apply(args=app.named("old-files 2"))
    app.fail("FileNotFoundException", args=app.named("old-files 3"), upgrade="last_state")

    current.rename(own.plug_in)
    app.verb("restart")
    app.apply(args=app.named("old-files 3"), upgrade="last_state")
    app.finish()


def test_an_sql_job_of_0_6_0_keeps_running_although_its_file_would_be_refused(sandbox: Sandbox, flink: Flink) -> None:
    own, current = with_released_plug_in(RELEASE_0_6_0, sandbox, flink)
    file, text = sandbox.folder / "orders.sql", (TOP / "examples/flink/orders.sql").read_text()
    file.write_text(text.replace("INSERT INTO large", "SET 'table.exec.state.ttl' = '1 d';\nINSERT INTO large"))
    app = Applied(patient_fleet(sandbox, own, agents=1, servers=1), sandbox.folder, sql=file)
    app.apply()
    current.rename(own.plug_in)

    step("a failover under the released controller, and an upgrade under the new one")
    old = app.leader()
    os.kill(app.slotkeeper.pid_of(old), signal.SIGKILL)
    wait_for("the next leader", lambda: app.leader() != old)
    wait_for("the job", lambda: [job for job in app.verb("get")["jobs"] if job["state"] == "running"])
    assert app.state()["failures"] == 0
    assert app.apply(config={"heartbeat.timeout": "2min"})["application"]["history"][-1]["from"]

    step("an edited file follows the new rules")
    file.write_text(file.read_text().replace("> 9000", "> 8000"))
    app.fail("only one streaming job")


def test_a_version_without_state_runs_main_after_the_old_job_has_stopped(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink)
    for options, keys in [([], {"upgrade": "stateless"}), (["--fresh"], {})]:
        step(f"{options} {keys}")
        old = Path(app.keys["args"][0])
        arguments = app.named("second") if options else aside(app)
        (old / "times").touch()
        app.apply(*options, args=arguments, **keys)

        last_record_ms = int((old / "times").read_text().split()[-1])
        assert last_record_ms < int((Path(arguments[0]) / "main-time").read_text())
        assert app.state()["run"]["early_leader"] is None


def test_the_web_ui_serves_the_log_and_the_output_but_no_private_file(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1, server_options=["--store", sandbox.folder / "store"])
    (sandbox.folder / "team.keytab").write_text("a secret")
    app = Sums(fleet, sandbox, flink, files=["team.keytab"])
    app.apply(args=app.named("prints"))
    (worker,) = app.taskmanagers()

    for process, printed in [("/jobmanager", "main() prints"), (f"/taskmanagers/{worker}", "a task prints")]:
        assert sorted(log["name"] for log in app.rest(f"{process}/logs")["logs"]) == ["flink.log", "flink.out"]
        assert " INFO " in app.text_of(f"{process}/log")
        output = app.text_of(f"{process}/stdout")
        assert printed in output and " INFO " not in output, output
        assert "a secret" not in app.text_of(f"{process}/logs/team.keytab")
    assert "a task prints" in fleet.run("logs", worker).stdout
