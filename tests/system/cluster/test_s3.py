"""The store on a real S3 server, SeaweedFS."""

import filecmp
import os
import re
import shutil
import signal

import pytest
from counterparts.seaweed import Seaweed
from flink.clusters import step
from harness import PROGRAM, clean_environment, start_dev, wait_for

PREFIX = "my/prefix"


@pytest.fixture
def s3(seaweedfs, sandbox, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(sandbox.folder / "cache"))
    return Seaweed(sandbox)


def start_servers(sandbox, s3, *options, key=None):
    """Only the servers get the keys."""
    access = {"AWS_ACCESS_KEY_ID": s3.key_id, "AWS_SECRET_ACCESS_KEY": key or s3.key, "AWS_ENDPOINT": s3.endpoint}
    own = ["--data-dir", sandbox.folder / "data", "--task-managers", 0]
    return start_dev(sandbox, *own, *options, env=clean_environment() | access)


def has_alarm(dev):
    return "ALARM store_unavailable" in dev.run("status").stdout


def test_the_store_moves_to_s3_and_outlasts_a_hanging_server_and_a_leader(sandbox, s3):
    folder, data = sandbox.folder, sandbox.folder / "project/data"
    data.parent.mkdir()
    data.write_bytes(os.urandom(20 << 20))

    def objects(kind):
        return len(s3.keys(f"{PREFIX}/{kind}"))

    dev = start_servers(sandbox, s3)
    dev.output("settings", "set", "heartbeat_timeout=10m")
    agent = ["agent", "--id", "w", "--slots", 2, "--work-dir", folder / "work", "--isolation", "off", "--allow-commands"]
    sandbox.start("agent", [PROGRAM, *agent, "--servers", ",".join(dev.servers)])
    dev.output("wait", "task-manager", "w")

    step("the replicated store moves to the bucket")
    dev.output("submit", "early", "--dir", data.parent, "--require-result", "copy", "--", "cp", "data", "copy")
    dev.output("wait", "job", "early")
    assert stop(sandbox, "dev") == 0
    start_servers(sandbox, s3, "--store", f"s3://bucket/{PREFIX}")
    wait_for("the move", lambda: re.search("(?m)^kind.*s3", dev.run("store", "status").stdout) and not has_alarm(dev))
    for server in folder.glob("data/server-*"):
        shutil.rmtree(server / "store")
        (server / "store-path").unlink()

    step("equal content is stored once")
    dev.output("submit", "first", "--dir", data.parent, "--tasks", 3, "--result", "copy", "--", "cp", "data", "copy")
    dev.output("wait", "job", "first")
    stored = objects("queues")
    dev.output("submit", "again", "--dir", data.parent, "--hold", "--", "true")
    assert stored > 1
    assert objects("queues") == stored

    step("a server that hangs raises the alarm and fails no task")
    sandbox.processes["seaweed"].send_signal(signal.SIGSTOP)
    dev.output("submit", "meanwhile", "--", "echo", "kept")
    dev.output("wait", "job", "meanwhile")
    wait_for("the alarm", lambda: has_alarm(dev), 120)
    dev.output("dev", "kill", "leader")
    sandbox.processes["seaweed"].send_signal(signal.SIGCONT)
    wait_for("the alarm to end", lambda: not has_alarm(dev), 120)

    step("results outlive their machine and their leader")
    assert stop(sandbox, "agent") == 0
    shutil.rmtree(folder / "work")
    dev.output("cp", "early:copy", folder / "moved")
    dev.output("cp", "first:copy", folder / "copies", "--all-tasks")
    for copy in ["moved", *(f"copies/{task}/copy" for task in range(3))]:
        assert filecmp.cmp(data, folder / copy, shallow=False), copy
    assert dev.output("logs", "meanwhile") == "kept\n"

    step("results end with their jobs")
    assert objects("jobs") > 0
    dev.output("jobs", "delete", "early", "first", "meanwhile")
    wait_for("the results to go", lambda: objects("jobs") == 0, 120)


def stop(sandbox, name):
    sandbox.terminate(name)
    return sandbox.processes[name].returncode


def test_wrong_keys_for_s3_raise_the_alarm(sandbox, s3):
    dev = start_servers(sandbox, s3, "--store", "s3://bucket/other", key="wrong")

    wait_for("the alarm", lambda: has_alarm(dev), 120)
