import pytest
from counterparts import downloads
from harness import sandbox_of, tools
from harness.suites import tool

from flink import clusters


@tool
def yarn_tools():
    downloads.use_jdk_for_hadoop()
    downloads.install_kerberos()
    tools.debian("jq")
    downloads.fetch("hadoop")
    downloads.fetch("yarn-services")
    clusters.fetch("2.4")


@pytest.fixture(scope="session", autouse=True)
def needs(program, root, yarn_tools, namespaces):
    pass


@tool
def provider_tests():
    return tools.rust_tests("real-providers", "TEST_PROGRAM")


@pytest.fixture(scope="module")
def module_cluster(request):
    """The cluster that the tests of a module share, and the number of failures before its start."""
    with sandbox_of(request) as sandbox:
        yield request.module.start_cluster(sandbox), request.session.testsfailed


@pytest.fixture
def cluster(request, module_cluster):
    cluster, earlier_failures = module_cluster
    if request.session.testsfailed > earlier_failures:
        pytest.skip("an earlier test has failed on this cluster")
    return cluster
