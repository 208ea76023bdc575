"""A real Prometheus scrapes three servers with TLS and tokens.

Prometheus, the servers and the agent use the example configurations of deploy/, moved to a temporary folder and to loopback.
"""

import json
import math
import random
import re
import secrets
import shutil
import time
from urllib.parse import urlencode

import pytest
from commands import eventually, slotkeeper
from harness import PROGRAM, TOP, Slotkeeper, http, own_user

# Addresses of its own let this test run beside other clusters.
NET = f"127.{random.randrange(20, 220)}.{random.randrange(250)}"
SERVERS = [f"{NET}.{number}:27400" for number in (1, 2, 3)]
PROMETHEUS = f"{NET}.9:29090"

DASHBOARD = json.loads((TOP / "deploy/grafana/slotkeeper.json").read_text())
RULES = (TOP / "deploy/prometheus/alerts.yml").read_text()


def localized(example, folder):
    text = (TOP / "deploy" / example).read_text().replace("10.0.0.", f"{NET}.")
    return re.sub("/etc/slotkeeper/[a-z]+", str(folder), re.sub(":740([01])", r":2740\1", text))


def start_servers(sandbox):
    """Returns the administrator."""
    folder = sandbox.folder
    slotkeeper("tls ca --dir", folder)
    slotkeeper(f"tls cert server --host {NET}.1,{NET}.2,{NET}.3 --dir", folder)
    (folder / "admin.token").write_text(secrets.token_hex(24))

    for number in (1, 2, 3):
        name = f"server-{number}"
        config = re.sub(r"(?m)^((?:api|peer)_addr.*)\.1:", rf"\1.{number}:", localized("systemd/server.toml", folder))
        config += f'[providers.broken]\nkind = "process"\ncommand = ["false"]\nwork_dir = "{folder}/workers"\n'
        (folder / f"{name}.toml").write_text(config)
        sandbox.start(name, [PROGRAM, "server", "--config", f"{name}.toml", "--data-dir", name, "--profile", "wan"], cwd=folder)

    admin = Slotkeeper(SERVERS)
    admin.use_credentials(folder / "ca.pem", folder / "admin.token")
    eventually("the cluster", lambda: admin.run("status").returncode == 0)
    return admin


def start_agent(sandbox, admin):
    folder = sandbox.folder
    token = admin.output("tokens", "create", "worker-1", "--role", "worker", "--task-manager", "worker-1")
    (folder / "worker.token").write_text(token)

    # Other users need root. The suite release/host covers them.
    config = re.sub("(?m)^work_users.*", f"work_user = '{own_user()}'", localized("systemd/agent.toml", folder))
    (folder / "agent.toml").write_text(config)
    sandbox.start("agent", [PROGRAM, "agent", "--config", "agent.toml", "--work-dir", "agent", "--isolation", "off"], cwd=folder)


def start_prometheus(sandbox, admin):
    folder = sandbox.folder
    (folder / "slotkeeper.token").write_text(admin.output("tokens", "create", "prometheus", "--role", "viewer"))
    shutil.copy(folder / "ca.pem", folder / "slotkeeper-ca.pem")

    # Without `for`, an alert fires as soon as its condition holds. alerts.yml in this folder tests the times.
    (folder / "alerts.yml").write_text(re.sub("(?m)^ *for: .*\n", "", RULES))
    (folder / "prometheus.yml").write_text(localized("prometheus/prometheus.yml", folder).replace("15s", "1s"))
    options = ["--config.file", "prometheus.yml", "--storage.tsdb.path", "tsdb", "--web.listen-address", PROMETHEUS]
    sandbox.start("prometheus", ["prometheus", *options], cwd=folder)


def campaign(admin, election):
    return admin.api(f"/v1/elections/{election}/campaign", "POST", {"candidate": "test", "lease": "1h"})["term"]


def record(admin, election, key, value):
    text = value if isinstance(value, str) else json.dumps(value)
    admin.api(f"/v1/elections/{election}/records/{key}", "PUT", {"term": campaign(admin, election), "value": text})


def report_flink(admin, job_state, checkpoint_ms):
    """Writes the records of a Flink application."""
    term = campaign(admin, "flink.demo")
    for key in ("leader.dispatcher", "leader.rest"):
        record(admin, "flink.demo", key, f"{term:016x}{1:016x} http://{NET}.1:8081")

    job = {"id": "1", "name": "sum", "state": job_state, "checkpoint_at": checkpoint_ms, "checkpoint_interval_ms": 600_000}
    record(admin, "flink.demo", "status", {"term": term, "jobs": [job]})
    record(admin, "flink.demo.controller", "state", {"phase": "running"})


@pytest.fixture(scope="module")
def admin(program, prometheus_programs, module_sandbox):
    admin = start_servers(module_sandbox)
    start_agent(module_sandbox, admin)
    start_prometheus(module_sandbox, admin)

    # Each panel needs something to show.
    admin.output("queues", "put", "etl", "--guaranteed", "slots=1", "--maximum", "slots=3")
    admin.output("pools", "put", "small", "--provider", "broken", "--min", 1, "--max", 2)
    admin.output("jobs", "put", "demo", "--queue", "etl")
    admin.output("alloc", "demo", "--slots", 2, "--wait", "60s")
    report_flink(admin, "running", int(time.time() * 1000))
    return admin


def ask(path, parameters=()):
    return http(f"http://{PROMETHEUS}/api/v1/{path}?{urlencode(parameters)}", timeout=20)["data"]


def series(query):
    return ask("query", {"query": query})["result"]


def returns_numbers(query):
    found = series(query)
    return found and all(math.isfinite(float(one["value"][1])) for one in found)


def wait_for_alert(name, labels=""):
    eventually(f"the alert {name}", lambda: returns_numbers(f'ALERTS{{alertname="Slotkeeper{name}", {labels}}}'))


def test_each_query_of_the_dashboard_returns_numbers(admin):
    def has_numbers_or_writes(query):
        if returns_numbers(query.replace("$job", "slotkeeper").replace("$__rate_interval", "5m")):
            return True
        # A rate has a value only while there are writes.
        admin.run("jobs", "put", f"job-{secrets.token_hex(4)}")
        return False

    queries = [target["expr"] for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
    assert queries
    for query in queries:
        eventually(query, lambda query=query: has_numbers_or_writes(query))

    (clusters,) = [variable["query"] for variable in DASHBOARD["templating"]["list"] if variable["name"] == "job"]
    metric = re.search(r"label_values\((.*), job\)", clusters)[1]
    assert ask("label/job/values", {"match[]": metric}) == ["slotkeeper"]


def test_each_metric_of_the_rules_exists(admin, tmp_path):
    admin.output("backup", tmp_path / "backup")
    for metric in sorted(set(re.findall("slotkeeper_[a-z_]*", RULES))):
        eventually(metric, lambda metric=metric: returns_numbers(metric))


# This test ends the cluster, so it comes last.
def test_faults_raise_their_alerts(admin, module_sandbox):
    wait_for_alert("PoolFailing", 'pool="small"')
    # A busy machine may really have a slow disk, or lose leaders.
    others = 'ALERTS{alertname!~"Slotkeeper(PoolFailing|DiskSlow|FrequentElections|ServerErrors)"}'
    eventually("all other alerts to be silent", lambda: series(others) == [])

    report_flink(admin, "restarting", checkpoint_ms=1)
    record(admin, "flink.demo.controller", "savepoint.1", {"kind": "periodic", "version": 1, "at": 1, "error": "no space"})
    for name in ("FlinkDown", "FlinkRestarting", "FlinkCheckpointsStalled", "FlinkSavepointFailing"):
        wait_for_alert(name, 'flink_cluster="demo"')
    record(admin, "flink.demo.controller", "state", {"phase": "failed"})
    wait_for_alert("FlinkFailed", 'flink_cluster="demo"')

    (node_id,) = [member["node_id"] for member in admin.cli("members", "list")["members"] if member["api_addr"] == SERVERS[2]]
    module_sandbox.kill("server-3")
    wait_for_alert("ServerDown", f'instance="{SERVERS[2]}"')
    wait_for_alert("MemberUnreachable", f'node_id="{node_id}"')
    module_sandbox.kill("server-2")
    wait_for_alert("NoLeader")
    module_sandbox.kill("server-1")
    wait_for_alert("Down")

    assert {rule["health"] for group in ask("rules")["groups"] for rule in group["rules"]} == {"ok"}
