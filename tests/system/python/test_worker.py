"""`Worker` keeps the rules for a worker."""

import sys
import threading
from queue import Queue

import pytest
from harness import wait_for
from slotkeeper import Client, Refused, Worker, worker

from .dev_cluster import PATIENCE_SECONDS, dev_cluster


@pytest.fixture(scope="module")
def cluster():
    with dev_cluster() as started:
        yield started


@pytest.fixture
def job(cluster, request):
    job = cluster.put_job(request.node.name[:100])
    cluster.declare(job, 1, [{"name": "work", "desired": 1}])
    yield job
    cluster.delete_job(job)


def active(cluster, job, above=0):
    def found():
        return [slot for slot in cluster.allocations(job) if slot["state"] == "active" and slot["fencing_token"] > above]

    return wait_for("an active slot", found, PATIENCE_SECONDS)[0]


def take(queue):
    return queue.get(timeout=PATIENCE_SECONDS)


def test_work_that_was_stopped_at_the_deadline_runs_again_with_a_new_token(cluster, job, monkeypatch):
    stopped, clock = Queue(), worker.now
    with Worker(cluster, "late", slots=1, start=id, stop=stopped.put) as running:
        first = active(cluster, job)
        with running._changed:
            monkeypatch.setattr(worker, "now", lambda: clock() + 7200)
            running._slots.reconcile()
        assert take(stopped)["allocation_id"] == first["allocation_id"]
        second = active(cluster, job, above=first["fencing_token"])
    assert take(stopped)["allocation_id"] == second["allocation_id"]
    assert not list(cluster.items("/v1/task-managers"))


def test_a_lease_counts_from_the_sending_and_late_answers_change_nothing():
    state = worker.Registration(epoch=1, interval=1, lease=5, stuck=[])
    state.take_heartbeat(100, {"generation": 3, "deadline_ms": 30_000, "interval_ms": 10_000, "allocations": []})
    state.take_heartbeat(99, {"generation": 2, "deadline_ms": 60_000, "allocations": [{"allocation_id": "old"}]})
    assert (state.deadline, state.generation, state.allocations) == (130, 3, {})
    assert 109 <= state.due <= 110


def test_a_slow_heartbeat_stays_open_beside_the_next_and_its_answer_counts(cluster, job, monkeypatch):
    def slow(server, request, timeout, *, is_patient):
        answer = try_once(server, request, timeout, is_patient=is_patient)
        if request.path.endswith("/heartbeat"):
            heartbeats.put((release := threading.Event(), timeout > 3600 and is_patient))
            release.wait(PATIENCE_SECONDS)
        return answer

    client, heartbeats = Client(cluster.servers, PATIENCE_SECONDS), Queue()
    try_once = client._try_once
    monkeypatch.setattr(client, "_try_once", slow)
    with Worker(client, "slow", slots=1, start=id, stop=id):
        (first, is_patient), _ = take(heartbeats), take(heartbeats)
        assert is_patient
        first.set()
        active(cluster, job)


def test_a_failed_start_is_reported_and_a_slot_is_withheld_until_its_stop_succeeds(cluster):
    def start(slot):
        if slot["job_id"] == "bad":
            sys.exit("no such model")

    def stop(_):
        assert may_stop.is_set()

    def stuck():
        return cluster.request("GET", "/v1/task-managers/hooks").get("stuck_slots")

    may_stop = threading.Event()
    with Worker(cluster, "hooks", slots=2, start=start, stop=stop) as running, cluster.events(kind="allocation_ended") as ends:
        cluster.allocate(cluster.put_job("good"))
        slot = active(cluster, "good")
        cluster.allocate(cluster.put_job("bad"))
        assert "no such model" in next(ends)["reason_detail"]
        running.fail(slot, "crashed")
        wait_for("the stuck slot", stuck)
        may_stop.set()
        wait_for("the free slot", lambda: not stuck())


def test_a_drain_waits_for_a_slow_stop_while_heartbeats_go_on(cluster, job):
    def stop(_):
        may_stop.wait(PATIENCE_SECONDS)

    def shown():
        return cluster.request("GET", "/v1/task-managers/drained")

    may_stop = threading.Event()
    with Worker(cluster, "drained", slots=1, start=id, stop=stop):
        active(cluster, job)
        cluster.request("POST", "/v1/task-managers/drained/drain", {"deadline": "1ms"})
        wait_for("a heartbeat that lists the ended work", lambda: shown()["slots_stopping"])
        assert shown()["state"] == "draining"
        may_stop.set()
        wait_for("the drain", lambda: shown()["state"] == "drained")


def test_a_worker_whose_id_is_taken_stops_its_work_and_says_so(cluster, job):
    stopped = Queue()
    first = Worker(cluster, "twin", slots=1, start=id, stop=stopped.put)
    slot = active(cluster, job)
    with Worker(cluster, "twin", slots=1, start=id, stop=id):
        with pytest.raises(Refused, match="task_manager_id_in_use"):
            first.wait()
        assert stopped.get_nowait()["allocation_id"] == slot["allocation_id"]
        active(cluster, job, above=slot["fencing_token"])


def test_work_goes_on_through_a_killed_leader(cluster, job):
    stopped = Queue()
    with Worker(cluster, "steady", slots=2, start=id, stop=stopped.put) as running:
        first = active(cluster, job)
        cluster.dev("kill", "leader")
        killed_at = worker.now()
        wait_for("an answered heartbeat", lambda: running._current.answered > killed_at)
        assert stopped.empty() and cluster.allocations(job) == [first]
        running.fail(first, "crashed")
        active(cluster, job, above=first["fencing_token"])
        assert stopped.qsize() == 1
