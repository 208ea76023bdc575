"""What `Executor` does beyond a local pool: its job, its tasks and their faults. test_executor_oracle.py has the rest."""

import gc
import linecache
import os
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent import futures
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import wait_for
from slotkeeper import Blocked, Executor, Refused, TaskFailed
from slotkeeper.executor import job as executor_job

from .dev_cluster import PATIENCE_SECONDS, shell_cluster

SLOTS = 4


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "allow_commands = true") as started:
        yield started


def jobs(cluster):
    return list(cluster.items("/v1/jobs", state="running"))


@pytest.fixture
def pool(cluster):
    with Executor(cluster) as started:
        yield started
    assert jobs(cluster) == []


@pytest.fixture
def sent(cluster, monkeypatch):
    """The method, the last part of the path, and the size of the content of each answered request."""

    def noting(method, path, body, *more, **options):
        answer = retry(method, path, body, *more, **options)
        content = body.get("data", "") if isinstance(body, dict) else body or ""
        requests.append((method, "chunks" if "/chunks/" in path else path.partition("?")[0].rpartition("/")[2], len(content)))
        return answer

    retry, requests = cluster._retry, []
    monkeypatch.setattr(cluster, "_retry", noting)
    return requests


@pytest.fixture
def hold(tmp_path):
    """A call that notes its start, and waits for the file `go`. It is local, because the tasks cannot import this module."""

    def held(name):
        with open(tmp_path / "started", "a") as started:
            print(name, file=started)
        while not (tmp_path / "go").exists():
            time.sleep(0.02)
        return name

    (tmp_path / "started").touch()
    held.started = lambda: sorted((tmp_path / "started").read_text().split())
    held.release = (tmp_path / "go").touch
    yield held
    held.release()


def warm_up(pool):
    """Makes the executor expect quick calls, so that it gives the next ones to one task together."""
    assert list(pool.map(abs, range(50))) == list(range(50))


def test_many_calls_share_one_job_and_few_requests(pool, sent):
    calls = [pool.submit(lambda number: (number, os.environ["SLOTKEEPER_JOB_ID"]), number) for number in range(1000)]
    numbers, job_ids = zip(*(call.result(PATIENCE_SECONDS) for call in calls), strict=True)
    assert (numbers, len(set(job_ids))) == (tuple(range(1000)), 1)
    assert len(sent) < len(calls) / 4

    assert list(pool.map(pow, range(5), iter(range(1, 9)), chunksize=2)) == [0, 1, 8, 81, 1024]
    assert list(pool.map(abs, [])) == []


def test_a_loop_keeps_its_interpreter_and_an_idle_executor_no_job(cluster):
    with Executor(cluster, 1) as pool:
        assert len({pool.submit(os.getpid).result() for _ in range(10)}) == 1
        wait_for("the job to be deleted", lambda: not jobs(cluster))
        assert pool.submit(abs, -1).result() == 1


def test_a_later_job_has_the_folder_and_the_files_of_the_first(cluster, tmp_path):
    def read(_):
        return [Path(name).read_text() for name in ("code.py", "link", "data/table")]

    for path in (tmp_path / "project/code.py", tmp_path / "data/table"):
        path.parent.mkdir()
        path.write_text("old")
    (tmp_path / "project/link").symlink_to("code.py")

    with Executor(cluster, 1, dir=tmp_path / "project", files=[tmp_path / "data"]) as pool:
        assert pool.submit(read, None).result() == 3 * ["old"]
        wait_for("the job to be deleted", lambda: not jobs(cluster))
        (tmp_path / "project/link").unlink()
        (tmp_path / "project/code.py").write_text("newer")
        (tmp_path / "data/table").write_text("newer")
        assert list(pool.map(read, 4 * [os.urandom(1 << 20)])) == 4 * [3 * ["old"]]


def test_prints_reach_the_caller_and_the_log_and_written_files_are_kept(cluster, tmp_path, capsys, caplog, hold):
    def work():
        print("result")
        print("warning", file=sys.stderr)
        Path("model.bin").write_text(Path("untouched").read_text())

    (tmp_path / "untouched").write_text("weights")
    with Executor(cluster, 1, dir=tmp_path) as pool:
        worked, _ = pool.submit(work), pool.submit(hold, "a")
        worked.result()
        printed = capsys.readouterr()
        wait_for("the log", lambda: b"".join(cluster.logs(*jobs(cluster), task=0)) == b"result\n")
        hold.release()
    assert printed == ("result\n", "warning\n")

    (job,) = jobs(cluster)
    kept = b"".join(cluster.read_file(job, "model.bin", task=0))
    cluster.delete_job(job)
    assert kept == b"weights"
    assert "model.bin on their worker" in caplog.text and f"slotkeeper cp {job['job_id']}:. FOLDER --task 0" in caplog.text


def test_an_error_has_the_remedy_for_a_missing_module_and_lines_that_only_the_caller_has(pool, monkeypatch):
    source, cell = "def work():\n    import helper\n", {}
    monkeypatch.setitem(linecache.cache, "<cell>", (len(source), None, source.splitlines(True), "<cell>"))
    exec(compile(source, "<cell>", "exec"), cell)

    with pytest.raises(ModuleNotFoundError, match=r"'helper'.*`dir` sends your modules") as raised:
        pool.submit(cell["work"]).result()
    assert 'File "<cell>", line 2, in work\n    import helper\n' in str(raised.value.__cause__)


def test_slow_calls_spread_over_the_slots_and_hold_up_no_quick_one(pool, hold):
    warm_up(pool)
    slow = [pool.submit(hold, name) for name in "abc"]
    assert pool.submit(abs, -1).result(PATIENCE_SECONDS) == 1
    slow.append(pool.submit(hold, "d"))
    wait_for("all starts", lambda: len(hold.started()) == SLOTS)

    hold.release()
    assert [call.result() for call in slow] == hold.started() == list("abcd")


def test_a_crash_fails_only_its_call_and_no_call_runs_twice(cluster, tmp_path):
    def work(number):
        with open(tmp_path / "runs", "a") as runs:
            print(number, file=runs)
        return os._exit(number % 2) if number in (20, 21, 22, 23) else number

    with Executor(cluster, 1) as pool:
        calls = [pool.submit(work, number) for number in range(30)]
    assert [number for number, call in enumerate(calls) if call.exception()] == [20, 21, 22, 23]
    assert (tmp_path / "runs").read_text().split() == [str(number) for number in range(30)]

    with Executor(cluster, retries=1) as pool, pytest.raises(TaskFailed, match="status 1"):
        pool.submit(work, 21).result()
    assert Counter((tmp_path / "runs").read_text().split())["21"] == 3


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
        (pool.submit(id, Unreadable()), ValueError, "unreadable"),
        (pool.submit(Unreadable), TaskFailed, "unreadable"),
        (pool.submit(lambda: (os.write(2, b"last words"), os.kill(os.getpid(), 9))), TaskFailed, r"has failed.*\nlast words"),
    ]
    for future, kind, text in cases:
        with pytest.raises(kind, match=text):
            future.result(PATIENCE_SECONDS)
    assert pool.submit(dict, fn=1, self=2).result() == {"fn": 1, "self": 2}
    assert pool.submit(lambda: lambda: Odd).result()() is Odd


def test_the_time_limit_applies_to_each_call_and_a_stopped_call_has_no_result(cluster):
    def save_and_return():
        stopped = threading.Event()
        signal.signal(signal.SIGTERM, lambda *_: stopped.set())
        return stopped.wait()

    def allocation():
        time.sleep(0.2)
        return os.environ["SLOTKEEPER_ALLOCATION_ID"]

    with Executor(cluster, 2, time="4s") as pool:
        stopped, others = pool.submit(save_and_return), [pool.submit(allocation) for _ in range(2)]
    assert "time limit" in str(stopped.exception())
    assert len({call.result() for call in others}) == 2


def test_cancelling_stops_only_that_call_and_wakes_those_who_wait(cluster, hold):
    with Executor(cluster, 2) as pool, ExitStack() as afterwards:
        afterwards.callback(hold.release)
        spared = pool.submit(hold, "a")
        wait_for("the first start", hold.started)
        warm_up(pool)
        stopped, never, later = (pool.submit(hold, name) for name in "bcd")
        wait_for("the second start", lambda: "b" in hold.started())

        assert stopped.running() and never.cancel() and stopped.cancel() and stopped.cancel()
        assert futures.wait([stopped], PATIENCE_SECONDS).done == {stopped}
        wait_for("the freed slot to be used", lambda: "d" in hold.started())
    assert (spared.result(), later.result(), hold.started()) == ("a", "d", list("abd"))


def test_a_task_that_is_cancelled_in_the_cluster_fails_its_call(cluster, pool, hold):
    call = pool.submit(hold, "a")
    wait_for("the start", hold.started)
    cluster.cancel(*jobs(cluster), task=0)
    assert isinstance(call.exception(PATIENCE_SECONDS), TaskFailed)
    assert pool.submit(abs, -1).result() == 1


def test_a_timeout_and_a_shutdown_cancel_calls(cluster, pool):
    with pytest.raises(futures.TimeoutError):
        next(pool.map(time.sleep, [3600] * 9, timeout=0))

    held = Executor(cluster, hold=True)
    future = held.submit(abs, 1)
    held.shutdown(cancel_futures=True)
    assert future.cancelled()


def test_a_thread_that_never_ends_holds_no_slot(cluster):
    with Executor(cluster) as pool:
        assert pool.submit(lambda: threading.Thread(target=time.sleep, args=[3600]).start()).result() is None
    wait_for("the slot", lambda: not list(cluster.items("/v1/allocations")))


def test_a_map_with_a_buffer_reads_only_that_far_ahead_and_outlives_its_executor(cluster):
    numbers = iter([-1, -2, -3, -4])
    results = Executor(cluster).map(abs, numbers, buffersize=2)
    assert next(numbers) == -3
    gc.collect()
    assert list(results) == [1, 2, 4]
    wait_for("the job to be deleted", lambda: not jobs(cluster))


def test_all_calls_have_one_lease_and_its_end_fails_them(cluster, sent, monkeypatch):
    monkeypatch.setattr(executor_job, "RENEWAL_PAUSE", 0.1)
    with Executor(cluster, hold=True) as pool:
        calls = [pool.submit(abs, number) for number in range(100)]
        [job] = jobs(cluster)
        wait_for("a renewal", lambda: ("POST", "heartbeat", 0) in sent)
        cluster.delete_job(job)
    assert job["lease_ms"] == 1000 * executor_job.LEASE
    assert all("deleted" in str(call.exception()) for call in calls)


def test_a_new_job_follows_one_whose_tasks_are_used_up(cluster, monkeypatch):
    monkeypatch.setattr(executor_job, "TASKS", 3)
    with Executor(cluster, 1, max_tasks_per_child=1) as pool:
        job_ids = list(pool.map(lambda _: time.sleep(0.2) or os.environ["SLOTKEEPER_JOB_ID"], range(4)))
    assert len(set(job_ids)) > 1 and jobs(cluster) == []


@pytest.mark.parametrize("make_table", [lambda: os.urandom(2 << 20), lambda: [float(row) for row in range(250_000)]])
def test_an_object_that_all_calls_share_is_stored_once(cluster, sent, tmp_path, make_table):
    (tmp_path / "mine.py").write_text("OFFSET = 1")
    table = make_table()
    with Executor(cluster, dir=tmp_path, name="large") as pool:
        results = pool.map(lambda pair: len(pair[1]) + __import__("mine").OFFSET, [("x" * row, table) for row in range(36)])
        assert list(results) == 36 * [len(table) + 1]

    assert 2 << 20 < sum(size for _, route, size in sent if route == "chunks") < 3 << 20
    assert sum(size for _, route, size in sent if route == "stdin") < 1 << 20
    assert os.listdir(tmp_path) == ["mine.py"]


def test_an_object_that_single_calls_share_moves_to_the_store(pool, sent, monkeypatch):
    monkeypatch.setattr(executor_job, "SAVED_BYTES_MIN", 1 << 20)
    table = os.urandom(1 << 20)
    calls = [pool.submit(lambda data: time.sleep(0.1) or len(data), table) for _ in range(12)]
    assert [call.result() for call in calls] == 12 * [len(table)]
    assert 1 << 20 < sum(size for _, route, size in sent if route == "chunks") < 2 << 20


def test_a_task_gets_only_its_own_arguments_and_large_results_return(pool, sent):
    values = [os.urandom(size) for size in [20_000] * 20 + [1_100_000]]
    assert list(pool.map(bytes, values)) == values
    assert sum(size for *_, size in sent) < 3 * sum(map(len, values))


def test_bad_options_give_clear_errors_and_leave_nothing(cluster):
    with pytest.raises(TypeError, match="sets `array` itself"):
        Executor(cluster, array="0-9")
    with pytest.raises(ValueError, match="max_workers"):
        Executor(cluster, 0)
    with pytest.raises(Refused, match="cpu"), Executor(cluster, cpu=2) as pool:
        pool.submit(abs, 1)
    with pytest.raises(TaskFailed, match="found none of python2"), Executor(cluster, python="python2.1") as pool:
        list(pool.map(abs, range(1000)))

    failed = cluster.wait(cluster.submit(command=["false"]))
    with pytest.raises(Blocked), Executor(cluster, after=failed) as pool:
        pool.submit(abs, 1).result(PATIENCE_SECONDS)
    cluster.delete_job(failed)
    assert jobs(cluster) == []


def test_calls_run_in_the_environment_of_a_setup_or_fail_with_its_output(cluster):
    with Executor(cluster, setup=f'{sys.executable} -m venv --without-pip "$SLOTKEEPER_SETUP_DIR"') as pool:
        prefix, environment = pool.submit(lambda: (sys.prefix, os.environ["SLOTKEEPER_SETUP_DIR"])).result()
    assert Path(prefix) == Path(environment)

    with Executor(cluster, setup="echo searching; echo no such package; exit 3") as pool:
        calls = [pool.submit(abs, number) for number in range(3)]
    assert all("searching\nno such package" in str(call.exception()) for call in calls)


def test_only_the_executor_needs_cloudpickle():
    script = "import sys; sys.modules['cloudpickle'] = None; import slotkeeper; slotkeeper.Executor(None)"
    assert "`Executor` needs cloudpickle" in subprocess.run([sys.executable, "-c", script], capture_output=True, text=True).stderr


def test_a_call_of_a_drained_worker_runs_again(cluster, pool, hold):
    call = pool.submit(hold, "a")
    wait_for("the start", hold.started)
    cluster.request("POST", "/v1/task-managers/worker/drain", {"deadline": "0s"})
    wait_for("the call to wait again", lambda: not call.running())
    cluster.request("POST", "/v1/task-managers/worker/uncordon")
    wait_for("the second start", lambda: len(hold.started()) == 2)
    hold.release()
    assert call.result() == "a"


def test_results_and_exceptions_return_through_a_killed_leader(cluster, pool, hold):
    def divide(divisor):
        return 6 // hold(divisor)

    results, failure = pool.map(divide, [1, 2, 3, 6, -1]), pool.submit(divide, 0)
    wait_for("the starts", lambda: len(hold.started()) == SLOTS)
    cluster.dev("kill", "leader")
    hold.release()
    assert list(results) == [6, 3, 2, 1, -6]
    assert isinstance(failure.exception(), ZeroDivisionError) and "in divide" in str(failure.exception().__cause__)
    assert len(hold.started()) == 6
