"""A plug-in of pytest that gives each suite a process of its own, in private namespaces if its tests ask for them.

A suite is the tests of one folder. Suites change the path and share servers until their end, so they cannot share a process.
The first process collects the tests and installs their tools, because namespaces have no network. Then it runs its own
command line again for each suite.

A test gets other surroundings than the fixture `namespaces` with the mark `started_by(wrapper=FUNCTION)`. The function has
the signature of `in_namespaces`. Such tests share their process only within their file.
"""

import os
import subprocess
import sys
import traceback
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import pytest

from .namespaces import in_namespaces
from .tools import USER_VARIABLES

SUITE_VARIABLE = "SLOTKEEPER_TESTS_SUITE"
# Removed, so that a test can start pytest itself.
OWN_SUITE = os.environ.pop(SUITE_VARIABLE, None)
INSTALLERS: dict[str, Callable[[], object]] = {}


def tool(install: Callable[[], object]) -> Any:
    """Makes a fixture of a function without arguments that needs the network. The function is called outside namespaces first."""
    name = install.__name__
    assert name not in INSTALLERS, f"two tools have the name {name}"
    INSTALLERS[name] = install
    return pytest.fixture(scope="session")(install)


def wrapper_of(test: Any) -> Any:
    if mark := test.get_closest_marker("started_by"):
        return mark.kwargs["wrapper"]
    return in_namespaces if "namespaces" in test.fixturenames else None


def suite_of(test: Any) -> str:
    file, wrapper = test.path.relative_to(test.config.rootpath), wrapper_of(test)
    place = file if test.get_closest_marker("started_by") else file.parent
    return f"{place} {wrapper.__name__}" if wrapper else str(place)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if OWN_SUITE:
        items[:] = [test for test in items if suite_of(test) == OWN_SUITE]


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    if OWN_SUITE or session.config.option.collectonly or session.testsfailed:
        return

    suites = defaultdict(list)
    for test in session.items:
        suites[suite_of(test)].append(test)
    if len(suites) <= 1 and not any(map(wrapper_of, session.items)):
        return

    failed = []
    for suite, tests in suites.items():
        if not run_suite(suite, tests):
            failed.append(suite)
            if session.config.option.maxfail:
                break

    # Each suite has printed its own summary. That of this process would say that no test has run.
    print(f"failed suites: {', '.join(failed)}" if failed else f"passed suites: {', '.join(suites)}", flush=True)
    os._exit(pytest.ExitCode.TESTS_FAILED if failed else pytest.ExitCode.OK)


def run_suite(suite: str, tests: list[Any]) -> bool:
    print(f"\n{suite}", flush=True)
    try:
        command, variables = prepare(suite, tests)
    except Exception:
        traceback.print_exc(limit=-1)
        return False

    pytest_of_suite = subprocess.Popen(command, env=variables)
    try:
        return pytest_of_suite.wait() == 0
    finally:
        # An interrupt reaches the whole process group. The suite then needs time to end its servers.
        pytest_of_suite.wait()


def prepare(suite: str, tests: list[Any]) -> Any:
    """Returns the command line and the variables of the suite's process."""
    wrapper = wrapper_of(tests[0])
    if wrapper:
        for name in dict.fromkeys(name for test in tests for name in test.fixturenames):
            if name in INSTALLERS:
                INSTALLERS[name]()

    command, variables = [sys.executable, *sys.orig_argv[1:]], USER_VARIABLES | {SUITE_VARIABLE: suite}
    return wrapper(command, variables) if wrapper else (command, variables)
