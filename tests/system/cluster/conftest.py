import pytest
from counterparts import downloads
from harness import add_hub, sandbox_of, tools
from harness.releases import released_program
from harness.suites import tool

from .packages import python_tools
from .secured import SecuredCluster
from .team import Team


@tool
def cluster_tools():
    tools.debian("pgrep:procps", "/usr/bin/python3:python3")


@pytest.fixture(scope="session", autouse=True)
def needs(program, root, cluster_tools, namespaces):
    pass


@tool
def duckdb():
    tools.conda("duckdb", "duckdb-cli")


@tool
def installers():
    return python_tools("numpy==2.4.6")


@tool
def strace():
    tools.debian("strace")


@tool
def haproxy():
    tools.debian("haproxy")


@tool
def seaweedfs():
    downloads.install_seaweed()


@tool
def release_0_4():
    return released_program(4)


@tool
def release_0_5():
    return released_program(5)


@tool
def release_0_7():
    return released_program(7)


@pytest.fixture(scope="session")
def hub():
    add_hub()


@pytest.fixture
def lab(sandbox):
    return SecuredCluster(sandbox)


@pytest.fixture(scope="module")
def team(request):
    with sandbox_of(request) as sandbox:
        yield Team(sandbox)
        sandbox.stop("worker")
        # The last server would wait in vain for another one to take over.
        for name in [name for name in sandbox.processes if name.startswith("server-")]:
            sandbox.kill(name)
