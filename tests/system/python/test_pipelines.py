"""Pipelines, secrets, and changed schedules."""

import json
from datetime import UTC, date, datetime, timedelta
from functools import partial

import pytest
from slotkeeper import Blocked, Client, Pipeline, Refused, Stage

from .dev_cluster import PATIENCE_SECONDS, invited_cluster, outputs, shell_cluster
from .interfaces import Differs, Refusal, both_interfaces, check, connect, examples, refused

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")

SCORE = "test $SLOTKEEPER_ROW_RATE != 9 -o $SLOTKEEPER_ATTEMPT = 2 && echo $SLOTKEEPER_ROW_RATE >score"
GRID = {"args": [SCORE], "each_row": [{"rate": 1}, {"rate": 9}], "required_results": "score"}
MERGE = {"args": ["cat inputs/grid/*/score"], "input_from": "grid"}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent"), "launchers.sh.env_allowed = ['DB', 'KEY']") as started:
        yield started


@pytest.fixture
def project(tmp_path):
    (tmp_path / "db").write_bytes("\ufeffswordfish\r\n".encode())
    (tmp_path / "script").write_text("first")
    return tmp_path


def statuses(pipeline):
    return pipeline["status"], [stage["status"] for stage in pipeline["stages"]]


def finished(cluster, pipeline):
    return cluster.wait_pipeline(pipeline, timeout=PATIENCE_SECONDS)


def test_a_failed_pipeline_is_retried_as_a_whole(cluster):
    stages = {"grid": GRID, "merge": MERGE, "alert": {"args": ["false"], "after_failure": "merge"}}
    pipeline = cluster.submit_pipeline("whole", stages, launcher="sh")
    assert set(pipeline) >= Pipeline.__required_keys__ and set(pipeline["stages"][0]) >= Stage.__required_keys__
    assert statuses(finished(cluster, pipeline)) == ("failed", ["failed", "waiting", "waiting"])

    cluster.retry_pipeline(pipeline)
    assert statuses(finished(cluster, "whole")) == ("succeeded", ["succeeded", "succeeded", "skipped"])
    assert outputs(cluster, pipeline["stages"][1]) == ["1\n9\n"]


def test_a_stage_goes_on_without_the_failed_rows(cluster):
    merge = {"args": ["cat inputs/grid/*/score inputs/grid.rows"], "input_from": "grid", "after_any": "grid"}
    pipeline = cluster.submit_pipeline("partial", {"grid": GRID, "merge": merge}, launcher="sh")
    missing_input = "`partial-merge` has succeeded without the failed tasks"
    with pytest.warns(UserWarning, match=missing_input):
        assert statuses(finished(cluster, pipeline)) == ("failed", ["failed", "succeeded"])
    assert outputs(cluster, "partial-merge") == ["1\nslotkeeper_task,slotkeeper_line,rate\n0,2,1\n"]

    with pytest.warns(UserWarning, match=missing_input) as caught:
        cluster.retry_pipeline(pipeline)
    assert [warning.filename for warning in caught] == [__file__]

    with pytest.warns(UserWarning, match=missing_input):
        assert statuses(finished(cluster, pipeline)) == ("succeeded", ["succeeded", "succeeded"])


def test_a_wait_ends_at_its_timeout_a_cancellation_or_a_failure_outside(cluster):
    stages = {"a": {"args": ["sleep 600"]}, "b": {"args": ["true"], "after_any": "a"}}
    pipeline = cluster.submit_pipeline("slow", stages, launcher="sh")
    with pytest.raises(TimeoutError, match="slow-a"):
        cluster.wait_pipeline(pipeline, timeout=timedelta(milliseconds=100))
    cluster.cancel_pipeline(pipeline)
    assert statuses(finished(cluster, pipeline)) == ("cancelled", ["cancelled", "cancelled"])

    outside = cluster.submit("outside", "sh", ["false"])
    with pytest.raises(Blocked, match="`outside`"):
        finished(cluster, cluster.submit_pipeline("blocked", {"a": {"args": ["true"], "after": outside}}, launcher="sh"))


def test_a_refused_pipeline_leaves_no_job(cluster):
    with pytest.raises(Refused, match="no job `absent`"):
        cluster.submit_pipeline("bad", {"a": {}, "b": {"after": "absent"}}, launcher="sh")
    with pytest.raises(Refused, match="unknown_job"):
        cluster.job("bad-a")
    with pytest.raises(TypeError, match="maps the name"):
        cluster.submit_pipeline("bad", [GRID])


@both_interfaces
def test_a_secret_reaches_its_task_and_no_uploaded_folder(interface, cluster, project):
    secret = {"dir": project, "env_files": {"DB": project / "db"}}
    batch = connect(interface, cluster).submit(None, "sh", ['echo "$(ls) [$DB]"; test $SLOTKEEPER_ATTEMPT = 2'], **secret)
    assert cluster.wait(batch, timeout=PATIENCE_SECONDS)["status"] == "failed"
    assert b"".join(cluster.logs(batch)) == b"script [swordfish]\n"
    assert outputs(cluster, cluster.retry(batch, dir=project)) == ["script [swordfish]\n"]
    assert "swordfish" not in json.dumps(cluster.batch(batch))


def test_a_secret_reaches_only_its_own_stage(cluster, project):
    stages = {"a": {"dir": project}, "b": {"env_files": {"DB": project / "db"}, "env": {"KEY": "own"}}}
    pipeline = cluster.submit_pipeline("apart", stages, launcher="sh", args=["echo $(ls) $DB $KEY"], env={"KEY": "common"})
    assert [outputs(cluster, stage) for stage in pipeline["stages"]] == [["script common\n"], ["swordfish own\n"]]


def no_value(python, command_line=None):
    return Refusal(Differs(f"the file of `DB`.*{python}", f"the secret `DB`.*{command_line or python}"))


SECRETS = {
    "several lines": ("\ufeffé=1\r\n\ntwo\r\n\n".encode(), ["é=1\r\n\ntwo"]),
    "Base64": (b"YQ==\n", ["YQ=="]),
    "an equals sign": (b"pass=word", ["pass=word"]),
    "empty": (b"", no_value("1 byte to", "empty")),
    "a line end": (b"\n", no_value("1 byte to", "empty")),
    "too large": (b"hush" * 20_000, no_value("64 KiB", "more than 65536 bytes")),
    "NUL": (b"hush\0", no_value("without NUL", "not UTF-8")),
    "Latin-1": (b"hush\xff", no_value("not UTF-8")),
    "UTF-16": ("hush".encode("utf-16"), Differs(no_value("not UTF-8"), ["hush"])),
    "its own name": (b"A=1\nexport DB=hush", no_value("a line `DB=")),
    "another name": (b"# A comment\nKEY = hush", no_value("list of variables")),
    "several names": (b"user=me\r\nword=hush", no_value("list of variables")),
    "a blank at the end": (b"hush \n", Refusal("blanks at the start or the end of the file")),
}


@examples(SECRETS)
def test_a_file_gives_a_secret_or_is_refused_without_its_content(interface, cluster, tmp_path, given, expected):
    (tmp_path / "db").write_bytes(given)
    submit = partial(connect(interface, cluster).submit, None, "sh", ['printf %s "$DB"'], env_files={"DB": tmp_path / "db"})
    assert "hush" not in check(interface, lambda: outputs(cluster, submit()), expected)


@both_interfaces
def test_a_secret_is_no_input_file(interface, cluster, project):
    with refused(interface, "would send the secret"):
        connect(interface, cluster).submit(None, "sh", files=[project], env_files={"DB": project / "db"})


@both_interfaces
def test_a_value_in_place_of_the_file_is_refused(interface, cluster):
    with refused(interface, Differs("the file of `DB`", "the secret `DB`"), FileNotFoundError) as caught:
        connect(interface, cluster).submit(None, "sh", env_files={"DB": "hush"})
    assert "hush" not in str(caught.value)


def test_a_scheduled_pipeline_is_changed_and_made_up(cluster, project):
    report = {"args": ['echo $(ls) $(cat script) "$DB" $SLOTKEEPER_RUN_AT'], "after": "first", "dir": project}
    stages = {"first": {"args": ["true"]}, "report": {**report, "env_files": {"DB": project / "db"}}}
    dates = {"every": "0 2 * * *", "zone": "Asia/Tokyo", "begin": "2100-01-01T00:00:00Z"}
    nightly = cluster.put_schedule("nightly", "sh", stages=stages, **dates)
    assert nightly["next_run_at"] == "2100-01-01T17:00:00.000Z"

    def made_up(at):
        return outputs(cluster, finished(cluster, cluster.run_schedule(nightly, at=at))["stages"][1])

    assert made_up(date(2025, 1, 1)) == ["script first swordfish 2025-01-01T02:00:00+09:00\n"]

    (project / "script").write_text("second")
    (project / "new").write_text("marlin")
    changed = cluster.set_schedule(nightly, every="0 3 * * *", dir=project, env_files={"DB": project / "new"})
    assert changed["changes"] == [
        "every: 0 2 * * * -> 0 3 * * *",
        "stage report, dir: changed",
        "stage report, env_file DB: changed",
    ]
    assert made_up(datetime(2025, 1, 2, tzinfo=UTC)) == ["script second marlin 2025-01-02T09:00:00+09:00\n"]
    assert [len(run["stages"]) for run in cluster.schedule(nightly)["runs"]] == [2, 2]
    with pytest.raises(Refused, match="has succeeded"):
        made_up(datetime(2025, 1, 2, tzinfo=UTC))
    finished(cluster, cluster.run_schedule(nightly, at=datetime(2025, 1, 2, tzinfo=UTC), repeat=True))

    with pytest.raises(TypeError, match="needs an option"):
        cluster.set_schedule(nightly)
    with pytest.warns(UserWarning, match="the schedule of that name is unchanged"):
        cluster.submit("nightly", "sh", ["true"])


def test_a_replacement_makes_a_private_value_readable_only_on_request(cluster, project):
    for private in ({"env_files": {"DB": project / "db"}}, {"env": {"DB": 1}, "private_env": True}):
        cluster.put_schedule("private", "sh", every="365d", **private)
        with pytest.raises(ValueError, match="has private values"):
            cluster.put_schedule("private", "sh", every="365d", env={"DB": 1})

    replaced = cluster.put_schedule("private", "sh", every="365d", env={"DB": 1}, private_env=False)
    assert replaced["changes"] == ["private_env: removed; it was true"]


def test_an_operator_hands_a_schedule_over_with_its_secret(tmp_path_factory, project):
    with invited_cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start_agent("worker")
        alice, bob = (cluster.add_user(name, "team") for name in ("alice", "bob"))
        hers = alice.put_schedule("hers", every="365d", command=["printenv", "DB"], env_files={"DB": project / "db"})
        with pytest.raises(Refused, match="forbidden"):
            bob.set_schedule(hers, owner="bob")

        assert cluster.client().set_schedule(hers, owner="bob")["changes"] == ["owner: alice -> bob"]
        assert outputs(bob, bob.run_schedule(hers)) == ["swordfish\n"]

        token_file = cluster.create_token("shared", "--role", "tenant", "--queue", "team")
        shared = Client(cluster.servers, PATIENCE_SECONDS, token_file=token_file, tls_ca=cluster.ca)
        with pytest.warns(UserWarning, match="the whole queue can use the secret `DB`"):
            shared.submit(command=["true"], env_files={"DB": project / "db"})


def test_a_retry_changes_the_gpus(cluster):
    with pytest.warns(UserWarning, match="cannot start"):
        batch = cluster.submit(None, "sh", ["echo done"], gpus=1)
    assert outputs(cluster, cluster.retry(cluster.cancel(batch), gpus=0)) == ["done\n"]
