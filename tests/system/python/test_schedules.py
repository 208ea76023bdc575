"""Schedules, `begin` and `notify`."""

import json
import os
import time
import warnings
from datetime import UTC, date, datetime, timedelta, timezone

import pytest
from harness import Fleet, Sandbox, Security, wait_for, write_toml
from slotkeeper import Refused, Schedule, ScheduledRun, SkippedRun, Unavailable

from .dev_cluster import PATIENCE_SECONDS, SecureCluster, dev_cluster, invited_cluster, outputs, shell_agent, shell_cluster
from .test_folders import make

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "launchers.sh.env_allowed = ['KEY']") as started:
        yield started


@pytest.fixture
def two_hours_east(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        time.tzset()
        yield
    time.tzset()


def moment(text):
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


@pytest.mark.usefixtures("two_hours_east")
@pytest.mark.parametrize(
    "begin",
    [
        "2100-01-31T22:00:00Z",
        datetime(2100, 1, 31, 17, tzinfo=timezone(timedelta(hours=-5))),
        datetime(2100, 2, 1, 0, 0),
        date(2100, 2, 1),
    ],
)
def test_a_begin_without_a_zone_is_local(cluster, begin):
    batch = cluster.submit(None, "sh", ["true"], begin=begin)
    assert (batch["waits_for"], batch["begin"]) == ("begin", "2100-01-31T22:00:00.000Z")
    assert cluster.submit(batch, "sh", ["true"], begin=begin)["begin"] == batch["begin"]


def test_a_repeated_call_with_a_delay_is_refused_as_another_batch(cluster):
    batch = cluster.submit(None, "sh", ["true"], begin=timedelta(days=1))
    with pytest.raises(Refused, match="batch_conflict"):
        cluster.submit(batch, "sh", ["true"], begin=timedelta(days=1))


def test_no_task_starts_before_a_delay_has_passed(cluster):
    earliest = time.time() + 2
    batch = cluster.submit(None, "sh", ["date +%s"], begin=timedelta(seconds=2))
    assert int(outputs(cluster, batch)[0]) >= int(earliest)


def test_the_receiver_gets_the_events_of_a_batch_and_of_a_scheduled_run(tmp_path):
    received = tmp_path / "received"
    received.touch()
    config = write_toml(tmp_path / "server.toml", {"notify_command": f'printf "%s\\n" "$(cat)" >>{received}'})

    def events():
        return {(message["job_id"], message["event"]) for message in map(json.loads, received.read_text().splitlines())}

    with Sandbox(tmp_path) as sandbox:
        fleet = Fleet(sandbox, servers=1, security=Security.FILES, work_user=None, server_options=["--config", config])
        client = SecureCluster(fleet)
        with shell_agent(client, tmp_path):
            assert client.submit("good", "sh", ["true"], notify="end, fail")["notify"] == ["end", "fail"]
            run = client.run_schedule(client.put_schedule("bad", "sh", ["false"], every="365d", notify=["fail"]))
            wait_for("both messages", lambda: len(events()) >= 2)

    assert events() == {("good", "end"), (run, "fail")}


def test_notify_is_kept_with_a_warning_without_a_receiver(cluster):
    with pytest.warns(UserWarning, match="has not set up a receiver") as caught:
        batch = cluster.submit(None, "sh", ["true"], notify="fail")
        schedule = cluster.put_schedule("silent", "sh", ["true"], every="365d", notify="fail")
        cluster.submit_pipeline("quiet", {"a": {}, "b": {}}, launcher="sh", args=["true"], notify="fail")
    assert [warning.filename for warning in caught] == [__file__] * 3
    assert batch["notify"] == schedule["notify"] == ["fail"]


def test_a_submission_stands_if_the_question_for_a_receiver_fails(cluster, monkeypatch):
    def failing(method, path, *more, **options):
        if path == "/v1/notifications":
            raise Unavailable("no leader", None)
        return request(method, path, *more, **options)

    request = cluster.request
    monkeypatch.setattr(cluster, "request", failing)
    assert cluster.submit(None, "sh", ["true"], notify="fail")["notify"] == ["fail"]


def test_a_schedule_whose_runs_cannot_start_gives_a_warning(cluster):
    with pytest.warns(UserWarning, match="no run of schedule `odd` can start.*absent") as caught:
        cluster.put_schedule("odd", "absent", every="365d")
    assert [warning.filename for warning in caught] == [__file__]


def test_a_schedule_is_created_paused_run_replaced_resumed_and_deleted(cluster, tmp_path):
    (tmp_path / "word").write_text("first")
    script = 'echo "$(cat word) $SLOTKEEPER_TASK_INPUT $KEY"'
    options = {"every": "0 2 * * *", "zone": "Asia/Tokyo", "begin": "2100-01-01T00:00:00Z", "name": "report"}
    options |= {"dir": tmp_path, "each_line": ["a", "b"], "env": {"KEY": 1}}
    nightly = cluster.put_schedule("nightly", "sh", [script], **options)
    assert moment(nightly["next_run_at"]) == datetime(2100, 1, 1, 17, tzinfo=UTC)
    # A list does not read the tables from the store.
    assert nightly.pop("table_variables") == ["SLOTKEEPER_TASK_INPUT"]
    assert nightly in list(cluster.schedules())

    paused = cluster.pause_schedule(nightly)
    assert paused["paused"] and paused["next_run_at"] is None
    first = cluster.run_schedule("nightly", idempotency_key="first-run")
    assert outputs(cluster, first) == ["first a 1\n", "first b 1\n"]
    assert cluster.job(first)["name"] == "report"
    assert cluster.run_schedule("nightly", idempotency_key="first-run") == first

    (tmp_path / "word").write_text("second")
    assert cluster.put_schedule(nightly, "sh", [script], **options)["paused"]
    second = cluster.run_schedule(nightly)
    assert outputs(cluster, second) == ["second a 1\n", "second b 1\n"]
    assert cluster.resume_schedule("nightly")["next_run_at"] == nightly["next_run_at"]
    assert [run["job_id"] for run in cluster.schedule("nightly")["runs"]] == [second, first]

    cluster.delete_schedule("nightly")
    with pytest.raises(Refused, match="no schedule `nightly`"):
        cluster.schedule(nightly)
    assert cluster.batch(second)["status"] == "succeeded"


def test_an_active_run_causes_skips_and_refuses_another(cluster):
    slow = cluster.put_schedule("slow", "sh", ["sleep 600"], every=timedelta(seconds=5))
    wait_for("a skipped run", lambda: cluster.schedule(slow)["skipped"], PATIENCE_SECONDS)
    slow = cluster.pause_schedule(slow)
    [run] = slow["runs"]
    assert any(run["job_id"] in skipped["reason"] for skipped in slow["skipped"])
    with pytest.raises(Refused, match="still active"):
        cluster.run_schedule(slow)

    for kind, answer in [(Schedule, slow), (ScheduledRun, run), (SkippedRun, slow["skipped"][0])]:
        assert kind.__required_keys__ <= set(answer)
    cluster.cancel(run)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"every": "1s"}, "5s"),
        ({"every": "02:00"}, "crontab"),
        ({"zone": "Nowhere"}, "zone"),
        ({"hold": True}, "on hold"),
        ({"begin": "soon"}, "expected a date"),
        ({"notify": "failure"}, "failure"),
        ({"memory": "1G"}, "memory"),
    ],
)
def test_a_bad_schedule_is_refused(cluster, options, text):
    with pytest.raises(Refused, match=text):
        cluster.put_schedule("bad", "sh", ["true"], **{"every": "@daily", **options})
    assert "bad" not in [schedule["name"] for schedule in cluster.schedules()]


def checkout(folder, date):
    """The same files, whose dates begin at `date`. An odd `date` reverses their order."""
    make(folder, {"report.sh": "echo $DB $SLOTKEEPER_ROW_RATE", "lib/data": "1", "rows.csv": "rate\n2\n", "db": "swordfish"})
    for age, file in enumerate(sorted(folder.rglob("*"), reverse=date % 2 == 1)):
        os.utime(file, (date + age, date + age))
    return folder


def work_in(folder):
    inputs = {"dir": folder, "each_row": folder / "rows.csv", "env_files": {"DB": folder / "db"}}
    return {"command": ["sh", "report.sh"], **inputs}


def test_an_unchanged_definition_changes_nothing_from_a_fresh_folder_or_an_admin(tmp_path):
    def put(client, folder, **queue):
        work = work_in(folder)
        stages = {"private": {**work, "env": {"KEY": 1}, "private_env": True}, "public": {**work, "env": {"RATE": 2}}}
        return [
            client.put_schedule("job", every="365d", **work, **queue),
            client.put_schedule("stages", every="365d", stages=stages, **queue),
        ]

    # The first administrator's token has no user.
    warnings.filterwarnings("ignore", "your token has no user")
    with invited_cluster(make(tmp_path, {"cluster": None}) / "cluster") as cluster:
        cluster.start_agent("worker")
        alice = cluster.add_user("alice", "team")
        put(alice, checkout(tmp_path / "first", 1_000_000_000), queue="team")

        for number, client in enumerate([alice, cluster.client()]):
            for schedule in put(client, checkout(tmp_path / f"fresh-{number}", 1_100_000_001 + number)):
                assert (schedule["changes"], schedule["owner"], schedule["queue"]) == ([], "alice", "team")

        # The uploads of a real change must serve the owner's runs too.
        changed = make(checkout(tmp_path / "changed", 1_200_000_000), {"db": "marlin", "rows.csv": "rate\n3\n"})
        job, _ = put(cluster.client(), changed)
        assert job["changes"] and (job["owner"], job["queue"]) == ("alice", "team")
        assert outputs(alice, alice.run_schedule(job)) == ["marlin 3\n"]


def test_a_replaced_stage_keeps_its_queue_and_a_new_stage_joins_the_first(cluster, tmp_path):
    for queue in ("one", "two", "three"):
        cluster.request("PUT", f"/v1/queues/{queue}", {})
    work = {"launcher": "sh", "args": ["cat word"], "every": "365d", "dir": make(tmp_path, {"word": "old"})}
    cluster.put_schedule("queues", stages={"a": {"queue": "one"}, "b": {"queue": "two"}, "c": {"queue": "two"}}, **work)

    make(tmp_path, {"word": "new"})
    replaced = cluster.put_schedule("queues", stages={"a": {}, "b": {}, "c": {"queue": "three"}, "d": {}}, **work)
    assert [stage["queue"] for stage in replaced["stages"]] == ["one", "two", "three", "one"]
    run = cluster.wait_pipeline(cluster.run_schedule(replaced), timeout=PATIENCE_SECONDS)
    assert run["schedule"] == "queues"
    assert [outputs(cluster, stage) for stage in run["stages"]] == [["new"]] * 4


def test_without_a_store_files_with_later_dates_in_the_same_order_change_no_schedule(tmp_path):
    with dev_cluster(options=["--store", "off"]) as cluster, shell_agent(cluster, tmp_path):
        cluster.put_schedule("small", "sh", ["ls"], every="365d", dir=checkout(tmp_path / "first", 1_000_000_000))
        fresh = checkout(tmp_path / "fresh", 1_100_000_000)
        assert cluster.put_schedule("small", "sh", ["ls"], every="365d", dir=fresh)["changes"] == []


def test_a_person_schedules_a_command_with_private_values(tmp_path):
    with invited_cluster(tmp_path) as cluster:
        cluster.start_agent("worker")
        alice, bob = (cluster.add_user(name, "team") for name in ("alice", "bob"))
        options = {"command": ["printenv", "KEY", "SLOTKEEPER_ROW_RATE"], "env": {"KEY": "secret"}, "each_row": [{"rate": 2}]}
        hers = alice.put_schedule("hers", every="365d", private_env=True, **options)

        assert (hers["owner"], hers["queue"]) == ("alice", "team")
        assert outputs(alice, alice.run_schedule(hers)) == ["secret\n2\n"]
        assert "secret" not in json.dumps(bob.schedule(hers))
