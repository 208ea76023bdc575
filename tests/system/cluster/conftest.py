import pytest
from harness import sandbox_of
from secured import SecuredCluster


@pytest.fixture
def sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox


@pytest.fixture
def lab(sandbox):
    return SecuredCluster(sandbox)
