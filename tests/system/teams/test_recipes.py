"""Runs the recipes of docs/guides/training.md with the real packages, on the guide's cluster with workers on two machines."""

import contextlib
import re
import subprocess
from urllib.error import HTTPError

import pytest
from harness import HUB, PATIENCE_SECONDS, PROGRAM, TOP, Fleet, add_hub, add_machine, http, tools, wait_for, write_toml
from harness.suites import tool

from .team import SERVER_KEYS, SETTINGS

PAGE = (TOP / "docs/guides/training.md").read_text()
VERSIONS = {"distributed": "2027.1.0", "cryptography": "51.0.1", "ray": "2.61.0", "pyspark": "4.3.0"}
VERSIONS |= {"optuna": "5.1.0", "apache-airflow": "3.4.1"}
MACHINES = {"east": "10.78.0.1", "west": "10.78.0.2"}
# Spark needs a name for its user. This is the step of docs/operating/workers.md, in a /run of the machine's own.
NAME_USERS = 'mount -t tmpfs none /run; ln -s "$0/users" /run/userdb; exec "$@"'

# A computation calls `hold()` to say that it has begun, and to wait until the test lets it go on.
HOLD = """
def hold():
    import os, pathlib, time
    folder = pathlib.Path({folder!r})
    (folder / f"held-{{os.environ['SLOTKEEPER_ALLOCATION_ID']}}").touch()
    deadline = time.monotonic() + {seconds}
    while not (folder / "go").exists():
        assert time.monotonic() < deadline
        time.sleep(0.1)
"""

RAY_PROGRAM = """
import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

@ray.remote
def address():
    hold()
    return ray.util.get_node_ip_address()

ray.init()
places = [NodeAffinitySchedulingStrategy(node["NodeID"], soft=False) for node in ray.nodes()]
addresses = ray.get([address.options(scheduling_strategy=place).remote() for place in places])
print("cores", ray.cluster_resources()["CPU"], "on", *sorted(set(addresses)))
"""

# The four tasks occupy both executors.
SPARK_PROGRAM = """
from pyspark import SparkContext

with SparkContext() as spark:
    print("sum", spark.parallelize(range(100), 4).map(lambda number: hold() or number).sum())
"""


def recipe(heading, language, replacements=()):
    block = re.search(f"```{language}\n(.*?)```", PAGE.split(f"\n## {heading}\n")[1], re.DOTALL)[1]
    for old, new in dict(replacements).items():
        assert old in block, f"the recipe lacks {old}"
        block = block.replace(old, new)
    return block


def variables_for(packages, *programs):
    folders = [tools.TOOLS / f"{package}-{VERSIONS[package]}" for package in packages]
    path = [*programs, *(folder / "bin" for folder in folders), "/usr/bin", "/bin"]
    return {"PATH": ":".join(map(str, path)), "PYTHONPATH": ":".join(map(str, folders))}


@tool
def recipe_packages():
    tools.debian("/usr/bin/pip3:python3-pip", "/usr/bin/java:default-jre-headless", "openssl", "ps:procps")
    tools.debian("/usr/share/doc/libnss-systemd:libnss-systemd")
    # The work user may be unable to run any Python but the system's.
    for package, version in VERSIONS.items():
        tools.pypi_folder(f"{package}=={version}", "/usr/bin/python3")


@pytest.fixture(scope="module")
def fleet(module_sandbox, recipe_packages):
    sandbox = module_sandbox
    add_hub()
    machines = {name: add_machine(sandbox, name, address) for name, address in MACHINES.items()}
    config = sandbox.folder / "server.toml"
    config.write_text(SERVER_KEYS)
    fleet = Fleet(sandbox, server_options=["--config", config], host=HUB, machines=machines)
    fleet.output("settings", "set", SETTINGS)
    fleet.output("queues", "put", "research")
    fleet.alice, fleet.bob = (fleet.add_person(name, "research") for name in ("alice", "bob"))

    # Each machine holds two tasks of a gang, so that a gang of three both shares a machine and spans two.
    variables = {
        **variables_for(["distributed", "ray", "pyspark"]),
        "SPARK_HOME": tools.TOOLS / f"pyspark-{VERSIONS['pyspark']}/pyspark",
    }
    config = write_toml(sandbox.folder / "agent.toml", {"launchers": {"command": {"any_command": True, "env": variables}}})
    for name in MACHINES:
        program = ["unshare", "--mount", "sh", "-ec", NAME_USERS, sandbox.folder / name, PROGRAM]
        fleet.start_agent(name, ["--config", config, "--total-profile", "cpu=4,heap=8GiB", "--slots", 4], program)

    yield fleet
    subprocess.run(["ip", "link", "delete", "hub"], check=True)


class User:
    """Alice, in a new folder of her computer."""

    def __init__(self, fleet, sandbox):
        self.fleet, self.sandbox = fleet, sandbox
        self.project, self.signals, self.programs = (sandbox.folder / name for name in ("project", "signals", "bin"))
        for folder in (self.project, self.signals, self.programs):
            folder.mkdir()
        sandbox.folder.chmod(0o755)
        self.signals.chmod(0o1777)
        (self.programs / "slotkeeper").symlink_to(PROGRAM)

    def write(self, name, text):
        hold = HOLD.format(folder=str(self.signals), seconds=PATIENCE_SECONDS) if name.endswith(".py") else ""
        (self.project / name).write_text(hold + text)

    def start(self, commands, *packages, **more):
        variables = variables_for(packages, self.programs)
        variables["PYTHONPATH"] = ":".join(filter(None, [str(TOP / "clients/python"), variables["PYTHONPATH"]]))
        variables.update(HOME=str(self.sandbox.folder), XDG_CONFIG_HOME=str(self.fleet.alice.home), **more)
        variables.update(PYTHONDONTWRITEBYTECODE="1", PYTHONUNBUFFERED="1")
        return self.sandbox.start("recipe", ["bash", "-ec", commands], cwd=self.project, env=variables, stdin=subprocess.PIPE)

    def wait_until(self, condition):
        return self.sandbox.wait_until_ready("recipe", condition)

    def wait_until_held(self, slots):
        self.wait_until(lambda: len(list(self.signals.glob("held-*"))) >= slots)

    def go_on(self):
        (self.signals / "go").touch()

    @contextlib.contextmanager
    def leader_killed(self, held_slots):
        """Kills the leader while the computation runs in so many slots. It stays dead during the block."""
        self.wait_until_held(held_slots)
        index = self.fleet.leader()
        self.fleet.sandbox.kill(f"server-{index}")
        try:
            self.go_on()
            yield
        finally:
            self.fleet.restart_server(index)

    def output(self, status=0):
        actual = self.sandbox.processes["recipe"].wait(PATIENCE_SECONDS)
        assert actual == status, self.sandbox.log("recipe")[-6000:]
        return self.sandbox.log("recipe")

    def assert_hidden(self, file, job):
        """Returns what a colleague reads of the job. Neither that nor a command line has the text of the file."""
        words = [
            ["jobs", "get", job],
            *(["logs", job, "--task", task, *more] for task in range(3) for more in ([], ["--stderr"])),
        ]
        seen = "".join(self.fleet.bob.output(*command) for command in words)
        lines = subprocess.check_output(["ps", "-eww", "-o", "args"], text=True)
        assert (self.sandbox.folder / file).read_text().strip() not in seen + lines
        return seen

    def jobs(self):
        """The jobs that have not been deleted, also those whose batch has finished."""
        return [job["job_id"] for job in self.fleet.api("/v1/jobs")["items"] if job["state"] == "running"]

    def wait_until_nothing_runs(self, seconds=PATIENCE_SECONDS):
        wait_for("all slots to be free", lambda: not self.fleet.api("/v1/allocations")["items"], seconds)
        wait_for("the end of all work", lambda: not self.fleet.sandbox.launched(), seconds)


@pytest.fixture
def user(fleet, sandbox):
    user = User(fleet, sandbox)
    yield user
    for job in user.jobs():
        fleet.output("jobs", "delete", job)


def test_the_page_names_the_tested_versions():
    for package, version in VERSIONS.items():
        assert f"{package} {version}" in PAGE


def start_dask(user):
    # Without a default route, Dask does not find the address of this computer.
    changes = {"number**2": "hold() or number**2", '"options": {"dashboard': f'"options": {{"host": "{HUB}", "dashboard'}
    # The cluster stays open until the input ends, so only its adaptation can delete the jobs.
    user.write("squares.py", recipe("Dask", "python", changes) + "    open(0).read()\n")
    return user.start("exec python3 squares.py", "distributed", "cryptography")


def test_dask_grows_and_shrinks_through_a_killed_leader(user):
    program = start_dask(user)
    user.wait_until_held(2)
    (scheduler,) = {user.fleet.api(f"/v1/jobs/{job}/batch")["launch"]["args"][2] for job in user.jobs()}
    assert scheduler.startswith("tls://")
    with user.leader_killed(held_slots=2):
        user.wait_until(lambda: "328350" in user.sandbox.log("recipe").split())
        user.wait_until(lambda: not user.jobs())

    program.stdin.close()
    user.output()
    user.wait_until_nothing_runs()


def test_the_workers_of_a_killed_dask_exit(user):
    start_dask(user)
    user.wait_until_held(1)
    user.sandbox.kill("recipe")
    user.go_on()
    user.wait_until_nothing_runs()


def test_ray_uses_every_task_of_a_gang_through_a_killed_leader(user):
    user.write("ray.sh", recipe("Ray", "bash"))
    user.write("main.py", RAY_PROGRAM)
    user.start(recipe("Ray", "sh"))
    user.wait_until_held(3)
    user.assert_hidden("ray.token", "tune")
    with user.leader_killed(held_slots=3):
        assert f"cores 6.0 on {' '.join(MACHINES.values())}" in user.output()
    user.wait_until_nothing_runs()


def test_spark_uses_every_worker_of_a_gang_through_a_killed_leader(user):
    user.write("spark.sh", recipe("Spark", "bash"))
    user.write("main.py", SPARK_PROGRAM)
    user.start(recipe("Spark", "sh"))
    user.wait_until_held(2)
    seen = user.assert_hidden("spark.secret", "etl")
    pages = set(re.findall(r"started at (http://[\d.]+:\d+)", seen))
    assert len(pages) >= 3, seen
    for page in pages:
        with pytest.raises(HTTPError, match="403"):
            http(page)
    with user.leader_killed(held_slots=2):
        assert "sum 4950" in user.output()
    user.wait_until_nothing_runs()


@pytest.mark.parametrize(("heading", "job"), [("Ray", "tune"), ("Spark", "etl")])
def test_a_gang_fails_with_its_program(user, heading, job):
    user.write(f"{heading.lower()}.sh", recipe(heading, "bash"))
    user.write("main.py", "raise SystemExit(7)")
    user.start(recipe(heading, "sh", {f" {job} ": f" failing-{job} "}))
    assert "status 7" in user.output(status=1)
    user.wait_until_nothing_runs()


def test_optuna_gets_results_and_exceptions_through_a_killed_leader(user):
    changes = {
        "return (x - 2) ** 2": "return hold() or (x - 2) ** 2 / (x != 0)",
        "with Executor": "study.enqueue_trial({'x': 0})\nstudy.enqueue_trial({'x': 2})\nwith Executor",
    }
    user.write("search.py", recipe("Optuna", "python", changes) + "print(*(trial.state.name for trial in study.trials))\n")
    # Dask brings cloudpickle.
    user.start("python3 search.py", "optuna", "distributed")
    with user.leader_killed(held_slots=4):
        output = user.output()

    assert "a trial has failed: ZeroDivisionError" in output
    assert "{'x': 2.0}" in output
    assert output.splitlines()[-1].split() == ["FAIL"] + 19 * ["COMPLETE"]
    assert not user.jobs()
    user.wait_until_nothing_runs()


def start_airflow(user, program, changes=()):
    home = user.sandbox.folder / "airflow"
    (home / "dags").mkdir(parents=True)
    (home / "dags/report.py").write_text(recipe("Airflow", "python", {"/srv/report": str(user.project), **dict(changes)}))
    user.write("summarise.py", program)
    settings = {"AIRFLOW_HOME": str(home), "AIRFLOW__CORE__LOAD_EXAMPLES": "false", "SCARF_ANALYTICS": "false"}
    user.start("airflow db migrate && airflow dags test report 2026-03-01", "apache-airflow", **settings)


def test_airflow_shows_the_output_through_a_killed_leader(user):
    start_airflow(user, "import sys\nhold()\nprint('summary', 'of', sys.argv[1])")
    with user.leader_killed(held_slots=1):
        assert "summary of 2026-03-01" in user.output()
    assert not user.jobs()
    user.wait_until_nothing_runs()


def test_airflow_fails_with_the_process(user):
    start_airflow(user, "raise SystemExit(7)")
    assert "non-zero exit code 7" in user.output(status=1)
    user.wait_until_nothing_runs()


def test_the_timeout_of_airflow_frees_the_slot(user):
    start_airflow(user, "hold()", {"hours=2": "seconds=20"})
    user.wait_until_held(1)
    assert "AirflowTaskTimeout" in user.output(status=1)
    # This wait is shorter than that of `hold`.
    user.wait_until_nothing_runs(seconds=60)
