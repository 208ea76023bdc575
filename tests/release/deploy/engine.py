"""Private Docker engines, which reach no registry."""

import pytest
from commands import eventually, output
from harness import TOP, tools


def beside_engine(name):
    """A mark that runs a test beside a new engine. Only tests with the same name in one file share an engine."""

    def wrapper(command, variables):
        tools.run_installer(TOP / "docker/with-engine", "--install")
        return [str(TOP / "docker/with-engine"), *command], variables

    wrapper.__name__ = f"beside the engine {name}"
    return pytest.mark.started_by(wrapper=wrapper)


def wait_until_all_are_healthy():
    eventually("six healthy containers", lambda: len(output("docker ps --quiet --filter health=healthy").split()) == 6)
