"""With default settings, status 0 means that output and results are whole."""

import hashlib
import os
import re
import signal
import subprocess
import threading
from pathlib import Path

import pytest
from harness import PATIENCE_SECONDS, wait_for

from .scene import exits, write_files
from .team import Team, finished
from .test_history import replace_leader


def test_long_output_waits_for_a_slow_reader_and_a_full_disk_fails_the_command(team):
    size = 45 << 20
    run = team.start("run", "long", "--follow", "--", "head", "-c", size, "/dev/zero")
    wait_for("the end of the process", lambda: exits(team.folder / "worker"))
    status, output, _ = finished(run)
    assert (status, len(output)) == (0, size)

    with open("/dev/full", "wb") as full:
        status, _, messages = team.finish("run", "--", "echo", "kept", stdout=full)
    assert status == 1 and "the output cannot be written" in messages
    assert team.alice.output("logs", re.search(r"`slotkeeper logs (\d+)`", messages)[1]) == "kept\n"


def test_a_task_that_is_cancelled_while_its_folder_is_unpacked_never_starts(team):
    project = write_files(team.folder / "large", {f"{number // 100}/{number}": "" for number in range(20_000)})
    threads = Path(f"/proc/{team.sandbox.processes['worker'].pid}/task")
    (supervisor,) = {int(pid) for children in threads.glob("*/children") for pid in children.read_text().split()}

    with team.start("submit", "cancelled", "--dir", project, "--", "echo", "started"):
        (first,) = wait_for("the unpacking", lambda: list((team.folder / "worker").glob("*/work/0")), interval=0.005)
        os.kill(supervisor, signal.SIGSTOP)
    folder = first.parents[1]
    try:
        team.alice.api("/v1/jobs/cancelled/batch", "DELETE")
        wait_for("the agent's stop", lambda: re.search(f"stopping work.*{folder.name}", team.sandbox.log("worker")))
    finally:
        os.kill(supervisor, signal.SIGCONT)

    wait_for("the end", lambda: re.search(f"process ended.*{folder.name}", team.sandbox.log("worker")))
    assert not re.search(f"process started.*{folder.name}", team.sandbox.log("worker"))
    assert (folder / "stdout.log").read_text() == ""


def test_run_forwards_its_input_through_a_new_leader_and_a_new_agent(team):
    parts = [os.urandom(size) for size in (1 << 20, 1, 700_000)]
    run = team.start("run", "--", "sh", "-c", "echo started; sha256sum", stdin=subprocess.PIPE)
    assert run.stdout.readline() == b"started\n"

    faults = [lambda: replace_leader(team.fleet), lambda: team.fleet.restart_agent("worker")]
    for part, fault in zip(parts[:2], faults, strict=True):
        writer = threading.Thread(target=lambda part=part: (run.stdin.write(part), run.stdin.flush()))
        writer.start()
        fault()
        writer.join()

    status, output, _ = finished(run, parts[2])
    assert (status, output.split()[0].decode()) == (0, hashlib.sha256(b"".join(parts)).hexdigest())


def test_a_process_that_ignores_its_input_ends_while_the_input_is_open(team):
    for slots in (1, 2):
        with team.start("run", "--slots", slots, "--", "true", stdin=subprocess.PIPE) as run:
            assert run.wait(PATIENCE_SECONDS) == 0
    assert team.finish("run", "--", "head", "-c", 1, "/dev/stdin", data=bytes(4 << 20))[:2] == (0, b"\0")


@pytest.mark.parametrize(("data", "expected"), [(b"late\n", 1), (b"", 0)])
def test_several_processes_get_only_the_end_of_the_input(team, data, expected):
    run = team.start("run", "--slots", 2, "--", "sh", "-c", "echo started; wc -l", stdin=subprocess.PIPE)
    assert run.stdout.readline().endswith(b"started\n")
    status, _, messages = finished(run, data)
    assert status == expected and ("only a single process" in messages) == bool(data)


@pytest.mark.parametrize(
    ("job", "script", "cause"),
    [
        ("open", "mkdir out; (echo 1; sleep 60) >out/rows &", "while it wrote `out/rows`"),
        ("loop", "mkdir out; for n in $(seq 60); do echo $n >>out/rows; sleep 1; done &", "while it wrote `out/rows`"),
        ("many", "mkdir out; cd out; seq 10001 | xargs touch", "at most 10000 files"),
        ("daemon", "mkdir out; echo 1 >out/rows; sleep 60 <out/rows >log &", None),
    ],
)
def test_an_attempt_fails_if_a_kill_or_a_limit_cuts_its_results(team, job, script, cause):
    status, _, messages = team.submit(job, script, "--result", "out")
    assert (status, cause in messages) == (1, True) if cause else status == 0, messages


def test_run_ends_with_its_reader(team):
    run = team.start("run", "--", "sh", "-c", "while echo line; do sleep 0.1; done")
    assert run.stdout.readline() == b"line\n"
    run.stdout.close()
    assert run.wait(PATIENCE_SECONDS) == 128 + signal.SIGPIPE
    assert team.fleet.cli("allocations", "list") == []


def test_cp_of_the_results_takes_every_task_and_no_old_input(team):
    project = write_files(team.folder / "old", {"out/old": ""})
    assert team.submit("mixed", "touch out/new", "--dir", project, "--result", "out")[0] == 0
    assert team.fetched("mixed:") == ["out/new"] and team.fetched("mixed:out") == ["out/new", "out/old"]

    assert team.submit("failed", "touch part; false", "--result", "part")[0] == 1
    assert "has not succeeded" in team.fetched("failed:")
    assert team.submit("array", "touch model", "--tasks", 2)[0] == 0
    assert team.fetched("array:") == ["0/model", "1/model"]


def test_a_shell_ends_only_after_its_silent_computation(team):
    script = "timeout 6 sh -c 'while :; do :; done'; echo computed; sleep 600"
    status, output, messages = team.finish("shell", "--idle-timeout", "4s", "--", "sh", "-c", script)
    assert (status, output) == (3, b"computed\n") and "--idle-timeout" in messages


def test_new_files_outlast_their_worker_and_only_the_owner_reads_them(sandbox):
    team = Team(sandbox)
    project = write_files(team.folder / "project", {"input": "", "changed": ""})
    script = "mkdir out __pycache__; touch out/model __pycache__/cached; echo 1 >>changed"
    assert team.submit("batch", script, "--dir", project)[0] == 0
    large = "touch small; truncate -s 65M large"
    for status, _, messages in (team.submit("large", large), team.finish("run", "--", "sh", "-c", large)):
        assert status == 0 and "exceed 64 MiB" in messages

    assert "stays" not in team.finish("run", "--dir", project, "--", "cat", "input")[2]
    status, _, messages = team.finish("run", "--dir", project, "--", "sh", "-c", script)
    kept = re.search(r"`slotkeeper cp (\d+):\. ", messages)[1]
    assert status == 0 and team.alice.run("logs", int(kept) - 1).returncode == 1

    for job in ("batch", "large", kept):
        team.wait_until_stored(job)
    sandbox.stop("worker")
    replace_leader(team.fleet)

    for job in ("batch", kept):
        assert team.fetched(f"{job}:.") == ["changed", "out/model"]
        assert team.bob.run("--timeout", "1s", "cp", f"{job}:changed", team.folder / "stolen").returncode != 0
    assert team.fetched("large:small") == ["small"] and "not complete" in team.fetched("large:.")


def test_new_files_never_wait_for_a_full_store_and_are_removed_first(sandbox):
    team = Team(sandbox, ["--store-size", "16MiB"])
    sizes = {"too-large": 20, "old": 5, "new": 5, "needed": 8}
    for job, megabytes in sizes.items():
        options = ["--require-result", "data"] if job == "needed" else []
        assert team.submit(job, f"head -c {megabytes}M /dev/urandom >data", *options)[0] == 0
        team.wait_until_stored(job)

    sandbox.stop("worker")
    assert [job for job in sizes if team.fetched(f"{job}:data") == ["data"]] == ["new", "needed"]
