"""Ordinary Python values in place of the API's texts."""

from datetime import date, timedelta
from pathlib import Path

import pytest
from harness import wait_for
from slotkeeper import Client
from slotkeeper.values import duration_text, ids_of, indexes_text

from .dev_cluster import outputs, shell_cluster

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "launchers.sh.env_allowed = ['DAY', 'SEED']") as started:
        yield started


def test_an_answer_stands_for_its_job(cluster):
    batch = cluster.submit(None, "sh", ["echo hello | tee word"], array=[7], hold=True)
    job = cluster.job(batch)
    for condition, value in [("after", batch), ("after_any", [job]), ("after_failure", int(job["job_id"]))]:
        later = cluster.submit(None, "sh", ["true"], **{condition: value})
        assert [other["job_id"] for other in later["dependencies"]] == [batch["job_id"]]

    for call in (cluster.hold, cluster.cancel, cluster.retry, cluster.resume):
        assert call(batch)["job_id"] == batch["job_id"]
    assert outputs(cluster, job) == ["hello\n"]
    assert b"".join(cluster.read_file(batch, Path("word"))) == b"hello\n"

    [attempt], [process] = cluster.attempts(batch), cluster.processes(batch)
    assert attempt["job_id"] == process["job_id"] == batch["job_id"]
    for wrong in (attempt, None, [batch]):
        with pytest.raises(TypeError, match="a job is an id"):
            cluster.cancel(wrong)
    cluster.delete_job(batch)


def test_a_dict_by_ids_is_still_a_list_of_jobs():
    assert ids_of({"a": 1, "b": 2}) == ["a", "b"]


def test_paths_numbers_and_dates_become_words(cluster):
    words = ["echo $0 $1 $2 $DAY $SEED | tee out", Path("a/b"), 3, 0.5]
    batch = cluster.submit(None, "sh", words, env={"DAY": date(2026, 1, 2), "SEED": 0}, results=Path("out"))
    assert outputs(cluster, batch) == ["a/b 3 0.5 2026-01-02 0\n"]

    with pytest.raises(TypeError, match=r"variable SEED .* not None"):
        cluster.submit(command=["true"], env={"SEED": None})
    with pytest.raises(TypeError, match="`command` takes"):
        cluster.submit(command=["echo", [1, 2]])


def test_a_timedelta_is_a_duration_at_any_depth(cluster):
    minute = timedelta(minutes=1)
    client = Client(cluster.servers, timeout=minute)
    batch = client.submit(None, "sh", ["sleep 600"], time=90 * minute, stop_grace=minute / 60, on_disconnect={"keep_for": minute})
    [slot] = wait_for("a slot", lambda: client.allocations(batch))
    assert (slot["task"]["max_duration"], slot["on_disconnect"]["keep_for"]) == ("90m", "1m")
    with pytest.raises(TimeoutError):
        client.wait(batch, timeout=timedelta(0))
    client.cancel(batch)

    assert client.allocate(client.put_job("slots"), wait=minute)
    assert client.usage(since=timedelta(days=2))["since"] == client.usage(since="2d")["since"]
    assert duration_text(timedelta(microseconds=1)) == "1ms"
    with pytest.raises(ValueError, match="negative"):
        duration_text(-minute)


@pytest.mark.parametrize(
    ("option", "indexes"),
    [("array", range(1, 10, 3)), ("array", range(5, 0, -2)), ("array", {40, 0, 1, 2, 6, 18}), ("tasks", range(2, 5))],
)
def test_a_range_or_list_names_the_tasks(cluster, option, indexes):
    batch = cluster.submit(None, "sh", hold=True, **{option: indexes})
    assert [task["index"] for task in cluster.tasks(batch)] == sorted(indexes)


def test_a_long_list_is_short_and_an_empty_one_never_means_all(cluster):
    assert indexes_text(list(range(0, 100_000, 2)), "array") == "0-99998:2"
    for wrong in ([], range(0), iter(()), [-1]):
        with pytest.raises(ValueError, match="`task`"):
            cluster.retry("job", task=wrong)
