"""`JobMaster` keeps the rules for a candidate and for a job master, and the two examples work together."""

import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import Sandbox, wait_for
from slotkeeper import Client, Deposed, JobMaster, Refused, Unavailable
from slotkeeper.worker import now

from .dev_cluster import PATIENCE_SECONDS, dev_cluster

EXAMPLES = Path(__file__).parents[3] / "clients/python"
# A lease that a busy machine does not let expire.
LONG = PATIENCE_SECONDS


@pytest.fixture(scope="module")
def cluster():
    with dev_cluster() as started:
        started.register("worker", slots=32)
        yield started


def work(desired):
    return [{"name": "work", "desired": desired}]


def with_slots(changes, count):
    return next(slots for slots in changes if len(slots) == count)


def depose(cluster, job):
    """Does what the expiry of the lease would do."""
    term = cluster.request("GET", f"/v1/elections/{job}")["term"]
    cluster.request("POST", f"/v1/elections/{job}/resign", {"term": term})


def test_the_examples_run_through_killed_leaders_a_paused_worker_a_drain_and_a_stalled_master():
    def start(name, example, argument):
        return sandbox.start(
            name, [sys.executable, "-u", EXAMPLES / f"example_{example}.py", ",".join(cluster.servers), argument]
        )

    def lines(name, verb):
        return [line.split()[1:] for line in sandbox.log(name).splitlines() if line.split()[:1] == [verb]]

    def two_slots(master, worker, above=0):
        """The tokens that the master has printed last."""

        def found():
            slots = [slot.split(":") for last in lines(master, "slots")[-1:] for slot in last]
            tokens = sorted(int(token) for name, token in slots if name == worker and int(token) > above)
            return len(tokens) == 2 and tokens

        return wait_for(f"two slots of {master} on {worker}", found, PATIENCE_SECONDS)

    def state(worker):
        return {item["task_manager_id"]: item["state"] for item in cluster.items("/v1/task-managers")}.get(worker, "lost")

    def kill_leader():
        [leader] = cluster.members("leader")
        cluster.dev("kill", leader["node_id"])
        cluster.put_job("probe")
        cluster.dev("restart", leader["node_id"])

    with dev_cluster(heartbeat_timeout="8s") as cluster, Sandbox() as sandbox:
        worker, master = start("w1", "worker", "w1"), start("m1", "master", "etl")
        first = two_slots("m1", "w1")
        start("m2", "master", "etl")
        kill_leader()
        assert two_slots("m1", "w1") == first

        worker.send_signal(signal.SIGSTOP)
        wait_for("the end of the worker's lease", lambda: state("w1") == "lost", PATIENCE_SECONDS)
        worker.send_signal(signal.SIGCONT)
        second = two_slots("m1", "w1", above=max(first))

        start("w2", "worker", "w2")
        cluster.request("POST", "/v1/task-managers/w1/drain", {"deadline": "1ms"})
        third = two_slots("m1", "w2")
        wait_for("the drain", lambda: state("w1") == "drained")
        assert not lines("m2", "leading")

        master.send_signal(signal.SIGSTOP)
        assert two_slots("m2", "w2") == third
        kill_leader()
        master.send_signal(signal.SIGCONT)
        assert master.wait(PATIENCE_SECONDS) == 1 and lines("m1", "deposed:")
        assert sorted(slot["fencing_token"] for slot in cluster.allocations("etl")) == third

        for name in ("m2", "w1", "w2"):
            sandbox.terminate(name)
        assert cluster.request("GET", "/v1/elections/etl")["leader"] is None
        for name, tokens in (("w1", first + second), ("w2", third)):
            for verb in ("started", "stopped"):
                assert sorted(int(token) for [token] in lines(name, verb)) == tokens


def test_a_standby_takes_over_at_a_close_and_changes_nothing_else(cluster):
    cluster.request("PUT", "/v1/queues/other", {})
    with ThreadPoolExecutor() as threads, JobMaster(cluster, "kept", lease=LONG, queue="other") as first:
        assert cluster.job("kept")["lease_ms"] == 3000 * LONG
        first.declare(work(1))
        slots = with_slots(first.watch(), 1)
        cluster.set_job("kept", priority=9, lease="1h")
        standby = threads.submit(JobMaster, cluster, "kept", lease=LONG)
        first.close()

        with standby.result(LONG / 2) as second:
            job = cluster.job("kept")
            assert (job["queue"], job["priority"], job["lease_ms"]) == ("other", 9, 3_600_000)
            assert second.term > first.term and second.is_leading() and not first.is_leading()
            assert next(second.watch()) == slots and list(first.watch()) == []
            second.declare(work(2))
            with pytest.raises(Deposed, match="closed"):
                first.declare([])
            second.delete_job()
    assert cluster.job("kept")["state"] == "finished"
    assert "kept" not in [election["name"] for election in cluster.items("/v1/elections")]


def test_a_master_that_stalls_before_its_takeover_does_not_take_the_job_back(cluster, monkeypatch):
    def stalling(method, path, *more, **options):
        if method == "PUT" and not stalled.is_set():
            stalled.set()
            may_go_on.wait(PATIENCE_SECONDS)
        try:
            return request(method, path, *more, **options)
        except Refused as refusal:
            refusals.append(refusal.code)
            raise

    slow, stalled, may_go_on, refusals = Client(cluster.servers, PATIENCE_SECONDS), threading.Event(), threading.Event(), []
    request = slow.request
    monkeypatch.setattr(slow, "request", stalling)
    with ThreadPoolExecutor() as threads:
        late = threads.submit(JobMaster, slow, "late", lease=LONG)
        assert stalled.wait(PATIENCE_SECONDS)
        depose(cluster, "late")
        with JobMaster(cluster, "late", lease=LONG) as elected:
            may_go_on.set()
            wait_for("the refusal", lambda: "stale_term" in refusals)
            elected.declare(work(0))
        with late.result() as successor:
            assert successor.term > elected.term


@pytest.mark.parametrize(
    "call",
    [
        lambda master: master.declare([]),
        lambda master: master.allocate(),
        lambda master: next(master.watch()),
        lambda master: master.release([{"allocation_id": "0" * 32}]),
        lambda master: master.delete_job(),
    ],
)
def test_each_call_of_a_replaced_master_is_refused(cluster, call):
    with JobMaster(cluster, "fenced", lease=LONG) as old:
        depose(cluster, "fenced")
        with JobMaster(cluster, "fenced", lease=LONG) as new:
            with pytest.raises(Deposed, match="another master"):
                call(old)
            assert not old.is_leading()
            old.close()
            new.release(new.allocate(wait=5))
            assert cluster.request("GET", "/v1/elections/fenced")["term"] == new.term


def test_a_named_slot_is_given_back_without_a_replacement(cluster):
    with JobMaster(cluster, "shrinks", lease=LONG) as master:
        changes = master.watch()
        master.declare(work(3))
        oldest, *others = sorted(with_slots(changes, 3), key=lambda slot: slot["fencing_token"])
        # An operator's versions do not lock the master out.
        cluster.declare("shrinks", 50, work(3))
        master.declare(work(2), release=[oldest])
        assert sorted(next(changes), key=lambda slot: slot["fencing_token"]) == others
        cluster.declare("shrinks", 60, work(1), release=[oldest, others[0]])
        assert next(changes) == others[1:]
        cluster.delete_job("shrinks")
        with pytest.raises(Deposed, match="has ended"):
            next(changes)


def test_the_job_lives_while_its_master_does():
    # After a raise of `heartbeat_timeout`, no job expires for that long.
    with dev_cluster(heartbeat_timeout="5s") as cluster, JobMaster(cluster, "leased", lease=LONG, job_lease=4):
        JobMaster(cluster, "left", job_lease=6).close()
        wait_for("the expiry", lambda: cluster.job("left")["state"] == "finished")
        assert cluster.job("leased")["state"] == "running"


def test_a_master_does_not_lead_while_it_is_cut_off_and_never_in_a_later_term(cluster, monkeypatch):
    def cut_off(*_, **__):
        raise Unavailable("cut off", None)

    client = Client(cluster.servers, PATIENCE_SECONDS)
    with JobMaster(client, "cut", lease=2) as master:
        changes = master.watch()
        assert next(changes) == []
        with monkeypatch.context() as patch:
            patch.setattr(client, "_retry", cut_off)
            wait_for("the expiry", lambda: cluster.request("GET", "/v1/elections/cut")["leader"] is None)
            assert not master.is_leading()
        with pytest.raises(Deposed, match="lost the election"):
            next(changes)
    assert cluster.request("GET", "/v1/elections/cut")["leader"] is None


def test_a_master_leads_again_if_its_term_has_outlived_its_deadline(cluster, monkeypatch):
    with JobMaster(cluster, "outage", lease=LONG) as master:
        with master._changed:
            monkeypatch.setattr("slotkeeper.master.now", lambda: now() + LONG)
            assert not master.is_leading()
        assert next(master.watch()) == [] and master.is_leading()


def test_a_refused_takeover_leaves_the_election_free(cluster):
    with pytest.raises(Refused, match="lease"):
        JobMaster(cluster, "bad", lease=LONG, job_lease=0)
    assert cluster.request("GET", "/v1/elections/bad")["leader"] is None
