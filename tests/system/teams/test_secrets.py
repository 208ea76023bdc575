"""Plants a password in a scheduled pipeline, and searches for it."""

import base64
import gzip
import json
import secrets
from contextlib import suppress

import pytest
from harness import wait_for

from .team import Team

SNAPSHOT_ENTRIES = 100
SCRIPT = 'printf %s "$DB" | wc -c >length; cat length; test "$1" = good'
PIPELINE = """\
{name: load, dir: ., env: {PLAIN: x%s}, required_results: [length], command: [sh, run.sh, good]}
---
{name: report, dir: ., input_from: [load], command: [sh, run.sh, bad]}
"""


def has(content, text):
    """Also finds the text in hexadecimal, and at any offset in Base64."""
    plain = text.encode()
    forms = [plain, plain.hex().encode(), *(base64.b64encode(plain[start:])[:-4] for start in range(3))]
    return any(form in content for form in forms)


def files_with(text, team):
    found = set()
    for file in team.folder.rglob("*"):
        # The running servers replace some files.
        with suppress(FileNotFoundError):
            content = file.read_bytes() if file.is_file() and str(file) != team.fleet.program else b""
            if has(gzip.decompress(content) if file.suffix == ".gz" else content, text):
                found.add(file.relative_to(team.folder))
    return found


def assert_only_the_store_has(password, team):
    found = files_with(password, team)
    chunks = {file for file in found if file.match("server-*/store/queues/research/chunks/*")}
    assert chunks and {str(file) for file in found - chunks} == {"project/db"}


def assert_plain_variable_is_in(patterns, plain, team):
    """This shows that the search can read each place."""
    found = files_with(plain, team)
    assert [pattern for pattern in patterns if not any(file.match(pattern) for file in found)] == []


def fetched_by_colleague(team, run):
    jobs = [f"{run}-load", f"{run}-report"]
    answers = [team.bob.api(f"/v1/{path}") for path in ("schedules", "schedules/nightly", f"pipelines/{run}", "jobs", "batches")]
    for job in jobs:
        answers += [team.bob.api(f"/v1/jobs/{job}{part}") for part in ("", "/batch", "/batch/attempts", "/processes")]
        answers += [team.bob.output("logs", job), team.bob.output("jobs", "get", job)]
        team.alice.output("cp", f"{job}:.", team.folder / "copies" / job)
    return json.dumps(answers).encode()


def test_a_password_is_only_in_its_file_and_in_the_stores_chunk(sandbox):
    password, plain = secrets.token_hex(16), secrets.token_hex(16)
    team = Team(sandbox, f'snapshot_interval = {SNAPSHOT_ENTRIES}\nnotify_command = "cat >>{sandbox.folder}/messages"\n')
    fleet, project = team.fleet, team.folder / "project"
    project.mkdir()
    for name, text in {"db": f"{password}\n", "run.sh": SCRIPT, "nightly.yaml": PIPELINE % plain}.items():
        (project / name).write_text(text)

    options = ["--env-file", f"DB={project}/db", "--notify", "end,fail"]
    team.alice.output("submit", "nightly", "--spec", project / "nightly.yaml", "--every", "@yearly", *options)
    assert team.alice.output("run", *options[:2], "--", "sh", "-c", "echo ${#DB}").strip() == str(len(password))
    run = team.alice.output("schedules", "run", "nightly").strip()
    assert team.alice.run("wait", "job", run).returncode == 1
    assert team.alice.output("logs", f"{run}-report").strip() == str(len(password))
    team.wait_until_delivered()

    (team.folder / "copies").mkdir()
    answers = fetched_by_colleague(team, run)
    assert has(answers, plain) and not has(answers, password)
    assert (team.folder / f"copies/{run}-load/run.sh").exists()

    # The colleague can read the secret's id, which must give him nothing.
    batch = {"launch": {"launcher": "command", "args": ["env"]}, "env_files": team.bob.api("/v1/schedules/nightly")["env_files"]}
    with pytest.raises(AssertionError, match="no such secret for `DB`"):
        team.bob.api("/v1/jobs", "POST", {"job_id": "his", "batch": batch})

    fleet.output("backup", "--without-store", team.folder / "backup")
    assert f"{run}-report" in (team.folder / "messages").read_text()
    assert any("/v1/store/secrets" in log.read_text() for log in team.folder.glob("server-*/audit.log"))
    assert_plain_variable_is_in(["backup", "server-*/journal", "worker/*/ended", "copies/*/*"], plain, team)
    assert_only_the_store_has(password, team)

    fleet.output("settings", "set", "history_memory=1KiB")
    wait_for("the history", lambda: any(team.folder.glob("server-*/store/history/*.gz")))
    for number in range(SNAPSHOT_ENTRIES):
        fleet.api("/v1/jobs/filler", "PUT", {"priority": number})
    wait_for("a snapshot", lambda: any(file.match("snapshots/*") for file in files_with(plain, team)))
    assert_plain_variable_is_in(["history/*.gz"], plain, team)
    assert_only_the_store_has(password, team)
