import pytest
from harness import Fleet, Sandbox, tools


@pytest.fixture(scope="session")
def fleet(program):
    """Three servers with TLS and logins, and one worker."""
    tools.debian("curl", "javac:default-jdk-headless", "mvn:maven")
    with Sandbox() as sandbox:
        # The slow timings keep the leader and the worker while the compilers use all processors.
        fleet = Fleet(sandbox, work_user=None, server_options=["--profile", "wan"])
        fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})
        fleet.start_agent("worker", ["--allow-commands", "--slots", 16, "--total-profile", "cpu=16,heap=64GiB"])
        yield fleet


@pytest.fixture(scope="session")
def document(fleet):
    return fleet.api("/openapi.json")
