"""The fixtures of all suites in tests/system and tests/release.

A test names what it needs, and a suite does so for all its tests in an `autouse` fixture:

    @tool
    def duckdb():
        return tools.conda("duckdb", "duckdb-cli")

    def test_a_query(program, namespaces, duckdb, sandbox): ...

`harness.tools` installs from Debian, PyPI and conda-forge. `harness.suites` has `tool`, and starts the namespaces.
"""

import os
import signal

import pytest
from harness import PROGRAM, TOP, clean_environment, sandbox_of, tools
from harness.namespaces import is_in_namespaces
from harness.suites import pytest_collection_modifyitems, pytest_runtestloop, tool  # noqa: F401


def pytest_addoption(parser):
    parser.addoption("--flink", default="2.4", help="the version of Flink, as for flink/fetch")


def pytest_configure():
    # SIGTERM must also end the processes of the running test.
    signal.signal(signal.SIGTERM, signal.default_int_handler)

    # The addresses, credentials and contexts of a real cluster must not reach the tests.
    for name in os.environ.keys() - clean_environment().keys():
        del os.environ[name]
    os.environ["XDG_CONFIG_HOME"] = str(tools.TOOLS / "config")

    os.environ["SLOTKEEPER_BIN"] = PROGRAM
    tools.put_on_path(TOP / "clients/python", "PYTHONPATH")


@tool
def program():
    """The path of the program under test."""
    assert os.access(PROGRAM, os.X_OK), f"there is no program at {PROGRAM}; run `cargo build`, or set SLOTKEEPER_BIN"
    return PROGRAM


@tool
def root():
    assert os.geteuid() == 0, "these tests need root"


@pytest.fixture(scope="session")
def namespaces():
    """The test runs in private namespaces, which it shares with the other such tests of its folder."""
    assert is_in_namespaces()


@pytest.fixture
def sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox


@pytest.fixture(scope="module")
def module_sandbox(request):
    with sandbox_of(request) as sandbox:
        yield sandbox
