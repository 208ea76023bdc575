"""Set-ups with real pip and uv, on the guide's cluster. A comment names the report of the same fault in a peer."""

import contextlib
import math
import os
import re
import shutil
import subprocess
import zipfile
from pathlib import Path

import pytest
from harness import PATIENCE_SECONDS, PROGRAM, TOP, Fleet, clean_environment, sandbox_of, wait_for, write_toml

from .packages import PIP, UV, offline_variables
from .secured import as_packaged
from .services import PATIENCE, Service

# As under the systemd units, the agent `packaged` may not mount.
WORKERS = ["root", "packaged"]
WHEEL = "word-1-py3-none-any.whl"
PRINT_WORD = ["python", "-c", "import word; print(word.TEXT)"]


class Cluster:
    def __init__(self, sandbox, installers):
        self.sandbox, folder = sandbox, sandbox.folder
        (folder / "pool").mkdir(0o711)
        # The users of work may be unable to enter the target folder.
        launcher = {"any_command": True, "env": offline_variables(shutil.copytree(installers, folder / "installers"))}
        config = ["--config", write_toml(folder / "agent.toml", {"address": "127.0.0.1", "launchers": {"command": launcher}})]

        provider = {"kind": "process", "work_dir": folder / "pool", "command": [PROGRAM, "agent", *config]}
        server_config = write_toml(folder / "server.toml", {"providers": {"local": provider}})
        self.fleet = fleet = Fleet(sandbox, server_options=["--config", server_config])
        self.alice, self.bob = (fleet.add_person(name, "team") for name in ("alice", "bob"))

        options = [*config, "--slots", 4, "--total-profile", "cpu=4,heap=4GiB", "--on-exit", "keep"]
        fleet.start_agent("root", options)
        fleet.start_agent("packaged", options, as_packaged(PROGRAM, folder / "packaged", fleet.worker_invitation))


class Project:
    """A job's folder with a wheel. Its set-up records each build in `marks`, and waits while that has the file `closed`."""

    def __init__(self, cluster, name):
        self.name, self.owner = name, cluster.alice
        self.folder, self.marks = cluster.sandbox.folder / name, cluster.sandbox.folder / f"{name}.marks"
        self.folder.mkdir()
        self.marks.mkdir()
        self.marks.chmod(0o1777)
        self.gate = self.marks / "closed"

        self.write_wheel("old")
        self.require(f"./{WHEEL}")
        self.setup = self.recorded(UV)

    def recorded(self, command):
        return f"{command}; echo $$ >$(mktemp {self.marks}/build.XXXXXX); while [ -e {self.gate} ]; do sleep 0.1; done"

    def write_wheel(self, text):
        files = {"METADATA": "Metadata-Version: 2.1\nName: word\nVersion: 1\n", "RECORD": ""}
        files["WHEEL"] = "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
        with zipfile.ZipFile(self.folder / WHEEL, "w") as wheel:
            wheel.writestr("word.py", f"TEXT = {text!r}")
            for name, content in files.items():
                wheel.writestr(f"word-1.dist-info/{name}", content)

    def require(self, line):
        (self.folder / "requirements.txt").write_text(f"{line}\n")

    def builds(self):
        """The process id of each build's shell."""
        return [int(text) for mark in self.marks.glob("build.*") if (text := mark.read_text())]

    def options(self):
        return ["--dir", self.folder, "--setup", self.setup]

    def prints(self, *options, command=PRINT_WORD, on="root", person=None):
        return (person or self.owner).output("run", "--on", on, *self.options(), *options, "--", *command).strip()

    def submit(self, *options, command=PRINT_WORD):
        self.owner.output("submit", self.name, *self.options(), *options, "--", *command)

    def output(self, job=None):
        self.owner.output("wait", "job", job or self.name, *PATIENCE)
        return re.findall(r"\b(?:old|new)\b", self.owner.output("logs", job or self.name))

    def attempts(self):
        return self.owner.cli("jobs", "tasks", self.name, "--attempts")

    @contextlib.contextmanager
    def held(self):
        self.gate.touch()
        try:
            yield
        finally:
            self.gate.unlink()


@pytest.fixture(scope="module")
def cluster(request, installers):
    with sandbox_of(request) as sandbox:
        cluster = Cluster(sandbox, installers)
        yield cluster

        # A pool's workers would outlive the servers.
        wait_for("the pool's workers to stop", lambda: cluster.fleet.epochs().keys() <= set(WORKERS))
        cluster.fleet.kill_servers()
        for name in WORKERS:
            sandbox.kill(name)


@pytest.fixture
def project(cluster):
    project = Project(cluster, f"p{os.urandom(4).hex()}")
    yield project
    cluster.alice.run("jobs", "delete", project.name)


def test_the_first_guide_installs_numpy_with_pip_and_with_uv(cluster, project):
    # uv#12200: the work has no home directory.
    section = (TOP / "docs/start/first-job.md").read_text().split("## Install packages")[1]
    script = section.split("```sh\n")[1].split("```")[0]
    assert PIP in script and UV in script

    shell = [*cluster.alice.env, "sh", "-ec", f'slotkeeper() {{ "$0" "$@"; }}\n{script}', PROGRAM]
    done = subprocess.run(
        shell, cwd=project.folder, env=clean_environment(), capture_output=True, text=True, timeout=PATIENCE_SECONDS
    )
    assert (done.returncode, done.stdout) == (0, f"{math.pi}\n{math.e}\n"), done.stderr
    assert "Successfully installed numpy" in done.stderr and "+ numpy==" in done.stderr


def test_a_file_that_the_requirements_name_is_part_of_the_key(project):
    # ray#41827, ray#47488, uv#13876, uv#16617
    project.require("-r base.txt")
    (project.folder / "base.txt").write_text(f"./{WHEEL}\n")
    assert project.prints() == "old"

    (project.folder / "script.py").write_text("changed = True")
    assert (project.prints(), len(project.builds())) == ("old", 1)

    project.write_wheel("new")
    assert project.prints() == "new"


def test_a_variable_that_the_installer_reads_is_part_of_the_key(project):
    # uv#7028
    for text in ("old", "new"):
        project.write_wheel(text)
        (project.marks / text).mkdir()
        (project.folder / WHEEL).rename(project.marks / text / WHEEL)
    project.require("word")

    for text in ("old", "new"):
        (constraints := project.marks / f"{text}.txt").write_text(f"word @ file://{project.marks / text / WHEEL}")
        assert project.prints("--env", f"UV_CONSTRAINT={constraints}") == text


def test_an_environment_is_built_again_when_its_interpreter_is_replaced(project):
    # setup-python#182, venv-update#188
    interpreter = project.marks / "interpreter"
    project.setup = project.recorded(f'mkdir "$SLOTKEEPER_SETUP_DIR/bin"; ln -s {interpreter} "$SLOTKEEPER_SETUP_DIR/bin"')
    for builds, version in enumerate(("/bin/sh", "/bin/bash"), 1):
        interpreter.unlink(missing_ok=True)
        interpreter.symlink_to(version)
        project.prints(command=["interpreter", "-c", "true"])
        assert len(project.builds()) == builds


def test_a_missing_package_fails_the_job_at_once_and_a_retry_takes_the_correction(cluster, project):
    # ray#16032, skypilot#1397, skypilot#7283
    project.setup = PIP
    project.require("no-such-package")
    project.submit("--tasks", 20, "--retries", 5, "--on", "packaged")

    failure = cluster.alice.run("wait", "job", project.name, *PATIENCE)
    assert failure.returncode == 1 and "No matching distribution found for no-such-package" in failure.stderr
    assert "Could not find a version" in cluster.alice.output("logs", project.name, "--setup")
    assert {attempt["attempt"] for attempt in project.attempts()} == {1}

    project.require(f"./{WHEEL}")
    cluster.alice.output("jobs", "retry", project.name, "--dir", project.folder)
    assert project.output() == ["old"] * 20


@pytest.mark.parametrize("worker", WORKERS)
def test_two_owners_build_at_the_same_time_and_share_nothing(cluster, project, worker):
    # ray#24513
    with project.held():
        for job, person in (("hers", cluster.alice), ("his", cluster.bob)):
            command = ["printenv", "SLOTKEEPER_SETUP_DIR"]
            person.output("submit", f"{job}-{worker}", "--on", worker, *project.options(), "--", *command)
        wait_for("both builds", lambda: len(project.builds()) == 2)

    hers, his = (Path(cluster.fleet.output("logs", f"{job}-{worker}", "--follow").strip()) for job in ("hers", "his"))
    assert hers != his

    for path in (hers / "pyvenv.cfg", hers.parent.parent / "log"):
        assert path.exists()
        read = cluster.bob.run("run", "--on", worker, "--", "cat", path)
        assert (read.returncode, read.stdout) == (1, "") and "Permission denied" in read.stderr


@pytest.mark.parametrize("worker", WORKERS)
@pytest.mark.parametrize("file", ["word.py", "__pycache__/word.*.pyc"], ids=["source", "bytecode"])
def test_a_task_cannot_spoil_the_environment_for_the_next(project, worker, file):
    # uv#15700
    find = f'file=$(ls "$SLOTKEEPER_SETUP_DIR"/lib/*/site-packages/{file})'
    spoil = "truncate -s 20 $file && echo unprotected; chmod u+w $file && truncate -s 20 $file && chmod u-w $file && echo changed"
    outcome = project.prints(command=["sh", "-ec", f"{find}; {spoil}; true"], on=worker)

    assert outcome == ("" if worker == "root" else "changed")
    assert project.prints(on=worker) == "old"
    assert len(project.builds()) == (1 if worker == "root" else 2)


@contextlib.contextmanager
def slow_disks(sandbox):
    """Each sync of a server takes 300 ms."""
    servers = [f"--attach={sandbox.processes[f'server-{index}'].pid}" for index in range(3)]
    delay = ["--trace=fsync,fdatasync", "--inject=fsync,fdatasync:delay_enter=300ms"]
    with sandbox.running("strace", ["strace", "--follow-forks", *delay, *servers]):
        sandbox.wait_until_ready("strace", lambda: "DELAYED" in sandbox.log("strace"))
        yield


@pytest.mark.parametrize("is_slow", [False, True], ids=["fast", "slow disks"])
def test_a_build_outlasts_a_leader_change(cluster, project, strace, is_slow):
    with project.held():
        project.submit("--tasks", 3, "--on", "root")
        wait_for("the build", project.builds)

        with slow_disks(cluster.sandbox) if is_slow else contextlib.nullcontext():
            leader = cluster.fleet.leader()
            cluster.sandbox.kill(f"server-{leader}")
            try:
                cluster.alice.output("run", "--on", "root", "--", "true")
                assert [attempt.get("setting_up") for attempt in project.attempts()] == [True] * 3
            finally:
                cluster.fleet.restart_server(leader)

    assert (project.output(), len(project.builds()), len(project.attempts())) == (["old"] * 3, 1, 3)


@pytest.mark.parametrize("worker", WORKERS)
def test_the_build_of_a_killed_agent_is_never_used(cluster, project, worker):
    # metaflow#2232, nomad#9840
    project.setup += '; touch "$SLOTKEEPER_SETUP_DIR/whole"'
    with project.held():
        project.submit("--tasks", 2, "--on", worker, command=["sh", "-c", 'cat "$SLOTKEEPER_SETUP_DIR/whole" && echo old'])
        (shell,) = wait_for("the build", project.builds)

        cluster.sandbox.kill(worker)
        wait_for("the build to end", lambda: not Path(f"/proc/{shell}").exists())
        cluster.fleet.restart_agent(worker)
        wait_for("the second build", lambda: len(project.builds()) == 2)

    assert (project.output(), len(project.builds())) == (["old"] * 2, 2)


def test_a_pool_builds_and_the_output_outlasts_its_worker(cluster, project):
    # skypilot#6918
    size = ["--max", 1, "--slots", 1, "--total-profile", "cpu=32,heap=1GiB", "--idle-timeout", "1s"]
    cluster.fleet.output("pools", "put", "large", "--provider", "local", *size)

    with project.held():
        project.submit("--tasks", 2, "--cpus", 32, "--mem", "512M")
        wait_for("the build", project.builds)
        wait_for("its output", lambda: "+ word==1" in cluster.alice.run("logs", project.name, "--setup").stdout)

    assert (project.output(), len(project.builds())) == (["old"] * 2, 1)
    wait_for("the pool's worker to stop", lambda: cluster.fleet.epochs().keys() <= set(WORKERS))
    assert "+ word==1" in cluster.alice.output("logs", project.name, "--setup")


def test_a_service_follows_its_key_and_is_rolled_back_if_its_set_up_fails(cluster, project):
    # nomad#9542
    serve = ["sh", "-c", f"VERSION=$(python -c '{PRINT_WORD[-1]}') exec python replica.py"]
    keys = {"replicas": 2, "command": serve, "migrate": {"ready_after": "200ms"}}
    service = Service(cluster.sandbox, cluster.alice, project.name, setup={"run": UV, "key": ["requirements.txt", WHEEL]}, **keys)
    project.folder = Path(shutil.copytree(project.folder, service.checkout / "code", dirs_exist_ok=True))
    service.deploy("unused")

    with service.traffic() as traffic:
        project.write_wheel("new")
        service.deploy("unused")
        good = service.replicas().keys()

        project.require("no-such-package")
        update = cluster.alice.run("submit", "--spec", service.write("unused"), "--wait", *PATIENCE)
        traffic.wait_for_requests(10)

    assert update.returncode == 1 and "version 3 was rolled back" in update.stderr and "setup_failed" in update.stderr
    assert (traffic.failures, set(traffic.answers), service.replicas().keys()) == ([], {"old", "new"}, good)
    assert "no-such-package" in cluster.alice.output("logs", project.name, "--setup")


def test_no_rank_of_a_gang_starts_before_all_have_their_environment(cluster, project):
    project.prints()

    with project.held():
        # Each rank needs a worker of its own, and one of the workers has the environment.
        project.submit("--gang", "--tasks", 2, "--cpus", 3, "--mem", "512M")
        wait_for("the other worker's build", lambda: len(project.builds()) == 2)
        cluster.alice.output("run", "--on", "root", "--cpus", 1, "--", "true")
        assert [attempt.get("setting_up") for attempt in project.attempts()] == [True, True]

    assert (project.output(), len(project.builds())) == (["old"] * 2, 2)


@pytest.mark.parametrize(("options", "builds"), [([], 1), (["--setup-fresh"], 2)], ids=["cached", "fresh"])
def test_the_runs_of_a_schedule_share_an_environment_unless_it_is_fresh(cluster, project, options, builds):
    project.submit("--every", "0 2 1 1 *", "--on", "root", *options)
    for _ in range(2):
        assert project.output(cluster.alice.cli("schedules", "run", project.name)["job_id"]) == ["old"]

    assert len(project.builds()) == builds
