"""The tests of `run` on quick recovery: the handover, early commits, spares, rescaling in place and placement."""

import contextlib
import json
import os
import secrets
import shutil
import signal
import subprocess
from pathlib import Path

from harness import PATIENCE_SECONDS, Sandbox, wait_for

from .clusters import ADAPTIVE, LEASE, Flink, FlinkFleet, Launched, RunningSums, patient_fleet, step
from .test_applications import LAST_RELEASE, Faults, Sums, secured, with_released_plug_in
from .test_recovery import INCREMENTAL
from .test_state import started


def kill(app: Sums, allocation: dict) -> None:
    os.kill(app.slotkeeper.pid_of(allocation), signal.SIGKILL)
    wait_for("its end", lambda: allocation["allocation_id"] not in app.processes())


def wait_for_answer(app: Sums, request: int) -> None:
    wait_for("the outcome", lambda: app.state()["answered"] == request, interval=0.5)
    assert app.state()["error"] is None, app.state()


def without_restart_strategy(app: Sums) -> None:
    app.keys["config"] = {key: value for key, value in app.keys["config"].items() if "restart-strategy" not in key}


def test_a_handover_prepares_the_job_and_opens_no_task_beside_the_old_one(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink, config=INCREMENTAL)
    fleet, before = app.slotkeeper, app.processes()

    step("a main() that throws leaves the job alone")
    app.fail("this version throws, caused by java.lang.Exception: its inner cause", args=app.named("throws"))
    wait_for("the new processes to end", lambda: app.processes() == before)
    assert app.checkpoint()["counts"]["restored"] == 0

    step("the clean-up knows the folders of the failed version")
    state = app.state()
    known = {state["run"]["id"], *(Path(folder).name for folder in state["old_folders"])}
    assert {folder.name for folder in app.storage.glob("**/app-*")} <= known, state

    step("while the old job saves, the new one is submitted, and has a TaskManager without tasks")
    (app.job.folder / "stall").touch()
    app.apply("--wait", "0s", args=app.named("second"), config={"client.timeout": "1s"})
    app.wait_for_phase("saving")
    early, (spare,) = app.jobmanagers()[app.state()["next"]["early_leader"]], app.spares().values()
    assert "Submitting job 'second'" in fleet.log_of(early) and "Received task" not in fleet.log_of(spare)
    (app.job.folder / "stall").unlink()
    app.wait_for_phase("starting")
    assert app.state()["run"]["holds_checkpoints"]
    wait_for_answer(app, 3)
    assert app.processes() == {early["allocation_id"], spare["allocation_id"]}
    assert "Full Checkpoint" not in fleet.log_of(early)
    classes = f"**/{app.state()['run']['id']}/classes-taskmanager.gz"
    wait_for("the former spare to list its classes", lambda: list(app.storage.glob(classes)))

    step("a change of options alone commits at once")
    app.apply("--wait", "0s", stable_after="1h", config={"heartbeat.timeout": "2min"})
    app.wait_for_phase("starting")
    wait_for("a checkpoint", lambda: app.state()["run"]["id"] in app.listed()["restore"]["path"])
    assert app.state()["phase"] == "starting"

    step("an ordinary leader follows the early one")
    app.apply(stable_after="1s")
    kill(app, app.leader())
    app.checkpoint()
    app.finish()


def test_an_early_commit_is_rolled_back_exactly_or_with_a_warning(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink, commit="early")
    without_restart_strategy(app)
    app.apply()

    step("the old version continues from the failed one's checkpoint")
    said = app.fail("this version cannot commit", args=app.named("commit-fails"), stable_after="1h")
    assert "rolled back; version 1 runs" in said and "repeats" not in said, said
    lines = [line for file in app.job.folder.glob("output/*/part-*") for line in file.read_text().splitlines()]
    assert len(set(lines)) == len(lines) > 0

    step("the old version cannot read that checkpoint")
    said = app.fail("this version cannot commit", args=app.named("new-format"), stable_after="1h")
    assert "repeats any output" in said, said
    assert app.checkpoint()["latest"]["restored"]["external_path"] == app.verb("history")[-1]["from"]


def test_a_spare_is_warm_apart_and_preempted_first(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=0, servers=1)
    for name, zone in (("a1", "a"), ("a2", "a"), ("b1", "b")):
        fleet.start_agent(name, ["--slots", 2, "--total-profile", "cpu=2,heap=16GiB", "--label", f"zone={zone}"])
    placement = {"spread": "zone", "jobmanager_labels": {"zone": "b"}}
    app = Sums(fleet, sandbox, flink, parallelism=2, spare_taskmanagers=1, placement=placement, config=INCREMENTAL)
    without_restart_strategy(app)
    app.apply()
    (spare,), (first, second) = wait_for("the spare", app.spares).values(), app.working()
    assert {held["task_manager_id"][0] for held in (first, second)} == {"a", "b"} and app.leader()["task_manager_id"] == "b1"
    assert len({held["task_manager_id"] for held in (first, second, spare)}) == 3
    wait_for("the job's classes", lambda: "Warmed up" in fleet.log_of(spare))
    assert app.verb("get")["spares_ready"] == 1

    step("it stays a spare under the next leader")
    kill(app, app.leader())
    app.checkpoint()
    assert list(app.spares().values()) == [spare]

    step("it replaces a TaskManager, and the other one restores from its disk")
    logged = len(fleet.log_of(second))
    kill(app, first)
    app.checkpoint()
    assert app.working() == [second, spare]
    assert "Found registered local state" in fleet.log_of(second)[logged:]
    assert "initialBackoffMS=50," in fleet.log_of(app.leader())
    wait_for("the checkpoint", lambda: "because the backlog is read" in fleet.log_of(app.leader()))

    step("other work takes the next spare, and the job does not restart")
    wait_for("the next spare", app.spares)
    restores = app.checkpoint()["counts"]["restored"]
    fleet.api("/v1/settings", "PATCH", {"preemption": "on", "preemption_grace": "5s"})
    fleet.api("/v1/jobs/urgent", "PUT", {"priority": 1})
    wanted = {"name": "work", "desired": 3, "profile": {"cpu_cores": 1}}
    fleet.api("/v1/jobs/urgent/requirements", "PUT", {"version": 1, "requirements": [wanted]})
    wait_for("the preemption", lambda: len(fleet.allocations("urgent")) == 3)
    assert list(app.taskmanagers().values()) == [second, spare] and app.checkpoint()["counts"]["restored"] == restores
    app.finish()


def test_the_recipe_needs_no_timer_of_the_adaptive_scheduler_and_outlives_a_server(sandbox: Sandbox, flink: Flink) -> None:
    fleet, tenant = secured(sandbox, flink, agents=2, queue={}, servers=3)
    tenant.pid_of = fleet.pid_of
    config = INCREMENTAL | ADAPTIVE | {key: "1h" for key in ADAPTIVE if "stabilization" in key}
    app = Sums(tenant, sandbox, flink, parallelism=2, jobmanagers=2, spare_taskmanagers=1, commit="early", config=config)
    without_restart_strategy(app)
    app.apply()
    (spare,), (first, second) = wait_for("the spare", app.spares).values(), app.working()

    step("a TaskManager fails together with the servers' leader")
    sandbox.kill(f"server-{fleet.leader()}")
    kill(app, first)
    app.checkpoint()
    app.job.wait_for_parallelism(2)
    assert [held["allocation_id"] for held in app.working()] == [second["allocation_id"], spare["allocation_id"]]

    step("the standby has loaded the leader's classes")
    leader = app.leader()
    (standby,) = (held for key, held in app.jobmanagers().items() if key != leader["allocation_id"])
    wait_for("the job's classes", lambda: "Warmed up" in fleet.log_of(standby))
    kill(app, leader)
    app.checkpoint()
    assert app.leader()["allocation_id"] == standby["allocation_id"]
    app.finish()


def test_a_short_fall_in_the_demand_ends_no_taskmanager(sandbox: Sandbox, flink: Flink) -> None:
    subprocess.run(flink.java("io.slotkeeper.flink.resourcemanager.DemandFloorCheck"), check=True, timeout=PATIENCE_SECONDS)


def test_a_new_parallelism_rescales_in_place(sandbox: Sandbox, flink: Flink) -> None:
    app = started(sandbox, flink, parallelism=2, slots=2, config=ADAPTIVE)
    leader = app.leader()
    applied = app.apply(parallelism=3)
    assert applied["application"]["warning"] is None and list(app.jobmanagers().values()) == [leader], applied
    assert [vertex["parallelism"] for vertex in app.job.details()["vertices"]] == [1, 3]

    step("it outlives a failover, and a rollback is in place too")
    kill(app, leader)
    app.job.wait_for_parallelism(3)
    app.running_name()
    leader = app.leader()
    app.verb("rollback")
    app.job.wait_for_parallelism(2)
    assert app.leader() == leader
    app.finish()


def test_rocksdb_rescales_under_a_short_work_directory(sandbox: Sandbox, flink: Flink) -> None:
    """With this operator's name, the paths are as long as those of a `map` under /var/lib/slotkeeper-agent."""
    fleet, short = patient_fleet(sandbox, flink, agents=0, servers=1), Path("/tmp", secrets.token_hex(2))
    short.mkdir()
    try:
        (fleet.folder / "agent").symlink_to(short)
        fleet.start_agent("agent")
        app = Sums(fleet, sandbox, flink, parallelism=3, slots=3, config=ADAPTIVE | INCREMENTAL)
        app.apply()
        assert f"-Djava.io.tmpdir={short}/" in fleet.log_of(app.working()[0])

        app.apply(parallelism=2)
        app.finish()
    finally:
        sandbox.stop("agent")
        shutil.rmtree(short)


def test_one_bad_machine_fails_no_version(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    app = Sums(fleet, sandbox, flink)
    app.apply()

    fleet.flink_home = shutil.copytree(flink.home, sandbox.folder / "broken", symlinks=True)
    options = fleet.flink_home / "conf/config.yaml"
    text = options.read_text()
    options.unlink()
    options.write_text(text + "\nenv.java.home: /nowhere\n")
    fleet.start_agent("bad", ["--slots", 64, "--total-profile", "cpu=64,heap=64GiB"])
    app.apply(args=app.named("second"))
    ended = fleet.api("/v1/jobs/flink.app.jobmanagers/allocations?state=ended")["items"]
    assert "bad" in [held["task_manager_id"] for held in ended]
    app.finish()


def test_replaced_and_suspended_jobs_reach_the_history_server(sandbox: Sandbox, flink: Flink) -> None:
    archive = sandbox.folder / "archive"
    app = started(sandbox, flink, config=INCREMENTAL | {"jobmanager.archive.fs.dir": f"file://{archive}"})
    jobs = [app.job.id]
    app.apply(args=app.named("second"))
    app.checkpoint()
    jobs.append(app.job.id)
    app.verb("suspend")
    assert all(json.loads(next(path for path in archive.rglob(job) if path.is_file()).read_text()) for job in jobs)
    app.verb("resume")
    app.finish()


def test_two_applications_that_fit_only_alone_run_in_turn(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=0, servers=1)
    fleet.start_agent("agent", ["--slots", 8, "--total-profile", "cpu=2,heap=16GiB"])
    clusters = [Launched(fleet, name) for name in ("one", "two")]
    jobs = [RunningSums(cluster, sandbox.folder / cluster.name) for cluster in clusters]
    for job in jobs:
        job.hurry()
        program = ["--jar", flink.jobs, "--class", "RunningSums", "--", *job.arguments]
        job.cluster.up("--wait", "0s", "--storage-dir", job.folder, *program, options=LEASE)
    wait_for("both JobManagers", lambda: all(cluster.jobmanagers() for cluster in clusters))

    wait_for("both results", lambda: all(cluster.listed()["result"] == "SUCCEEDED" for cluster in clusters), interval=1)
    for job in jobs:
        job.check_result()


def test_an_application_of_the_last_release_gets_a_handover(sandbox: Sandbox, flink: Flink) -> None:
    own, current = with_released_plug_in(LAST_RELEASE, sandbox, flink)
    app = started(sandbox, own, config=INCREMENTAL)
    released = own.plug_in.rename(sandbox.folder / "released.jar")
    current.rename(own.plug_in)
    assert app.apply()["changes"] == []
    app.apply(args=app.named("second"), commit="early")
    assert app.state()["run"]["early_leader"] == app.leader()["allocation_id"]

    step("a TaskManager of the last release finds that leader")
    released.rename(own.plug_in)
    kill(app, app.working()[0])
    app.checkpoint()
    app.finish()


def kill_in_handover(fleet: FlinkFleet, app: Sums, party: str, phase: str) -> None:
    """`Faults` kills all JobManagers in every phase of one upgrade, so only its first kill meets an early leader."""
    step(f"kill -9 of the {party} in the phase {phase}")
    faults, request = Faults(fleet, app), app.state()["request"] + 1
    old = {"old JobManager": [app.leader()["allocation_id"]], "old TaskManager": list(app.taskmanagers())}
    app.apply("--wait", "0s", args=app.named(f"{party} {phase}"))
    app.wait_for_phase("preparing")
    new_taskmanagers = wait_for("the new job's submission", lambda: faults.of_next_run(app.taskmanagers()))
    victims = old | {"new JobManager": [app.state()["next"]["early_leader"]], "new TaskManager": new_taskmanagers}

    running = fleet.sandbox.launched()
    # Flink may have released a surplus TaskManager meanwhile.
    alive = running.keys() & victims[party]
    assert alive
    faults.run_in_slices_until(phase)
    for key in alive:
        # The old leader exits by itself in a switch.
        with contextlib.suppress(ProcessLookupError):
            os.kill(running[key], signal.SIGKILL)
    faults.signal_controller(signal.SIGCONT)
    wait_for_answer(app, request)


def test_a_handover_is_exact_after_a_kill_of_each_process_at_each_step(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    app = Sums(fleet, sandbox, flink, commit="early", config=INCREMENTAL)
    app.apply()
    for phase in ("saving", "switching", "starting", "preparing"):
        for party in ("new JobManager", "new TaskManager", "old JobManager", "old TaskManager"):
            if phase != "starting" or party.startswith("new"):
                kill_in_handover(fleet, app, party, phase)
    app.finish()
