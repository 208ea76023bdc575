"""The tests of `run` on a Flink installation's variables, jars and JVM options, and on PyFlink and SQL."""

import json
import os
import pty
import re
import shutil
import subprocess
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

from harness import PATIENCE_SECONDS, TOP, Sandbox, tools, wait_for

from .clusters import Flink, FlinkFleet, Launched, patient_fleet, step
from .test_applications import Applied, Sums, secured

EXAMPLES = TOP / "examples/flink"
PROFILE = "cpu=16,heap=16GiB"
CHECKPOINTS = {"execution.checkpointing.interval": "1s"}
AWKWARD = 'it\'s $(echo a) `echo b` "$HOME" \\ é\nsecond line'
PROJECT_MAIN = """
from labels.text import labelled
from pyflink.common import Types
from pyflink.datastream import StreamExecutionEnvironment
from pyflink.table import StreamTableEnvironment

env = StreamExecutionEnvironment.get_execution_environment()
tables = StreamTableEnvironment.create(env)
tables.execute_sql("CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '5')")
tables.to_data_stream(tables.from_path("numbers")).map(labelled, Types.STRING()).print()
env.execute()
"""


def test_jvm_options_and_sql_are_split_and_bad_sql_names_its_line(sandbox: Sandbox, flink: Flink) -> None:
    command = [*flink.java("io.slotkeeper.flink.TextCheck"), sandbox.folder / "script.sql"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert done.returncode == 0, done.stderr


def test_classes_keep_the_names_that_other_processes_use(sandbox: Sandbox, flink: Flink) -> None:
    subprocess.run(flink.java("io.slotkeeper.flink.NamesCheck"), check=True, timeout=PATIENCE_SECONDS)


def test_an_image_gets_its_jemalloc(sandbox: Sandbox, flink: Flink) -> None:
    command = [*flink.java("io.slotkeeper.flink.launch.JemallocCheck"), sandbox.folder]
    subprocess.run(command, check=True, timeout=PATIENCE_SECONDS)


def jar_with(resource: str, path: Path) -> Path:
    path.parent.mkdir(parents=True)
    with zipfile.ZipFile(path, "w") as jar:
        jar.writestr(resource, "")
    return path


def customised_home(folder: Path, flink: Flink) -> Path:
    home = shutil.copytree(flink.home, folder / "flink home", symlinks=True)
    jar_with("in-lib", home / "lib/connectors/a.jar")
    jar_with("in-usrlib", home / "usrlib/a.jar")
    (folder / "hadoop").mkdir()
    (folder / "hadoop/core-site.xml").write_text("<configuration/>")
    (folder / "jdk").symlink_to(Path(shutil.which("java")).resolve().parents[1])
    added = {
        "env.java.home": folder / "jdk",
        "env.hadoop.conf.dir": folder / "hadoop",
        "env.log.level": "WARN",
        "env.java.default-opts.all": "-XX:+UseParallelGC -Xms200m -Xlog:gc:${FLINK_LOG_DIR}/gc.log -Dtext=$TEXT",
        "env.java.default-opts.jobmanager": "-agentlib:jdwp=transport=dt_socket,server=y,suspend=n,address=127.0.0.1:0",
    }
    config = home / "conf/config.yaml"
    text = config.read_text() + "".join(f"\n{key}: {value}" for key, value in added.items())
    # The file is a link to the download.
    config.unlink()
    config.write_text(text)
    return home


def test_an_installation_keeps_its_variables_jars_jvm_options_and_gpus(sandbox: Sandbox, flink: Flink) -> None:
    folder, fleet = sandbox.folder, patient_fleet(sandbox, flink, agents=0, servers=1)
    fleet.flink_home = customised_home(folder, flink)
    with mock.patch.dict(os.environ, AWS_REGION="north", AWS_SECRET_ACCESS_KEY="of the agent"):
        fleet.start_agent("agent", ["--total-profile", PROFILE, "--device", "gpu=5"])
    config = {f"env.java.opts.{role}": "-XX:TieredStopAtLevel=1" for role in ("jobmanager", "taskmanager")}
    config |= {"containerized.master.env.ROLE": "main", "containerized.taskmanager.env.ROLE": "task"}
    config |= {"external-resources": "gpu", "external-resource.gpu.amount": 1}
    config |= {"containerized.taskmanager.env.CUDA_VISIBLE_DEVICES": "0,1"}
    jars = [jar_with(name, folder / name / "same name.jar") for name in ("first", "second")]
    resources = ["in-lib", "core-site.xml", "in-usrlib", "first", "second"]
    program = {"jar": flink.jobs, "jars": jars, "class": "Surroundings", "args": [folder, *resources]}
    app = Applied(fleet, folder, env={"TEXT": AWKWARD}, config=config | CHECKPOINTS, **program)
    done = fleet.run("flink", "apply", app.file)
    assert done.returncode == 0 and "CUDA_VISIBLE_DEVICES` has no effect" in done.stderr, done.stderr

    for role, gpus in [("main", ""), ("task", "5")]:
        seen = json.loads(wait_for(role, (folder / f"{role}.json").read_text))
        expected = {"ROLE": role, "TEXT": AWKWARD, "CUDA_VISIBLE_DEVICES": gpus}
        expected |= {"AWS_REGION": "north", "AWS_SECRET_ACCESS_KEY": None}
        assert {name: seen["variables"].get(name) for name in expected} == expected, seen
        assert f"-Dtext={AWKWARD}" in seen["options"] and "null" not in seen["resources"], seen
        # The last of two options counts, so the user's must follow.
        assert seen["options"].index("-XX:CompileThresholdScaling=3") < seen["options"].index("-Xms200m"), seen
    # The task does not read the JobManager's files, which would be on another machine.
    (worker,) = app.taskmanagers().values()
    assert all(worker["allocation_id"] in url for url in seen["resources"][2:]), seen
    assert "Using Parallel" in fleet.log_file(worker).with_name("gc.log").read_text()
    assert not re.search(r" INFO +org\.apache\.flink\.", fleet.log_of(worker))
    assert Path(f"/proc/{fleet.pid_of(worker)}/cmdline").read_text().startswith(f"{folder}/jdk/bin/java")
    of_controller = fleet.log_file(app.controller()).with_name("jvm.options").read_text()
    assert "-Dtext=" in of_controller and "jdwp" not in of_controller

    step("the thresholds for compilation can be left to Java")
    for role in ("main", "task"):
        (folder / f"{role}.json").unlink()
    app.apply(config={"slotkeeper.compile-later": "false"})
    assert "CompileThresholdScaling" not in fleet.log_file(app.leader()).with_name("jvm.options").read_text()

    step("a missing Java is named")
    app.fail("has no bin/java", config={"env.java.home": folder / "absent"})


def gated_jdk(folder: Path) -> Path:
    """A JDK whose compiler waits for the file `gate`, and fails if that has any text."""
    programs, real = folder / "jdk/bin", Path(shutil.which("javac")).resolve().parent
    programs.mkdir(parents=True)
    for name in ("java", "jar"):
        (programs / name).symlink_to(real / name)
    (programs / "javac").write_text(f"""#!/bin/sh
[ "$1" != -version ] || exit 0
cd "{folder}"
for _ in $(seq {PATIENCE_SECONDS * 2}); do [ -e gate ] || sleep 1; done
if [ -s gate ]; then cat gate >&2; exit 1; fi
exec "{real}/javac" "$@"
""")
    (programs / "javac").chmod(0o755)
    return programs.parent


def test_a_restarted_agent_adopts_its_work_before_it_compiles_a_new_plug_in(sandbox: Sandbox, flink: Flink) -> None:
    folder, fleet = sandbox.folder, patient_fleet(sandbox, flink, agents=0, servers=1)
    fleet.flink_home = flink.download
    fleet.start_agent("agent", ["--total-profile", PROFILE, "--on-exit", "keep"])
    storage, gate, jdk = ["--storage-dir", folder / "storage"], folder / "gate", gated_jdk(folder)
    Launched(fleet, "first").up(*storage)
    adopted = sandbox.launched()

    def restart() -> None:
        with mock.patch.dict(os.environ, JAVA_HOME=str(jdk)):
            fleet.restart_agent("agent")

    step("the agent registers while the compiler has not ended")
    # A new release finds no jar of its own sources.
    (jar,) = (folder / "agent").glob("*.jar")
    jar.rename(jar.with_name("earlier.jar"))
    restart()
    assert sandbox.launched() == adopted

    step("a new process reports a failed build")
    (folder / "draft").write_text("the compiler is broken")
    (folder / "draft").rename(gate)
    failed = fleet.run(*Launched(fleet, "failing").up_arguments(*storage))
    assert failed.returncode == 1 and "the compiler is broken" in failed.stderr, failed.stderr

    step("a new process waits for the build of the next agent")
    gate.unlink()
    restart()
    second = Launched(fleet, "second")
    with ThreadPoolExecutor() as threads:
        started = threads.submit(second.up, *storage)
        (waiting,) = wait_for("its JobManager", second.jobmanagers)
        wait_for("its message", lambda: "waiting for the agent" in fleet.run("logs", waiting, "--all-streams").stdout)
        gate.touch()
        started.result()
    assert set(second.jobmanagers()) == {waiting} and adopted.items() <= sandbox.launched().items()


def test_a_blocked_agent_gets_no_taskmanager_and_gpus_may_be_a_count(sandbox: Sandbox, flink: Flink) -> None:
    fleet, offer = patient_fleet(sandbox, flink, agents=0, servers=1), ["--total-profile", f"{PROFILE},gpu=4"]
    fleet.start_agent("slow", offer)
    options = {
        "execution.runtime-mode": "batch",
        "execution.batch.speculative.enabled": "true",
        "execution.batch.speculative.block-slow-node-duration": "10min",
        "slow-task-detector.execution-time.baseline-lower-bound": "3s",
        "slow-task-detector.execution-time.baseline-ratio": 0.5,
        "taskmanager.network.sort-shuffle.min-buffers": 64,
        "external-resources": "gpu",
        "external-resource.gpu.amount": 1,
    }
    cluster, program = Launched(fleet, "batch"), ["--jar", flink.jobs, "--class", "Straggler"]
    cluster.up("--slots", 2, "--storage-dir", sandbox.folder / "storage", *program, options=options)
    wait_for("the blocked agent", lambda: cluster.rest("/overview").get("taskmanagers-blocked"))
    wait_for("a waiting request", lambda: "Still waiting for a TaskManager" in fleet.log_of(cluster.leader()))
    assert len(cluster.taskmanagers()) == 1
    fleet.start_agent("other", offer)
    assert "SUCCEEDED" in wait_for("the result", lambda: cluster.records().get("result"))["value"]


def printed(fleet: FlinkFleet, app: Applied, pattern: str) -> list[int]:
    """The numbers that the only TaskManager has printed, once there are some."""
    (worker,) = app.taskmanagers()
    return [int(number) for number in wait_for(pattern, lambda: re.findall(pattern, fleet.run("logs", worker).stdout))]


def test_the_sql_example_is_one_job_and_an_upgrade_keeps_its_state(sandbox: Sandbox, flink: Flink) -> None:
    fleet, count = patient_fleet(sandbox, flink, agents=1, servers=1), r"total> \+.\[1, (\d+)"
    app = Applied(fleet, sandbox.folder, "orders", config=CHECKPOINTS)
    fleet.cli("flink", "apply", EXAMPLES / "orders.yaml", "--storage-dir", app.storage, "--dry-run")
    app.apply(sql=EXAMPLES / "orders.sql")
    before = printed(fleet, app, count)
    assert before[0] == 1 and printed(fleet, app, r"large> \+I\[\d, (\d+)")[0] > 9000
    assert [job["name"] for job in app.verb("get")["jobs"]] == ["orders"]

    step("an upgrade, from a file of a Windows editor")
    text, file = (EXAMPLES / "orders.sql").read_text(), sandbox.folder / "new orders.sql"
    file.write_text(text.replace("> 9000", "< 5000"), encoding="utf-8-sig", newline="\r\n")
    app.apply(sql=file)
    assert printed(fleet, app, count)[0] > before[-1] and printed(fleet, app, r"large> \+I\[\d, (\d+)")[0] < 5000

    step("queries that change places are refused before anything stops")
    processes, (start, first, second) = app.processes(), text.split("INSERT INTO")
    file.write_text("INSERT INTO".join([start, second, first]))
    app.fail("would get the state of another query")
    assert app.processes() == processes

    step("a variable reaches a connector")
    file.write_text(text.replace("'large'", "'${env:LABEL}'"))
    app.apply(env={"LABEL": "it's"})
    assert printed(fleet, app, r"it's> \+I\[\d, (\d+)")[0] > 9000

    step("a wrong column leaves the running job alone")
    file.write_text(text.replace("WHERE cents", "WHERE euros"))
    assert "rolled back" not in app.fail(f"SQL at line {len(text.splitlines())}: Column 'euros' not found")


def test_a_changed_query_takes_over_state_only_with_consent(sandbox: Sandbox, flink: Flink) -> None:
    (fleet, tenant), count = secured(sandbox, flink, agents=1, queue={}, servers=3), r"total> \+.\[1, (\d+)"
    text, file = (EXAMPLES / "orders.sql").read_text(), sandbox.folder / "orders.sql"
    file.write_text(text)
    app = Applied(tenant, sandbox.folder, "orders", queue="team", sql=file, config=CHECKPOINTS)
    app.apply()
    before, processes = printed(fleet, app, count), app.processes()

    def answer(typed: bytes | None, *arguments: object) -> tuple[int, str]:
        """Runs a command without `--yes`, on a terminal if there is an answer to type."""
        command = [word for word in tenant.command("flink", *arguments) if word != "--yes"]
        if typed is None:
            done = subprocess.run(command, input="", capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
            return done.returncode, done.stderr
        ours, theirs = pty.openpty()
        with open(ours, "r+b", buffering=0) as terminal, open(theirs, "r+b", buffering=0) as peer:
            terminal.write(typed)
            done = subprocess.run(command, stdin=peer, stderr=peer, stdout=peer, timeout=PATIENCE_SECONDS, check=False)
            return done.returncode, terminal.read(1 << 16).decode()

    step("a script, and a person who says no, leave the job alone")
    file.write_text(text.replace("SUM(CAST(cents", "SUM(CAST(shop"))
    status, said = answer(None, "apply", app.file)
    assert status == 2 and "takes over the state" in said and "--yes" in said, said
    status, said = answer(b"n\n", "apply", app.file)
    assert status == 1 and "[y/N]" in said and app.processes() == processes, said

    step("after a change of the leader, a person says yes")
    sandbox.kill(f"server-{fleet.leader()}")
    status, said = answer(b"y\n", "apply", app.file)
    assert status == 0 and printed(fleet, app, count)[0] > before[-1], said

    step("a rollback asks too, and a restart does not")
    status, said = answer(None, "rollback", app.name)
    assert status == 2 and "takes over the state" in said, said
    status, said = answer(None, "restart", app.name)
    assert status == 0, said


def python_with_pyflink(version: str) -> Path:
    # PyFlink has no build for a later Python.
    folder = tools.conda_folder(f"pyflink-{version}", "python=3.12", "pip", pip=("--no-compile", f"apache-flink=={version}"))
    return folder.resolve() / "bin/python"


def test_the_python_example_runs_and_an_upgrade_keeps_its_state(sandbox: Sandbox, flink: Flink) -> None:
    config = dict.fromkeys(["python.client.executable", "python.executable"], python_with_pyflink(flink.version))
    fleet = patient_fleet(sandbox, flink, agents=1, servers=1)
    app = Applied(fleet, sandbox.folder, "visits", config=config | CHECKPOINTS)
    fleet.cli("flink", "apply", EXAMPLES / "visits.yaml", "--storage-dir", app.storage, "--dry-run")
    app.apply(python=EXAMPLES / "visits.py")
    before = printed(fleet, app, r"visits> page 1: (\d+)")
    assert before[0] == 1

    step("an upgrade")
    app.apply(args=["--label", "second"])
    assert printed(fleet, app, r"second> page 1: (\d+)")[0] > before[-1]

    step("a project of several files, in which a changed module is a new version")
    project = sandbox.folder / "project"
    (project / "labels").mkdir(parents=True)
    (project / "labels/__init__.py").write_text("")
    (project / "main.py").write_text(PROJECT_MAIN)
    for label in ("third", "fourth"):
        (project / "labels/text.py").write_text(f"def labelled(row):\n    return f'{label} {{row}}'\n")
        app.apply(python=project / "main.py", python_files=[project], args=[], upgrade="stateless")
        assert printed(fleet, app, label + r" <?Row\D*(\d+)")
    (project / "labels/__pycache__").mkdir()
    (project / "labels/__pycache__/text.pyc").write_text("compiled")
    assert app.apply()["changes"] == []

    step("an exception rolls back")
    file = sandbox.folder / "bad.py"
    file.write_text("raise KeyError('no such page')")
    assert "rolled back" in app.fail("KeyError: 'no such page'", python=file)


def test_this_flink_version_upgrades_and_rolls_back_exactly(sandbox: Sandbox, flink: Flink) -> None:
    app = Sums(patient_fleet(sandbox, flink, agents=1, servers=1), sandbox, flink)
    app.apply()
    app.apply(args=app.named("second"))
    app.fail("this version throws", args=app.named("throws"))
    assert app.running_name() == "second"
    app.finish()
