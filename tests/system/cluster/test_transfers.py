"""Transfers over slow links, on the guide's cluster with default settings."""

import contextlib
import json
import os
import socket
import subprocess
import sys
import threading

from harness import HUB, Fleet, Slotkeeper, add_machine, throttle, wait_for

from .test_history import alarms

MIB = 1 << 20
WORKER = ("--allow-commands", "--slots", 1)


def fleet_with_remote(sandbox, names):
    remote = add_machine(sandbox, f"m{os.urandom(4).hex()}", "10.78.0.1")
    return Fleet(sandbox, host=HUB, machines=dict.fromkeys(names, remote)), remote


def submit_results(fleet, tasks, size):
    script = f"head -c {size} /dev/urandom >out"
    fleet.output("submit", "job", "--tasks", tasks, "--require-result", "out", "--", "sh", "-c", script)


def test_uploads_of_many_workers_are_queued_and_cost_no_heartbeat(hub, sandbox):
    workers = [f"w{number}" for number in range(10)]
    fleet, remote = fleet_with_remote(sandbox, workers)
    for name in workers:
        fleet.start_agent(name, WORKER)
    link = throttle("eth0", 20, remote.prefix)
    before = fleet.epochs(), fleet.api("/v1/cluster")["term"]

    submit_results(fleet, len(workers), 8 * MIB)
    wait_for("the alarm", lambda: alarms(fleet, "store_uploads_queued"), 30)
    done = fleet.admin.run("wait", "job", "job", "--timeout", "2m")
    assert done.returncode == 0 and "queued for upload" in done.stderr, done.stderr
    assert link.sent_bytes() < 1.15 * len(workers) * 8 * MIB
    assert (fleet.epochs(), fleet.api("/v1/cluster")["term"]) == before and not alarms(fleet, "store_uploads_queued")
    assert len(fleet.cli("jobs", "tasks", "job", "--attempts")) == len(workers)


def test_an_upload_resumes_at_the_chunk_after_a_leader_change(hub, sandbox):
    fleet, remote = fleet_with_remote(sandbox, ["worker"])
    fleet.start_agent("worker", WORKER)
    link = throttle("eth0", 20, remote.prefix)
    submit_results(fleet, 1, 40 * MIB)

    wait_for("most chunks", lambda: len(list(sandbox.folder.glob("server-0/store/jobs/*/chunks/*"))) >= 12, 60)
    sandbox.kill(f"server-{fleet.leader()}")
    fleet.admin.output("wait", "job", "job", "--timeout", "2m")
    # The four chunks that were under way are sent again.
    assert link.sent_bytes() < 1.1 * (40 + 8) * MIB


def test_chunks_that_outlast_every_fixed_limit_arrive_in_both_directions(hub, sandbox):
    fleet, remote = fleet_with_remote(sandbox, ["worker"])
    fleet.start_agent("worker", ("--allow-commands", "--slots", 2))
    links = throttle("eth0", 1, remote.prefix), throttle(remote.port, 1)
    (sandbox.folder / "project").mkdir()
    (sandbox.folder / "project/data").write_bytes(os.urandom(6 * MIB))

    fleet.output("submit", "folder", "--dir", sandbox.folder / "project", "--", "test", "-s", "data")
    submit_results(fleet, 1, 6 * MIB)
    fleet.admin.output("wait", "job", "job", "folder", "--timeout", "2m")
    assert all(link.sent_bytes() < 1.25 * 6 * MIB for link in links)


def test_a_file_that_only_a_slow_worker_has_is_copied(hub, sandbox):
    fleet, remote = fleet_with_remote(sandbox, ["worker"])
    fleet.start_agent("worker", WORKER)
    # Without a declared result, the worker would also upload the new file to the store.
    fleet.output("submit", "job", "--wait", "--result", "other", "--", "sh", "-c", f"head -c {2 * MIB} /dev/urandom >out")
    link = throttle("eth0", 1, remote.prefix)

    fleet.output("cp", "job:out", sandbox.folder / "out")
    assert (sandbox.folder / "out").stat().st_size == 2 * MIB and link.sent_bytes() < 1.25 * 2 * MIB


def test_a_laptop_on_a_slow_link_uploads_and_backs_up(hub, sandbox):
    fleet, remote = fleet_with_remote(sandbox, [])
    fleet.start_agent("worker", WORKER)
    for name in ("cli", "python"):
        (sandbox.folder / name).mkdir()
        (sandbox.folder / name / "data").write_bytes(os.urandom(3 * MIB))
    throttle("eth0", 1, remote.prefix)
    throttle(remote.port, 2)

    options = json.dumps({"servers": fleet.servers, "token": fleet.token, "tls_ca": str(fleet.ca)})
    script = f"from slotkeeper import Client; Client(**{options}).submit(command=['true'], dir='python', hold=True)"
    submit = fleet.command("submit", "--dir", "cli", "--hold", "--", "true")
    for command in (submit, [sys.executable, "-c", script], fleet.command("backup", "--with-store", "backup")):
        subprocess.run([*remote.prefix, *command], cwd=sandbox.folder, check=True, timeout=120)
    assert (sandbox.folder / "backup").stat().st_size > 6 * MIB


def test_servers_replicate_over_a_slow_link_without_an_election(hub, sandbox):
    fleet, remote = fleet_with_remote(sandbox, ["server-1", "server-2"])
    fleet.start_agent("worker", WORKER)
    assert fleet.leader() == 0
    term = fleet.api("/v1/cluster")["term"]
    link = throttle(remote.port, 4)

    submit_results(fleet, 1, 8 * MIB)
    fleet.admin.output("wait", "job", "job", "--timeout", "2m")
    wait_for("the copies", lambda: {copy["state"] for copy in fleet.api("/v1/store")["copies"]} == {"complete"}, 90)
    assert fleet.api("/v1/cluster")["term"] == term and link.sent_bytes() < 1.25 * 2 * 8 * MIB


def relay(source, target, stalls):
    """The first connection that has carried a megabyte goes silent, and stays open."""
    carried = 0
    with contextlib.suppress(OSError):
        while piece := source.recv(1 << 16):
            carried += len(piece)
            if carried > MIB and not stalls:
                return stalls.append((source, target))
            target.sendall(piece)


def serve_as_proxy(listener, server, stalls):
    host, port = server.split(":")
    with contextlib.suppress(OSError):
        for _ in range(1_000):
            near, far = listener.accept()[0], socket.create_connection((host, int(port)))
            for ends in ((near, far), (far, near)):
                threading.Thread(target=relay, args=(*ends, stalls), daemon=True).start()


def test_an_upload_whose_connection_stalls_is_repeated(sandbox):
    fleet = Fleet(sandbox)
    fleet.start_agent("worker", WORKER)
    (sandbox.folder / "project").mkdir()
    (sandbox.folder / "project/data").write_bytes(os.urandom(3 * MIB))

    stalls = []
    with socket.create_server(("127.0.0.1", 0)) as listener:
        follower = fleet.servers[(fleet.leader() + 1) % 3]
        threading.Thread(target=serve_as_proxy, args=(listener, follower, stalls), daemon=True).start()
        user = Slotkeeper([f"127.0.0.1:{listener.getsockname()[1]}"])
        user.use_credentials(fleet.ca, fleet.token_file)
        user.output("submit", "job", "--dir", sandbox.folder / "project", "--", "test", "-s", "data")
    assert stalls
    fleet.output("wait", "job", "job")
