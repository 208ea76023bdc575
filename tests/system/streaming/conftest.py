import pytest
from harness import sandbox_of
from production import Systems


@pytest.fixture(scope="session", autouse=True)
def systems(request):
    """All tests share Kafka and the storage."""
    with sandbox_of(request) as sandbox:
        yield Systems(sandbox)


@pytest.fixture
def sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox
