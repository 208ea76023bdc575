"""What a signed webhook receives, also through faults of the leader and of the receiver."""

import json
import re
import secrets

import pytest
from harness import TOP, wait_for

from .team import SKIPPED, Team
from .webhook import Webhook

FAILING = "notifications_failing"


@pytest.fixture(scope="module")
def receiver():
    with Webhook(secrets.token_hex(32).encode()) as receiver:
        yield receiver


@pytest.fixture(scope="module")
def team(module_sandbox, receiver):
    secret_file = module_sandbox.folder / "notify.secret"
    secret_file.write_bytes(receiver.secret + b"\n")
    return Team(module_sandbox, f'notify_url = "{receiver.url}"\nnotify_secret_file = "{secret_file}"\n')


def events(messages):
    return [(message["event"], message["status"]) for message in messages]


def test_a_batch_sends_one_message_with_the_members_of_the_manual(team, receiver):
    fails_twice = "case $SLOTKEEPER_TASK_INDEX in 7 | 11) exit 3; esac"
    team.alice.output("submit", "sweep", "--tasks", 20, "--retries", 1, "--notify", "end,fail", "--", "sh", "-c", fails_twice)
    receiver.wait_for("sweep")
    team.wait_until_delivered()

    (message,) = receiver.messages_of("sweep")
    section = (TOP / "docs/guides/notifications.md").read_text().split("## The message")[1].split("\n## ")[0]
    example = json.loads(section.split("```")[1].removeprefix("json"))
    assert set(message) == set(re.findall(r"^\| `(\w+)` \|", section, re.MULTILINE))
    own = {"job_id": "sweep", "tasks": 20, "succeeded": 18, "text": "Job sweep has failed: 18 of 20 tasks succeeded"}
    assert message == example | own | {"id": message["id"], "at": message["at"]}


def test_each_event_is_sent_only_if_it_was_asked_for(team, receiver):
    alice, flag = team.alice, team.shared / "repaired"
    alice.output("submit", "all", "--tasks", 3, "--notify", "begin,end,fail", "--", "true")
    alice.output("submit", "quiet", "--notify", "fail", "--", "true")
    alice.output("submit", "cancelled", "--hold", "--notify", "end,fail", "--", "true")
    alice.output("jobs", "cancel", "cancelled")
    alice.output("submit", "retried", "--notify", "end", "--", "test", "-e", flag)
    receiver.wait_for("retried")

    flag.touch()
    alice.output("jobs", "retry", "retried")
    alice.output("wait", "job", "all", "quiet", "retried")
    team.wait_until_delivered()
    assert events(receiver.messages_of("all")) == [("begin", "running"), ("end", "succeeded")]
    assert events(receiver.messages_of("cancelled")) == [("end", "cancelled")]
    assert events(receiver.messages_of("retried")) == [("end", "failed"), ("end", "succeeded")]
    assert not receiver.messages_of("quiet")


def test_the_last_job_of_a_pipeline_reports_why_it_cannot_start(team, receiver):
    for job, first_options in (("blocked", ["--", "false"]), ("huge", ["--cpus", 999, "--", "true"])):
        team.alice.output("submit", f"{job}-1", *first_options)
        team.alice.output("submit", f"{job}-2", "--after", f"{job}-1", "--", "true")
        team.alice.output("submit", job, "--after", f"{job}-2", "--notify", "fail", "--", "true")

    for job in ("blocked", "huge"):
        (message,) = receiver.wait_for(job)
        assert (message["event"], message["text"]) == ("fail", f"Job {job} cannot start")
        assert f"{job}-1" in message["detail"]


def test_the_last_stage_reports_the_stage_the_row_and_the_cause_of_a_failure(team, receiver):
    (team.folder / "rates.csv").write_text("rate\n1\n9\n")
    (team.folder / "night.yaml").write_text(
        "{name: grid, each_row: rates.csv, command: [sh, -c, 'test $SLOTKEEPER_ROW_RATE != 9']}\n---\n"
        "{name: sum, after_any: [grid], notify: [fail], command: ['true']}"
    )
    team.alice.output("submit", "night", "-f", team.folder / "night.yaml")

    (message,) = receiver.wait_for("night-sum")
    assert (message["run_id"], message["stage"], message["row"]) == ("night", "grid", {"line": 3, "text": "rate=9"})
    assert (message["event"], message["status"], message["detail"]) == ("fail", "failed", "task 1: exit status 1")


def test_a_refused_run_of_a_schedule_is_reported_with_the_limit(team, receiver):
    team.fleet.output("queues", "put", "shrinking")
    carol = team.fleet.add_person("carol", "shrinking")
    carol.output("submit", "long", "--every", "5s", "--time", "2h", "--notify", "fail", "--", "true")
    team.fleet.output("queues", "set", "shrinking", "--time-max", "1h")

    message = wait_for("the message", lambda: [one for one in receiver.accepted if one["job_id"].startswith("long-")])[0]
    carol.output("schedules", "pause", "long")
    assert (message["event"], message["owner"], message["status"]) == ("fail", "carol", None)
    assert "at most 1h, the time_max of queue `shrinking`" in message["detail"]
    assert message["detail"] in [skipped["reason"] for skipped in team.schedule("long")["skipped"]]


def test_each_series_of_skipped_runs_is_reported_once_also_across_a_leader_change(team, receiver):
    release = team.shared / "release"
    script = f"until rm {release}; do sleep 0.2; done"
    team.alice.output("submit", "stuck", "--every", "5s", "--notify", "fail", "--", "sh", "-c", script)

    def messages_after_a_further_skip():
        count = team.schedule("stuck")["skip_count"]
        wait_for("a skipped run", lambda: team.schedule("stuck")["skip_count"] > count)
        team.wait_until_delivered()
        return list({one["id"]: one for one in receiver.accepted if one["job_id"].startswith("stuck")}.values())

    (message,) = messages_after_a_further_skip()
    assert (message["event"], message["owner"]) == ("fail", "alice")
    assert message["text"].startswith("A scheduled run was skipped") and "was still active" in message["detail"]
    with team.leader_killed():
        assert messages_after_a_further_skip() == [message]
        assert "`stuck`" in team.alarm(SKIPPED) and team.fleet.metric("slotkeeper_schedules_skipping") == 1

    # Only the file's owner may remove it from the shared folder.
    runs = team.schedule("stuck")["run_count"]
    team.alice.output("run", "--", "touch", release)
    wait_for("the next run", lambda: team.schedule("stuck")["run_count"] > runs)
    assert len(messages_after_a_further_skip()) == 2

    active = team.alice.cli("schedules", "pause", "stuck")["runs"][0]["job_id"]
    team.alice.output("jobs", "cancel", active)
    assert not team.alarm(SKIPPED) and team.fleet.metric("slotkeeper_schedules_skipping") == 0


def test_variables_rows_and_output_stay_out_of_the_messages(team, receiver):
    rows = team.folder / "rows.csv"
    rows.write_text("key\nhush-row\n")
    private = ["--private-env", "--env", "KEY=hush-variable", "--each-row", rows, "--notify", "begin,fail"]
    team.alice.output("submit", "prints", *private, "--", "sh", "-c", "env; env >&2; exit 1")
    team.alice.output("submit", "no-program", *private, "--env", "PATH=/hush-path", "--", "missing", "hush-argument")
    team.alice.output("submit", "no-result", *private, "--require-result", "out", "--", "sh", "-c", "env >&2")
    slurm_job, _ = team.sbatch(team.alice, "--mail-type=ALL", "--export=ALL,KEY=hush-export", script="env >&2; exit 1 # hush")

    for job in ("prints", "no-program", "no-result", slurm_job):
        wait_for(f"the failure of {job}", lambda job=job: ("fail", "failed") in events(receiver.messages_of(job)))
    assert "hush-row" in team.alice.output("logs", "prints")
    assert "hush" not in json.dumps(receiver.attempts)


def test_messages_survive_a_receiver_that_is_down_and_the_death_of_all_servers(team, receiver):
    fleet, jobs = team.fleet, [f"waits-{number}" for number in range(3)]
    with receiver.down():
        for job in jobs:
            team.alice.output("submit", job, "--notify", "begin,end", "--wait", "--", "true")
        alarm = wait_for("the alarm", lambda: team.alarm(FAILING))
        assert "wait for the receiver: 6;" in alarm and "private-path" not in alarm
        assert FAILING in fleet.output("status") and fleet.metric(f'slotkeeper_alarm{{code="{FAILING}"}}') == 1

        team.alice.output("jobs", "delete", jobs[0])
        fleet.kill_servers()
        fleet.start_servers()
        wait_for("the new leader's alarm", lambda: team.alarm(FAILING))

    team.wait_until_delivered()
    for job in jobs:
        assert events(receiver.messages_of(job)) == [("begin", "running"), ("end", "succeeded")]
    wait_for("the end of the alarm", lambda: not team.alarm(FAILING))
    assert fleet.api("/v1/notifications") == {"has_receiver": True, "pending": 0, "oldest_at": None, "dropped": 0}


def test_the_next_leader_repeats_an_unanswered_message_with_the_same_id(team, receiver):
    def attempts():
        return [message for message in receiver.attempts if message["job_id"] == "in-flight"]

    with receiver.hanging():
        team.alice.output("submit", "in-flight", "--notify", "end", "--", "true")
        (first,) = wait_for("the first attempt", attempts)
        with team.leader_killed():
            wait_for("the next leader's attempt", lambda: len(attempts()) > 1)

    assert receiver.wait_for("in-flight") == [first]
    assert all(attempt == first for attempt in attempts())


def test_a_slow_receiver_delays_no_job_and_no_schedule(team, receiver):
    # More messages than the leader sends at a time.
    jobs = [f"slow-{number}" for number in range(10)]
    with receiver.hanging():
        for job in jobs:
            team.alice.output("submit", job, "--notify", "end", "--", "true")
        team.alice.output("wait", "job", *jobs)

        team.bob.output("submit", "beside", "--every", "5s", "--", "true")
        team.wait_for_runs("beside", 2)
        team.bob.output("schedules", "delete", "beside")
        wait_for("the alarm", lambda: "took longer than 30 s" in team.alarm(FAILING))
        assert team.fleet.api("/v1/notifications")["pending"] == len(jobs)

    team.wait_until_delivered()
    assert [len(receiver.messages_of(job)) for job in jobs] == [1] * len(jobs)
