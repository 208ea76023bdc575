"""Unchanged batchtools, Toil, Nextflow, and JupyterHub with batchspawner. Their inputs are in `workflows`."""

import json
import shutil
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from .lab import until

CLIENTS = "slurm-workflows"

pytestmark = pytest.mark.usefixtures("slurm_workflows")


@pytest.fixture
def folder(cluster):
    folder = cluster.new_folder()
    for file in Path(__file__).with_name("workflows").glob("*.*"):
        shutil.copy(file, folder)
    yield folder
    cluster.run("scancel --me")


@pytest.mark.parametrize("line", ["#", "#SBATCH --account=physics"], ids=["plain", "account"])
def test_batchtools_submits_lists_and_cancels(cluster, folder, line):
    cluster.output(f"TZ=UTC Rscript batchtools.R '{line}'", folder=folder, tools=CLIENTS)


def test_toil_finds_a_partition_for_its_gpu_job(cluster, folder):
    line = """TOIL_HISTORY=False python toil_gpu.py file:store --batchSystem=slurm --publishWorkflowMetrics=no \
        --workDir=$PWD --coordinationDir=$PWD --defaultMemory=1Gi --defaultDisk=1Mi --slurmTime=00:10:00 \
        --retryCount=0 --statePollingWait=1"""
    assert cluster.output(line, folder=folder, tools=CLIENTS) == "cpus=1,gpus=0 cpus=2,gpus=1"


def test_nextflow_retries_a_task_with_more_cpus(cluster, folder, nextflow):
    opens = " ".join(f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ["java.lang", "java.util", "sun.nio.fs"])
    java = f"{shutil.which('java')} -XX:TieredStopAtLevel=1 {opens} -cp '{nextflow}/*'"
    offline = "NXF_OFFLINE=true NXF_DISABLE_CHECK_LATEST=true NXF_PLUGINS_DEFAULT=false NXF_HOME=$PWD/home"
    line = f"{offline} {java} nextflow.cli.Launcher -trace nextflow.executor run main.nf -ansi-log false"
    assert {"square=1,cpus=1", "square=4,cpus=2"} <= set(cluster.output(line, folder=folder).splitlines())
    # Nextflow learns of a task's end from a file, and only logs that it cannot read `squeue`.
    log = (folder / ".nextflow.log").read_text()
    assert "status > cmd exit: 0" in log and "cannot be fetched" not in log and "invalid status line" not in log


def call(address, method, path):
    with closing(HTTPConnection(address, timeout=120)) as connection:
        connection.request(method, path, headers={"Authorization": "token token-of-the-test"})
        answer = connection.getresponse()
        assert answer.status < 300, answer.read()
        return json.loads(answer.read() or "null")


@pytest.fixture
def hub(cluster, folder):
    """A function that calls the API of a hub, which writes to the file `log`."""
    process = cluster.spawn("exec jupyterhub --debug >log 2>&1", folder, tools=CLIENTS)
    log = folder / "log"
    try:
        until("the hub runs", lambda: process.poll() is not None or (log.exists() and "is now running" in log.read_text()))
        yield lambda method, path: call("login:8081", method, f"/hub/api/{path}")
    finally:
        process.kill()
        process.communicate()
        print(log.read_text()[-6000:])


@contextmanager
def outage(cluster):
    cluster.fleet.kill_servers()
    try:
        yield
    finally:
        cluster.fleet.start_servers()
        until("the servers answer", lambda: cluster.run("squeue").returncode == 0)


def test_batchspawner_keeps_its_notebook_through_an_outage_of_all_servers(cluster, folder, hub):
    def notebook():
        return hub("GET", "users/alice")["servers"].get("")

    def logged(text):
        return (folder / "log").read_text().count(text)

    hub("POST", "users/alice")
    hub("POST", "users/alice/server")
    until("the notebook is ready", lambda: notebook()["ready"])
    job = notebook()["state"]["job_id"]
    address = hub("GET", "proxy")["/user/alice/"]["target"].removeprefix("http://")
    with outage(cluster):
        until("a query has failed", lambda: logged("Subprocess returned exitcode"), seconds=240)
    queries = logged("Spawner querying job")
    until("the hub has judged a new answer", lambda: not notebook() or logged("Spawner querying job") > queries + 1)
    assert notebook() and notebook()["state"]["job_id"] == job
    assert "version" in call(address, "GET", "/user/alice/api")
    hub("DELETE", "users/alice/server")
    until("the job is cancelled", lambda: cluster.output(f"sacct -XnP -j {job} -o State").startswith("CANCELLED"))
