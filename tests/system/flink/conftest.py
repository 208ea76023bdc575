import signal

import pytest
from clusters import Flink
from harness import Sandbox, sandbox_of

# SIGTERM must also end the processes of the running test.
signal.signal(signal.SIGTERM, signal.default_int_handler)


def pytest_addoption(parser):
    parser.addoption("--flink", default="2.3", help="the version of Flink, as for flink/fetch")


@pytest.fixture(scope="session")
def flink(request):
    with Sandbox() as shared:
        yield Flink(request.config.getoption("--flink"), shared.folder)


@pytest.fixture
def sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox
