"""Generates four clients with the commands of docs/reference/http.md, and calls a cluster through each of them."""

import functools
import hashlib
import json
import os
import re
import secrets
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness import PATIENCE_SECONDS, TOP, clean_environment, wait_for

BUILD_SECONDS = 1800
U32_MAX = 2**32 - 1
CLASS_PATH = ".:slotkeeper-client/target/classes:slotkeeper-client/target/dependency/*"


@dataclass
class Language:
    source: str
    # Runs after the manual's commands. It also checks the source against the generated types.
    build: str
    program: list


LANGUAGES = {
    "Go": Language("main.go", "go vet . && go build -o main .", ["./main"]),
    "Java": Language(
        "Main.java",
        f"javac --release 25 -Xlint:all -Werror -classpath '{CLASS_PATH}' Main.java",
        # These options shorten the start of each call.
        ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-classpath", CLASS_PATH, "Main"],
    ),
    "Python": Language("main.py", "", [".venv/bin/python", "main.py"]),
    "TypeScript": Language(
        "main.mts",
        "npx tsc --strict --target esnext --module nodenext main.mts",
        ["node", "main.mjs"],
    ),
}
# The TypeScript client has only types, and decodes nothing.
DECODING_LANGUAGES = ["Go", "Java", "Python"]


def commands_of_the_manual(introduction):
    section = (TOP / "docs/reference/http.md").read_text().split("\n## Generating a client\n")[1].split("\n## ")[0]
    return re.search(f"{introduction}.*?```sh\n(.*?)```", section, re.S)[1]


class Client:
    def __init__(self, fleet, name, folder):
        self.fleet, self.name, self.folder = fleet, name, folder
        self.language = LANGUAGES[name]
        shutil.copy(Path(__file__).with_name(self.language.source), folder)

        script = commands_of_the_manual("first download") + commands_of_the_manual(f"For {name},") + self.language.build
        done = self.run(["bash", "-euc", script], self.variables(fleet.leader()), BUILD_SECONDS)
        assert done.returncode == 0, done.stdout + done.stderr
        # This generator leaves out what it cannot express, and still succeeds.
        assert "Warning(s) encountered" not in done.stdout + done.stderr, done.stdout + done.stderr

    def variables(self, server):
        variables = {name: value for name, value in clean_environment().items() if name != "PYTHONPATH"}
        access = {"SERVER": f"https://{self.fleet.servers[server]}", "CA": str(self.fleet.ca), "TOKEN": self.fleet.token}
        return {**variables, **access, "no_proxy": f"127.0.0.1,{os.environ.get('no_proxy', '')}"}

    def run(self, command, variables, seconds):
        return subprocess.run(command, cwd=self.folder, env=variables, capture_output=True, text=True, timeout=seconds)

    def call(self, *words, server=0):
        """Returns the answer or the problem that the client has decoded. It retries as the manual says."""
        variables = {**self.variables(server), "NODE_EXTRA_CA_CERTS": str(self.fleet.ca)}

        # The list makes an empty answer true.
        def attempt():
            done = self.run([*self.language.program, *words], variables, PATIENCE_SECONDS)
            assert done.returncode == 0, f"{words}: {done.stderr}"
            answer = json.loads(done.stdout)
            is_problem = isinstance(answer, dict) and "retryable" in answer
            return None if is_problem and (answer["retryable"] or answer["code"] == "outcome_unknown") else [answer]

        return wait_for(f"an answer to {words}", attempt)[0]

    def call_all(self, calls):
        """Returns the answers by verb. Java starts slowly, so one process makes its calls, and only problems are retried."""
        first = self.call("several", "\n".join(map(" ".join, calls))) if self.name == "Java" else {}
        answers = {verb: answer for verb, answer in first.items() if answer is not None and "retryable" not in answer}
        return answers | {words[0]: self.call(*words) for words in calls if words[0] not in answers}


@pytest.fixture(scope="session")
def generate(fleet, tmp_path_factory):
    return functools.cache(lambda name: Client(fleet, name, tmp_path_factory.mktemp("client")))


@pytest.fixture(params=LANGUAGES)
def client(request, generate):
    return generate(request.param)


@pytest.fixture
def name():
    return f"n{secrets.token_hex(4)}"


def without_empty(value):
    """A typed client cannot tell a null or empty member from a missing one."""
    if isinstance(value, list):
        return [without_empty(item) for item in value]
    if isinstance(value, dict):
        members = {key: without_empty(member) for key, member in value.items()}
        return {key: member for key, member in members.items() if member not in (None, {}, [])}
    return value


def changes(before, after):
    """The new values of the members that differ, apart from the counters of changes."""
    before, after = without_empty(before), without_empty(after)
    keys = {*before, *after} - {"changed_in_revision", "epoch"}
    return {key: after.get(key) for key in keys if before.get(key) != after.get(key)}


def ids(allocations):
    return sorted(allocation["allocation_id"] for allocation in allocations)


def test_it_reads_the_settings(fleet, client):
    fleet.api("/v1/settings", "PATCH", {"expiries_per_second_max": U32_MAX})

    assert without_empty(client.call("settings")) == without_empty(fleet.api("/v1/settings"))


def test_a_patch_of_a_queue_changes_one_member(fleet, client, name):
    path, amounts = f"/v1/queues/{name}", {"maximum": {"cpu_cores": 8}, "guaranteed": {"cpu_cores": 4}}
    fleet.api(f"{path}-parent", "PUT", {"guaranteed": amounts["guaranteed"]})
    before = fleet.api(path, "PUT", {"parent": f"{name}-parent", "priority_max": 10, "time_max": "1h", **amounts})

    answer = client.call("set-weight", name)
    assert changes(before, answer) == changes(before, fleet.api(path)) == {"weight": 3}

    client.call("reset-maximum", name)
    assert changes(before, fleet.api(path)) == {"weight": 3, "maximum": None}


def test_a_patch_of_a_job_changes_one_member(fleet, client, name):
    before = fleet.api(f"/v1/jobs/{name}", "PUT", {"job_master_id": "master", "lease": "1h", "name": "nightly"})

    assert client.call("set-priority", name)["priority"] == 5
    assert changes(before, fleet.api(f"/v1/jobs/{name}")) == {"priority": 5}


def test_it_reads_a_problem(client, name):
    assert client.call("allocate", name, name)["code"] == "unknown_job"


def test_it_uploads_bytes(client, tmp_path):
    chunk = bytes(range(256)) + client.name.encode()
    (tmp_path / "chunk").write_bytes(chunk)

    assert client.call("put-chunk", hashlib.sha256(chunk).hexdigest(), tmp_path / "chunk")["stored"]


def test_it_keeps_its_grant_through_a_killed_leader(fleet, client, name):
    fleet.api(f"/v1/jobs/{name}", "PUT", {})
    allocations = client.call("allocate", name, f"key-{name}", server=fleet.leader())["allocations"]
    granted = ids(allocations)
    # The client has asked with one amount as text, and one as a number that is too large for an int32.
    amounts = [(own["profile"]["cpu_cores"], own["profile"]["task_heap_memory"]) for own in allocations]
    assert amounts == [(0.5, 2**31)] * 2

    leader = fleet.leader()
    survivor = (leader + 1) % len(fleet.servers)
    fleet.sandbox.kill(f"server-{leader}")
    try:
        assert ids(client.call("allocate", name, f"key-{name}", server=survivor)["allocations"]) == granted
        assert ids(client.call("allocations", name, server=survivor)["items"]) == granted
    finally:
        fleet.restart_server(leader)


@pytest.mark.parametrize("language", DECODING_LANGUAGES)
def test_it_tells_live_allocations_from_ended_ones(fleet, generate, language, name):
    client, path = generate(language), f"/v1/jobs/{name}"
    fleet.api(path, "PUT", {"lease": "1h"})
    live, ended = ids(fleet.api(f"{path}/allocations", "POST", {"slots": 2})["allocations"])
    fleet.api(f"{path}/allocations/{ended}", "DELETE")
    wait_for("the allocation to end", lambda: fleet.api(f"/v1/allocations/{ended}")["state"] == "ended")

    assert client.call("kinds", name) == {live: "live"}
    assert client.call("kinds", name, "ended") == {ended: "ended"}


@pytest.fixture(scope="session")
def objects(fleet):
    """Fills the cluster. Returns an existing value for the parameter of a path, or after its start."""
    fleet.output("submit", "batch", "--array", "0-1", "--cpus", 1, "--", "sh", "-c", "exit $SLOTKEEPER_TASK_INDEX")
    wait_for("the batch to fail", lambda: fleet.api("/v1/jobs/batch/batch")["status"] == "failed")
    fleet.output("submit", "nightly", "--every", "24h", "--", "true")
    stages = [{"job_id": name, "batch": {"launch": {"launcher": "command", "args": ["true"]}}} for name in ("first", "second")]
    fleet.api("/v1/schedules/staged", "PUT", {"every": "24h", "stages": stages})
    pipeline = fleet.api("/v1/schedules/staged/run", "POST")["job_id"]
    fleet.output("wait", "job", pipeline)
    fleet.add_person("alice", "research")
    fleet.output("submit", "service", "--replicas", 1, "--wait", "--", "sleep", "1d")

    fleet.api("/v1/jobs/holder", "PUT", {})
    (allocation,) = ids(fleet.api("/v1/jobs/holder/allocations", "POST", {"slots": 1})["allocations"])
    fleet.api("/v1/elections/master/campaign", "POST", {"candidate": "first", "lease": "1h"})
    return {
        "/taskmanagers": "worker",
        "/v1/allocations": allocation,
        "/v1/elections": "master",
        "/v1/jobs": "batch",
        "/v1/jobs/{job_id}/endpoints": "service",
        "/v1/jobs/{job_id}/replicas": "service",
        "/v1/pipelines": pipeline,
        "/v1/queues": "research",
        "/v1/schedules": "nightly",
        "/v1/task-managers": "worker",
        "/v1/users": "alice",
    }


def reads(document, objects):
    """The id and path parameter of each operation that reads JSON about the cluster, or about one of the objects."""
    for path, item in document["paths"].items():
        operation = item.get("get", {"responses": {}})
        required = [parameter["name"] for parameter in operation.get("parameters", []) if parameter["required"]]
        if "application/json" not in operation["responses"].get("200", {}).get("content", {}):
            continue

        start = path.split("/{")[0]
        if not required:
            yield [operation["operationId"]]
        elif len(required) == 1 and start != path and start in objects:
            yield [operation["operationId"], objects.get(path, objects[start])]


@pytest.mark.parametrize("language", DECODING_LANGUAGES)
def test_it_decodes_the_other_reads(generate, document, objects, language):
    answers = generate(language).call_all(list(reads(document, objects)))

    assert not [operation for operation, answer in answers.items() if answer is None]
    refused = {operation for operation, answer in answers.items() if "retryable" in answer}
    assert refused == {"get_sso_provider"}
    assert {"get_assigned_allocations", "get_batch", "get_cluster", "get_pipeline", "list_processes"} <= set(answers)
