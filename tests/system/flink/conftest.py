import pytest
from harness import Sandbox

from .clusters import Flink


@pytest.fixture(scope="session")
def flink(request, program):
    with Sandbox() as shared:
        yield Flink(request.config.getoption("--flink"), shared.folder)
