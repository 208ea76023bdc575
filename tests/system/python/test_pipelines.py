"""Pipelines, secrets, and changed schedules."""

import json
import pickle
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, date, datetime, timedelta
from functools import partial

import pytest
from harness import wait_for
from slotkeeper import AwaitedStage, Blocked, Client, Pipeline, PipelineFailed, Refused, RunOfBatch, Stage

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


def failed(cluster, pipeline, message):
    with pytest.raises(PipelineFailed, match=message) as caught:
        finished(cluster, pipeline)
    return pickle.loads(pickle.dumps(caught.value)).pipeline


def until_exists(file):
    return f"until [ -e {file} ]; do sleep 0.05; done"


def test_a_failed_pipeline_is_retried_as_a_whole(cluster):
    stages = {"grid": GRID, "merge": MERGE, "alert": {"args": ["false"], "after_failure": "merge"}}
    pipeline = cluster.submit_pipeline("whole", stages, launcher="sh")
    ended = failed(cluster, pipeline, "`whole` has not succeeded: stage `grid` has failed in 1 of 2 tasks$")
    assert statuses(ended) == ("failed", ["failed", "skipped", "skipped"])

    cluster.retry_pipeline(pipeline)
    assert statuses(finished(cluster, "whole")) == ("succeeded", ["succeeded", "succeeded", "skipped"])
    assert outputs(cluster, pipeline["stages"][1]) == ["1\n9\n"]


def test_the_types_name_the_members_of_a_pipeline_and_its_batches(cluster):
    pipeline = cluster.submit_pipeline("typed", {"a": {"tasks": 2}, "b": {"after_any": "a"}}, launcher="sh", args=["true"])
    pipeline = finished(cluster, pipeline)
    first, second = pipeline["stages"]
    run = cluster.batch(second)["run"]

    assert (first["tasks"], first["succeeded"], first["failed"], pipeline["schedule"]) == (2, 2, 0, None)
    assert second["waits_for"] == [{"stage": "a", "condition": "after_any"}]
    assert run == {"id": "typed", "stage": "b", "schedule": None}
    for kind, answer in [(Pipeline, pipeline), (Stage, second), (AwaitedStage, second["waits_for"][0]), (RunOfBatch, run)]:
        assert set(kind.__annotations__) <= set(answer)


def test_a_retry_repeats_a_stage_that_went_on_without_the_failed_rows(cluster):
    merge = {"args": ["cat inputs/grid/*/score inputs/grid.rows"], "input_from": "grid", "after_any": "grid"}
    pipeline = cluster.submit_pipeline("partial", {"grid": GRID, "merge": merge}, launcher="sh")
    assert statuses(failed(cluster, pipeline, "stage `grid`")) == ("failed", ["failed", "succeeded"])
    assert outputs(cluster, "partial-merge") == ["1\nslotkeeper_task,slotkeeper_line,rate\n0,2,1\n"]

    assert statuses(finished(cluster, cluster.retry_pipeline(pipeline))) == ("succeeded", ["succeeded", "succeeded"])
    assert outputs(cluster, "partial-merge") == ["1\n9\nslotkeeper_task,slotkeeper_line,rate\n0,2,1\n1,3,9\n"]


def test_a_wait_lasts_until_the_stage_that_tidies_up_has_ended(cluster, tmp_path):
    stages = {
        "train": {"args": ["false"]},
        "report": {"args": ["true"], "after": "train"},
        "alert": {"args": ["true"], "after_any_failure": ["train", "report"]},
        "tidy": {"args": [until_exists(tmp_path / "go")], "after_any": ["report", "alert"]},
    }
    pipeline = cluster.submit_pipeline("tidy", stages, launcher="sh")
    wait_for("the last stage", lambda: cluster.batch("tidy-tidy")["running"], PATIENCE_SECONDS)
    with pytest.raises(TimeoutError, match=r"unfinished jobs: `tidy-tidy`$"):
        cluster.wait_pipeline(pipeline, timeout=0)

    (tmp_path / "go").touch()
    ended = failed(cluster, pipeline, "has not succeeded: stage `train` has failed$")
    assert statuses(ended) == ("failed", ["failed", "skipped", "succeeded", "succeeded"])


def test_a_stage_that_fails_to_tidy_up_fails_the_wait(cluster):
    stages = {"work": {"args": ["true"]}, "tidy": {"args": ["false"], "after_any": "work"}}
    failed(cluster, cluster.submit_pipeline("untidy", stages, launcher="sh"), "stage `tidy` has failed")


def test_a_batch_starts_after_one_of_several_jobs_has_failed(cluster):
    good, bad = cluster.submit(None, "sh", ["true"]), cluster.submit(None, "sh", ["false"])
    assert outputs(cluster, cluster.submit(None, "sh", ["echo alert"], after_any_failure=[good, bad])) == ["alert\n"]

    unneeded = cluster.submit(None, "sh", ["true"], after_any_failure=good)
    assert cluster.wait(unneeded, timeout=PATIENCE_SECONDS)["status"] == "cancelled"


def test_a_wait_for_a_skipped_stage_names_the_failed_stage(cluster):
    stages = {"a": {"args": ["false"]}, "b": {"after": "a"}, "c": {"after": "b"}}
    stages |= {"good": {}, "alert": {"after_failure": "good"}, "page": {"after": "alert"}}
    failed(cluster, cluster.submit_pipeline("chain", stages, launcher="sh", args=["true"]), "stage `a` has failed$")

    for wait in (partial(cluster.wait, timeout=PATIENCE_SECONDS), partial(cluster.logs, follow=True)):
        for job in ("chain-b", "chain-c"):
            with pytest.raises(Blocked, match=rf"`{job}` waits for job `chain-a`, whose status is failed; `retry\('chain-a'\)`"):
                wait(job)
    # No retry would start these two.
    assert [cluster.wait(job)["status"] for job in ("chain-alert", "chain-page")] == ["cancelled", "cancelled"]


def test_a_wait_outlasts_the_restart_of_a_running_stage(cluster, tmp_path):
    slow_to_stop = f"[ $SLOTKEEPER_ATTEMPT = 2 ] || {{ trap '' TERM; touch {tmp_path}/up; {until_exists(tmp_path / 'go')}; }}"
    stages = {"a": {"args": ["[ $SLOTKEEPER_ATTEMPT = 2 ]"]}, "b": {"args": [slow_to_stop], "after_any": "a", "stop_grace": "2m"}}
    pipeline = cluster.submit_pipeline("restart", stages, launcher="sh")
    wait_for("the second stage", (tmp_path / "up").exists, PATIENCE_SECONDS)
    cluster.retry_pipeline(pipeline)
    assert outputs(cluster, "restart-a") == [""]

    with pytest.raises(TimeoutError):
        cluster.wait_pipeline(pipeline, timeout=0)
    (tmp_path / "go").touch()
    assert statuses(finished(cluster, pipeline)) == ("succeeded", ["succeeded", "succeeded"])


def test_a_wait_names_a_deleted_stage(cluster):
    pipeline = cluster.submit_pipeline("deleted", {"a": {}, "b": {"hold": True}}, launcher="sh", args=["true"])
    cluster.delete_job("deleted-b")
    failed(cluster, pipeline, "stage `b`")


def test_a_wait_warns_of_a_stage_that_fits_no_machine_and_of_a_missing_result(cluster):
    with pytest.warns(UserWarning, match="cannot start"):
        pipeline = cluster.submit_pipeline("large", {"a": {"gpus": 1}}, launcher="sh", args=["true"], results="model")
    with pytest.warns(UserWarning, match="`large-a` cannot start"), pytest.raises(TimeoutError):
        cluster.wait_pipeline(pipeline, timeout=0)

    cluster.retry(cluster.cancel("large-a"), gpus=0)
    with pytest.warns(UserWarning, match="`large-a`: results of task 0 are missing"):
        finished(cluster, pipeline)


def test_a_wait_and_a_retry_with_a_new_secret_outlast_the_leader(tmp_path, project, monkeypatch):
    load = {"args": [f'{until_exists(tmp_path / "go")}; echo $DB; [ "$DB" = marlin ]'], "env_files": {"DB": project / "db"}}
    stages = {"load": load, "report": {"after": "load"}, "tidy": {"after_any": "report"}}
    (tmp_path / "agent").mkdir()

    with shell_cluster(tmp_path / "agent", "launchers.sh.env_allowed = ['DB']") as cluster, ThreadPoolExecutor() as pool:
        pipeline = cluster.submit_pipeline("moved", stages, launcher="sh", args=["true"])
        wait_for("the first stage", lambda: cluster.batch("moved-load")["running"], PATIENCE_SECONDS)
        is_waiting, read = threading.Event(), cluster._next_reading
        monkeypatch.setattr(cluster, "_next_reading", lambda *arguments: is_waiting.set() or read(*arguments))
        waiting = pool.submit(failed, cluster, pipeline, "stage `load` has failed$")

        assert is_waiting.wait(PATIENCE_SECONDS)
        cluster.dev("kill", "leader")
        (tmp_path / "go").touch()
        assert statuses(waiting.result()) == ("failed", ["failed", "skipped", "succeeded"])

        (project / "db").write_text("marlin")
        retried = finished(cluster, cluster.retry_pipeline(pipeline, env_files={"DB": project / "db"}))
        assert statuses(retried) == ("succeeded", ["succeeded"] * 3)
        assert b"".join(cluster.logs(pipeline, stage="load")) == b"marlin\n"


def test_a_wait_ends_at_its_timeout_a_cancellation_or_a_failure_outside(cluster):
    stages = {"a": {"args": ["sleep 600"]}, "b": {"args": ["true"], "after_any": "a"}}
    pipeline = cluster.submit_pipeline("slow", stages, launcher="sh")
    with pytest.raises(TimeoutError, match="slow-a"):
        cluster.wait_pipeline(pipeline, timeout=timedelta(milliseconds=100))
    cluster.cancel_pipeline(pipeline)
    assert statuses(failed(cluster, pipeline, "stage `a` was cancelled")) == ("cancelled", ["cancelled", "cancelled"])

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


NEEDS_NEW_SECRET = 'echo $(ls) "$DB"; [ "$DB" = marlin ]'


def test_a_retry_takes_a_new_secret_and_keeps_both_files_out_of_the_folder(cluster, project):
    batch = cluster.submit(None, "sh", [NEEDS_NEW_SECRET], env_files={"DB": project / "db"})
    assert cluster.wait(batch, timeout=PATIENCE_SECONDS)["status"] == "failed"

    (project / "new").write_text("marlin\n")
    with pytest.raises(ValueError, match="has no secret `KEY`, and a retry adds none"):
        cluster.retry(batch, env_files={"DB": project / "new", "KEY": project / "new"})
    assert outputs(cluster, cluster.retry(batch, dir=project, env_files={"DB": project / "new"})) == ["script marlin\n"]


def test_the_retry_of_a_pipeline_gives_a_new_secret_to_the_stages_that_have_it(cluster, project):
    for queue in ("second", "third"):
        cluster.request("PUT", f"/v1/queues/{queue}", {})
    load = {"args": [NEEDS_NEW_SECRET], "env_files": {"DB": project / "db"}}
    stages = {
        "a": {"args": ['echo "[$DB]"']},
        "b": {**load, "queue": "second"},
        "c": {**load, "queue": "third", "after": "b"},
        "d": {"args": ['echo "$KEY[$DB]"'], "env_files": {"KEY": project / "db"}, "after": "c"},
    }
    pipeline = cluster.submit_pipeline("rotated", stages, launcher="sh")
    ended = failed(cluster, pipeline, "stage `b` has failed$")

    (project / "new").write_text("marlin")
    with pytest.raises(ValueError, match="no stage has the secret `OTHER`"):
        cluster.retry_pipeline(pipeline, env_files={"DB": project / "new", "OTHER": project / "new"})
    assert cluster.pipeline(pipeline) == ended

    (project / "key").write_text("tuna ")
    new = {"DB": project / "new", "KEY": project / "key"}
    with pytest.raises(ValueError, match="blanks"):
        cluster.retry_pipeline(pipeline, env_files=new)
    retried = finished(cluster, cluster.retry_pipeline(pipeline, env_files=new, confirmed=True))
    assert [outputs(cluster, stage)[0] for stage in retried["stages"]] == ["[]\n", "marlin\n", "marlin\n", "tuna []\n"]


@pytest.mark.parametrize("run", ["named-run", "unnamed-run"])
def test_the_new_folder_of_a_stage_lacks_the_secrets_of_the_other_stages(cluster, project, monkeypatch, run):
    stages = {"a": {"args": ["true"], "env_files": {"DB": project / "db"}}, "b-2": {"args": ["ls; [ -e script ]"]}}
    failed(cluster, cluster.submit_pipeline(run, stages, launcher="sh"), "stage `b-2`")

    if run == "unnamed-run":
        # As a server of 0.7.0 answers.
        read = cluster.batch
        monkeypatch.setattr(cluster, "batch", lambda job: {name: value for name, value in read(job).items() if name != "run"})
    assert outputs(cluster, cluster.retry(f"{run}-b-2", dir=project)) == ["script\n"]


def no_value(python, command_line=None):
    return Refusal(Differs(f"the file of `DB`.*{python}", f"the secret `DB`.*{command_line or python}"))


SECRETS = {
    "several lines": ("\ufeffé=1\r\n\ntwo\r\n\n".encode(), ["é=1\r\n\ntwo\r\n\n"]),
    "several lines with blanks": (b" one\ntwo \n", [" one\ntwo \n"]),
    "several lines without an end": (b"one\ntwo", ["one\ntwo"]),
    "one line with several ends": (b"one\r\n\n", ["one"]),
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


def test_a_replacement_without_its_secret_does_not_upload_the_file(cluster, project):
    cluster.put_schedule("forgotten", "sh", ["ls"], every="365d", dir=project, env_files={"DB": project / "db"})
    replaced = cluster.put_schedule("forgotten", "sh", ["ls"], every="365d", dir=project)
    assert outputs(cluster, cluster.run_schedule(replaced)) == ["script\n"]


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
