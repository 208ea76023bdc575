"""What depends on a worker's node: cores, decommissions and logs.

The nodes have different hosts, serve their pages with TLS, and keep the files of ended containers. YARN counts cores.
"""

import contextlib
import os
import signal
import ssl
import subprocess
import time
import urllib.request
from pathlib import Path

from counterparts.hadoop import Hdfs, write_site
from counterparts.yarn import DEFAULT_QUEUES, NODES, Yarn
from flink.clusters import step
from harness import PATIENCE_SECONDS, make_opener, wait_for

from .deployment import Deployment

HOSTS = ("127.0.0.2", "127.0.0.3")
QUEUES = DEFAULT_QUEUES | {"resource-calculator": "org.apache.hadoop.yarn.util.resource.DominantResourceCalculator"}
PASSWORD = "only for tests"
# Two such workers cannot share a node.
OVER_HALF_A_NODE = "cpu=1,heap=5GiB"
HOUR = 3600


def start_cluster(sandbox) -> Deployment:
    hdfs = Hdfs(sandbox)
    create_certificate(hdfs.conf_dir)

    settings = {
        "yarn.http.policy": "HTTPS_ONLY",
        "yarn.nodemanager.delete.debug-delay-sec": 600,
        "yarn.scheduler.maximum-allocation-vcores": 8,
    }
    return Deployment(Yarn(hdfs, settings=settings, queues=QUEUES, hosts=HOSTS))


def create_certificate(folder: Path) -> None:
    store = ["-keystore", folder / "nodes.p12", "-storepass", PASSWORD, "-alias", "nodes"]
    names = ["-dname", "CN=nodes", "-ext", "san=" + ",".join(f"ip:{host}" for host in HOSTS)]
    for words in (["-genkeypair", "-keyalg", "RSA", *names], ["-exportcert", "-rfc", "-file", folder / "nodes.pem"]):
        subprocess.run(["keytool", *words, *store], check=True, capture_output=True)

    keys = {"location": folder / "nodes.p12", "password": PASSWORD, "keypassword": PASSWORD, "type": "pkcs12"}
    write_site(folder / "ssl-server.xml", {f"ssl.server.keystore.{key}": value for key, value in keys.items()})


def read_page(cluster, address: str) -> str:
    context = ssl.create_default_context(cafile=cluster.hdfs.conf_dir / "nodes.pem")
    return make_opener(urllib.request.HTTPSHandler(context=context)).open(address, timeout=PATIENCE_SECONDS).read().decode()


def ensure_master(cluster) -> None:
    """Its workers start their agents only while there is no file `hold`."""
    wait = f"while [ -e {cluster.home}/hold ]; do echo $SLOTKEEPER_ID is held >&2; sleep 1; done"
    program = cluster.write("held", f'#!/bin/sh\n[ "$1" != agent ] || {wait}\nexec {cluster.program} "$@"\n')
    cluster.ensure_master("--program", program)


@contextlib.contextmanager
def held_agents(cluster):
    hold = cluster.write("hold", "")
    yield
    hold.unlink()


def wait_for_held(cluster) -> tuple[str, int]:
    """The node and the process of the only worker."""

    def held():
        return [(node, pid) for node in NODES for pid, words in cluster.yarn.processes(node).items() if words[-1:] == ["agent"]]

    return min(wait_for("the worker's container", held), key=lambda found: found[1])


@contextlib.contextmanager
def without_master(cluster):
    """The ApplicationMaster hears nothing of what the body does, and is then replaced."""
    (master,), address = cluster.masters(), cluster.address()
    os.kill(master, signal.SIGSTOP)
    yield

    os.kill(master, signal.SIGKILL)
    wait_for("the next attempt", lambda: cluster.address() != address, interval=0.5)


def node_without_master(cluster) -> str:
    return next(node for node in NODES if not cluster.masters(node))


def decommission_for_an_hour(cluster, node: str) -> float:
    """Returns a time that is no earlier than YARN's deadline."""
    cluster.yarn.decommission([node], HOUR)
    return time.time() + HOUR


def check_deadline(cluster, processes: set[int], latest: float) -> None:
    (worker,) = cluster.workers_of(processes)
    deadline = cluster.wait_for_deadline(worker)
    step(f"the work gets SIGTERM {latest - deadline:.0f} s before the node goes")
    assert latest - PATIENCE_SECONDS < deadline < latest


def test_a_worker_that_waits_for_cores_blocks_none_that_needs_more_memory(cluster):
    ensure_master(cluster)
    cluster.order("cores", "cpu=6,heap=1GiB", count=3)
    cluster.wait_for_workers("cores", 2)
    cluster.wait_for_cause("cores", "vCores:3>")

    cluster.order("memory", "cpu=1,heap=2GiB")
    cluster.wait_for_workers("memory")
    cluster.clear()


def test_a_decommission_lets_work_save_and_starts_no_worker_on_the_node(cluster):
    ensure_master(cluster)
    before = cluster.start_work(2, OVER_HALF_A_NODE)
    node = node_without_master(cluster)
    staying, launches = before - cluster.work(node), cluster.masters_log().count(" starts in ")

    cluster.yarn.decommission([node], 60)
    cluster.sandbox.processes[node].wait(PATIENCE_SECONDS)
    assert (cluster.home / "saved").exists()
    assert cluster.work() == staying
    # Only the room of the stopped worker could have held its replacement.
    assert cluster.masters_log().count(" starts in ") == launches

    step("the task runs again when the node is back")
    cluster.yarn.decommission([], 60)
    cluster.yarn.start_node(node)
    wait_for("the task's next attempt", lambda: cluster.work(node), interval=0.5)
    cluster.clear()


def test_a_decommission_with_a_shortened_timeout_gives_an_earlier_deadline(cluster):
    ensure_master(cluster)
    work = cluster.start_work(1)
    node, (worker,) = next(node for node in NODES if cluster.work(node)), cluster.workers()
    cluster.yarn.decommission([node], 2 * HOUR)
    latest = time.time() + HOUR
    first = cluster.wait_for_deadline(worker)
    assert first > latest

    cluster.yarn.decommission([node], HOUR)
    wait_for("another deadline", lambda: cluster.wait_for_deadline(worker) != first, interval=0.5)
    check_deadline(cluster, work, latest)
    cluster.yarn.decommission([], HOUR)
    cluster.clear()


def test_a_decommission_without_an_applicationmaster_reaches_the_adopted_worker(cluster):
    ensure_master(cluster)
    cluster.start_work(2, OVER_HALF_A_NODE)
    node = node_without_master(cluster)
    with without_master(cluster):
        latest = decommission_for_an_hour(cluster, node)
    check_deadline(cluster, cluster.work(node), latest)

    step("a recommissioned node gets workers again")
    cluster.yarn.decommission([], HOUR)
    cluster.clear()
    cluster.order("pool", OVER_HALF_A_NODE, count=2)
    cluster.wait_for_workers("pool", 2)
    cluster.clear()


def test_a_decommission_keeps_its_deadline_for_a_worker_that_registers_under_the_next_attempt(cluster):
    ensure_master(cluster)
    with held_agents(cluster):
        cluster.submit_work(1, "cpu=1,heap=1GiB")
        node, _ = wait_for_held(cluster)
        (worker,) = cluster.workers()
        latest = decommission_for_an_hour(cluster, node)

        step("the only attempt to which YARN reports the node fails")
        wait_for("the ApplicationMaster to know", lambda: f"{worker} gets a notice" in cluster.masters_log())
        with without_master(cluster):
            pass

    check_deadline(cluster, wait_for("the task", cluster.work), latest)
    cluster.yarn.decommission([], HOUR)
    cluster.clear()


def test_the_cause_has_the_log_of_a_worker_that_does_not_register(cluster):
    ensure_master(cluster)
    with held_agents(cluster):
        cluster.put_pool("pool", "--min", 1, "--max", 1, "--start-timeout", "50s")
        (worker,) = wait_for("the worker", cluster.workers)
        address = cluster.wait_for_log_address("pool", "did not register within start_timeout")
        cluster.clear()
    assert f"{worker} is held" in read_page(cluster, address)


def test_the_cause_has_the_log_of_a_worker_that_ends_without_an_applicationmaster(cluster):
    ensure_master(cluster)
    with held_agents(cluster):
        cluster.order("pool", "cpu=1,heap=1GiB")
        _, process = wait_for_held(cluster)
        (worker,) = cluster.workers()
        wait_for("a line in the log", lambda: Path(f"/proc/{process}/fd/2").stat().st_size)
        with without_master(cluster):
            os.kill(process, signal.SIGKILL)

        address = cluster.wait_for_log_address("pool", "ended with exit code 137")
        cluster.clear()
    assert f"{worker} is held" in read_page(cluster, address)


def test_the_work_of_a_killed_agent_is_gone_before_its_next_attempt(cluster):
    """With `delete.debug-delay-sec`, YARN neither signals the work nor removes its folder."""
    ensure_master(cluster)
    cluster.put_pool("pool", "--max", 2)
    # Every process of an attempt holds the lock, and none ends at SIGTERM.
    attempts = cluster.write("attempts", "")
    note = f"exec 9>>{attempts}; if flock -n 9; then echo alone; else echo overlapping; fi >&9"
    cluster.fleet.cli("submit", "work", "--cpus", 1, "--", "sh", "-c", f"trap '' TERM; {note}; sleep 3000 & wait")
    first = wait_for("the task", cluster.work, interval=0.5)

    (agent,), (supervisor,) = cluster.agents(), [parent_of(parent_of(pid)) for pid in first]
    os.kill(agent, signal.SIGKILL)
    wait_for("the task's next attempt", lambda: cluster.work() - first, interval=0.5)
    assert attempts.read_text().split() == ["alone", "alone"]
    assert not cluster.work() & first
    wait_for("the supervisor to end", lambda: not Path(f"/proc/{supervisor}").exists())
    cluster.clear()


def parent_of(pid: int) -> int:
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[1])
