"""The tests of tables, mended retries and stages, on the guide's cluster with cgroups."""

import json
from pathlib import Path

from harness import Fleet

from .test_history import move_to_store, pack, replace_leader
from .test_people import refused, soon

WORKER = ("--allow-commands", "--isolation", "required", "--total-profile", "cpu=4,heap=4GiB", "--slots", "4")
FILL = 'dd if=/dev/zero of=/dev/null count=1 bs="$SLOTKEEPER_ROW_SIZE" && echo "$SLOTKEEPER_ROW_KEY" >out'


def start(sandbox):
    fleet = Fleet(sandbox)
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})
    fleet.start_agent("worker", WORKER)
    return fleet, fleet.add_person("alice", "team")


def test_a_sweep_is_mended_and_merged_from_the_stored_history(sandbox):
    fleet, alice = start(sandbox)
    bob = fleet.add_person("bob", "team")
    table = sandbox.folder / "table.csv"
    table.write_text("size,key\n1M,secret-a\n100M,secret-b\n")
    options = ["--each-row", table, "--private-env", "--env", "KEY=secret-c", "--mem", "64M", "--require-result", "out"]

    failed = alice.run("submit", "sweep", *options, "--wait", "--", "sh", "-c", FILL)
    refused("line 3: size=100M, key=secret-b", failed)
    refused("the memory limit was 64MiB; `slotkeeper jobs retry sweep --mem 128MiB`", failed)
    seen = json.dumps([bob.cli("jobs", verb, "sweep") for verb in ("get", "tasks")])
    assert '"line": 3' in seen and "secret" not in seen, seen
    refused("belongs to", bob.run("jobs", "retry", "sweep", "--mem", "1G"))
    refused("no job", fleet.add_person("carol", "other").run("submit", "--input-from", "sweep", "--", "true"))

    pack(fleet)
    move_to_store(fleet)
    replace_leader(fleet)
    fleet.cli("queues", "set", "team", "--maximum", "heap=100MiB")
    assert "team" in alice.cli("jobs", "retry", "sweep", "--mem", "128M")["never_fits"]["detail"]
    fleet.cli("queues", "set", "team", "--maximum", "heap=4GiB")
    alice.cli("wait", "job", "sweep")
    attempts = alice.cli("jobs", "tasks", "sweep", "--attempts")
    assert [attempt["granted"]["memory_bytes"] >> 20 for attempt in attempts] == [64, 64, 128], attempts
    assert 98 <= alice.api("/v1/jobs/sweep/batch/usage")["memory_peak_bytes"]["max"] >> 20 <= 110, attempts

    alice.cli("submit", "merge", "--hold", "--input-from", "sweep", "--", "sh", "-c", "cat inputs/sweep/*/out; rm -r inputs")
    sandbox.stop("worker")
    fleet.start_agent("other", WORKER)
    replace_leader(fleet)
    alice.cli("jobs", "resume", "merge")
    alice.cli("wait", "job", "merge")
    assert alice.output("logs", "merge") == "secret-a\nsecret-b\n"


def test_the_peak_of_a_sweep_leaves_out_the_cache_and_temporary_files_go_after_a_cancel(sandbox):
    _, alice = start(sandbox)
    alice.cli("submit", "reads", "--wait", "--", "sh", "-c", "head -c 200M /dev/zero >big; cat big big >/dev/null")
    assert alice.api("/v1/jobs/reads/batch/usage")["memory_peak_bytes"]["max"] < 20 << 20

    alice.cli("submit", "hangs", "--", "sh", "-c", "mktemp; sleep 600")
    file = Path(soon("the file", lambda: alice.run("logs", "hangs").stdout.strip()))
    assert file.parent.stat().st_mode & 0o777 == 0o700
    alice.cli("jobs", "cancel", "hangs")
    soon("its removal", lambda: not file.parent.exists())
