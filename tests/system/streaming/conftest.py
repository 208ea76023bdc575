import pytest
from harness import sandbox_of
from harness.suites import tool

from .needs import install_systems
from .production import Systems


@tool
def streaming_tools():
    install_systems(["1.20", "2.4"])


@pytest.fixture(scope="session", autouse=True)
def systems(request, program, root, streaming_tools, namespaces):
    """All tests share Kafka and the storage."""
    with sandbox_of(request) as sandbox:
        yield Systems(sandbox)
