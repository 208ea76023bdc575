"""`ProcessPoolExecutor` is the oracle of `Executor`: each program prints the same under both, or the manual says why not."""

import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from textwrap import dedent

import cloudpickle
import pytest
import slotkeeper
from harness import TOP, tools
from harness.suites import tool

from .dev_cluster import PATIENCE_SECONDS, shell_cluster
from .executor_programs import POOLS, PROGRAMS

OLDEST, NEWEST = (3, 9), sys.version_info[:2]
CASES = [(name, version) for name, program in PROGRAMS.items() for version in (OLDEST, NEWEST) if version >= program.since]


@tool
def oldest_python():
    return tools.conda_folder("python-3.9", "python=3.9") / "bin/python3"


def output_of(python, program, folder, variables):
    for path, text in {"pools.py": POOLS, program.path: program.source, **program.others}.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(dedent(text))

    command = [python, *(program.arguments or [program.path])]
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=folder, env=variables, text=True, start_new_session=True, **streams) as process:
        try:
            return process.communicate(timeout=PATIENCE_SECONDS)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, signal.SIGKILL)
            return "no end", process.communicate()[1]


@pytest.fixture(scope="module")
def runs(request, oldest_python, tmp_path_factory):
    """Runs the selected programs side by side, because each waits for most of its time."""
    selected = [item.callspec.params for item in request.session.items if item.module is request.module]
    # In a copy, the programs can share their compiled modules.
    packages = tmp_path_factory.mktemp("packages")
    for package in (slotkeeper, cloudpickle):
        shutil.copytree(*package.__path__, packages / package.__name__)
    local = {"PYTHONPATH": str(packages)}

    with shell_cluster(tmp_path_factory.mktemp("agent"), "allow_commands = true") as cluster, ThreadPoolExecutor(3) as threads:
        remote = {**local, "SLOTKEEPER_SERVERS": ",".join(cluster.servers)}

        def start(name, version):
            python = oldest_python if version == OLDEST else sys.executable
            folders = tmp_path_factory.mktemp("local"), tmp_path_factory.mktemp("remote")
            return [
                threads.submit(output_of, python, PROGRAMS[name], *place) for place in zip(folders, (local, remote), strict=True)
            ]

        yield {(case["name"], case["version"]): start(**case) for case in selected}
        threads.shutdown(cancel_futures=True)
        assert list(cluster.items("/v1/jobs", state="running")) == []


@pytest.mark.parametrize(("name", "version"), CASES, ids=[f"{name}-{major}.{minor}" for name, (major, minor) in CASES])
def test_a_program_prints_the_same_as_under_a_local_pool(runs, name, version):
    program = PROGRAMS[name]
    expected, words_of_the_manual = program.differs or (program.prints, "")
    assert words_of_the_manual in (TOP / "docs/guides/python.md").read_text()

    for run, prints in zip(runs[name, version], (program.prints, expected), strict=True):
        output, errors = run.result()
        assert output.strip() == prints, errors
