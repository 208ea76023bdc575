"""Commands, numbered jobs, chains, their owner's controls, and results, through the Python client."""

import pickle
import time
from pathlib import Path

import pytest
from harness import wait_for
from slotkeeper import Blocked, Refused, Unavailable

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, shell_agent

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")

ANY_COMMAND = "launchers.any.any_command = true"


def await_launcher(cluster):
    wait_for("the agent", lambda: cluster.request("GET", "/v1/launchers").get("any_command"))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with dev_cluster() as started, shell_agent(started, tmp_path_factory.mktemp("agent"), ANY_COMMAND):
        await_launcher(started)
        yield started


def shell(cluster, script, **options):
    return cluster.submit(command=["sh", "-c", script], **options)["job_id"]


def status(cluster, job):
    return cluster.wait(job, timeout=PATIENCE_SECONDS)["status"]


def statuses(cluster, job):
    return {task["index"]: task["status"] for task in cluster.tasks(job)}


def test_a_command_gets_the_next_number_and_its_words_as_they_are(cluster):
    first = cluster.submit(command=["printf", "%s|", "a b", "$HOME"], name="words")["job_id"]
    second = shell(cluster, 'printf "$ANY"', env={"ANY": "variable"})
    assert (int(second), cluster.job(first)["name"]) == (int(first) + 1, "words")
    assert [status(cluster, job) for job in (first, second)] == ["succeeded"] * 2
    assert [b"".join(cluster.logs(job, task=0)) for job in (first, second)] == [b"a b|$HOME|", b"variable"]


def test_the_server_reads_the_spellings_of_slurm():
    with dev_cluster() as cluster:
        resources = {"cpu_cores": 4, "task_heap_memory": "32GiB", "extended_resources": {"gpu": 2}}
        cluster.register("tm-1", launchers=["sh"], total_profile=resources)
        batch = cluster.submit(launcher="sh", cpus=1.5, mem="8G", gpus=1, time="1:30:00", array="4-8:2,200%1", max_failures=2)
        assert (batch["parallel"], batch["max_failures"]) == (1, 2)
        assert list(statuses(cluster, batch["job_id"])) == [4, 6, 8, 200]
        [slot] = wait_for("a slot", lambda: cluster.allocations(batch["job_id"]))
        assert (slot["profile"]["cpu_cores"], slot["profile"]["task_heap_memory"]) == (1.5, 8 << 30)
        assert (slot["profile"]["extended_resources"], slot["task"]["max_duration"]) == ({"gpu": 1}, "90m")


def test_a_command_needs_exactly_one_launcher_for_it(tmp_path):
    with dev_cluster() as cluster:
        with pytest.raises(LookupError, match="--allow-commands"):
            cluster.submit(command=["true"])
        with pytest.raises(LookupError, match="--allow-commands"):
            cluster.submit("service", command=["true"], replicas=1)
        with pytest.raises(LookupError, match="--allow-commands"):
            cluster.submit_pipeline("run", {"a": {}, "b": {}}, command=["true"])
        with pytest.raises(LookupError, match="--allow-commands"):
            cluster.put_schedule("nightly", every="1d", command=["true"])
        with shell_agent(cluster, tmp_path, f"{ANY_COMMAND}\nlaunchers.other.any_command = true"):
            await_launcher(cluster)
            with pytest.raises(LookupError, match="one of any, other"):
                cluster.submit(command=["true"])
            assert list(cluster.items("/v1/jobs")) == []
            assert status(cluster, cluster.submit(launcher="other", args=["true"])["job_id"]) == "succeeded"


def test_a_refused_submission_leaves_no_running_job(cluster):
    def running():
        return {job["job_id"] for job in cluster.items("/v1/jobs") if job["state"] == "running"}

    cluster.put_job("mine")
    before = running()
    for option, value in [("mem", "8000"), ("time", "soon"), ("array", "9-1"), ("after", "absent"), ("results", "../x")]:
        for job in (None, "mine"):
            with pytest.raises(Refused, match=f"{option}|absent"):
                cluster.submit(job, command=["true"], **{option: value})
    for work in [{}, {"args": ["true"]}, {"command": "true"}, {"command": ["true"], "launcher": "sh"}]:
        with pytest.raises(TypeError, match="command"):
            cluster.submit(**work)
    assert running() == before


def test_a_refused_submission_leaves_not_even_a_deleted_job(cluster):
    before = [job["job_id"] for job in cluster.items("/v1/jobs")]
    for job in (None, "refused"):
        with pytest.raises(Refused, match="absent"):
            cluster.submit(job, command=["true"], files=[__file__], after="absent")
    assert [job["job_id"] for job in cluster.items("/v1/jobs")] == before


@pytest.fixture
def requests(cluster, monkeypatch):
    """All that the client sends, as `METHOD PATH`."""
    try_once, sent = cluster._try_once, []

    def recording(server, request, *more, **options):
        sent.append(f"{request.method} {request.path}")
        return try_once(server, request, *more, **options)

    monkeypatch.setattr(cluster, "_try_once", recording)
    return sent


@pytest.mark.parametrize("options", [{}, {"job_id": "one-request"}, {"idempotency_key": "one"}, {"results": "copy"}])
def test_a_submission_is_one_request(cluster, requests, options):
    job = shell(cluster, "cp test_jobs.py copy", files=[__file__], priority=2, **options)
    assert requests == ["POST /v1/jobs"]
    assert (status(cluster, job), cluster.job(job)["priority"]) == ("succeeded", 2)


def test_a_service_and_its_update_are_one_request_each(cluster, requests):
    cluster.submit("service", command=["sleep", "600"], replicas=0)
    assert cluster.submit("service", command=["sleep", "601"], replicas=0)["version"] == 2
    assert requests == ["POST /v1/jobs"] * 2
    cluster.delete_job("service")


def test_a_job_that_exists_gets_its_files_and_its_batch(cluster):
    cluster.put_job("existing", priority=2)
    with pytest.raises(ValueError, match="exists, in queue `default` with priority 2"):
        shell(cluster, "true", job_id="existing", queue="absent")

    job = shell(cluster, "test -s test_jobs.py", job_id="existing", files=[__file__])
    assert (status(cluster, job), cluster.job(job)["priority"]) == ("succeeded", 2)


def test_a_submission_with_a_key_runs_once(cluster):
    job = shell(cluster, "true", idempotency_key="once")
    assert status(cluster, job) == "succeeded"
    assert shell(cluster, "true", idempotency_key="once") == job


def test_a_job_that_appears_during_a_submission_keeps_its_options(cluster, monkeypatch):
    request = cluster.request

    def racing(method, path, *more, **options):
        if path == "/v1/jobs":
            cluster.put_job("raced", priority=7)
        return request(method, path, *more, **options)

    monkeypatch.setattr(cluster, "request", racing)
    job = shell(cluster, "true", job_id="raced")
    assert (status(cluster, job), cluster.job(job)["priority"]) == ("succeeded", 7)


def unanswered(cluster, monkeypatch, job_id, *, arrives=True, **options):
    """The `job_id` of the error of a submission whose answer is lost."""
    retry = cluster._retry

    def losing(method, path, body, key, *more, **others):
        if path != "/v1/jobs":
            return retry(method, path, body, key, *more, **others)
        if arrives:
            retry(method, path, body, key, *more, **others)
        raise Unavailable("the answer is lost", key)

    with monkeypatch.context() as patch, pytest.raises(Unavailable) as failure:
        patch.setattr(cluster, "_retry", losing)
        cluster.submit(job_id, command=["true"], **options)
    return failure.value.job_id


@pytest.mark.parametrize("arrives", [True, False])
@pytest.mark.parametrize("options", [{}, {"each_line": ["a"], "confirmed": True}])
def test_a_submission_without_an_answer_is_repeated_with_the_errors_id(cluster, monkeypatch, arrives, options):
    first = int(shell(cluster, "true"))
    job_id = unanswered(cluster, monkeypatch, None, arrives=arrives, **options)
    assert unanswered(cluster, monkeypatch, job_id, arrives=arrives, **options) == job_id

    # Another write in between must not replace the stored answer.
    cluster.put_job("unrelated")
    batch = cluster.submit(job_id, command=["true"], **options)
    assert status(cluster, batch) == "succeeded"
    assert [int(batch["job_id"]), int(shell(cluster, "true"))] == [first + 1, first + 2]


def test_only_a_named_job_is_repeated_after_the_cluster_may_have_forgotten_the_key(cluster, monkeypatch):
    named, numbered = (unanswered(cluster, monkeypatch, job_id) for job_id in ("named", None))
    assert status(cluster, named) == "succeeded"

    monkeypatch.setattr("slotkeeper.submission.unix_time", lambda: time.time() + 901)
    with pytest.warns(UserWarning, match="nothing new runs"):
        cluster.submit(named, command=["true"])
    with pytest.raises(ValueError, match="could run twice"):
        cluster.submit(numbered, command=["true"])


def test_a_wait_behind_a_failed_job_raises_and_a_retry_mends_the_chain(cluster, tmp_path):
    first = shell(cluster, f"test -e {tmp_path}/mended", hold=True)
    second = shell(cluster, "true", after=first)
    third = shell(cluster, "true", after=[second])
    cleanups = [shell(cluster, "true", **{condition: first}) for condition in ("after_any", "after_failure")]
    assert [cluster.batch(job)["waits_for"] for job in (first, second)] == ["hold", "dependency"]
    cluster.resume(first)
    for job in (third, second):
        with pytest.raises(Blocked, match=f"job `{job}` waits for job `{first}`, whose status is failed") as blocked:
            status(cluster, job)
        assert pickle.loads(pickle.dumps(blocked.value)).blocked_by == first
    assert [status(cluster, job) for job in cleanups] == ["succeeded"] * 2
    (tmp_path / "mended").touch()
    cluster.retry(first)
    assert status(cluster, third) == "succeeded"
    assert status(cluster, shell(cluster, "true", after_failure=first)) == "cancelled"


def test_single_tasks_are_held_cancelled_signalled_and_retried(cluster):
    job = shell(cluster, "trap 'kill $!; exit 0' USR1; sleep 600 & echo ready; wait", array="0,7,9%1")

    def await_ready(task):
        wait_for("the process", lambda: any(process["running"] for process in cluster.processes(job, task=task)))
        wait_for("the trap", lambda: b"".join(cluster.logs(job, task=task)))

    await_ready(0)
    assert cluster.hold(job)["waits_for"] == "hold"
    assert cluster.set_parallel(job, 3)["parallel"] == 3
    cluster.set_time_limit(job, "2h")
    assert cluster.batch(job)["requested"]["max_duration"] == "2h"
    cluster.cancel(job, task=0)
    wait_for("the cancellation", lambda: statuses(cluster, job) == {0: "cancelled", 7: "waiting", 9: "waiting"})
    cluster.resume(job)
    await_ready(7)
    await_ready(9)
    assert cluster.signal(job, "USR1", task=9) == {"processes": 1, "unreachable": []}
    wait_for("its end", lambda: statuses(cluster, job) == {0: "cancelled", 7: "running", 9: "succeeded"})
    cluster.cancel(job, task=7)
    assert status(cluster, job) == "cancelled"
    with pytest.warns(UserWarning, match="no running process"):
        cluster.signal(job, "USR1")
    cluster.retry(job, task=7)
    await_ready(7)
    assert cluster.signal(job, "USR1")["processes"] == 1
    status(cluster, job)
    assert statuses(cluster, job) == {0: "cancelled", 7: "succeeded", 9: "succeeded"}


def test_work_starts_and_writes_on_a_shared_file_system(cluster, tmp_path: Path) -> None:
    job = shell(cluster, "pwd; echo oops >&2", array="3", chdir=tmp_path, stdout=tmp_path / "%j-%a.out", stderr="%a.err")
    assert status(cluster, job) == "succeeded"
    assert [(tmp_path / name).read_text() for name in (f"{job}-3.out", "3.err")] == [f"{tmp_path}\n", "oops\n"]


def test_logs_and_results_outlive_the_machine_and_a_missing_one_is_named(tmp_path):
    script = "i=$SLOTKEEPER_TASK_INDEX; echo log $i; touch empty scratch; seq 200000 >large; [ $i = 200 ] || echo $i >small"
    with dev_cluster() as cluster:
        with shell_agent(cluster, tmp_path, ANY_COMMAND):
            await_launcher(cluster)
            job = shell(cluster, script, array="5,200", results=["empty", "small", "large"])
            with pytest.warns(UserWarning, match="results of task 200 are missing: .*small") as caught:
                assert status(cluster, job) == "succeeded"
            assert [warning.filename for warning in caught] == [__file__]
            assert b"".join(cluster.read_file(job, "small", task=5)) == b"5\n"
        assert [b"".join(cluster.logs(job, task=task)) for task in (5, 200)] == [b"log 5\n", b"log 200\n"]
        large = "".join(f"{number + 1}\n" for number in range(200_000)).encode()
        assert [b"".join(cluster.read_file(job, name, task=5)) for name in ("empty", "small", "large")] == [b"", b"5\n", large]
        with pytest.warns(UserWarning, match="only the stored ones"):
            assert [entry["name"] for entry in cluster.files(job, task=200)] == ["empty", "large"]
        for task, name in [(200, "small"), (5, "scratch")]:
            with pytest.raises(Refused, match="file_unavailable"):
                list(cluster.read_file(job, name, task=task))
        with pytest.raises(LookupError, match="task 0"):
            cluster.read_file(job, "small", task=0)


def test_without_a_store_results_that_left_with_their_machine_are_named(tmp_path):
    with dev_cluster(options=["--store", "off"]) as cluster:
        with shell_agent(cluster, tmp_path):
            with pytest.warns(UserWarning, match="no option `store`"):
                cluster.submit("job", "sh", ["echo 1 >model"], results="model")
            assert status(cluster, "job") == "succeeded"
        with pytest.warns(UserWarning) as caught:
            status(cluster, "job")
        assert "results of task 0 are out of reach" in str(caught[0].message)


def test_only_an_equal_job_that_has_ended_gives_a_warning(cluster):
    for _ in range(2):
        shell(cluster, "true", job_id="held", hold=True)
    assert status(cluster, shell(cluster, "true", job_id="nightly")) == "succeeded"

    with pytest.warns(UserWarning, match="job `nightly` has ended already") as caught:
        shell(cluster, "true", job_id="nightly")
    assert [warning.filename for warning in caught] == [__file__]

    # This batch ends at once, but it is new.
    assert status(cluster, shell(cluster, "true", job_id=cluster.put_job("alert"), after_failure="nightly")) == "cancelled"
