"""The tests of results, and of tasks whose machine is lost."""

import contextlib
import json
import os
import shutil

from harness import wait_for

from .scene import exits


def submit(lab, job, script, *options):
    lab.user.cli("submit", job, *options, "--", "sh", "-ec", script)


def ends(lab, job):
    return [(attempt["outcome"], attempt["cause"]) for attempt in lab.attempts(job)]


def fetched(lab, source):
    lab.user.cli("cp", source, lab.folder / "copy")
    return (lab.folder / "copy").read_text()


def lose(lab, agent):
    lab.sandbox.kill(agent)
    lab.fleet.cli("task-managers", "remove", agent, "--yes")


@contextlib.contextmanager
def store_away(lab):
    (lab.folder / "store").rename(lab.folder / "away")
    yield
    # A server that starts makes the folder anew.
    shutil.rmtree(lab.folder / "store", ignore_errors=True)
    (lab.folder / "away").rename(lab.folder / "store")


def wait_for_exits(lab, count):
    wait_for("the exits", lambda: exits(lab.folder / "agent") >= count)
    wait_for("a failed upload", lambda: "results wait on this machine" in (lab.folder / "agent.log").read_text())


def test_a_required_result_must_be_new_and_whole(lab):
    lab.agent()
    (lab.folder / "project/out").mkdir(parents=True)
    (lab.folder / "project/out/model").write_text("old")
    cases = [
        ("true", "missing", 1, "no file matches `missing`"),
        ("true", "out", 1, "came with the upload"),
        ("echo x >out/log", "out", 0, ""),
        ("printf old >out/model", "out", 0, ""),
        ("gzip out/model", "out/*.gz", 0, ""),
        ("touch out/a out/b; chmod 0 out/b", "out", 1, "`out/b` cannot be read"),
        ("truncate -s 40M large", "large", 1, "`store_size`"),
        ("mv out new; ln -s new latest", "latest/model", 0, ""),
    ]
    for job, (script, pattern, status, text) in enumerate(cases):
        submit(lab, job, script, "--dir", lab.folder / "project", "--require-result", pattern)
        done = lab.user.run("wait", "job", job)
        assert done.returncode == status and text in done.stderr, (script, done.stderr)
    assert ends(lab, 0) == [("failed", "result_missing")]
    lab.tenant("colleague").output("cp", "2:out", lab.folder / "results")
    assert [file.name for file in (lab.folder / "results").rglob("*") if file.is_file()] == ["log"]

    (lab.folder / "project/large").write_bytes(os.urandom(40 << 20))
    assert "the store is full" in lab.user.run("submit", "--dir", lab.folder / "project", "--", "true").stderr
    assert lab.user.api("/v1/store")["used_bytes"] < 1 << 20

    submit(lab, "optional", "mkfifo pipe; echo merged >&2", "--result", "model", "--stderr", "/dev/stdout")
    assert "no file matches" in lab.user.cli("wait", "job", "optional")["missing_results"][0]
    assert lab.user.run("logs", "optional").stdout == "merged\n"
    assert lab.user.run("cp", "optional:.", lab.folder / "partial").returncode == 1


def test_success_waits_for_the_store_through_a_new_leader_and_a_new_agent(lab):
    lab.agent()
    with store_away(lab):
        submit(lab, "train", "echo $SLOTKEEPER_ATTEMPT >model", "--require-result", "model")
        submit(lab, "brief", "touch model", "--require-result", "model", "--time", "5s")
        submit(lab, "next", "true", "--after", "train")
        wait_for_exits(lab, 2)
        wait_for("the time limit", lambda: ends(lab, "brief")[0] == ("interrupted", "max_duration"))

        lab.sandbox.kill(f"server-{lab.fleet.leader()}")
        lab.fleet.restart_agent("agent")
        assert (ends(lab, "train"), ends(lab, "next")) == ([("running", None)], [])

    lab.wait("brief")
    lab.wait("next")
    lose(lab, "agent")
    assert fetched(lab, "train:model") == "1\n"


def test_a_task_whose_result_is_lost_runs_again(lab):
    lab.agent()
    with store_away(lab):
        submit(lab, "required", "echo $SLOTKEEPER_ATTEMPT >model", "--require-result", "model")
        submit(lab, "optional", "echo $SLOTKEEPER_ATTEMPT >model", "--result", "model")
        lab.wait("optional")
        wait_for_exits(lab, 2)
        assert "never runs again" in lab.user.run("jobs", "retry", "optional", "--task", 0).stderr
        lose(lab, "agent")

    lab.agent("spare")
    wait_for("the store", lambda: lab.user.run("jobs", "retry", "optional").returncode == 0)
    for job in ("required", "optional"):
        lab.wait(job)
        assert [outcome for outcome, _ in ends(lab, job)] == ["interrupted", "succeeded"]
        assert fetched(lab, f"{job}:model") == "2\n"


def test_a_gang_is_judged_only_when_its_silent_machine_is_lost(lab):
    for name in ("a", "b"):
        lab.agent(name, slots=1)
    script = f"[ $SLOTKEEPER_ATTEMPT = 1 ] || exit 0; until [ -e {lab.folder}/off ]; do sleep 0.1; done; exit 1"
    submit(lab, "gang", script, "--gang", "--tasks", 2, "--keep-for", "10m", "--replace")
    wait_for("both ranks", lambda: len(list(lab.folder.glob("?/*/open"))) == 2)
    lab.sandbox.kill("a")
    (lab.folder / "off").touch()

    wait_for("the end of the other rank", lambda: " ended " in lab.user.run("jobs", "tasks", "gang").stdout)
    lose(lab, "a")
    lab.agent("spare")
    lab.wait("gang")


def test_a_job_without_a_person_gets_no_machine_that_runs_work_as_its_owner(lab):
    lab.agent("personal", {"box": {"any_command": True, "as_owner": True}})
    lab.agent("shared", slots=1)
    lab.fleet.cli("submit", "job", "--queue", "team", "--tasks", 4, "--", "true")
    lab.wait("job")
    assert "personal" not in json.dumps(lab.attempts("job"))


def test_a_large_batch_reports_its_problems_without_listing_its_tasks(lab):
    lab.agent(slots=16, total_profile="cpu=16,heap=8GiB")
    script = "case $SLOTKEEPER_TASK_INDEX.$SLOTKEEPER_ATTEMPT in 7.1) exit 1;; 900.*) ;; *) touch out;; esac"
    submit(lab, "sweep", script, "--tasks", 1100, "--retries", 1, "--result", "out")
    expected = ["a result of task 900 is missing: no file matches `out`"]
    assert lab.user.cli("wait", "job", "sweep", "--timeout", "2m")["missing_results"] == expected

    def lists_only_problems():
        problems = lab.user.api("/v1/jobs/sweep/batch/problems")
        assert all(process["stored"] for process in problems["items"])
        listed = {(process["task"]["index"], process["task"]["attempt"]) for process in problems["items"]}
        return (listed, problems["other_tasks"]) == ({(7, 2), (900, 1)}, 1098)

    # The tasks of the last upload are listed until their agent has noted that the store has them.
    wait_for("the list of problems", lists_only_problems)
    for _machine in ("present", "gone"):
        assert lists_only_problems()
        assert lab.user.cli("jobs", "get", "sweep")["missing_results"] == expected
        lab.sandbox.kill("agent")
