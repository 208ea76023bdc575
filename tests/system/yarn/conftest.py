import pytest
from harness import sandbox_of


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
