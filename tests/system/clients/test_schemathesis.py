"""Schemathesis calls every route that is safe to call, and compares each answer with the document.

The cluster has no agent, so no generated command runs and no generated image is looked up.
"""

import json
import os
import socket
import subprocess
from pathlib import Path
from xml.etree import ElementTree

import pytest
from harness import Fleet, Sandbox, Security, tools
from harness.suites import tool

SEED = os.environ.get("SLOTKEEPER_FIRST_SEED", "1")
EXAMPLES = os.environ.get("SLOTKEEPER_API_EXAMPLES", "10")
RUN_SECONDS = 3000

UNSAFE = {
    "add_member": "the leader connects to the address in the request",
    "promote_member": "it changes the voters, which can cost the cluster its quorum",
    "remove_member": "it can stop the server",
    "put_sso": "the leader connects to the issuer in the request",
    "sso_login": "the leader connects to the issuer",
    "put_pool": "the leader calls a provider, which starts workers",
    "resume_pools": "the leader calls the providers, which stop workers",
    "open_flink_web_ui": "it redirects the caller to an address from an election's record",
    "connect_flink_ui": "an agent connects to an address from an election's record",
    "port_forward": "an agent connects to the port in the request",
    "exec": "an agent runs the command in the request",
}
# Generated settings would make the server refuse the requests to other routes.
ALONE = {"patch_settings"}

CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
]


@tool
def schemathesis():
    tools.pypi("schemathesis==4.32.5")


@pytest.fixture
def fleet(program, schemathesis, namespaces):
    # A later route may be unsafe and not yet be listed above.
    assert [name for _, name in socket.if_nameindex()] == ["lo"]

    with Sandbox() as sandbox:
        fleet = Fleet(sandbox, servers=1, security=Security.FILES, work_user=None)
        create_objects(fleet)
        yield fleet


def create_objects(fleet):
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "1h"})
    fleet.api("/v1/queues/existing", "PUT", {})
    fleet.api("/v1/elections/existing/campaign", "POST", {"candidate": "first", "lease": "1h"})

    worker = {"task_manager_id": "existing", "session_id": "first", "address": "127.0.0.1"}
    fleet.api("/v1/task-managers", "POST", {**worker, "slots": 64, "launchers": ["command"]})

    batch = {"tasks": 3, "launch": {"launcher": "command", "args": ["true"]}}
    fleet.api("/v1/jobs", "POST", {"job_id": "existing", "batch": batch})
    fleet.api("/v1/pipelines", "POST", {"pipeline_id": "pipeline", "stages": [{"job_id": "first", "batch": batch}]})
    fleet.output("submit", "existing", "--every", "24h", "--launcher", "command", "--", "true")


def describe_whole_events(document):
    """The document describes the `data` of each server-sent event. Schemathesis expects a schema of the whole event."""
    stream = document["paths"]["/v1/events"]["get"]["responses"]["200"]["content"]["text/event-stream"]
    data = {"type": "string", "contentMediaType": "application/json", "contentSchema": stream["schema"]}
    stream["schema"] = {"type": "object", "required": ["id", "event", "data"], "properties": {"data": data}}


def run_schemathesis(fleet, operations):
    """Returns the method and path of each operation that it has tested."""
    report = fleet.folder / "report.xml"
    command = ["schemathesis", "run", "openapi.json", "--url", f"https://{fleet.servers[0]}", "--tls-verify", fleet.ca]
    command += ["--header", f"Authorization: Bearer {fleet.token}", "--max-redirects", "0", "--request-timeout", "60"]
    command += ["--seed", SEED, "--max-examples", EXAMPLES, "--phases", "examples,fuzzing", "--generation-database", "none"]
    command += ["--checks", ",".join(CHECKS), "--suppress-health-check", "all", "--no-shrink"]
    command += ["--report", "junit", "--report-junit-path", report]
    command += [f"--include-operation-id={operation}" for operation in operations]

    variables = {**os.environ, "SCHEMATHESIS_HOOKS": str(Path(__file__).with_name("hooks.py")), "no_proxy": "*"}
    done = subprocess.run(command, cwd=fleet.folder, env=variables, timeout=RUN_SECONDS)
    assert done.returncode == 0, f"repeat it with SLOTKEEPER_FIRST_SEED={SEED} SLOTKEEPER_API_EXAMPLES={EXAMPLES}"
    return {case.get("name") for case in ElementTree.parse(report).iter("testcase") if case.find("skipped") is None}


@pytest.mark.parametrize("is_alone", [False, True], ids=["most_routes", "settings"])
def test_every_answer_agrees_with_the_document(fleet, is_alone):
    document = fleet.api("/openapi.json")
    describe_whole_events(document)
    (fleet.folder / "openapi.json").write_text(json.dumps(document))

    paths = document["paths"]
    routes = {paths[path][method]["operationId"]: f"{method.upper()} {path}" for path in paths for method in paths[path]}
    assert {*UNSAFE, *ALONE} <= set(routes)
    chosen = {name: route for name, route in routes.items() if name not in UNSAFE and (name in ALONE) == is_alone}

    assert run_schemathesis(fleet, chosen) == set(chosen.values())
    assert fleet.api("/v1/overview")
