import pytest
from clusters import Flink
from harness import Sandbox, sandbox_of


@pytest.fixture(scope="session")
def flink(request):
    with Sandbox() as shared:
        yield Flink(request.config.getoption("--flink"), shared.folder)


@pytest.fixture
def sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox
