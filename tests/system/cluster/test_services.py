"""Services through updates and faults, on the guide's cluster. A comment names the report of the same fault in a peer."""

import json
import os
import re
import signal
from pathlib import Path

import pytest
from harness import PROGRAM, Fleet, sandbox_of, wait_for, write_toml

from .services import AGENT, Service

WORKERS = ["worker-0", "worker-1", "worker-2"]
# A busy machine must not lose a worker.
HEARTBEAT_TIMEOUT = "5m"


class Cluster:
    """Alice runs the services. Replicas and checks can write to the folder `shared`."""

    def __init__(self, sandbox):
        self.sandbox, folder = sandbox, sandbox.folder
        self.messages, self.shared = folder / "messages", folder / "shared"
        self.messages.touch()
        self.shared.mkdir()
        self.shared.chmod(0o1777)
        (folder / "pool").mkdir(0o711)

        agent = [PROGRAM, "agent", "--allow-commands", "--address", "127.0.0.1"]
        provider = {"kind": "process", "work_dir": folder / "pool", "command": agent}
        keys = {"notify_command": f'printf "%s\\n" "$(cat)" >>{self.messages}', "providers": {"local": provider}}
        self.fleet = Fleet(sandbox, server_options=["--config", write_toml(folder / "server.toml", keys)])
        self.fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": HEARTBEAT_TIMEOUT})

        for name in WORKERS:
            self.fleet.start_agent(name, [*AGENT, "--on-exit", "keep"])
        self.alice = self.fleet.add_person("alice", "team")

    def alarms(self, service):
        return [alarm["code"] for alarm in self.alice.api("/v1/overview")["alarms"] if f"`{service.name}`" in alarm["detail"]]

    def notifications(self, service):
        messages = map(json.loads, self.messages.read_text().split("\n")[:-1])
        return [message for message in messages if message["job_id"] == service.name]


@pytest.fixture(scope="module")
def cluster(request):
    with sandbox_of(request) as sandbox:
        cluster = Cluster(sandbox)
        yield cluster

        # A pool's workers would outlive the servers.
        wait_for("the pool's workers to stop", lambda: cluster.fleet.epochs().keys() <= set(WORKERS))
        # The last server would wait in vain for another one to take over, and the agents for a server.
        cluster.fleet.kill_servers()
        for name in WORKERS:
            sandbox.kill(name)


@pytest.fixture
def service(cluster, request):
    """A service of two replicas, which is not submitted yet."""
    name = re.sub(r"[^a-z0-9]+", "-", request.node.name).strip("-")[-40:].strip("-")
    yield Service(cluster.sandbox, cluster.alice, name, replicas=2, migrate={"ready_after": "200ms"})
    cluster.alice.run("jobs", "delete", name)


def versions(service):
    return [replica["version"] for replica in service.status()["items"]]


def endpoints(service):
    return set(service.owner.output("jobs", "endpoints", service.name).split())


def problem_of_new_replica(service):
    """Waits until a replica that has never been ready fails its check, and returns that replica."""
    return wait_for("failed checks", lambda: [own for own in service.replicas("starting").values() if own["problem"]])[0]


def test_an_update_through_a_killed_leader_drops_no_request(cluster, service):
    # kubernetes#43576, nomad#19269
    service.deploy("old")
    old = set(service.replicas())
    leader = cluster.fleet.leader()

    with service.traffic() as traffic:
        service.submit("new", START_SECONDS=0.5)
        wait_for("the first new replica", lambda: traffic.answers["new"])
        cluster.sandbox.kill(f"server-{leader}")
        try:
            service.wait()
            assert versions(service) == [2, 2]
            service.wait_until_ended(old)
            traffic.wait_for_requests(10)
        finally:
            cluster.fleet.restart_server(leader)

    assert traffic.failures == []
    assert len(traffic.listed) == 4


@pytest.mark.parametrize(
    ("fault", "cause"),
    [({"STATUS": 500}, "not ready within 3s"), ({"CRASHES": 1}, "the model is missing")],
    ids=["answers 500", "crashes"],
)
def test_a_bad_version_gets_no_request_and_is_rolled_back(cluster, service, fault, cause):
    # nomad#7320, nomad#6864
    service.keys["notify"] = ["fail"]
    service.deploy("good")
    good = service.replicas().keys()
    if "STATUS" in fault:
        service.keys["health"] = {"http": "/health", "start_within": "3s"}

    with service.traffic() as traffic:
        update = cluster.alice.run("submit", "--spec", service.write("bad", **fault), "--wait")
        traffic.wait_for_requests(10)

    assert update.returncode == 1
    assert "version 2 was rolled back" in update.stderr and cause in update.stderr
    assert (traffic.failures, set(traffic.answers), len(traffic.listed)) == ([], {"good"}, 2)
    assert service.replicas().keys() == good

    assert cluster.alarms(service) == ["update_failed"]
    (message,) = wait_for("the notification", lambda: cluster.notifications(service))
    assert message["event"] == "fail" and "version 2 was rolled back" in message["detail"]

    cluster.alice.output("jobs", "rollback", service.name, "--wait")
    assert (cluster.alarms(service), versions(service)) == ([], [1, 1])


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "hung"])
def test_a_replica_that_is_lost_in_an_update_returns_as_the_good_version(cluster, service, fault):
    # nomad#5619
    service.keys["health"] = {"http": "/health", "timeout": "1s"}
    service.deploy("good")
    good = service.replicas()
    service.submit("bad", STATUS=500)
    problem_of_new_replica(service)

    for replica in good.values():
        os.kill(cluster.fleet.pid_of(replica), fault)

    def ready():
        replicas = service.replicas("outdated") | service.replicas()
        return {key: replica["version"] for key, replica in replicas.items() if key not in good}

    wait_for("two new replicas", lambda: len(ready()) == 2, 60)
    assert list(ready().values()) == [1, 1]


def test_an_update_goes_on_when_the_worker_of_its_new_replica_drains(cluster, service):
    # nomad#17842, nomad#11774
    outage = cluster.shared / service.name
    outage.touch()
    service.deploy("old")
    service.submit("new", OUTAGE=outage)
    drained = problem_of_new_replica(service)["task_manager_id"]

    with service.traffic() as traffic:
        cluster.fleet.output("workers", "drain", drained)
        try:
            outage.unlink()
            wait_for("the drain", lambda: all(own["task_manager_id"] != drained for own in service.status()["items"]), 60)
            service.wait()
        finally:
            cluster.fleet.output("workers", "uncordon", drained)

    assert (traffic.failures, versions(service)) == ([], [2, 2])


def test_a_hung_replica_is_replaced(cluster, service):
    service.keys["health"] = {"http": "/health", "timeout": "1s"}
    service.deploy("only")
    hung, other = service.replicas().values()
    os.kill(cluster.fleet.pid_of(hung), signal.SIGSTOP)

    (key,) = wait_for("the replacement", lambda: service.replicas().keys() - {hung["allocation_id"], other["allocation_id"]})
    service.wait()

    replacement = service.replicas()[key]
    assert endpoints(service) == {other["endpoint"], replacement["endpoint"]}
    assert replacement["restarts"] == 1 and "no answer within" in replacement["last_end"]


def test_replicas_that_all_fail_their_checks_are_not_all_restarted(cluster, service):
    outage = cluster.shared / service.name
    # The old replicas must recover before a replacement has been ready for long enough to end one.
    service.keys |= {"replicas": 3, "migrate": {"ready_after": "10m"}}
    service.deploy("only", OUTAGE=outage)
    first = service.replicas().keys()

    outage.touch()
    wait_for("all checks to fail", lambda: not service.replicas())
    problem_of_new_replica(service)
    assert (endpoints(service), len(service.replicas("starting"))) == (set(), 1)
    assert first <= cluster.sandbox.launched().keys()

    outage.unlink()
    wait_for("the first replicas to serve again", lambda: first <= service.replicas().keys(), 60)


def test_only_the_queues_in_visible_to_read_the_endpoints_and_nothing_else(cluster, service):
    carol, dave = cluster.fleet.add_person("carol", "web"), cluster.fleet.add_person("dave", "other")
    service.keys["visible_to"] = ["web"]
    service.deploy("only")

    assert set(carol.output("jobs", "endpoints", service.name).split()) == endpoints(service)
    refusals = [dave.run("jobs", "endpoints", service.name), carol.run("logs", service.name)]
    refusals += [carol.run("jobs", verb, service.name) for verb in ("get", "restart", "rollback", "delete")]
    refusals.append(carol.run("jobs", "set", service.name, "--replicas", 0))
    assert [done.args for done in refusals if done.returncode == 0 or "there is no job" not in done.stderr] == []

    # The access ends without an update of the replicas.
    before = service.replicas()
    service.keys["visible_to"] = []
    service.deploy("only")
    assert "there is no job" in carol.run("jobs", "endpoints", service.name).stderr
    assert service.replicas() == before


def test_an_unchanged_file_from_a_fresh_checkout_changes_nothing(cluster, service):
    # nomad#25037
    def deploy_from(folder, password):
        service.check_out(cluster.sandbox.folder / folder)
        (service.checkout / "password").write_text(password)
        service.deploy("only")
        return service.status()

    service.keys |= {"replicas": 1, "env_files": {"PASSWORD": "password"}}
    first = deploy_from("first", "secret")
    assert deploy_from("second", "secret") == first

    cluster.alice.output("jobs", "set", service.name, "--replicas", 2)
    service.wait()
    scaled = service.status()
    assert deploy_from("third", "secret") == scaled

    changed = deploy_from("fourth", "another secret")
    assert (changed["version"], changed["serving"]) == (2, 2)
    assert cluster.alice.output("exec", service.name, "--task", 0, "--", "printenv", "PASSWORD") == "another secret\n"


def test_a_command_checks_a_replica_and_is_killed_at_its_timeout(cluster, service):
    # kubernetes#94080, kubernetes#124226
    hangs = cluster.shared / service.name
    script = 'test -e "$HANGS" && exec sleep 3600.5; test -e replica.py'
    service.keys |= {"replicas": 1, "health": {"command": ["sh", "-c", script], "timeout": "1s"}}
    service.deploy("only", HANGS=hangs)
    assert len(endpoints(service)) == 1

    def hung_checks():
        return [file for file in Path("/proc").glob("[0-9]*/cmdline") if file.read_bytes() == b"sleep\x003600.5\0"]

    hangs.touch()
    (replica,) = wait_for("the failed checks", lambda: service.replicas("unhealthy")).values()
    assert (replica["problem"], endpoints(service)) == ("no answer within 1s", set())

    hangs.unlink()
    service.wait()
    assert len(endpoints(service)) == 1
    wait_for("the hung checks to end", lambda: not hung_checks(), 60)


def test_a_restarted_agent_keeps_its_replica_listed_and_goes_on_checking_it(cluster, service):
    # nomad#5837, nomad#1636
    outage = cluster.shared / service.name
    service.keys["replicas"] = 1
    service.deploy("only", OUTAGE=outage)
    ((key, replica),) = service.replicas().items()

    with service.traffic() as traffic:
        cluster.fleet.restart_agent(replica["task_manager_id"])
        traffic.wait_for_requests(50)
    assert (traffic.failures, traffic.listed) == ([], {replica["endpoint"]})

    outage.touch()
    unhealthy = wait_for("the failed checks", lambda: service.replicas("unhealthy"))
    assert unhealthy[key]["problem"] == "GET /health gives status 503"


def test_a_pool_starts_workers_for_a_service_and_for_its_update(cluster, service):
    # Only the pool's workers are large enough, and each for one replica.
    size = ["--max", 2, "--slots", 1, "--total-profile", "cpu=32,heap=1GiB", "--idle-timeout", "1s"]
    cluster.fleet.output("pools", "put", "large", "--provider", "local", *size)
    service.keys |= {"replicas": 1, "cpus": 32, "mem": "256M"}
    service.deploy("old")
    ((key, old),) = service.replicas().items()

    with service.traffic() as traffic:
        service.deploy("new")
        # An idle worker may stop only when the clients have had time to leave its last replica.
        service.wait_until_ended({key})
        traffic.wait_for_requests(10)

    (new,) = service.replicas().values()
    assert (traffic.failures, set(traffic.answers)) == ([], {"old", "new"})
    assert len({old["task_manager_id"], new["task_manager_id"]} - set(WORKERS)) == 2


def test_without_a_leader_replicas_serve_and_a_server_gives_the_last_known_endpoints(cluster, service):
    fleet = cluster.fleet
    service.deploy("only")
    known = endpoints(service)
    survivor = (fleet.leader() + 1) % 3
    others = [index for index in range(3) if index != survivor]

    def last_known():
        return fleet.ask_server(survivor, f"/v1/jobs/{service.name}/endpoints").get("last_known")

    with service.traffic() as traffic:
        fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "5s"})
        traffic.wait_for_requests(75)
        for index in others:
            cluster.sandbox.kill(f"server-{index}")
        try:
            wait_for("the server to miss its leader", last_known)
            # So many requests take longer than the agents' leases.
            traffic.wait_for_requests(250)
            answer = cluster.alice.run("jobs", "endpoints", service.name)
            failures = list(traffic.failures)
        finally:
            for index in others:
                fleet.start_server(index)
            fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": HEARTBEAT_TIMEOUT})

    assert (failures, set(answer.stdout.split())) == ([], known)
    assert "last known list" in answer.stderr
    wait_for("the server to hear a leader", lambda: not last_known())
