"""The tests of ended batches in memory and in the store, and of full tables."""

import json
import re
import subprocess

from harness import TOP, Fleet, Sandbox, Security, wait_for

from .test_results import fetched, store_away, submit


def used(fleet, what):
    table = what.lower().replace(" ", "_")
    return fleet.metric(f'slotkeeper_limit_used{{table="{table}"}}')


def alarms(fleet, code="limit_near"):
    return " ".join(alarm["detail"] for alarm in fleet.api("/v1/overview")["alarms"] if alarm["code"] == code)


def pack(fleet):
    fleet.api("/v1/settings", "PATCH", {"history_memory": "200KiB"})
    wait_for("the packing", lambda: used(fleet, "bytes of history") > 0, 60)


def move_to_store(fleet):
    packed = used(fleet, "bytes of history")
    fleet.api("/v1/settings", "PATCH", {"history_memory": "1KiB"})
    wait_for("all batches to leave the memory", lambda: fleet.metric('slotkeeper_batches_ended{place="memory"}') == 0, 60)
    assert used(fleet, "bytes of history") < packed


def replace_leader(fleet):
    leader = fleet.leader()
    fleet.sandbox.kill(f"server-{leader}")
    fleet.restart_server(leader)


def answers(client):
    """All that a user can ask about the jobs 1 to 3."""
    parts = ["", "/batch", "/batch/tasks", "/batch/attempts", "/images", "/requirements"]
    paths = ["batches", "batches?since=1h", "jobs", *(f"jobs/{job}{part}" for job in "123" for part in parts)]
    found = {path: client.api(f"/v1/{path}") | {"revision": None} for path in paths}
    commands = ["slurm sacct -P", "slurm sacct -P -j 2", "slurm squeue", "logs 1", "--output csv jobs list --state failed"]
    return found | {words: client.output(*words.split()) for words in commands}


def end_three_jobs(lab):
    lab.agent()
    (lab.folder / "project").mkdir()
    (lab.folder / "project/data").write_text("sent ")
    (lab.folder / "input").write_text("along")
    submit(lab, "1", "echo hello; printf made >out", "--require-result", "out", "--env", "LONG=" + "x" * 2000)
    files = ["--dir", lab.folder / "project", "--file", lab.folder / "input"]
    submit(lab, "2", f"test -e {lab.folder}/mended; cat data input", *files)
    submit(lab, "3", "true", "--hold")
    lab.user.api("/v1/jobs/3/batch", "DELETE")
    lab.wait("1")
    assert lab.user.run("wait", "job", "2").returncode != 0


def test_history_gives_the_same_answers_from_memory_and_from_the_store(lab, duckdb):
    end_three_jobs(lab)
    expected = answers(lab.user)
    for step in (pack, move_to_store, replace_leader):
        step(lab.fleet)
        for question, answer in answers(lab.user).items():
            pair = [json.dumps(one) for one in (answer, expected[question])]
            if step is replace_leader:
                # A time without a leader does not count towards the retention.
                pair = [re.sub(r'"expires_at": "[^"]+"', "", one) for one in pair]
            assert pair[0] == pair[1], (step.__name__, question, *pair)
        assert fetched(lab, "1:out") == "made"
        assert lab.user.cli("jobs", "list", "--state", "running") == []

    lab.fleet.api("/v1/queues/other", "PUT", {})
    stranger, colleague = lab.tenant("stranger", "other"), lab.tenant("colleague")
    assert stranger.api("/v1/batches")["items"] == []
    for words in (["jobs", "delete", "1"], ["jobs", "retry", "2"], ["submit", "1", "--", "true"]):
        assert stranger.run(*words).returncode != 0 and colleague.run(*words).returncode != 0, words

    query = re.search(r"```sql\n(.*?)```", (TOP / "docs/operating/store.md").read_text(), re.S)[1]
    folder = next(lab.folder.glob("store/**/history")).parent
    rows = json.loads(subprocess.check_output(["duckdb", "-json", "-c", query], cwd=folder))
    assert {tuple(row.values()) for row in rows} == {("team", state, 1) for state in ("succeeded", "failed", "cancelled")}, rows

    (lab.folder / "mended").touch()
    submit(lab, "4", "echo next", "--after", "1")
    lab.user.cli("jobs", "retry", "2")
    assert "next" in lab.wait("4") and "sent along" in lab.wait("2")
    lab.user.cli("jobs", "delete", "3")
    assert lab.user.api("/v1/jobs/3")["state"] == "finished"


def test_history_in_a_store_that_is_away_gives_errors_and_blocks_no_work(lab):
    end_three_jobs(lab)
    pack(lab.fleet)
    move_to_store(lab.fleet)
    with store_away(lab):
        replace_leader(lab.fleet)
        for words in ("jobs list", "jobs get 1", "slurm sacct", "slurm sacct -j 1"):
            done = lab.user.run(*words.split())
            assert done.returncode != 0 and "store" in done.stderr, (words, done)
        submit(lab, "4", "true")
        lab.wait("4")
        lab.user.output("slurm", "squeue")
        assert not list(lab.folder.glob("store/history/*")), "the returning mount would hide it"
    wait_for("the store", lambda: lab.user.run("jobs", "list").returncode == 0)
    assert len(lab.user.cli("jobs", "list")) == 4


def test_history_goes_on_past_a_lost_file(lab):
    lab.agent()
    fleet = lab.fleet
    fleet.api("/v1/settings", "PATCH", {"history_memory": "1KiB"})

    def store(job):
        submit(lab, job, "true", "--env", "LONG=" + "x" * 2000)
        lab.wait(job)
        wait_for("the job's file", lambda: fleet.metric('slotkeeper_table_entries{table="history_files"}') == int(job), 60)
        return max(lab.folder.glob("store/**/history/*.gz"))

    def lose(file):
        file.unlink()
        fleet.cli("transfer-leadership")
        assert file.name in wait_for("the alarm", lambda: alarms(fleet, "history_lost"), 60)

    store("1")
    lost = store("2")
    content = lost.read_bytes()
    lose(lost)
    store("3")
    for words in ("jobs list", "slurm sacct -X -o jobid"):
        done = lab.user.run(*words.split())
        assert re.findall(r"(?m)^ *(\d)\b", done.stdout) == ["1", "3"], (words, done)
        assert done.returncode != 0 and lost.name in done.stderr, (words, done)
    assert "forbidden" in lab.user.run("store", "forget-lost", "--yes").stderr

    lost.write_bytes(content)
    assert "intact" in fleet.run("store", "forget-lost", "--yes").stderr
    assert len(lab.user.cli("jobs", "list")) == 3 and not alarms(fleet, "history_lost")

    lose(lost)
    fleet.cli("store", "forget-lost", "--yes")
    replace_leader(fleet)
    assert len(lab.user.cli("jobs", "list")) == 2 and not alarms(fleet, "history_lost")


def test_an_object_that_cannot_be_deleted_has_a_steady_alarm_and_holds_up_no_other(lab):
    lab.agent()
    for job in "123":
        submit(lab, job, "printf made >out", "--require-result", "out")
        lab.wait(job)

    def objects(job):
        return list(lab.folder.glob(f"store/**/jobs/{job}@*/chunks/*"))

    stuck = objects("1")[0]
    subprocess.run(["chattr", "+i", stuck], check=True)
    try:
        lab.user.cli("jobs", "delete", "1")
        wait_for("the alarm", lambda: alarms(lab.fleet, "store_cleanup_failed"), 60)
        for job in "23":
            lab.user.cli("jobs", "delete", job)
            wait_for("the removal of a later job", lambda job=job: not objects(job), 60)
            assert stuck.name in alarms(lab.fleet, "store_cleanup_failed")
            assert not alarms(lab.fleet, "store_unavailable")
    finally:
        subprocess.run(["chattr", "-i", stuck], check=True)
    wait_for("the end of the alarm", lambda: not alarms(lab.fleet, "store_cleanup_failed"), 120)
    assert not objects("1")


def test_history_of_level_4_converts_while_it_serves(lab, release_0_4, release_0_7):
    for index in range(3):
        lab.sandbox.stop(f"server-{index}")
    with Sandbox() as sandbox:
        options = ["--store", sandbox.folder / "store"]
        fleet = Fleet(sandbox, security=Security.FILES, work_user=None, server_options=options, program=release_0_4)
        for job in range(30):
            fleet.cli("submit", job, "--launcher", "box", "--hold", "--env", "LONG=" + "x" * 2000, "--", "true")
            fleet.api(f"/v1/jobs/{job}/batch", "DELETE")
        fleet.restart_all_servers(release_0_7)
        earlier_client = fleet.caller_with(fleet.token_file)

        def ask():
            return [earlier_client.output(*words.split()) for words in ("slurm sacct -P", "--output csv jobs list")]

        expected = ask()
        fleet.program = lab.fleet.program
        for index in range(3):
            fleet.restart_server(index)
        wait_for("the upgrade", lambda: fleet.run("finalize-upgrade").returncode == 0, 60)
        for step in (pack, move_to_store):
            step(fleet)
            assert ask() == expected, step.__name__


def test_history_and_other_tables_warn_and_their_remedies_free_room(lab):
    lab.agent()
    fleet = lab.fleet
    fleet.api("/v1/elections/old/campaign", "POST", {"candidate": "a", "lease": "1s"})
    fleet.api("/v1/task-managers", "POST", {"task_manager_id": "old", "session_id": "a", "address": "127.0.0.1", "slots": 1})
    fleet.api("/v1/queues/old", "PUT", {})
    token = fleet.api("/v1/tokens", "POST", {"name": "old", "role": "viewer"})["token_id"]
    (lab.folder / "input").write_text("x" * 9000)
    submit(lab, "old", "true", "--hold", "--file", lab.folder / "input")
    remedies = {
        "TaskManagers": "task-managers remove old",
        "queues": "queues delete old",
        "tokens": f"tokens revoke {token}",
        "bytes of input files": "jobs delete old",
        "jobs": "jobs delete other",
        "elections": "elections delete old",
    }
    submit(lab, "other", "true", "--hold")
    for what, words in remedies.items():
        before = used(fleet, what)
        fleet.output(*words.split())
        assert used(fleet, what) < before, what

    with store_away(lab):
        submit(lab, "ended", "true", "--hold", "--env", "LONG=" + "x" * 2000)
        fleet.api("/v1/jobs/ended/batch", "DELETE")
        for remedy in ({"history_memory": "1MiB"}, {"job_retention": "1s"}):
            fleet.api("/v1/settings", "PATCH", {"history_memory": "1KiB"})
            assert next(iter(remedy)) in wait_for("the alarm", lambda: alarms(fleet), 90)
            fleet.api("/v1/settings", "PATCH", remedy)
            wait_for("the end of the alarm", lambda: not alarms(fleet), 30)
