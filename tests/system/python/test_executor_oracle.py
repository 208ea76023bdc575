"""`ProcessPoolExecutor` is the oracle of `Executor`: each program prints the same under both, or the manual says why not."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import cloudpickle
import pytest
from harness import TOP, tools
from harness.suites import tool

from .dev_cluster import PATIENCE_SECONDS, shell_cluster
from .executor_programs import POOLS, PROGRAMS

OLDEST, NEWEST = (3, 9), sys.version_info[:2]
CASES = [(name, version) for name, program in PROGRAMS.items() for version in (OLDEST, NEWEST) if version >= program.since]


@tool
def oldest_python():
    return tools.conda_folder("python-3.9", "python=3.9") / "bin/python3"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "allow_commands = true") as started:
        yield started


def start(python, program, folder, variables):
    for path, text in {"pools.py": POOLS, program.path: program.source, **program.others}.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(dedent(text))

    return subprocess.Popen(
        [python, *(program.arguments or [program.path])],
        cwd=folder,
        env={"PYTHONPATH": f"{TOP}/clients/python:{Path(cloudpickle.__file__).parents[1]}", **variables},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
        # Under `nohup` or in the background, the tests inherit an ignored SIGINT.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),
    )


def output_of(process):
    try:
        return process.communicate(timeout=PATIENCE_SECONDS)[0].strip()
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        return "no end"


@pytest.mark.parametrize(("name", "version"), CASES, ids=[f"{name}-{major}.{minor}" for name, (major, minor) in CASES])
def test_a_program_prints_the_same_as_under_a_local_pool(cluster, oldest_python, tmp_path, tmp_path_factory, name, version):
    program, python = PROGRAMS[name], oldest_python if version == OLDEST else sys.executable
    # The programs share their compiled modules, and write none into the source.
    cache = {"PYTHONPYCACHEPREFIX": str(tmp_path_factory.getbasetemp() / "bytecode")}
    local = start(python, program, tmp_path / "local", cache)
    remote = start(python, program, tmp_path / "remote", {**cache, "SLOTKEEPER_SERVERS": ",".join(cluster.servers)})

    expected, words_of_the_manual = program.differs or (program.prints, "")
    assert (output_of(local), output_of(remote)) == (program.prints, expected)
    assert words_of_the_manual in (TOP / "docs/guides/python.md").read_text()
    assert list(cluster.items("/v1/jobs", state="running")) == []
