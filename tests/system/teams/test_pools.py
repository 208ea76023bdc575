"""A pool starts workers for scheduled runs, and none for work that `owner_maximum` or `--begin` holds back."""

import json
import os

import pytest
from harness import wait_for

from .team import Team, seconds_of

TASKS = 6


def team_with_pool(sandbox):
    """Each worker has one core, and appends its id to the file `started`."""
    folder = sandbox.folder
    (folder / "pool").mkdir(0o711)
    agent = f"{folder}/slotkeeper agent --allow-commands"
    script = f"echo $SLOTKEEPER_ID >>{folder}/started; exec {agent}"
    keys = f'[providers.local]\nkind = "process"\nwork_dir = "{folder}/pool"\ncommand = {json.dumps(["sh", "-c", script])}\n'

    team = Team(sandbox, keys, has_worker=False)
    size = ["--max", 2 * TASKS, "--slots", 1, "--total-profile", "cpu=1,heap=1GiB", "--idle-timeout", "1h"]
    team.fleet.output("pools", "put", "small", "--provider", "local", *size)
    return team


@pytest.mark.parametrize(("limit", "size"), [("cpu=2", ["--cpus", 1]), ("slots=2", [])])
def test_a_pool_grows_only_as_far_as_the_owner_maximum_lets_a_schedule_run(sandbox, limit, size):
    team = team_with_pool(sandbox)
    running, release = team.shared / "running", team.shared / "release"
    running.mkdir()
    running.chmod(0o777)
    mark = f"{running}/$SLOTKEEPER_JOB_ID.$SLOTKEEPER_TASK_INDEX"
    task = [*size, "--", "sh", "-c", f"touch {mark}; until test -e {release}; do sleep 0.2; done"]

    def workers():
        return len(set((team.folder / "started").read_text().split()))

    team.fleet.output("queues", "set", "research", "--owner-maximum", limit)
    team.bob.output("submit", "tomorrow", "--begin", "24h", "--tasks", TASKS, *task)
    team.alice.output("submit", "wide", "--every", "5s", "--tasks", TASKS, *task)
    wait_for("alice's first tasks", lambda: len(os.listdir(running)) >= 2)
    team.alice.output("submit", "second", *task)

    # The pool has seen all of alice's demand when it starts a worker for bob's later job.
    with team.leader_killed():
        team.bob.output("submit", "of-bob", *task)
        wait_for("bob's task", (running / "of-bob.0").exists)
        (run,) = team.schedule("wide")["runs"]
        assert (workers(), len(os.listdir(running))) == (3, 3)
        for job in (run["job_id"], "second"):
            assert "the owner_maximum of queue `research` leaves 0" in team.alice.output("jobs", "explain", job)

        team.alice.output("schedules", "pause", "wide")
        release.touch()
        team.fleet.output("wait", "job", run["job_id"], "second", "of-bob", "--timeout", "5m")
        assert (workers(), len(os.listdir(running))) == (3, TASKS + 2)


def test_a_pool_runs_a_scheduled_pipeline_with_a_secret_across_a_leader_change(sandbox):
    team = team_with_pool(sandbox)
    started, release, spec = team.shared / "started", team.shared / "release", team.folder / "nightly.yaml"
    load = f"touch {started}; until test -e {release}; do sleep 0.2; done; echo $SLOTKEEPER_RUN_AT >date"
    report = "echo $(cat inputs/load/0/date) $SLOTKEEPER_RUN_AT $DB"
    stages = [
        {"name": "load", "required_results": ["date"], "command": ["sh", "-c", load]},
        {"name": "report", "input_from": ["load"], "env_files": {"DB": "db"}, "command": ["sh", "-c", report]},
    ]
    spec.write_text("\n---\n".join(map(json.dumps, stages)))
    (team.folder / "db").write_text("swordfish\n")
    team.alice.output("submit", "nightly", "--spec", spec, "--every", "5s", "--zone", "Asia/Tokyo")
    wait_for("the first stage", started.exists)

    with team.leader_killed():
        (run,) = team.alice.cli("schedules", "pause", "nightly")["runs"]
        release.touch()
        team.alice.output("wait", "job", run["job_id"], "--timeout", "5m")
        first, second, password = team.alice.output("logs", f"{run['job_id']}-report").split()
    assert (second, password) == (first, "swordfish")
    assert first.endswith("+09:00") and seconds_of(first) == seconds_of(run["at"])
