"""The tests of users, and of the roles of each route in tests/drills/roles.txt."""

import base64
import contextlib
import functools
import hashlib
import http.client
import io
import json
import re
import shutil
import signal
import ssl
import tarfile
from pathlib import Path

from harness import PROGRAM, TOP, Fleet, Security, wait_for, write_toml

from .test_history import replace_leader

COMMANDS = {"any_command": True, "token": True}
FLINK_STAND_IN = {"command": ["/bin/sh", "-c", "sleep 600"], "env_allowed": ["*"], "token": True}
AGENT = {
    "launchers": {"box": COMMANDS, "flink": FLINK_STAND_IN},
    "labels": {"flink.version": "2.3.0"},
    "address": "127.0.0.1",
    "on_exit": "keep",
    "slots": 8,
    "total_profile": "cpu=16,heap=32GiB",
}
CAMPAIGN = {"candidate": "a", "lease": "1h"}


def soon(what, condition):
    return wait_for(what, condition, 60)


def refused(cause, done):
    assert done.returncode != 0 and cause in done.stderr, (done.args, done.returncode, done.stderr)


def holder(fleet, name, role):
    return fleet.caller_with(fleet.create_token(name, "--role", *role.split()))


def person(fleet, name, queue="team"):
    return holder(fleet, name, f"tenant --queue {queue} --user {name}")


def work_of(fleet, job):
    """A client with a copy of the token of the job's process."""
    soon(f"the start of {job}", lambda: any(slot["state"] == "active" for slot in fleet.allocations(job).values()))
    pid = fleet.pid_of(next(iter(fleet.allocations(job).values())))
    file = re.search("SLOTKEEPER_TOKEN_FILE=([^\0]+)", Path(f"/proc/{pid}/environ").read_text())[1]
    return fleet.caller_with(Path(shutil.copy(file, fleet.sandbox.folder / f"{job}.token")))


@functools.cache
def connection_to(server, ca):
    """All callers share it, as behind a proxy. A handshake for each request would take minutes."""
    return http.client.HTTPSConnection(server, timeout=60, context=ssl.create_default_context(cafile=ca))


def call(client, line, body=None, server=0):
    """The status and the text of the answer to `METHOD PATH`."""
    method, path = line.split()
    is_raw = isinstance(body, bytes)
    data = body if is_raw or body is None else json.dumps(body).encode()
    headers = {"Content-Type": "application/octet-stream" if is_raw else "application/json"}
    headers |= dict(client.opener.addheaders)

    connection = connection_to(client.servers[server], client.ca)
    try:
        connection.request(method, path, data, headers)
        answer = connection.getresponse()
    except ConnectionError, ssl.SSLError:
        # A server may close a connection between two requests.
        connection.close()
        connection.request(method, path, data, headers)
        answer = connection.getresponse()
    return answer.status, answer.read().decode(errors="replace")


def apply_application(client, folder):
    (folder / "state").mkdir(exist_ok=True)
    (folder / "state/query.sql").write_text("SELECT 1;")
    (folder / "app.yaml").write_text(f"name: app\nsql: ./state/query.sql\nstorage_dir: {folder}/state\n")
    client.output("flink", "apply", folder / "app.yaml", "--wait", "0s")


def publish_state(client):
    """As a real controller does. Without this record the API knows no such application."""
    election = "/v1/elections/flink.app.controller"
    term = client.api(f"{election}/campaign", "POST", CAMPAIGN)["term"]
    client.api(f"{election}/records/state", "PUT", {"term": term, "value": '{"version": 1}'})


def permissions():
    """The letters of each route."""
    lines = (TOP / "tests/drills/roles.txt").read_text().splitlines()
    rows = [line.split(maxsplit=1) for line in lines if " " in line and not line.startswith("#")]
    pairs = [(route.strip(), letters) for letters, routes in rows for route in routes.split(";")]
    assert len(dict(pairs)) == len(pairs), "a route is listed twice"
    return dict(pairs)


# The letters of those who may see each planted text; `a` is an admin.
SECRETS = dict.fromkeys(["planted-variable", "planted-command", "planted-folder", "planted-row", "planted-run-variable"], "twoa")
SECRETS |= dict.fromkeys(["planted-argument", "planted-log", "planted-file", "planted-record", "planted-run-argument"], "twoavc")
SECRETS |= {"planted-secret": "woa", "planted-stage-variable": "twoa"}
# The walk has no pool, no JobManager, no replicated store and no identity provider.
READS_WITHOUT_OBJECT = ["GET /v1/pools/{name}", "GET /flink/{name}/{rest}", "GET /v1/backup/object", "GET /v1/backup/objects"]
READS_WITHOUT_OBJECT += ["GET /v1/sso/login"]
# Each of these ends something that the routes before it need.
LAST_WRITES = [
    "DELETE /v1/schedules/{name}",
    # An operator who replaces a schedule becomes its owner.
    "PUT /v1/schedules/{name}",
    "DELETE /v1/elections/{name}/records/{key}",
    "POST /v1/elections/{name}/resign",
    "DELETE /v1/elections/{name}",
    "DELETE /v1/jobs/{job_id}/allocations/{allocation_id}",
    "POST /v1/jobs/{job_id}/release",
    "DELETE /v1/jobs/{job_id}/batch/tasks/{task}",
    "DELETE /v1/jobs/{job_id}/batch",
    "DELETE /v1/jobs/{job_id}",
    "DELETE /v1/task-managers/{id}",
    "DELETE /v1/whoami",
]


class Walk:
    """Alice's running job with its folder, table, input and secret, her other objects, and every kind of caller."""

    def __init__(self, lab):
        self.lab, self.fleet, self.table = lab, lab.fleet, permissions()
        self.wrong, self.seen = [], set()
        lab.agent(**AGENT)
        self.alice = person(self.fleet, "alice")
        self.store_folder()
        self.start_work()
        self.create_schedule()
        self.create_pipeline()
        self.create_service()
        self.callers = self.create_callers()
        self.secrets = SECRETS | {client.token: "" for _, client in self.callers.values()}

        self.term = self.alice.api("/v1/elections/vote/campaign", "POST", CAMPAIGN)["term"]
        self.alice.api("/v1/elections/vote/records/key", "PUT", {"term": self.term, "value": "planted-record"})
        self.revision = self.fleet.api("/v1/overview")["revision"]

    def store_folder(self):
        source, stream = self.lab.folder / "private", io.BytesIO()
        source.mkdir()
        (source / "key").write_text("planted-folder")
        with tarfile.open(fileobj=stream, mode="w", format=tarfile.GNU_FORMAT) as archive:
            archive.add(source, ".slotkeeper-private")
            size = archive.offset + 2 * tarfile.BLOCKSIZE

        self.chunk = stream.getvalue()[:size]
        self.chunk_id = hashlib.sha256(self.chunk).hexdigest()
        soon("the store", lambda: call(self.alice, f"PUT /v1/store/chunks/{self.chunk_id}", self.chunk)[0] == 200)
        self.dir_id = self.alice.api("/v1/store/dirs", "POST", {"chunk_ids": [self.chunk_id], "access": "owner"})["dir_id"]

    def store_table(self):
        content = b"planted-row\n"
        chunk_id = hashlib.sha256(content).hexdigest()
        assert call(self.alice, f"PUT /v1/store/chunks/{chunk_id}", content)[0] == 200
        stored = self.alice.api("/v1/store/dirs", "POST", {"chunk_ids": [chunk_id], "access": "owner"})
        return {"dir_id": stored["dir_id"], "format": "lines"}

    def start_work(self):
        self.alice.cli("submit", "earlier", "--require-result", "out", "--wait", "--", "touch", "out")

        script = "printf planted-%s file >out; printf 'planted-%s\\n' log; sleep 600"
        launch = {"launcher": "box", "args": ["sh", "-c", script, "planted-argument"], "env": {"KEY": "planted-variable"}}
        self.alice.api("/v1/jobs/hers", "PUT", {"private_env": True})
        self.files = [{"path": "input", "content": "AAAA"}]
        files_id = self.alice.api("/v1/jobs/hers/inputs", "POST", {"files": self.files})["files_id"]
        self.batch = {"launch": launch, "dir_id": self.dir_id, "files_id": files_id, "results": ["out"]}
        self.batch |= {"table": self.store_table(), "input_from": ["earlier"]}
        secret = self.alice.api("/v1/store/secrets", "POST", {"value": "planted-secret"})
        self.batch["env_files"] = {"DB": {"secret_id": secret["secret_id"]}}
        self.alice.api("/v1/jobs/hers/batch", "PUT", self.batch)
        self.allocation = next(iter(soon("her slot", lambda: self.fleet.allocations("hers"))))
        apply_application(self.alice, self.lab.folder)
        publish_state(self.alice)

    def create_schedule(self):
        launch = {"launcher": "box", "args": ["echo", "planted-run-argument"], "env": {"KEY": "planted-run-variable"}}
        self.schedule = {"every": "365d", "job": {"queue": "team", "private_env": True, "batch": {"launch": launch}}}
        self.alice.api("/v1/schedules/yearly", "PUT", self.schedule)

    def create_pipeline(self):
        launch = {"launcher": "box", "args": ["true"], "env": {"KEY": "planted-stage-variable"}}
        stage = {"queue": "team", "private_env": True, "batch": {"launch": launch, "env_files": self.batch["env_files"]}}
        self.stages = [{"job_id": name, **stage} for name in ("first", "second")]
        self.alice.api("/v1/schedules/staged", "PUT", {"every": "365d", "stages": self.stages})
        self.pipeline = self.alice.api("/v1/schedules/staged/run", "POST")["job_id"]
        self.alice.output("wait", "job", self.pipeline)

    def create_service(self):
        launch = {"launcher": "box", "args": ["true"], "env": {"KEY": "planted-variable"}}
        service = {"job_id": "served", "private_env": True, "batch": {"launch": launch, "replicas": 0}}
        self.alice.api("/v1/jobs", "POST", service)

    def create_callers(self):
        fleet = self.fleet
        fleet.api("/v1/queues/other", "PUT", {})
        bob, disabled, nobody = (person(fleet, name) for name in ("bob", "disabled", "nobody"))
        nobody.opener.addheaders = []
        fleet.cli("users", "disable", "disabled")
        bob.cli("submit", "his", "--", "sleep", "600")
        return {
            "nobody": ("?", nobody),
            "disabled": ("?", disabled),
            "owner": ("t", self.alice),
            "owner's work": ("t", work_of(fleet, "flink.app.controller")),
            "colleague": ("c", bob),
            "colleague's work": ("c", work_of(fleet, "his")),
            "token without a user": ("c", holder(fleet, "shared", "tenant --queue team")),
            "stranger": ("s", person(fleet, "carol", "other")),
            "viewer": ("v", holder(fleet, "viewer", "viewer")),
            "worker": ("w", fleet.caller_with(fleet.secrets / "agent.token")),
            "other worker": ("x", holder(fleet, "second", "worker --task-manager second")),
            "operator": ("o", holder(fleet, "operator", "operator")),
            "admin": ("a", holder(fleet, "root", "admin")),
        }

    def line(self, route):
        """A parameter is told by the segment before it."""
        values = {"jobs": "hers", "results": "hers", "elections": "vote", "records": "key", "flink": "app", "queues": "team"}
        values |= {"task-managers": "agent", "taskmanagers": "agent", "users": "alice", "errors": "forbidden", "tasks": "0"}
        values |= {"dirs": self.dir_id, "dir": self.chunk_id, "chunks": self.chunk_id, "schedules": "yearly", "inputs": "earlier"}
        values |= dict.fromkeys(["allocations", "processes", "pulls"], self.allocation) | {"pipelines": self.pipeline}
        if route.endswith(("/replicas", "/endpoints", "/restart", "/rollback")):
            values["jobs"] = "served"
        line = re.sub(r"{\w+}", lambda found: values.get(route[: found.start()].split("/")[-2], "99"), route)

        queries = {
            "/content$": "task_manager_id=agent&path=out",
            "/(logs|files)$": "task_manager_id=agent",
            "/events$": f"after=0&until={self.revision}",
            "/store/": "queue=team",
            "/assignments$": "questions_after=0",
            "DELETE .*/records/": f"term={self.term}",
        }
        return line + "".join(f"?{query}" for pattern, query in queries.items() if re.search(pattern, route))

    def read(self, part, **options):
        return {"allocation_id": self.allocation, "task_manager_id": "agent", "part": part, **options}

    def body(self, route):
        """Valid for a tenant's routes. No handler takes the default, so the fleet stays as it is."""
        if route.startswith(("GET", "DELETE")):
            return None
        bodies = {
            "/v1/jobs": {"job_id": "hers"},
            "/v1/job-numbers": None,
            "/v1/job-checks": {},
            "/v1/plan": {"job_id": "hers", "slots": 1},
            "/v1/task-managers": {"task_manager_id": "agent", "session_id": "s", "address": "127.0.0.1", "slots": 1},
            "/store/chunks/{chunk_id}": self.chunk,
            "/v1/pipelines": {"pipeline_id": self.pipeline, "stages": self.stages},
            **dict.fromkeys(["{pipeline_id}/cancel", "{pipeline_id}/retry"]),
            "/store/secrets": {"value": "another"},
            "/store/dirs": {"chunk_ids": [self.chunk_id]},
            "/jobs/{job_id}": {"priority": -1},
            "PUT /v1/jobs/{job_id}/batch": self.batch,
            "PATCH /v1/jobs/{job_id}/batch": {"parallel": 1},
            "{job_id}/heartbeat": {"job_master_id": "a"},
            "/allocations": {"slots": 1},
            "/release": {"allocation_ids": [self.allocation]},
            "/requirements": {"version": 9, "requirements": []},
            "/requirement-checks": {"version": 9, "requirements": []},
            "/replicas": {"replicas": 0},
            **dict.fromkeys(["/restart", "/rollback"]),
            "/retry": {},
            "/inputs": {"files": self.files},
            "/signal": {"signal": "CONT"},
            "/reads": {"reads": [self.read("logs"), self.read("files"), self.read("content", path="out")]},
            "/exec": {"command": ["true"]},
            "/port-forward": {"port": 1},
            "/stdin": {"offset": 0, "data": ""},
            "PATCH /v1/schedules/{name}": {"every": "364d"},
            "/schedules/{name}": self.schedule,
            **dict.fromkeys(["/schedules/{name}/pause", "/schedules/{name}/resume", "/schedules/{name}/run"]),
            "/campaign": CAMPAIGN,
            "/resign": {"term": self.term},
            "/records/{key}": {"term": self.term, "value": "changed"},
        }
        return next((body for end, body in bodies.items() if route.endswith(end)), {"unknown": 1})

    def admits(self, route, letter):
        letters = self.table[route]
        if letter == "v" and "p" in letters:
            return False
        return letters == "*" or letter in letters + "a"

    def is_right(self, route, name, status):
        letter = self.callers[name][0]
        if not self.admits(route, letter):
            return status == 401 if letter == "?" else status in (403, 404)
        if route.startswith("GET") and route not in READS_WITHOUT_OBJECT:
            return status == 200
        if route == "DELETE /v1/whoami" and name.endswith("work"):
            # The work has ended with its worker.
            return status == 401
        # The owner goes first. She shows that the others' 404 was no missing object.
        is_missed = status == 404 and name == "owner" and "t" in self.table[route]
        return status not in (401, 403, 500) and not is_missed

    def visit(self, route, server, *, admitted):
        for name, (letter, client) in self.callers.items():
            if self.admits(route, letter) != admitted:
                continue
            status, text = call(client, self.line(route), self.body(route), server)
            if not self.is_right(route, name, status):
                self.wrong.append(f"{route} as {name}: {status} {text[:300]}")

            for encoded in re.findall(r'"((?:[A-Za-z0-9+/]{4}){3,})[A-Za-z0-9+/=]*"', text):
                text += str(base64.b64decode(encoded))
            shown = {secret for secret in self.secrets if secret in text or secret.encode().hex() in text}
            self.wrong += [f"{route} shows {secret} to {name}" for secret in shown if letter not in self.secrets[secret]]
            if letter != "a":
                self.seen |= shown

    @contextlib.contextmanager
    def unanswered_exec(self):
        """The leader has the command only until the agent answers."""
        agent = self.lab.sandbox.processes["agent"]
        agent.send_signal(signal.SIGSTOP)
        self.lab.sandbox.start("exec", self.alice.command("exec", "hers", "--", "sh", "-c", "sleep 600", "planted-command"))
        questions = "/v1/task-managers/agent/assignments?questions_after=0"
        soon("the question", lambda: "planted-command" in str(self.fleet.api(questions)))
        yield
        agent.send_signal(signal.SIGCONT)

    def her_objects(self):
        paths = ["jobs/hers", "jobs/hers/allocations", "elections/vote/records", "schedules/yearly", f"pipelines/{self.pipeline}"]
        return [self.fleet.api(f"/v1/{path}") | {"revision": None} for path in paths]


def test_people_get_from_every_route_what_the_table_says(lab):
    paths = lab.fleet.api("/openapi.json")["paths"]
    routes = {f"{method.upper()} {path}" for path, methods in paths.items() for method in methods}
    assert routes == set(permissions()), routes ^ set(permissions())

    walk, leader = Walk(lab), lab.fleet.leader()
    with walk.unanswered_exec():
        for admitted in (True, False):
            walk.visit("GET /v1/task-managers/{id}/assignments", leader, admitted=admitted)
            walk.visit("GET /v1/task-managers/{id}/questions", leader, admitted=admitted)

    before, reads = walk.her_objects(), {route for route in routes if route.startswith("GET")}
    for route in sorted(routes):
        walk.visit(route, leader, admitted=False)
    for route in sorted(reads):
        walk.visit(route, (leader + 1) % 3, admitted=True)
    assert walk.her_objects() == before, "\n".join(walk.wrong)

    for route in sorted(routes - reads - set(LAST_WRITES)) + LAST_WRITES:
        walk.visit(route, leader, admitted=True)
    assert not walk.wrong, "\n".join(dict.fromkeys(walk.wrong))
    assert walk.seen == set(SECRETS), walk.seen ^ set(SECRETS)
    audit = (lab.folder / "audit.log").read_text()
    assert not [secret for secret in walk.secrets if secret in audit]


def write_record(client, election):
    """The status of a write in the election's present term."""
    term = client.api(f"/v1/elections/{election}")["term"]
    return call(client, f"PUT /v1/elections/{election}/records/note", {"term": term, "value": "x"})[0]


def test_people_own_their_elections_and_those_of_their_applications(lab):
    fleet = lab.fleet
    lab.agent(**AGENT)
    alice, bob, shared = person(fleet, "alice"), person(fleet, "bob"), holder(fleet, "shared", "tenant --queue team")
    apply_application(alice, lab.folder)
    work = work_of(fleet, "flink.app.controller")
    publish_state(work)
    for client, election in ((work, "vote"), (shared, "common")):
        client.api(f"/v1/elections/{election}/campaign", "POST", CAMPAIGN)

    replace_leader(fleet)
    for election in ("flink.app.controller", "vote"):
        assert [write_record(client, election) for client in (alice, work, fleet, bob, shared)] == [200, 200, 200, 403, 403]
    assert [write_record(bob, election) for election in ("common", "flink.app.inbox")] == [200, 403]
    assert call(bob, "POST /v1/elections/flink.app/campaign", CAMPAIGN)[0] == 403

    work.api("/v1/elections/flink.app/campaign", "POST", CAMPAIGN)

    # Her records outlast her jobs, and a job of the same name must not open them.
    alice.cli("jobs", "delete", "flink.app.controller")
    for words in ("flink down app", "elections delete flink.app.inbox", "jobs put flink.app.jobmanagers"):
        refused("belongs to `alice`", bob.run(*words.split()))

    alice.cli("elections", "delete", "vote")
    bob.api("/v1/elections/vote/campaign", "POST", CAMPAIGN)
    assert [write_record(client, "vote") for client in (alice, bob)] == [403, 200]


def test_people_come_from_the_upgrade_and_keep_their_applications(sandbox, release_0_4, release_0_7):
    fleet = Fleet(sandbox, security=Security.FILES, work_user=None, program=release_0_4)
    # The last release serves the cluster at level 4, which has no records of people.
    fleet.restart_all_servers(release_0_7)
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})
    for queue in ("team", "other"):
        fleet.api(f"/v1/queues/{queue}", "PUT", {})
    second, alice, bob = person(fleet, "alice", "other"), person(fleet, "alice"), person(fleet, "bob")
    fleet.start_agent("agent", ["--config", write_toml(sandbox.folder / "agent.toml", AGENT)])
    apply_application(alice, sandbox.folder)
    work = work_of(fleet, "flink.app.controller")
    work.api("/v1/elections/flink.app.controller/campaign", "POST", CAMPAIGN)
    assert write_record(bob, "flink.app.controller") == 403
    refused("finalize-upgrade", fleet.run("users", "list"))
    processes = sandbox.launched()

    fleet.program = PROGRAM
    for index in range(3):
        fleet.restart_server(index)
    soon("the upgrade", lambda: fleet.run("finalize-upgrade").returncode == 0)

    people = {user["name"]: sorted(user["queues"]) for user in fleet.cli("users", "list")}
    assert people == {"alice": ["other", "team"], "bob": ["team"]}
    assert [client.api("/v1/whoami")["queues"] for client in (alice, second)] == [["team"], ["other"]]
    hers = fleet.cli("users", "get", "alice")
    assert hers["applications"] == ["app"] and {"flink.app.controller", "flink.app.inbox"} <= set(hers["elections"]), hers
    work.api("/v1/elections/flink.app.controller/campaign", "POST", CAMPAIGN)
    assert [write_record(client, "flink.app.controller") for client in (work, bob)] == [200, 403]
    assert sandbox.launched() == processes


def test_people_read_an_alarm_of_all_servers_once(lab):
    (lab.fleet.secrets / "server-key.pem").unlink()
    code = "security_file_unusable"
    soon("the alarms", lambda: [alarm["code"] for alarm in lab.fleet.api("/v1/overview")["alarms"]].count(code) == 3)
    status = lab.fleet.run("status").stdout
    assert status.count(code) == 1 and re.search(r"also on node \d, \d", status), status
