"""The ApplicationMaster under faults, on a YARN with Kerberos, two ResourceManagers, two queues and preemption."""

import contextlib
import hmac
import json
import os
import re
import signal
import ssl
import time
import urllib.error
import urllib.request

from counterparts.hadoop import SUPERUSER, Hdfs, Kdc
from counterparts.yarn import NODES, Yarn
from flink.clusters import step
from harness import make_opener, wait_for

from .deployment import MEMORY_CHECKS, Deployment, assert_refused

# Of tickets and of delegation tokens. Hadoop logs in at most once a minute.
LIFETIME_SECONDS = 100
QUEUES = {
    "maximum-am-resource-percent": 1,
    "root.queues": "team,other",
    "root.team.capacity": 25,
    "root.team.user-limit-factor": 4,
    "root.other.capacity": 75,
    "root.accessible-node-labels.fast.capacity": 100,
    "root.team.accessible-node-labels.fast.capacity": 100,
}
SETTINGS = {
    "yarn.scheduler.minimum-allocation-mb": 512,
    "yarn.node-labels.enabled": "true",
    "yarn.node-labels.fs-store.root-dir": "/labels",
    "yarn.resourcemanager.scheduler.monitor.enable": "true",
    "yarn.resourcemanager.monitor.capacity.preemption.total_preemption_per_round": 1,
    "yarn.resourcemanager.monitor.capacity.preemption.natural_termination_factor": 1,
    # The interval of the keys must be over three times the expiry.
    "yarn.am.liveness-monitor.expiry-interval-ms": 60_000,
    "yarn.resourcemanager.am-rm-tokens.master-key-rolling-interval-secs": 185,
    "yarn.nm.liveness-monitor.expiry-interval-ms": 45_000,
    "yarn.resourcemanager.connect.retry-interval.ms": 2000,
    "hadoop.zk.timeout-ms": 15_000,
}


def start_cluster(sandbox) -> Deployment:
    hdfs = Hdfs(sandbox, Kdc(sandbox, LIFETIME_SECONDS), {"dfs.namenode.delegation.token.max-lifetime": LIFETIME_SECONDS * 1000})
    return Deployment(Yarn(hdfs, managers=2, settings=SETTINGS | MEMORY_CHECKS, queues=QUEUES), servers=3)


def start_work(cluster, profile: str = "cpu=1,heap=1GiB") -> set[int]:
    cluster.ensure_master("--queue", "team")
    return cluster.start_work(2, profile)


def check_one_container_each(cluster, count: int) -> None:
    wait_for(f"{count} workers", lambda: len(cluster.workers("running")) == len(cluster.workers()) == count, interval=0.5)
    cluster.wait_for_containers(count + 1)
    assert {env["SLOTKEEPER_ID"] for env in cluster.agents().values()} == cluster.workers()

    launched = re.findall(r"\.(worker-\S+) starts in", cluster.masters_log())
    assert launched and len(launched) == len(set(launched)), launched


@contextlib.contextmanager
def growing_pool(cluster):
    """The body injects a fault while two workers are busy and four are starting."""
    before = start_work(cluster)
    cluster.fleet.cli("pools", "set", "pool", "--min", 6)
    wait_for("a starting worker", lambda: len(cluster.workers() - cluster.workers("requested")) > 2, interval=0.02)
    yield

    check_one_container_each(cluster, 6)
    assert cluster.work() == before
    cluster.clear()


def test_kerberos_needs_a_keytab_and_the_master_takes_512_mib(cluster):
    assert_refused(cluster.try_start(), 1, "give `--keytab` and `--principal`")
    cluster.ensure_master("--queue", "team")
    application = cluster.yarn.application(cluster.application)
    assert (application["user"], application["queue"], application["allocatedMB"]) == ("alice", "root.team", 512)


def test_only_calls_and_addresses_with_the_secret_count(cluster):
    cluster.ensure_master("--queue", "team")
    address, secret = cluster.address(), cluster.secret.read_bytes().strip()
    opener = make_opener(urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=address["ca"])))

    def status(call, key=secret, age_seconds=0):
        body, timestamp = json.dumps(call), str(int(time.time()) - age_seconds)
        signature = hmac.digest(key, f"{timestamp}.{body}".encode(), "sha256").hex()
        headers = {"Slotkeeper-Timestamp": timestamp, "Slotkeeper-Signature": f"sha256={signature}"} if key else {}
        try:
            return opener.open(urllib.request.Request(address["url"], body.encode(), headers), timeout=60).status
        except urllib.error.HTTPError as error:
            return error.code

    start = {"action": "start", "cluster": "a", "worker": {"worker_id": "b"}}
    assert [status(start, key=b""), status(start, key=b"another secret"), status(start, age_seconds=400)] == [401] * 3
    assert [status(start | {"cluster": "a/b"}), status([]), status(start | {"action": "list"})] == [400, 400, 200]

    step("the servers refuse a changed address")
    record, term = "/v1/elections/yarn.workers/records/address", cluster.fleet.api("/v1/elections/yarn.workers")["term"]
    signed = cluster.fleet.api(record)["value"]
    cluster.fleet.api(record, "PUT", {"term": term, "value": signed.replace("localhost", "127.0.0.1")})
    cluster.put_pool("pool", "--min", 1, "--max", 1)
    cluster.wait_for_cause("pool", "is not signed")

    step("the ApplicationMaster restores a deleted election")
    cluster.fleet.cli("elections", "delete", "yarn.workers")
    cluster.clear()


def test_no_secret_is_in_the_logs_the_files_or_the_pages_of_yarn(cluster):
    start_work(cluster)
    hidden = [env["SLOTKEEPER_TOKEN"] for env in cluster.agents().values()]
    hidden += [file.read_text().strip() for file in (cluster.secret, cluster.fleet.secrets / "master.token")]
    # The start of an encoded script.
    hidden.append("slotkeeper-script c2V0")

    web = cluster.yarn.webs[cluster.yarn.active()]
    pages = [f"{web}/ws/v1/cluster/apps", f"{web}/cluster/app/{cluster.application}"]
    for env in cluster.agents().values():
        node = f"http://localhost:{env['NM_HTTP_PORT']}"
        pages += [f"{node}/ws/v1/node/containers", f"{node}/node/container/{env['CONTAINER_ID']}"]
    places = {page: make_opener().open(f"{page}?user.name={SUPERUSER}", timeout=60).read() for page in pages}

    patterns = ("*.log", "yarn/*/userlogs/*/*/*", "yarn/*/nm-local-dir/usercache/*/appcache/*/container_*/*")
    files = [file for pattern in patterns for file in cluster.sandbox.folder.glob(pattern)]
    assert any(file.name == "launch_container.sh" for file in files)
    places |= {file: file.read_bytes() for file in files if file.is_file() and not file.is_symlink()}
    places["command lines"] = json.dumps(cluster.yarn.processes()).encode()
    assert [place for place, content in places.items() if any(text.encode() in content for text in hidden)] == []
    cluster.clear()


def test_work_outlasts_our_leader(cluster):
    leader = cluster.fleet.leader()
    with growing_pool(cluster):
        cluster.sandbox.kill(f"server-{leader}")
    cluster.fleet.start_server(leader)


def test_a_full_queue_is_shown_and_a_preemption_arrives_as_a_notice(cluster):
    before = start_work(cluster, profile="cpu=1,heap=7GiB")
    cluster.put_pool("more", "--min", 1, "--max", 1, profile="cpu=1,heap=4GiB")
    cluster.wait_for_cause("more", "the headroom in the queue root.team is <memory:")
    cluster.fleet.cli("pools", "delete", "more")
    cluster.wait_for_containers(3)

    step("another queue wants its share")
    other = cluster.yarn.submit("sleep 600", 4096, "other")
    wait_for("the notice", lambda: "its loss was announced" in json.dumps(cluster.fleet.api("/v1/workers")))
    wait_for("the task to save its state", (cluster.home / "saved").exists)
    wait_for("the other container", lambda: ["sleep", "600"] in cluster.yarn.processes().values(), interval=0.5)
    assert len(cluster.work() & before) == 1
    assert cluster.yarn.application(cluster.application)["numNonAMContainerPreempted"] == 0

    cluster.yarn.kill(other)
    wait_for("the task's next attempt", lambda: len(cluster.work()) == 2, interval=0.5)
    check_one_container_each(cluster, 2)
    cluster.clear()


def test_work_outlasts_the_active_resourcemanager_after_all_first_tickets_and_tokens_have_ended(cluster):
    cluster.ensure_master("--queue", "team")
    active = cluster.yarn.active()
    log = cluster.sandbox.folder / f"{active}.log"
    wait_for("a new token", lambda: "replaced this attempt's token" in cluster.masters_log(), interval=2)
    wait_for("the old key's end", lambda: "AMRMTokenSecretManager: Activating next master key" in log.read_text(), interval=2)
    wait_for_expiry(cluster)

    masters = cluster.masters()
    with growing_pool(cluster):
        cluster.sandbox.kill(active)
    assert cluster.yarn.active() != active
    assert cluster.masters() == masters


def wait_for_expiry(cluster) -> None:
    def age_seconds():
        return cluster.yarn.application(cluster.application)["elapsedTime"] / 1000

    wait_for("the end of the first ticket", lambda: age_seconds() > LIFETIME_SECONDS + 60, interval=2)


def test_work_outlasts_the_applicationmaster(cluster):
    with growing_pool(cluster):
        for pid in cluster.masters():
            os.kill(pid, signal.SIGKILL)
    assert len(cluster.yarn.rest(f"/apps/{cluster.application}/appattempts")["appAttempts"]["appAttempt"]) == 2


def test_a_lost_node_with_the_applicationmaster_and_workers_is_replaced(cluster):
    """After the test above, the application needs more than the two attempts that YARN allows by default."""
    # Both nodes are needed at first, and the pool then orders workers that fit on one.
    before = start_work(cluster, profile="cpu=1,heap=5GiB")
    cluster.put_pool("pool", "--max", 8)
    wait_for_expiry(cluster)

    node = next(node for node in NODES if cluster.masters(node))
    cluster.sandbox.kill(node)
    lost = set(cluster.yarn.processes(node))
    for pid in sorted(lost):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    wait_for("the task's next attempt", lambda: cluster.work() - before, interval=1)
    check_one_container_each(cluster, 2)
    assert len(cluster.work() & before) == 1

    step("a node without files fetches them with a new token")
    cluster.yarn.start_node(node)
    cluster.put_pool("large", "--min", 1, "--max", 1, profile="cpu=1,heap=5GiB")
    check_one_container_each(cluster, 3)
    assert cluster.agents(node)
    cluster.clear()


def test_a_decommission_without_a_timeout_arrives_as_a_notice_of_a_day(cluster):
    """After the tests above, the ApplicationMaster must ask the second ResourceManager, with a new ticket."""
    before = start_work(cluster)
    cluster.yarn.decommission(list(NODES), -1)
    for worker in cluster.workers_of(before):
        assert 23 * 3600 < cluster.wait_for_deadline(worker) - time.time() < 24 * 3600
    assert cluster.work() == before

    cluster.yarn.decommission([], -1)
    cluster.clear()


def test_a_node_label_keeps_all_containers_on_its_nodes(cluster):
    cluster.stop_master()
    options = ["--queue", "team", "--node-label", "fast"]
    cluster.yarn.rest("/add-node-labels", "POST", {"nodeLabelInfo": [{"name": "fast", "exclusivity": "true"}]})

    step("without such a node, the start is withdrawn with YARN's reason")
    assert_refused(cluster.try_start(*cluster.login, *options, "--wait", "5s"), 1, "AM Partition = fast")
    cluster.stop_master()

    cluster.yarn.rest(f"/nodes/{cluster.yarn.node_ids[NODES[1]]}/replace-labels?labels=fast", "POST")
    launchers = cluster.write("agent.toml", '[launchers.greet]\ncommand = ["echo"]\n')
    cluster.ensure_master(*options, "--agent-config", launchers, "--env", "NOTE=a 'b' $c")
    cluster.put_pool("pool", "--min", 3, "--max", 3)
    wait_for("the workers", lambda: len(cluster.workers("running")) == 3)
    assert [env["NOTE"] for env in cluster.agents(NODES[1]).values()] == ["a 'b' $c"] * 3
    assert not cluster.yarn.processes(NODES[0])
    assert "greet" in cluster.fleet.run("launchers").stdout
    cluster.stop_master()
