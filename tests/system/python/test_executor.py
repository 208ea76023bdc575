"""`Executor` keeps the contract of `concurrent.futures`. Most cases are faults that were reported for other executors."""

import gc
import os
import subprocess
import sys
import threading
import time
from concurrent import futures
from pathlib import Path

import cloudpickle
import pytest
from harness import wait_for
from slotkeeper import Executor, Refused, TaskFailed, executor

from .dev_cluster import PATIENCE_SECONDS, shell_cluster

# A task inherits only PATH.
ENV = {"PYTHONPATH": Path(cloudpickle.__file__).parents[1]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "allow_commands = true") as started:
        yield started


def jobs(cluster):
    return list(cluster.items("/v1/jobs", state="running"))


@pytest.fixture
def pool(cluster):
    with Executor(cluster, env=ENV) as started:
        yield started
    assert jobs(cluster) == []


def test_a_map_is_one_batch_in_order(cluster, pool):
    def work(a, b):
        return a * b, os.environ["SLOTKEEPER_JOB_ID"], os.environ["SLOTKEEPER_TASK_COUNT"]

    products, job_ids, counts = zip(*pool.map(work, range(5), iter(range(1, 9)), chunksize=2), strict=True)
    assert (products, len(set(job_ids)), set(counts)) == ((0, 2, 6, 12, 20), 1, {"3"})
    assert list(pool.map(abs, [])) == []


def test_a_map_with_a_buffer_reads_only_that_far_ahead(pool):
    numbers = iter([-1, -2, -3])
    results = pool.map(abs, numbers, buffersize=2)
    assert next(numbers) == -3
    assert list(results) == [1, 2]


def test_a_map_with_a_buffer_is_whole_although_nothing_else_refers_to_its_executor(cluster):
    earlier_threads = set(threading.enumerate())
    results = Executor(cluster, env=ENV).map(abs, [-1, -2, -3], buffersize=1)
    wait_for("the executor's threads to end", lambda: set(threading.enumerate()) <= earlier_threads, 30)
    gc.collect()
    assert list(results) == [1, 2, 3]
    wait_for("the jobs to be deleted", lambda: not jobs(cluster))


@pytest.mark.parametrize(
    ("calls", "options", "chunksize", "tasks"),
    [(499, {}, None, 499), (2000, {}, None, 500), (1000, {}, 1, 1000), (1000, {"time": 5}, None, 1000)],
)
def test_a_large_map_groups_its_calls_unless_told_otherwise(cluster, calls, options, chunksize, tasks):
    with Executor(cluster, hold=True, **options) as pool:
        pool.map(abs, range(calls), chunksize=chunksize)
        [job] = jobs(cluster)
        pool.shutdown(cancel_futures=True)
    assert job["batch"]["tasks"] == tasks


def test_each_way_to_fail_ends_only_its_own_future(pool):
    class Odd(Exception):
        def __init__(self, first, second):
            super().__init__(f"{first} and {second}")

    class Unreadable:
        def __reduce__(self):
            return int, ("unreadable",)

    def throw(make):
        raise make()

    cases = [
        (pool.submit(throw, lambda: Odd(1, 2)), TaskFailed, "Odd: 1 and 2"),
        (pool.submit(throw, lambda: ValueError(threading.Lock())), TaskFailed, "ValueError"),
        (pool.submit(id, threading.Lock()), TypeError, "pickle"),
        (pool.submit(lambda: threading.Lock()), TypeError, "pickle"),
        (pool.submit(id, Unreadable()), ValueError, "unreadable"),
        (pool.submit(Unreadable), TaskFailed, "unreadable"),
        (pool.submit(sys.exit, 3), SystemExit, "3"),
        (pool.submit(lambda: (os.write(2, b"last words"), os.kill(os.getpid(), 9))), TaskFailed, r"has failed.*\nlast words"),
    ]
    for future, kind, text in cases:
        with pytest.raises(kind, match=text):
            future.result(PATIENCE_SECONDS)
    assert pool.submit(dict, fn=1, self=2).result() == {"fn": 1, "self": 2}


def test_cancelling_stops_the_work_and_wakes_those_who_wait(cluster, pool):
    future = pool.submit(time.sleep, 3600)
    wait_for("the start", future.running)
    assert future.cancel() and future.cancel()
    assert futures.wait([future], PATIENCE_SECONDS).done == {future}
    with pytest.raises(futures.TimeoutError):
        next(pool.map(time.sleep, [3600] * 9, timeout=0))
    with pytest.raises(KeyboardInterrupt), Executor(cluster) as other:
        other.submit(time.sleep, 3600)
        raise KeyboardInterrupt

    held = Executor(cluster, hold=True)
    future = held.submit(abs, 1)
    held.shutdown(cancel_futures=True)
    assert future.cancelled()
    with pytest.raises(RuntimeError, match="shutdown"):
        held.submit(abs, 1)


def test_a_job_has_a_lease_that_is_renewed_and_its_end_fails_the_future(cluster, monkeypatch):
    def noting(method, path, *more):
        answer = retry(method, path, *more)
        answered.add(path.rpartition("/")[2])
        return answer

    retry, answered = cluster._retry, set()
    monkeypatch.setattr(cluster, "_retry", noting)
    monkeypatch.setattr(executor, "RENEWAL_PAUSE", 0.1)
    with Executor(cluster, hold=True) as pool:
        future = pool.submit(abs, 1)
        [job] = jobs(cluster)
        wait_for("a renewal", lambda: "heartbeat" in answered)
        cluster.delete_job(job)
    assert job["lease_ms"] == 1000 * executor.LEASE
    with pytest.raises(TaskFailed, match="deleted"):
        future.result()


def test_a_folder_and_large_values_travel_through_the_store(cluster, tmp_path):
    (tmp_path / "mine.py").write_text("SUFFIX = b'!'")
    large = os.urandom(1_100_000)
    with Executor(cluster, env=ENV, dir=tmp_path, name="large") as pool, Executor(cluster) as plain:
        assert pool.submit(lambda data: data + __import__("mine").SUFFIX, large).result() == large + b"!"
        assert plain.submit(len, large).result() == len(large)
    assert os.listdir(tmp_path) == ["mine.py"]


def test_bad_options_give_clear_errors_and_leave_nothing(cluster):
    with pytest.raises(TypeError, match="sets `array` itself"):
        Executor(cluster, array="0-9")
    with pytest.raises(Refused, match="cpu"), Executor(cluster, cpu=2) as pool:
        pool.submit(abs, 1)
    with pytest.raises(TaskFailed, match="found none of python2"), Executor(cluster, python="python2.1") as pool:
        pool.submit(abs, 1).result()
    assert jobs(cluster) == []


def test_only_the_executor_needs_cloudpickle():
    script = "import sys; sys.modules['cloudpickle'] = None; import slotkeeper; slotkeeper.Executor(None)"
    assert "`Executor` needs cloudpickle" in subprocess.run([sys.executable, "-c", script], capture_output=True, text=True).stderr


def test_results_and_exceptions_return_through_a_killed_leader(cluster, pool, tmp_path):
    def divide(divisor):
        while not (tmp_path / "go").exists():
            time.sleep(0.05)
        return 6 // divisor

    results, failure = pool.map(divide, [1, 2, 3]), pool.submit(divide, 0)
    wait_for("the start", failure.running)
    cluster.dev("kill", "leader")
    (tmp_path / "go").touch()
    assert list(results) == [6, 3, 2]
    assert isinstance(failure.exception(), ZeroDivisionError) and "in divide" in str(failure.exception().__cause__)
