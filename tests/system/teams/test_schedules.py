"""Schedules through faults, and with people. The module's cluster has no receiver of notifications."""

import hashlib
import itertools
import json
import os
import re
import time

import pytest
from harness import wait_for

from .team import AGENT_OPTIONS, SKIPPED, Team, seconds_of

PERIOD_SECONDS = 5
EVERY = ("--every", f"{PERIOD_SECONDS}s")


@pytest.fixture(scope="module")
def team(module_sandbox):
    return Team(module_sandbox, 'store_retention = "20s"\n')


class Project:
    """A folder whose script appends its job and the hash of its data to a file."""

    def __init__(self, team, name):
        self.folder, self.out = team.folder / name, team.shared / f"{name}.out"
        self.folder.mkdir()
        # Too large for the replicated state.
        data = os.urandom(1_500_000)
        (self.folder / "data").write_bytes(data)
        (self.folder / "run.sh").write_text(f"echo $SLOTKEEPER_JOB_ID $(sha256sum <data) >>{self.out}\n")
        self.hash = hashlib.sha256(data).hexdigest()
        self.options = ("--dir", self.folder, "--", "sh", "run.sh")

    def jobs(self):
        lines = [line.split() for line in self.out.read_text().splitlines()]
        assert {line[1] for line in lines} == {self.hash}
        return [line[0] for line in lines]


def finish(team, name):
    """Pauses a schedule, and returns it once its runs have succeeded."""
    team.fleet.output("schedules", "pause", name)
    team.fleet.output("wait", "job", *run_ids(team.schedule(name)), "--timeout", "5m")
    return team.schedule(name)


def run_ids(schedule):
    return [run["job_id"] for run in reversed(schedule["runs"])]


def test_a_schedule_keeps_its_folder_beyond_the_retention_and_through_a_killed_leader(team):
    def stored_folders():
        lists = (team.folder / f"server-{team.fleet.leader()}/store").glob("queues/research/dirs/*")
        # A list with one chunk is the receipt of a tenant's upload.
        return {file for file in lists if len(json.loads(file.read_text())["chunk_ids"]) > 1}

    kept, unused = Project(team, "kept"), Project(team, "unused")
    team.alice.output("submit", "yearly", "--every", "@yearly", *kept.options)
    team.alice.output("submit", "once", "--wait", *unused.options)
    assert len(stored_folders()) == 2
    (kept.folder / "data").write_text("a later edit")

    with team.leader_killed():
        wait_for("the removal of the newer folder, which nothing needs", lambda: len(stored_folders()) < 2)
        job = team.alice.output("schedules", "run", "yearly").strip()
        team.alice.output("wait", "job", job)
        assert kept.jobs() == [job]

    team.alice.output("schedules", "delete", "yearly")
    wait_for("the removal of the schedule's folder", lambda: not stored_folders())


def test_killed_leaders_repeat_no_run_and_lose_none(team):
    project = Project(team, "ticks")
    team.alice.output("submit", "tick", *EVERY, *project.options)
    for _ in range(2):
        team.wait_for_runs("tick", 1)
        with team.leader_killed():
            team.wait_for_runs("tick", 1)

    schedule = finish(team, "tick")
    jobs = project.jobs()
    assert len(jobs) == schedule["run_count"] and jobs == sorted(set(jobs)) and jobs[-10:] == run_ids(schedule)
    assert_no_date_is_missing(schedule)


def assert_no_date_is_missing(schedule):
    """Only the entry for an outage stands for several dates. Both lists are complete from the later of their cuts on."""
    lists = [schedule["runs"], schedule["skipped"]]
    start = max((seconds_of(entries[-1]["at"]) for entries in lists if len(entries) == 10), default=0)
    dates = sorted((seconds_of(entry["at"]), entry.get("reason", "")) for entries in lists for entry in entries)
    dates = [(date, reason) for date, reason in dates if date >= start]
    for (date, reason), (following, _) in itertools.pairwise(dates):
        assert following - date == PERIOD_SECONDS or ("unavailable" in reason and following > date), schedule


def test_after_an_outage_one_run_is_made_up(team):
    begin = int(time.time()) + 60
    team.alice.output("submit", "outage", *EVERY, "--begin", time.strftime("%FT%TZ", time.gmtime(begin)), "--", "true")
    team.fleet.kill_servers()
    assert time.time() < begin, "the outage must start before the first run"
    wait_for("four dates to pass", lambda: time.time() > begin + 3 * PERIOD_SECONDS)

    back = time.time()
    team.fleet.start_servers()

    def entries_up_to_a_regular_date():
        schedule = team.schedule("outage")
        entries = schedule["runs"] + schedule["skipped"]
        return entries if any(seconds_of(entry["at"]) > back for entry in entries) else None

    missed = [entry for entry in wait_for("a regular date", entries_up_to_a_regular_date) if seconds_of(entry["at"]) < back]
    finish(team, "outage")
    assert [seconds_of(entry["at"]) for entry in missed] == [begin, begin + PERIOD_SECONDS]
    assert missed[0]["job_id"] == time.strftime("outage-%Y%m%dT%H%M%SZ", time.gmtime(begin))
    assert "one run was made up" in missed[1]["reason"]


def test_a_run_is_skipped_while_the_last_one_is_active(team):
    release = team.shared / "release"
    team.alice.output("submit", "slow", *EVERY, "--", "sh", "-c", f"until test -e {release}; do sleep 0.2; done")
    wait_for("two skipped runs", lambda: team.schedule("slow")["skip_count"] >= 2)

    (job,) = run_ids(team.schedule("slow"))
    assert f"run `{job}` was still active" in team.alice.output("schedules", "get", "slow")
    assert f"`{job}` is still active" in team.alice.run("schedules", "run", "slow").stderr

    release.touch()
    team.wait_for_runs("slow", 1)
    assert_no_date_is_missing(finish(team, "slow"))


def test_a_schedule_whose_runs_cannot_start_says_so(team):
    team.fleet.output("queues", "put", "small", "--owner-maximum", "cpu=2")
    erin = team.fleet.add_person("erin", "small")
    done = erin.run("submit", "large", "--every", "@yearly", "--cpus", 4, "--", "true")
    assert done.returncode == 0 and "no run can start" in done.stderr and "owner_maximum of queue `small` is 2" in done.stderr

    assert "warning" not in erin.run("submit", "large", "--every", "@yearly", "--cpus", 2, "--time", "2h", "--", "true").stderr
    assert "cannot start" not in erin.output("schedules", "get", "large")
    team.fleet.output("queues", "set", "small", "--time-max", "1h")
    assert re.search("cannot start .*at most 1h, the time_max of queue `small`", erin.output("schedules", "get", "large"))


def test_a_colleague_can_neither_change_a_schedule_nor_read_its_private_variables(team):
    team.alice.output("submit", "private", "--every", "@yearly", "--private-env", "--env", "KEY=hush", "--", "true")
    changes = [("schedules", verb, "private") for verb in ("pause", "resume", "run", "delete")]
    changes.append(("schedules", "set", "private", *EVERY))
    for change in [*changes, ("submit", "private", *EVERY, "--", "false")]:
        refused = team.bob.run(*change)
        assert refused.returncode == 1 and "belongs to `alice`" in refused.stderr, refused

    job = team.alice.output("schedules", "run", "private").strip()
    for reading in (("schedules", "get", "private"), ("schedules", "list"), ("jobs", "get", job)):
        assert "hush" not in json.dumps(team.bob.cli(*reading))
    assert team.alice.cli("schedules", "get", "private")["launch"]["env"]["KEY"] == "hush"


def wait_for_skip(team, name, cause):
    wait_for(f"a skip of {name}", lambda: any(cause in skipped["reason"] for skipped in team.schedule(name)["skipped"]))
    return team.schedule(name)


def test_the_schedule_of_a_disabled_person_skips_its_runs_and_recovers_by_itself(team):
    fleet = team.fleet
    fleet.add_person("carol", "research").output("submit", "of-carol", *EVERY, "--", "true")
    fleet.output("users", "disable", "carol")
    count = team.schedule("of-carol")["run_count"]

    stopped = wait_for_skip(team, "of-carol", "`carol` is disabled")
    assert (stopped["paused"], stopped["run_count"]) == (None, count)
    assert "`of-carol`" in team.alarm(SKIPPED)
    refused = fleet.run("schedules", "run", "of-carol")
    assert refused.returncode == 1 and "disabled" in refused.stderr, refused

    fleet.output("users", "enable", "carol")
    team.wait_for_runs("of-carol", 1)
    assert fleet.cli("jobs", "get", run_ids(finish(team, "of-carol"))[-1])["owner"] == "carol"


def test_a_person_who_loses_the_queue_cannot_run_there_and_an_operator_hands_the_schedule_over(team):
    team.fleet.output("queues", "put", "other")
    dave, password = team.fleet.add_person("dave", "research"), team.folder / "password"
    password.write_text("swordfish")
    dave.output("submit", "of-dave", *EVERY, "--env-file", f"DB={password}", "--", "printenv", "DB")

    team.fleet.output("users", "set", "dave", "--queue", "other")
    count = team.schedule("of-dave")["run_count"]
    assert wait_for_skip(team, "of-dave", "`dave` may not use queue `research`")["run_count"] == count
    assert dave.run("schedules", "run", "of-dave").returncode == 1
    assert "belongs to `dave`" in team.bob.run("schedules", "set", "of-dave", "--owner", "bob").stderr

    team.fleet.output("schedules", "set", "of-dave", "--owner", "bob")
    team.wait_for_runs("of-dave", 1)
    job = run_ids(finish(team, "of-dave"))[-1]
    assert (team.bob.cli("jobs", "get", job)["owner"], team.bob.output("logs", job)) == ("bob", "swordfish\n")


def test_a_batch_starts_after_its_begin_although_the_leader_is_killed(team):
    begin, out = int(time.time()) + 30, team.shared / "begun"
    date = time.strftime("%FT%TZ", time.gmtime(begin))
    team.alice.output("submit", "later", "--begin", date, "--", "sh", "-c", f"date +%s >>{out}")
    job, _ = team.sbatch(team.alice, f"--begin={date}", script=f"date +%s >>{out}")

    with team.leader_killed():
        team.alice.output("wait", "job", "later", job, "--timeout", "5m")
    assert [int(line) >= begin for line in out.read_text().split()] == [True, True]


def test_without_a_receiver_a_job_runs_and_its_message_waits_without_an_alarm(team):
    job, warnings = team.sbatch(team.alice, "--quiet", "--mail-type=END", "--mail-user=alice")
    assert "--mail-type has no effect yet: no notification is sent until" in warnings
    assert not team.sbatch(team.alice, "--mail-type=NONE")[1]
    team.alice.output("wait", "job", job)

    for timing in ([], ["unheard", "--every", "@yearly"]):
        done = team.alice.run("submit", *timing, "--notify", "fail", "--", "true")
        assert done.returncode == 0 and "no notification is sent until" in done.stderr, done
    assert team.schedule("unheard")["notify"] == ["fail"]
    assert team.fleet.api("/v1/notifications")["pending"] == 1 and not team.alarm("notifications_failing")


DEFINITION = {
    "job.yaml": "{name: in-git, every: 900h, dir: ., each_row: rows.csv, env_files: {DB: password}, command: [sh, run.sh]}",
    "run.sh": "true",
    "rows.csv": "rate\n1\n",
    "password": "swordfish",
}


def submit_checkout(person, folder, files, mode=0o644):
    folder.mkdir()
    for name, text in files.items():
        (folder / name).write_text(text)
        (folder / name).chmod(mode)
    done = person.run("submit", "-f", folder / "job.yaml")
    assert done.returncode == 0, done
    return done.stdout + done.stderr


def test_an_unchanged_definition_changes_nothing_and_an_admins_edit_belongs_to_the_owner(team):
    submit_checkout(team.alice, team.folder / "first", DEFINITION)
    assert "nothing has changed" in submit_checkout(team.alice, team.folder / "fresh", DEFINITION, mode=0o600)
    assert "nothing has changed" in submit_checkout(team.fleet, team.folder / "of-admin", DEFINITION)

    same = ("--dir", team.folder / "of-admin", "--env-file", f"DB={team.folder / 'of-admin/password'}")
    for person in (team.fleet, team.alice):
        said = person.run("schedules", "set", "in-git", *same).stderr
        assert "nothing has changed" in said and "whole queue" not in said

    edits = {"run.sh": "echo $DB $SLOTKEEPER_ROW_RATE", "rows.csv": "rate\n2\n", "password": "new"}
    assert "dir: changed" in submit_checkout(team.fleet, team.folder / "edited", DEFINITION | edits)
    schedule = team.bob.cli("schedules", "get", "in-git")
    assert (schedule["owner"], schedule["queue"]) == ("alice", "research")
    job = team.alice.output("schedules", "run", "in-git").strip()
    team.alice.output("wait", "job", job)
    assert team.alice.output("logs", job) == "new 2\n"

    batch = {"launch": {"launcher": "command", "args": ["env"]}}
    shown_ids = set(re.findall("[0-9a-f]{64}", json.dumps(schedule)))
    assert schedule["env_files"]["DB"]["secret_id"] in shown_ids
    for shown in shown_ids:
        for borrowed in ({"env_files": {"DB": {"secret_id": shown}}}, {"dir_id": shown}):
            with pytest.raises(AssertionError, match="upload it as the job"):
                team.bob.api("/v1/jobs", "POST", {"batch": batch | borrowed})


def test_a_backup_restores_schedules_with_their_folders_waiting_messages_and_limits(sandbox):
    messages, is_up = sandbox.folder / "messages", sandbox.folder / "up"
    team = Team(sandbox, f'notify_command = "test -e {is_up} && cat >>{messages}"\n')
    project = Project(team, "project")
    team.fleet.output("queues", "set", "research", "--time-max", "1h", "--owner-maximum", "cpu=4")
    team.alice.output("submit", "unreported", "--notify", "end", "--wait", "--", "true")
    team.alice.output("submit", "paused", "--every", "@daily", "--zone", "Asia/Tokyo", "--", "true")
    team.alice.output("schedules", "pause", "paused")

    # Without a worker, no run can start before the restore, and no cache has the folder.
    sandbox.stop("worker")
    team.alice.output("submit", "tick", *EVERY, "--launcher", "command", *project.options)
    paused, limits = team.schedule("paused"), team.fleet.api("/v1/queues/research")["effective_limits"]
    team.fleet.output("backup", team.folder / "backup")
    team.restore(team.folder / "backup")
    assert "restored from a backup" in team.schedule("tick")["paused"]
    assert team.fleet.cli("resume-restored")["schedules"] == ["tick"]
    assert (team.schedule("paused"), team.fleet.api("/v1/queues/research")["effective_limits"]) == (paused, limits)

    is_up.touch()
    team.fleet.start_agent("new-worker", AGENT_OPTIONS)
    team.wait_for_runs("tick", 2)
    schedule = finish(team, "tick")
    assert project.jobs() == run_ids(schedule) and schedule["owner"] == "alice"
    team.wait_until_delivered()
    assert [json.loads(line)["job_id"] for line in messages.read_text().splitlines()] == ["unreported"]
