"""`slotkeeper flink ui`: its guards with a stand-in for the JobManager, and failovers with real Flink."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from flink.clusters import LEASE, Flink, FlinkFleet, Launched, RunningSums
from harness import WORK_USER, Fleet, Sandbox, Slotkeeper, http, wait_for
from playwright.sync_api import Browser, expect
from python.dev_cluster import PATIENCE_SECONDS

# Only root can run work as another user, as an installed agent does.
OTHER_USER = WORK_USER if os.geteuid() == 0 else None
# That user may be unable to read the Python of this test.
PYTHON = shutil.which("python3", path=os.defpath) or sys.executable
JOBMANAGERS = "flink.demo.jobmanagers"
ELECTION = "/v1/elections/flink.demo"


@pytest.fixture
def sandbox() -> Iterator[Sandbox]:
    with Sandbox() as started:
        yield started


def open_ui(sandbox: Sandbox, caller: Slotkeeper, process: str = "ui") -> str:
    """Starts the command, and returns the address that it prints."""
    sandbox.start(process, caller.command("flink", "ui", "demo"))
    return sandbox.wait_until_ready(process, lambda: re.search(r"is at (\S+)\n", sandbox.log(process)))[1]


class StandIn:
    """Alice's cluster `demo`, whose JobManager is echo_server.py."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.fleet = Fleet(sandbox, servers=1, work_user=OTHER_USER)
        self.fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "1m"})
        self.fleet.start_agent("agent", ["--allow-commands", "--slots", 4, "--total-profile", "cpu=4,heap=2GiB"])
        self.alice = self.fleet.add_person("alice", "team")
        self.term = 0
        self.allocation, self.port = self.start(self.alice, JOBMANAGERS)
        self.elect(self.allocation, self.port)

    def start(self, person: Slotkeeper, job: str) -> tuple[str, int]:
        """Returns the allocation and the port of a new process."""
        [launcher] = person.api("/v1/launchers")["items"]
        command = [PYTHON, "-c", Path(__file__).with_name("echo_server.py").read_text()]
        request = {"slots": 1, "wait": "5s", "launch": {"launcher": launcher["name"], "args": command}}
        person.api(f"/v1/jobs/{job}", "PUT", {})
        [held] = person.api(f"/v1/jobs/{job}/allocations", "POST", request)["allocations"]

        log = self.fleet.folder / "agent" / held["allocation_id"] / "stdout.log"
        return held["allocation_id"], int(wait_for("the port", log.read_text, PATIENCE_SECONDS))

    def elect(self, allocation: str, port: int) -> None:
        if self.term:
            self.alice.api(f"{ELECTION}/resign", "POST", {"term": self.term})
        campaign = {"candidate": allocation, "lease": "1h", "allocation_id": allocation}
        self.term = self.alice.api(f"{ELECTION}/campaign", "POST", campaign)["term"]

        # Neither the session nor the host counts, so the record names none that works.
        record = {"term": self.term, "value": f"{uuid.UUID(int=0)} http://:{port}"}
        self.alice.api(f"{ELECTION}/records/leader.rest", "PUT", record)


class Connection(HTTPConnection):
    """One connection to the local port, which stays open as a browser's does."""

    def __init__(self, url: str) -> None:
        super().__init__(urlsplit(url).netloc, timeout=PATIENCE_SECONDS)
        self.prefix = urlsplit(url).path

    def get(self, path: str, headers=()):
        self.request("GET", path, headers=dict(headers))
        answer = self.getresponse()
        answer.text = answer.read().decode()
        return answer


def test_only_the_owner_and_operators_open_it_and_only_while_their_token_is_valid(sandbox: Sandbox) -> None:
    site = StandIn(sandbox)
    fleet = site.fleet
    viewer, operator = (fleet.caller_with(fleet.create_token(role, "--role", role)) for role in ["viewer", "operator"])
    for caller, cause in [
        (viewer, "only the owner and operators"),
        (fleet.add_person("bob", "team"), "belongs to `alice`"),
        (fleet.add_person("carol", "other"), "there is no Flink cluster `demo`"),
    ]:
        done = caller.run("flink", "ui", "demo")
        assert done.returncode == 1 and cause in done.stderr, done.stderr
    assert http(open_ui(sandbox, operator, "operator"))["path"] == "/"

    connection = Connection(open_ui(sandbox, site.alice))
    assert connection.get(connection.prefix).status == 200
    fleet.cli("users", "disable", "alice")
    with pytest.raises(AssertionError, match="ui has ended with status 1"):
        sandbox.wait_until_ready("ui", lambda: not connection.get(connection.prefix))


def test_a_record_does_not_lead_to_the_port_of_another_job(sandbox: Sandbox) -> None:
    site = StandIn(sandbox)
    other, port = site.start(site.fleet.add_person("bob", "team"), "notebook")
    for allocation, cause in [(site.allocation, f"port {port} does not belong"), (other, "no agent runs a leading JobManager")]:
        site.elect(allocation, port)
        connection = Connection(open_ui(sandbox, site.alice, allocation))
        assert cause in sandbox.log(allocation)

    answer = connection.get(connection.prefix)
    assert answer.status == 502 and cause in answer.text


def test_a_request_to_a_frozen_jobmanager_is_answered_by_the_next_leader(sandbox: Sandbox) -> None:
    site = StandIn(sandbox)
    standby = site.start(site.alice, JOBMANAGERS)
    connection = Connection(open_ui(sandbox, site.alice))
    frozen = json.loads(connection.get(connection.prefix).text)["pid"]

    os.kill(frozen, signal.SIGSTOP)
    connection.request("GET", connection.prefix)
    site.elect(*standby)
    assert json.load(connection.getresponse())["pid"] != frozen
    os.kill(frozen, signal.SIGCONT)


def test_bodies_pass_whole_and_credentials_do_not(sandbox: Sandbox) -> None:
    url = open_ui(sandbox, StandIn(sandbox).alice)
    upload = os.urandom(3 << 20).hex()
    assert json.loads(http(f"{url}jars/upload", "POST", upload, PATIENCE_SECONDS)["body"]) == upload

    connection = Connection(url)
    answer = connection.get(f"{connection.prefix}a%2Fb?get=c+d", {"Cookie": "a=b", "Authorization": "Bearer a", "Referer": url})
    received = json.loads(answer.text)
    assert received["path"] == "/a%2Fb?get=c+d" and set(received["headers"]) == {"host", "accept-encoding"}
    assert "Set-Cookie" not in answer.headers and "Access-Control-Allow-Origin" not in answer.headers
    assert http(url.rstrip("/"))["path"] == "/"


def test_other_pages_and_other_users_cannot_use_the_local_port(sandbox: Sandbox, browser: Browser) -> None:
    site = StandIn(sandbox)
    url = open_ui(sandbox, site.alice)
    connection = Connection(url)
    for headers in [{"Host": "rebound.invalid"}, {"Origin": f"http://127.0.0.1:{site.port}"}, {"Service-Worker": "script"}]:
        assert connection.get(connection.prefix, headers).status == 403
    assert connection.get("/jobs").status == 200
    assert connection.get("/jobs", {"User-Agent": "Mozilla/5.0"}).status == 403

    with browser.new_page() as page:
        for target, status in [(url, 200), (url.replace(connection.prefix, "/jobs"), 403)]:
            page.goto(f"http://127.0.0.1:{site.port}/")
            with page.expect_navigation() as navigation:
                page.evaluate("target => { location = target }", target)
            assert navigation.value.status == status

    if OTHER_USER:
        script = "import http.client as h; c = h.HTTPConnection('{}'); c.request('GET', '{}'); print(c.getresponse().status)"
        for path, status in [(connection.prefix, 200), ("/jobs", 403), (f"/{'0' * 32}/", 403)]:
            command = [PYTHON, "-I", "-c", script.format(urlsplit(url).netloc, path)]
            assert int(subprocess.check_output(command, user=OTHER_USER)) == status


@pytest.fixture(scope="module")
def flink() -> Iterator[Flink]:
    with Sandbox() as shared:
        shared.folder.chmod(0o755)
        yield Flink(os.environ.get("FLINK_VERSION", "2.4"), shared.folder)


def start_flink(sandbox: Sandbox, flink: Flink, jobmanagers: int, options: dict) -> tuple[FlinkFleet, Launched]:
    """Starts Alice's session cluster `demo`."""
    fleet = FlinkFleet(sandbox, flink.home, work_user=None, server_options=["--profile", "wan"])
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "30s"})
    for index in range(jobmanagers):
        fleet.start_agent(f"agent-{index}")

    cluster = Launched(fleet.add_person("alice", "team"), "demo")
    cluster.up("--jobmanagers", jobmanagers, "--storage-dir", sandbox.folder / "storage", options=LEASE | options)
    return fleet, cluster


def test_real_flink_stays_open_across_failovers(sandbox: Sandbox, browser: Browser, flink: Flink) -> None:
    fleet, cluster = start_flink(sandbox, flink, 2, {})
    url = open_ui(sandbox, cluster.slotkeeper)
    job = RunningSums(cluster, sandbox.folder / "job")
    job.submit(flink, "-m", urlsplit(url).netloc, parallelism=1)

    with browser.new_page() as page:
        page.set_default_timeout(PATIENCE_SECONDS * 1000)
        answers = []
        page.on("response", lambda answer: answers.append((answer.status, answer.url)))
        page.goto(url)

        def shows_the_leader_and_the_job() -> None:
            page.get_by_role("listitem").filter(has_text="Job Manager").click()
            page.get_by_role("tab", name="Configuration").click()
            expect(page.locator("body")).to_contain_text(cluster.leader()["allocation_id"])
            page.get_by_text("Running Jobs", exact=True).click()
            expect(page.locator("flink-job-list")).to_contain_text("RUNNING")

        shows_the_leader_and_the_job()
        old = cluster.leader()
        os.kill(fleet.pid_of(old), signal.SIGKILL)
        wait_for("the standby to lead", lambda: cluster.leader() != old and cluster.listed()["state"] == "running")
        shows_the_leader_and_the_job()

        sandbox.kill(f"server-{fleet.leader()}")
        shows_the_leader_and_the_job()

        assert [target for status, target in answers if status in (403, 502)] == []

        # The page keeps the message of any request that failed in a failover, and that would cover the button.
        page.reload()
        page.locator("flink-job-list").get_by_text("running sums").click()
        page.get_by_text("Cancel Job").click()
        page.get_by_role("button", name="Yes").click()
        wait_for("the job to be canceled", lambda: http(f"{url}jobs/{job.id}")["state"] == "CANCELED")


@pytest.mark.parametrize("needs_certificate", [False, True])
def test_real_flink_with_tls_opens_unless_it_needs_a_client_certificate(
    sandbox: Sandbox, flink: Flink, needs_certificate: bool
) -> None:
    store, password = sandbox.folder / "rest.p12", "password"
    create = ["keytool", "-genkeypair", "-keyalg", "RSA", "-dname", "CN=flink", "-keystore", store, "-storepass", password]
    subprocess.run(create, check=True, capture_output=True)
    rest = {"enabled": True, "authentication-enabled": needs_certificate, "keystore": store, "truststore": store}
    rest |= {f"{part}-password": password for part in ["keystore", "key", "truststore"]}
    _, cluster = start_flink(sandbox, flink, 1, {f"security.ssl.rest.{key}": value for key, value in rest.items()})
    assert cluster.listed()["web_ui"].startswith("https://")

    connection = Connection(open_ui(sandbox, cluster.slotkeeper))
    answer = connection.get(f"{connection.prefix}config")
    assert ("has no client certificate" if needs_certificate else flink.version) in answer.text
