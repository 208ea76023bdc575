"""The cluster of docker-compose.yml, as docs/operating/deploying.md starts it."""

import os
import re
import shlex
import ssl
from urllib.request import HTTPSHandler

import pytest
from commands import answer, eventually, output, refusal, run, slotkeeper
from harness import PROGRAM, make_opener, tools
from harness.suites import tool

from .engine import beside_engine, wait_until_all_are_healthy

PROJECT = "slotkeeper-test"
AGENTS = ("agent-1", "agent-2", "agent-3")


@tool
def tls_clients():
    tools.debian("curl", "openssl")


@pytest.fixture
def project(program, root, monkeypatch):
    settings = {"PROJECT": PROJECT, "IMAGE": "slotkeeper:test", "BINARY": PROGRAM, "TIMEOUT": "60s"}
    # The engine chooses free ports.
    settings |= {"PORT_1": "0", "PORT_2": "0", "PORT_3": "0"}
    for name, value in settings.items():
        monkeypatch.setenv(f"SLOTKEEPER_{name}", value)


def start(script):
    """Runs the script, and then the `export` lines that it prints."""
    exports = re.findall("^ *export (.*)", output(script), re.MULTILINE)
    assert exports, f"{script} has named no servers"
    os.environ.update(shlex.split(line)[0].split("=", 1) for line in exports)


def containers(*services):
    label = "--filter label=com.docker.compose"
    return [output(f"docker ps --all --quiet {label}.project={PROJECT} {label}.service={name}").split()[0] for name in services]


def wait_for_active_allocations(count):
    eventually(f"{count} active allocations", lambda: len(answer("allocations list --state active")) == count)


# With TLS and tokens


def first_server():
    return os.environ["SLOTKEEPER_SERVERS"].split(",")[0].removeprefix("https://")


def check_access(secrets):
    without_token = {name: value for name, value in os.environ.items() if name != "SLOTKEEPER_TOKEN_FILE"}
    assert "unauthenticated" in refusal(slotkeeper, "jobs list", env=without_token)
    assert "forbidden" in refusal(slotkeeper, "jobs put other --token-file", secrets / "agent-1/worker.token")

    opener = make_opener(HTTPSHandler(context=ssl.create_default_context(cafile=os.environ["SLOTKEEPER_TLS_CA"])))
    opener.open(f"https://{first_server()}/livez", timeout=60).close()
    assert run(f"curl --silent --fail http://{first_server()}/livez").returncode != 0, "a server answers without TLS"


def check_work_outlives_the_servers(secrets):
    slotkeeper("settings set keep_for=10m")
    slotkeeper("jobs delete demo --yes")
    (secrets / "agent-1/agent.toml").write_text('[launchers.sleep]\ncommand = ["sleep"]\n')
    agent, *servers = containers("agent-1", "server-1", "server-2", "server-3")
    output("docker restart", agent)
    slotkeeper("alloc demo --create-job --wait 60s --launcher sleep -- 7777")
    wait_for_active_allocations(1)

    def lease_has_ended():
        logs = run("docker logs", agent)
        return "no heartbeat was answered in time" in logs.stdout + logs.stderr

    output("docker pause", *servers)
    eventually("the end of the agent's lease", lease_has_ended)
    output("docker unpause", *servers)
    slotkeeper("run demo --launcher sleep -- 0")
    assert "sleep 7777" in output("docker top", agent)


def serves_certificate(file):
    host, port = first_server().split(":")
    served = ssl.get_server_certificate((host, int(port)), timeout=10)
    return served.split() == output("openssl x509 -in", file).split()


@beside_engine("tls")
def test_a_cluster_with_tls_keeps_its_work_and_its_secrets(project, tls_clients, tmp_path, monkeypatch):
    secrets = tmp_path / "secrets"
    monkeypatch.setenv("SLOTKEEPER_SECRETS", str(secrets))

    start("deploy/compose/up")
    slotkeeper("alloc demo --create-job --slots 24 --wait 60s")
    wait_for_active_allocations(24)
    wait_until_all_are_healthy()
    check_access(secrets)
    check_work_outlives_the_servers(secrets)

    # A new container of an agent does not wait for `keep_for`.
    output("docker rm --force", *containers("agent-1"))
    start("deploy/compose/up")
    slotkeeper("run demo --launcher sleep -- 0")

    # A start on the same volumes keeps the jobs and the secrets.
    before = {file: file.read_text() for file in secrets.glob("*/*")}
    output("docker/compose-down --keep-data")
    start("deploy/compose/up")
    slotkeeper("jobs get demo")
    assert {file: file.read_text() for file in secrets.glob("*/*")} == before

    # A start renews a certificate that was removed.
    (secrets / "server.pem").unlink()
    (secrets / "server-key.pem").unlink()
    start("deploy/compose/up")
    eventually("the new certificate", lambda: serves_certificate(secrets / "server.pem"))

    # A new cluster starts with the old secrets.
    output("docker/compose-down")
    start("deploy/compose/up")
    slotkeeper("alloc new --create-job --slots 24 --wait 60s")
    output("docker/compose-down")


# The job of the manual


def run_job(name, *options):
    slotkeeper(
        f"submit {name}", *options, "--require-result", "answer.txt", "--", "sh", "-c", "echo computing; echo 42 >answer.txt"
    )
    slotkeeper(f"wait job {name}")


@beside_engine("job")
def test_a_result_outlives_the_leader_and_all_agents(project, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("SLOTKEEPER_ALLOW_COMMANDS", "true")
        start("docker/compose-up")
    run_job("answer")

    (leader,) = [member["api_addr"].split(":")[0] for member in answer("members list")["members"] if member["state"] == "leader"]
    output("docker kill", *containers(leader, *AGENTS))
    slotkeeper("cp answer:answer.txt", tmp_path / "answer.txt")
    assert (tmp_path / "answer.txt").read_text() == "42\n"
    assert slotkeeper("logs answer") == "computing\n"

    # Two servers take a folder that is too large for the log.
    output("docker start", *containers(*AGENTS))
    eventually("the agents", lambda: len(answer("task-managers list --state active")) == 3)
    (tmp_path / "project").mkdir()
    (tmp_path / "project/large").write_bytes(os.urandom(2 * 2**20))
    run_job("later", "--dir", tmp_path / "project", "--cpus", 1, "--mem", "256M")

    def complete_copies():
        return sum(copy["state"] == "complete" and copy["pending_objects"] == 0 for copy in answer("store status")["copies"])

    output("docker start", *containers(leader))
    eventually("the third server to catch up", lambda: complete_copies() == 3)
    output("docker/compose-down")
