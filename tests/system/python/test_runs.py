"""The id of a pipeline, or of a schedule's run, in the calls for jobs."""

import pickle
from functools import partial

import pytest
from slotkeeper import Incomplete, PipelineFailed, Refused

from .dev_cluster import PATIENCE_SECONDS, invited_cluster, shell_cluster
from .test_download import names

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")

STAGES = {
    "setup": {"args": ["true"]},
    "train": {"args": ["echo $SLOTKEEPER_TASK_INDEX | tee score; touch note"], "tasks": 2, "required_results": "score"},
    "report": {"args": ["echo done; mkdir out; touch out/page note"], "after": "train", "required_results": "out/page"},
    "alert": {"args": ["true"], "after_any_failure": ["train", "report"], "results": "mail"},
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent")) as started:
        yield started


@pytest.fixture(scope="module")
def run(cluster):
    run_id = cluster.run_schedule(cluster.put_schedule("nightly", "sh", every="365d", stages=STAGES))
    cluster.wait_pipeline(run_id, timeout=PATIENCE_SECONDS)
    return run_id


def failed_run(cluster, run_id, stages):
    with pytest.raises(PipelineFailed):
        cluster.wait_pipeline(cluster.submit_pipeline(run_id, stages, launcher="sh"), timeout=PATIENCE_SECONDS)
    return run_id


def test_the_lists_cover_all_stages_or_the_named_one(cluster, run):
    for subject in (run, cluster.pipeline(run), cluster.schedule("nightly")["runs"][0]):
        tasks = [(task["stage"], task["index"]) for task in cluster.tasks(subject)]
        assert tasks == [("setup", 0), ("train", 0), ("train", 1), ("report", 0), ("alert", 0)]
    assert [task["stage"] for task in cluster.tasks(run, "cancelled")] == ["alert"]
    assert [task["index"] for task in cluster.tasks(run, stage="train")] == [0, 1]

    for listed in (cluster.attempts, cluster.processes):
        assert [item["job_id"] for item in listed(run)] == [f"{run}-{name}" for name in ("setup", "train", "train", "report")]
        assert [b"".join(cluster.logs(item)) for item in listed(run, stage="train", task=1)] == [b"1\n"]


def test_output_and_files_come_from_the_named_stage(cluster, run):
    assert b"".join(cluster.logs(run, stage="report")) == b"done\n"
    assert b"".join(cluster.logs(run, stage="train", task=1, follow=True)) == b"1\n"
    assert b"".join(cluster.read_file(run, "score", stage="train", task=0)) == b"0\n"
    assert [entry["name"] for entry in cluster.files(run, "out", stage="report")] == ["page"]


def test_a_call_that_needs_one_stage_names_the_stages(cluster, run, tmp_path):
    with_task = [cluster.logs, cluster.attempts, cluster.processes, partial(cluster.download, to=tmp_path)]
    calls = [cluster.logs, partial(cluster.logs, follow=True), cluster.files, partial(cluster.read_file, path="score")]
    for call in [*calls, *(partial(call, task=0) for call in with_task), partial(cluster.logs, task=0, follow=True)]:
        with pytest.raises(TypeError, match="has several stages; name one with `stage`: setup, train, report, alert"):
            call(run)
        with pytest.raises(LookupError, match="has no stage `trian`, but only setup, train"):
            call(run, stage="trian")


def test_a_run_with_one_stage_needs_no_name(cluster):
    pipeline = cluster.submit_pipeline("single", {"only": {"args": ["echo one"]}}, launcher="sh")
    assert b"".join(cluster.logs(pipeline, follow=True)) == b"one\n"


def test_a_call_for_a_single_job_names_the_jobs_of_the_stages(cluster, run):
    for call in (cluster.job, cluster.batch, cluster.wait, cluster.cancel, cluster.hold, cluster.retry, cluster.delete_job):
        with pytest.raises(Refused, match=f"unknown_job: `{run}` is a pipeline.*{run}-train.*`wait_pipeline`"):
            call(run)
    with pytest.raises(TypeError, match="is a pipeline, and a single job is needed"):
        cluster.submit(None, "sh", ["true"], after=cluster.pipeline(run))


def test_an_unknown_id_stays_an_unknown_job(cluster, run, tmp_path):
    for call in (cluster.tasks, cluster.attempts, cluster.logs, partial(cluster.download, to=tmp_path)):
        with pytest.raises(Refused, match="unknown_job"):
            call("absent")
        with pytest.raises(Refused, match="no pipeline"):
            call(f"{run}-train", stage="train")


DOWNLOADS = {
    "the results": ({}, ["train/0/score", "train/1/score", "report/0/out/page"]),
    "a path of one stage": ({"path": "out/page"}, ["report/0/out/page"]),
    "a path of several stages": ({"path": "note"}, ["train/0/note", "train/1/note", "report/0/note"]),
    "a pattern for each stage": ({"path": ["s*e", "**/page"]}, ["train/0/score", "train/1/score", "report/0/out/page"]),
    "one stage": ({"stage": "train"}, ["0/score", "1/score"]),
    "one task": ({"stage": "train", "task": 1}, ["score"]),
}


@pytest.mark.parametrize(("options", "expected"), DOWNLOADS.values(), ids=DOWNLOADS)
def test_a_download_gives_each_stage_a_folder(cluster, run, tmp_path, options, expected):
    assert cluster.download(run, to=tmp_path, **options) == [tmp_path / name for name in expected]
    assert names(tmp_path) == sorted(expected)


def test_a_path_that_no_stage_has_is_missing(cluster, run, tmp_path):
    with pytest.raises(Incomplete, match=r"stage train: tasks 0, 1: no file matches `.*absent`") as caught:
        cluster.download(run, ["out/page", "*.absent"], to=tmp_path)
    assert caught.value.files == [tmp_path / "report/0/out/page"]
    assert "out/page" not in str(caught.value)


def test_a_download_names_a_failed_stage_and_a_task_without_the_file(cluster, tmp_path):
    stages = {
        "rows": {"args": ["[ $SLOTKEEPER_TASK_INDEX = 1 ] || touch part"], "tasks": 2},
        "check": {"args": ["false"]},
        "report": {"args": ["touch page"], "after": "check", "required_results": "page"},
    }
    run = failed_run(cluster, "broken", stages)
    with pytest.raises(Incomplete, match="pipeline `broken` is not complete\n  stage check: task 0: the status is failed"):
        cluster.download(run, to=tmp_path)

    with pytest.raises(Incomplete, match=r"stage rows: task 1: .*part") as caught:
        cluster.download(run, "part", to=tmp_path)
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.files, list(error.missing)) == ([tmp_path / "rows/0/part"], ["rows", "check"])


def test_a_download_needs_a_path_if_no_stage_declares_results(cluster, tmp_path):
    pipeline = cluster.submit_pipeline("bare", {"a": {}, "b": {}}, launcher="sh", args=["true"])
    with pytest.raises(ValueError, match="declares results; name a path"):
        cluster.download(cluster.wait_pipeline(pipeline, timeout=PATIENCE_SECONDS), to=tmp_path)


def test_a_stage_name_does_not_lead_out_of_the_local_folder(cluster, run, tmp_path, monkeypatch):
    pipeline = cluster.pipeline(run)
    pipeline["stages"][1]["stage"] = ".."
    monkeypatch.setattr(cluster, "pipeline", lambda _run: pipeline)
    with pytest.raises(Incomplete, match="no file name"):
        cluster.download(run, to=tmp_path / "out")
    assert names(tmp_path) == ["out/report/0/out/page"]


def test_a_stage_of_another_queue_is_not_left_out_in_silence(tmp_path):
    with invited_cluster(tmp_path) as cluster:
        cluster.start_agent("worker")
        admin, alice, _ = cluster.client(), cluster.add_user("alice", "lab"), cluster.add_user("bob", "shop")
        admin.submit_pipeline("mixed", {"seen": {"queue": "lab"}, "unseen": {"queue": "shop"}}, command=["echo", "out"])

        assert alice.wait_pipeline("mixed", timeout=PATIENCE_SECONDS)["status"] == "succeeded"
        assert [task["status"] for task in alice.tasks("mixed", stage="seen")] == ["succeeded"]
        with pytest.raises(LookupError, match="may not see"):
            list(alice.tasks("mixed"))
        with pytest.raises(Incomplete, match="may not see"):
            alice.download("mixed", to=tmp_path / "out")
