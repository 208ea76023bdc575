"""A plug-in of pytest that gives each suite a process of its own, in private namespaces if its tests ask for them.

A suite is the tests of one folder. Suites change the path and share servers until their end, so they cannot share a process.
The first process collects the tests and installs their tools, because namespaces have no network. Then it runs its own
command line again for each suite.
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


def suite_of(test: Any) -> str:
    folder = str(test.path.parent.relative_to(test.config.rootpath))
    return f"{folder} in namespaces" if "namespaces" in test.fixturenames else folder


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if OWN_SUITE:
        items[:] = [test for test in items if suite_of(test) == OWN_SUITE]


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop(session: pytest.Session) -> None:
    if OWN_SUITE or session.config.option.collectonly or session.testsfailed:
        return

    fixtures: dict[str, dict[str, None]] = defaultdict(dict)
    for test in session.items:
        fixtures[suite_of(test)] |= dict.fromkeys(getattr(test, "fixturenames", ()))
    if len(fixtures) <= 1 and not any("namespaces" in names for names in fixtures.values()):
        return

    failed = []
    for suite, names in fixtures.items():
        if not run_suite(suite, list(names)):
            failed.append(suite)
            if session.config.option.maxfail:
                break

    # Each suite has printed its own summary. That of this process would say that no test has run.
    print(f"failed suites: {', '.join(failed)}" if failed else f"passed suites: {', '.join(fixtures)}", flush=True)
    os._exit(pytest.ExitCode.TESTS_FAILED if failed else pytest.ExitCode.OK)


def run_suite(suite: str, fixtures: list[str]) -> bool:
    print(f"\n{suite}", flush=True)
    command = [sys.executable, *sys.orig_argv[1:]]
    if "namespaces" in fixtures and not install_tools(fixtures):
        return False

    variables = USER_VARIABLES | {SUITE_VARIABLE: suite}
    if "namespaces" in fixtures:
        command, variables = in_namespaces(command, variables)
    pytest_of_suite = subprocess.Popen(command, env=variables)
    try:
        return pytest_of_suite.wait() == 0
    finally:
        # An interrupt reaches the whole process group. The suite then needs time to end its servers.
        pytest_of_suite.wait()


def install_tools(fixtures: list[str]) -> bool:
    try:
        for name in fixtures:
            if name in INSTALLERS:
                INSTALLERS[name]()
    except Exception:
        traceback.print_exc(limit=-1)
        return False
    return True
