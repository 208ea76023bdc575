"""Changes of a job, and the stream of events."""

from itertools import islice

import pytest
from slotkeeper import MissedEvents, Refused, events
from slotkeeper.transport import Retry

from .dev_cluster import dev_cluster


@pytest.fixture(scope="module")
def cluster():
    with dev_cluster() as started:
        yield started


def test_a_change_keeps_the_other_fields(cluster):
    def fields(job):
        return [job.get(name) for name in ("priority", "name", "job_master_id", "lease_ms")]

    cluster.put_job("job", priority=9, name="old")
    assert fields(cluster.set_job("job", job_master_id="master", lease="1h")) == [9, "old", "master", 3_600_000]
    assert fields(cluster.put_job("job", priority=5)) == [5, "old", "master", 3_600_000]
    assert fields(cluster.set_job("job", priority=0, name=None, lease=None)) == [0, None, "master", None]
    cluster.delete_job("job")
    with pytest.raises(Refused, match="unknown_job"):
        cluster.set_job("job", priority=1)
    assert fields(cluster.put_job("job")) == [0, None, None, None]


def test_a_put_does_not_bring_back_a_deposed_master(cluster, monkeypatch):
    readings = [cluster.set_job(cluster.put_job("raced"), job_master_id=master) for master in ("old", "new")]
    monkeypatch.setattr(cluster, "job", lambda _: readings.pop(0))
    assert cluster.put_job("raced", priority=1)["job_master_id"] == "new"


def test_bad_filters_are_refused_at_once(cluster):
    with pytest.raises(ValueError, match="`job` is empty"):
        cluster.events(job=[])
    with pytest.raises(Refused, match="not a kind of event"):
        cluster.events(kind="job_putt")


def test_events_are_missed_only_if_no_server_has_them(cluster, monkeypatch):
    def connect(*arguments):
        answer = answers.pop(0) if answers else real_connect(*arguments)
        if answer == "gone":
            raise Refused({"code": "revision_compacted"})
        return answer

    real_connect, answers = events.EventStream._connect, ["gone", "gone"]
    monkeypatch.setattr(events.EventStream, "_connect", connect)
    cluster.events(after=1).close()
    answers += ["gone", Retry("refused"), "gone"]
    with pytest.raises(MissedEvents, match="after 1 "):
        cluster.events(after=1)


def test_events_come_once_each_through_a_killed_leader(cluster):
    [leader] = cluster.members("leader")
    cluster._servers.current = cluster._servers.listed[cluster.servers.index(leader["api_addr"])]
    with cluster.events(job="etl") as stream:
        for job in ("other", "etl"):
            cluster.put_job(job)
        cluster.dev("kill", "leader")
        cluster.declare("etl", 1, [])
        cluster.delete_job("etl")
        seen = list(islice(stream, 3))
    assert [event["kind"] for event in seen] == ["job_put", "requirements_put", "job_finished"]
    assert list(stream) == []
    assert next(cluster.events("etl", after=seen[1]["id"])) == seen[2]
