import pytest
from harness import tools
from harness.suites import tool


@tool
def systemd_analyze():
    tools.debian("systemd-analyze:systemd")


@pytest.fixture(scope="session", autouse=True)
def needs(program, root, systemd_analyze, namespaces):
    pass
