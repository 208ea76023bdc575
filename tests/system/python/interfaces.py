"""Runs one example through the Python client and through the command line, which has its own code for the same rules."""

import json
import os
import subprocess
import tempfile
import warnings
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness import PROGRAM
from slotkeeper import Client

from .dev_cluster import PATIENCE_SECONDS

# The other options have the same name in both interfaces.
FLAGS = {"files": "--file", "env_files": "--env-file", "confirmed": "--yes"}


class CommandRefused(Exception):
    """The program has exited with 1 or 2. The message is its standard error."""


class CommandLine:
    """The real program behind the methods of `Client`. Its warnings become Python's warnings."""

    def __init__(self, servers=None, timeout=PATIENCE_SECONDS, *, token=None, **options):
        servers = ",".join(servers) if isinstance(servers, list) else servers
        self.options = list(flags(servers=servers, timeout=f"{timeout}s", output="json", **options))
        self.variables = {"SLOTKEEPER_TOKEN": token} if token else {}

    def run(self, *words):
        with tempfile.TemporaryDirectory() as cache:
            variables = {**os.environ, **self.variables, "XDG_CACHE_HOME": cache}
            command = [PROGRAM, *self.options, *words]
            done = subprocess.run(command, env=variables, input="", capture_output=True, text=True, timeout=PATIENCE_SECONDS)

        if done.returncode in (1, 2):
            raise CommandRefused(done.stderr)
        assert done.returncode == 0, done.stderr

        for line in done.stderr.splitlines():
            if line.startswith("warning: "):
                warnings.warn(line, stacklevel=2)
        return json.loads(done.stdout)

    def submit(self, job_id, launcher, args=(), **options):
        return self.run("submit", *([job_id] if job_id else []), *flags(launcher=launcher, **options), "--", *args)

    def download(self, job, path=None, *, to, task=None):
        """Returns all files in `to`, because `cp` only counts what it copies."""
        tasks = ["--all-tasks"] if task is None else flags(task=task)
        # `cp` puts a plain path into the local folder under its last name. `download` keeps the whole path.
        is_plain = path is not None and set(str(path)).isdisjoint("*?[{")
        local = to / Path(path).parent if is_plain else to

        self.run("cp", f"{job['job_id']}:{path or ''}", f"{local}/", *tasks)
        return sorted(file for file in to.rglob("*") if file.is_file())


def flags(**options):
    for name, value in options.items():
        flag = FLAGS.get(name, f"--{name.replace('_', '-')}")
        match value:
            case None | False:
                pass
            case True:
                yield flag
            case dict():
                yield from (f"{flag}={key}={item}" for key, item in value.items())
            case list():
                yield from (f"{flag}={item}" for item in value)
            case _:
                yield f"{flag}={value}"


both_interfaces = pytest.mark.parametrize("interface", [Client, CommandLine])


@dataclass
class Differs:
    """An expected value that depends on the interface."""

    python: object
    command_line: object


@dataclass
class Refusal:
    """An expected failure. `message` is a pattern, and `error` is the class that the Python client raises."""

    message: str | Differs
    error: type[Exception] = ValueError


def expected_for(interface, expected):
    if isinstance(expected, Differs):
        return expected.python if interface is Client else expected.command_line
    return expected


def refused(interface, message, error=ValueError):
    return pytest.raises(error if interface is Client else CommandRefused, match=expected_for(interface, message))


def check(interface, action, expected):
    """Asserts that `action` returns `expected` or is refused as it says. Returns the message of a refusal."""
    expected = expected_for(interface, expected)
    if not isinstance(expected, Refusal):
        assert action() == expected
        return ""

    with refused(interface, expected.message, expected.error) as caught:
        action()
    return str(caught.value)


def examples(table):
    """Runs a test for each interface and each example of a table, which maps a name to the input and the expected result."""
    return lambda test: both_interfaces(pytest.mark.parametrize(("given", "expected"), table.values(), ids=table)(test))


def connect(interface, cluster):
    return interface(cluster.servers, PATIENCE_SECONDS)
