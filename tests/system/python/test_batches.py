"""Batch jobs through the Python client."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from harness import wait_for
from slotkeeper import Client, Refused, Unavailable

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, secure_cluster, shell_agent


def test_a_tenants_batch_gets_its_files_and_names_its_failures(tmp_path):
    (tmp_path / "input/deep").mkdir(parents=True)
    (tmp_path / "input/deep/word").write_text("hello")
    script = tmp_path / "task.sh"
    script.write_text('#!/bin/sh\ncat input/deep/word deep/word >&2\n[ "$SLOTKEEPER_TASK_INDEX" != 2 ] || exit 3\n')
    script.chmod(0o755)
    with secure_cluster(tmp_path) as admin, shell_agent(admin, tmp_path):
        tenant = Client(admin.server, PATIENCE_SECONDS, token=admin.tenant("team")["token"], tls_ca=admin.ca)
        members = {"files": [script, f"{tmp_path}/input/", f"{tmp_path}/input/."], "tasks": 6, "retries": 1}
        tenant.submit("job", "sh", ["./task.sh"], **members)
        batch = tenant.wait("job", timeout=PATIENCE_SECONDS)
        assert (batch["status"], batch["succeeded"], tenant.job("job")["queue"]) == ("failed", 5, "team")
        assert [(ended["attempt"], ended["exit"]["stderr_tail"]) for ended in batch["failures"]] == [
            (1, "hellohello"),
            (2, "hellohello"),
        ]
        assert [(task["index"], task["cause"]) for task in tenant.tasks("job", "failed")] == [(2, "exit status 3")]
        with pytest.warns(UserWarning, match="status failed, so nothing new runs"):
            assert tenant.submit("job", "sh", ["./task.sh"], **members) == batch
        with pytest.raises(Refused, match="batch_conflict"):
            tenant.submit("job", "sh", ["true"])
        tenant.delete_job("job")
        tenant.submit("job", "sh", ["true"])
        assert tenant.wait("job", timeout=PATIENCE_SECONDS)["status"] == "succeeded"


@pytest.mark.filterwarnings("ignore:.*cannot start on the present machines")
def test_a_batch_has_a_name_and_its_token_as_owner(tmp_path):
    with secure_cluster(tmp_path) as admin:
        tenant = Client(admin.server, PATIENCE_SECONDS, token=admin.tenant("team")["token"], tls_ca=admin.ca)
        tenant.submit("job", "sh", ["true"], name="nightly")
        assert (tenant.job("job")["name"], tenant.job("job")["owner"]) == ("nightly", "team-token")
        with pytest.raises(ValueError, match="with the name 'nightly'"):
            tenant.submit("job", "sh", ["true"], name="weekly")


def test_a_batch_leaves_its_job_as_it_is_and_can_be_measured_and_cancelled():
    with dev_cluster() as cluster:
        epoch = cluster.register("tm-1", 1, launchers=["sh"])
        cluster.put_job("job", priority=3)
        with pytest.raises(ValueError, match="with priority 3"):
            cluster.submit("job", "sh", priority=0)
        cluster.submit("job", "sh", env={"MODE": "fast"}, tasks=2500)
        [slot] = wait_for("a slot", lambda: cluster.allocations("job"))
        assert (cluster.job("job")["priority"], slot["on_disconnect"]["keep_for"]) == (3, "10m")
        assert slot["launch"]["env"]["MODE"] == "fast"
        assert [task["index"] for task in cluster.tasks("job")] == list(range(2500))
        cluster.report_usage(slot, epoch, cpu_cores=0.5, memory_bytes=4096)
        assert [group["mean"] for group in cluster.usage("job")] == [{"cpu_cores": 0.5, "memory_bytes": 4096}]
        with pytest.raises(TimeoutError, match="still running"):
            cluster.wait("job", timeout=0)
        assert cluster.cancel("job")["cancelled"] == 2500
        assert cluster.wait("job", timeout=0)["status"] == "cancelled"


def test_a_wait_outlasts_an_outage_only_after_its_first_answer(monkeypatch):
    outage = Unavailable("no leader", None)
    answers = [outage, {"status": "running"}, outage, {"status": "succeeded"}]

    def request(*_, **__):
        if (answer := answers.pop(0)) is outage:
            raise answer
        return answer

    client, seen = Client("127.0.0.1:1"), []
    monkeypatch.setattr(client, "request", request)
    with pytest.raises(Unavailable):
        client.wait("job")
    assert client.wait("job", on_progress=seen.append) == seen[-1] == {"status": "succeeded"}


@pytest.mark.parametrize("method", ["wait", "wait_pipeline"])
def test_a_wait_lets_the_server_hold_its_reading_and_pauses_only_after_an_early_answer(monkeypatch, method):
    statuses, steps, now = ["running", "running", "running", "succeeded"], [], [0.0]
    held_seconds = [5, 0, 0]

    def request(_method, path, *_, wait=0):
        if wait:
            steps.append(path)
            statuses.pop(0)
            now[0] += held_seconds.pop(0)
        job = {"job_id": "job", "status": statuses[0]}
        return {"pipeline_id": "job", "status": statuses[0], "stages": [job]} if "pipelines" in path else job

    client = Client("127.0.0.1:1")
    monkeypatch.setattr(client, "request", request)
    monkeypatch.setattr("slotkeeper.control.pause", lambda _: steps.append("pause"))
    for module in ("control", "pipelines"):
        monkeypatch.setattr(f"slotkeeper.{module}.time", SimpleNamespace(monotonic=lambda: now[0]))

    assert getattr(client, method)("job", timeout=7)["status"] == "succeeded"
    whole, rest = (f"/v1/jobs/job/batch?wait={wait}ms" for wait in (5000, 2000))
    assert steps == [whole, rest, "pause", rest]


@pytest.mark.filterwarnings("ignore:.*cannot start on the present machines")
def test_bad_input_is_refused_before_the_job_is_created(tmp_path):
    (tmp_path / "full").write_bytes(bytes(1 << 20))
    (tmp_path / "byte").write_text("x")
    os.mkfifo(tmp_path / "pipe")
    with dev_cluster() as cluster:
        for names, error, text in [
            (["full", "byte"], ValueError, "shared storage"),
            (["byte"] * 1001, ValueError, "1000 files"),
            (["pipe"], ValueError, "neither"),
            (["absent"], FileNotFoundError, "absent"),
        ]:
            with pytest.raises(error, match=text):
                cluster.submit("job", "sh", files=[tmp_path / name for name in names])
        with pytest.raises(TypeError, match="lists"):
            cluster.submit("job", "sh", "echo hello")
        assert list(cluster.items("/v1/jobs")) == []
        assert cluster.submit("job", "sh", files=[tmp_path / "full"])["status"] == "waiting"


def test_a_task_gets_its_signal_before_the_time_limit_and_is_refused_too_long_a_grace(tmp_path: Path) -> None:
    with dev_cluster() as cluster, shell_agent(cluster, tmp_path, "launchers.sh.stop_grace_max = '1m'"):
        script = "trap 'kill $!; exit 7' USR1; sleep 600 & wait"
        cluster.submit("saves", "sh", [script], max_duration="10m", signal="USR1@595s", stop_grace="1m")
        assert cluster.wait("saves", timeout=PATIENCE_SECONDS)["status"] == "failed"
        assert [ended["exit_code"] for ended in cluster.attempts("saves")] == [7]
        with pytest.raises(Refused, match="stop_grace_max"):
            cluster.submit("slow", "sh", ["true"], stop_grace="2m")


def test_dropped_records_give_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    client, answers = Client("127.0.0.1:1"), [{"attempts_dropped": 5}, {"items": [{"task": 9}]}]
    monkeypatch.setattr(client, "request", lambda *_: answers.pop(0))
    with pytest.warns(UserWarning, match="the 5 oldest attempts"):
        assert list(client.attempts("job")) == [{"task": 9, "job_id": "job"}]
