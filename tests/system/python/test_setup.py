"""The options of a set-up, its output and its failure. `system/cluster` tests the agent's side."""

import pickle

import pytest
from harness import wait_for
from slotkeeper import PipelineFailed, Refused, ServiceFailed

from .dev_cluster import PATIENCE_SECONDS, outputs, shell_cluster

# A warning that no test expects is a fault.
pytestmark = pytest.mark.filterwarnings("error::UserWarning")

FAILING = "echo searching; echo error: no such package >&2; exit 3"
CAUSE = "setup_failed: the command exited with status 3: error: no such package"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with shell_cluster(tmp_path_factory.mktemp("agent")) as started:
        yield started


def setup_output(cluster, job, **options):
    return b"".join(cluster.logs(job, setup=True, **options)).decode()


def test_a_setup_runs_again_only_for_another_key_or_when_fresh(cluster, tmp_path):
    folder, count = tmp_path / "job", tmp_path / "count"
    folder.mkdir()
    command = f'echo built; echo >>{count}; wc -l <{count} >"$SLOTKEEPER_SETUP_DIR/number"'

    def build_number(packages, **options):
        (folder / "packages").write_text(packages)
        batch = cluster.submit(None, "sh", ['cat "$SLOTKEEPER_SETUP_DIR/number"'], dir=folder, tasks=6, **options)
        [number] = set(outputs(cluster, batch))
        assert setup_output(cluster, batch) == "built\n"
        return int(number)

    assert build_number("a", setup=command, setup_key="packages") == 1
    assert build_number("a", setup={"run": command, "key": ["packages"]}) == 1
    assert build_number("b", setup={"run": command}, setup_key=[(folder / "packages").relative_to(folder)]) == 2
    assert build_number("b", setup=command, setup_key="packages", setup_fresh=True) == 3
    assert build_number("b", setup={"run": command, "key": "packages", "fresh": True}) == 4


def test_a_setup_is_followed_while_its_tasks_wait(cluster, tmp_path):
    command = f"echo begun; until [ -e {tmp_path}/go ]; do sleep 0.05; done; echo done >&2"
    batch = cluster.submit(None, "sh", ["echo task"], tasks=3, setup=command)
    pieces = cluster.logs(batch, setup=True, follow=True)
    assert next(pieces) == b"begun\n"
    wait_for("the status", lambda: all(task.get("last_attempt", {}).get("setting_up") for task in cluster.tasks(batch)))

    (tmp_path / "go").touch()
    assert b"".join(pieces) == b"done\n"
    assert outputs(cluster, batch) == ["task\n"] * 3
    assert sorted(setup_output(cluster, batch, task=task) for task in range(3)) == ["", "", "begun\ndone\n"]


def test_a_failed_setup_of_a_stage_is_named(cluster):
    stages = {"good": {"setup": "true"}, "bad": {"tasks": 3, "after": "good"}}
    run = cluster.submit_pipeline("run", stages, launcher="sh", args=["true"], setup=FAILING)
    with pytest.raises(PipelineFailed, match=rf"job `run-bad`: {CAUSE}; `logs\('run-bad', setup=True\)`") as failure:
        cluster.wait_pipeline(run, timeout=PATIENCE_SECONDS)

    assert pickle.loads(pickle.dumps(failure.value)).setup_failures == {"run-bad": CAUSE}
    assert setup_output(cluster, run, stage="bad") == "searching\nerror: no such package\n"
    assert setup_output(cluster, run, stage="good") == ""


def test_a_failed_setup_of_a_service_is_named(cluster):
    cluster.submit("service", "sh", ["sleep 600"], replicas=2, setup=FAILING)
    with pytest.raises(ServiceFailed, match=rf"{CAUSE}; `logs\('service', setup=True\)`"):
        cluster.wait_service("service", timeout=PATIENCE_SECONDS)

    assert setup_output(cluster, "service", follow=True) == "searching\nerror: no such package\n"
    cluster.delete_job("service")


def test_the_runs_of_a_schedule_have_its_setup(cluster):
    setup = 'echo nightly >"$SLOTKEEPER_SETUP_DIR/name"'
    cluster.put_schedule("nightly", "sh", ['cat "$SLOTKEEPER_SETUP_DIR/name"'], every="1d", setup=setup, setup_fresh=True)
    assert outputs(cluster, cluster.batch(cluster.run_schedule("nightly"))) == ["nightly\n"]


def test_wrong_options_of_a_setup_are_refused(cluster):
    for options in [{"setup_key": "packages"}, {"setup_fresh": True}, {"setup": ["pip", "install"]}]:
        with pytest.raises(TypeError, match="`setup`"):
            cluster.submit(None, "sh", ["true"], **options)
    for setup in ["", {"key": ["packages"]}, {"run": "true", "keys": []}, {"run": "true", "key": "../packages"}]:
        with pytest.raises(Refused, match="setup"):
            cluster.submit(None, "sh", ["true"], setup=setup)
    with pytest.raises(TypeError, match="both streams"):
        cluster.logs("any", setup=True, stderr=True)
