"""On a cluster with tokens, Flink's ports refuse strangers, and owners keep their files apart. Needs root."""

import contextlib
import json
import os
import re
import shlex
import shutil
import signal
import socket
import ssl
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from harness import Sandbox, Security, Slotkeeper, http

from .clusters import LEASE, Flink, FlinkFleet, Launched, RunningSums, dashed, patient_fleet, step, tls_client
from .test_applications import Applied, Sums

KEY = "/v1/elections/flink.{}.inbox/records/tls-key"


def listening_ports(pid: int) -> set[int]:
    sockets = set()
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            sockets.add(str(descriptor.readlink()))

    rows = [line.split() for table in Path(f"/proc/{pid}/net").glob("tcp*") for line in table.read_text().splitlines()]
    return {int(row[1].split(":")[1], 16) for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets}


def shake_hands(port: int, client: ssl.SSLContext) -> ssl.SSLSocket:
    return client.wrap_socket(socket.create_connection(("127.0.0.1", port), timeout=60))


def check_welcome(port: int, key: str) -> None:
    """Only in TLS 1.2 does a complete handshake show that the server has accepted the key."""
    client = tls_client(key)
    client.maximum_version = ssl.TLSVersion.TLSv1_2
    shake_hands(port, client).close()


def check_refusal(port: int, client: ssl.SSLContext) -> None:
    """In TLS 1.2, a server refuses a client's certificate within the handshake. In TLS 1.3, the first read gets its alert."""
    for version in (ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3):
        client.maximum_version = version
        with pytest.raises((ssl.SSLError, ConnectionError)), shake_hands(port, client) as connection:
            assert connection.version() == "TLSv1.3", f"port {port} has accepted a stranger"
            connection.recv(1)


def check_ports_need_the_key(fleet: FlinkFleet, cluster: Launched, other_key: str) -> None:
    # These clients trust any server, so that only the cluster can refuse.
    other = tls_client(other_key)
    other.verify_mode = ssl.CERT_NONE

    # A JobManager has REST, RPC, blobs and metrics. A TaskManager has RPC, data and metrics.
    for processes, count in [(cluster.jobmanagers(), 4), (cluster.taskmanagers(), 3)]:
        assert processes
        for held in processes.values():
            ports = listening_ports(fleet.pid_of(held))
            assert len(ports) == count
            for port in ports:
                check_welcome(port, cluster.key())
                check_refusal(port, tls_client())
                check_refusal(port, other)


def guide_fleet(sandbox: Sandbox, flink: Flink) -> FlinkFleet:
    """The cluster of docs/start/first-cluster.md. Each owner's work has a Unix user of its own."""
    # The download may be in a home directory that these users cannot enter.
    home = shutil.copytree(flink.home, sandbox.folder / "flink", ignore=shutil.ignore_patterns("opt"))
    fleet = FlinkFleet(sandbox, home)
    # A busy machine must not cost the agent its work.
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "30s"})
    fleet.start_agent("agent")
    return fleet


def open_folder(folder: Path) -> Path:
    folder.mkdir(exist_ok=True)
    folder.chmod(0o1777)
    return folder


def open_ui(sandbox: Sandbox, caller: Slotkeeper, name: str) -> str:
    sandbox.start("ui", caller.command("flink", "ui", name))
    return sandbox.wait_until_ready("ui", lambda: re.search(r"is at (\S+)\n", sandbox.log("ui")))[1]


def test_only_the_owner_gets_into_a_session_also_after_failovers(sandbox: Sandbox, flink: Flink) -> None:
    fleet = guide_fleet(sandbox, flink)
    alice, bob = (fleet.add_person(name, "team") for name in ("alice", "bob"))
    cluster = Launched(alice, "demo")
    storage = ["--storage-dir", open_folder(sandbox.folder / "storage")]

    step("each start has a new key")
    cluster.up(*storage, "--wait", "0s")
    earlier_key = cluster.key()
    alice.cli("flink", "down", "demo", "--keep-jobs")
    printed = alice.output(*cluster.up_arguments(*storage, options=LEASE))
    assert cluster.key() != earlier_key and "slotkeeper flink ui demo" in printed

    step("the printed command submits a job, whose records cross two TaskManagers")
    job = RunningSums(cluster, sandbox.folder / "job")
    open_folder(job.folder)
    direct = shlex.split(re.search(r"flink run -d (-m .*?) JOB.jar", printed, re.DOTALL)[1].replace("\\\n", ""))
    job.submit(flink, *direct)
    job.wait_for_parallelism(2)
    assert len(cluster.taskmanagers()) == 2

    step("no port accepts a caller without the key")
    check_ports_need_the_key(fleet, cluster, earlier_key)
    with pytest.raises(OSError):
        http(f"http://{direct[1]}/overview")

    step("only the owner and operators get the key")
    viewer, operator = (fleet.caller_with(fleet.create_token(role, "--role", role)) for role in ("viewer", "operator"))
    shared = fleet.caller_with(fleet.create_token("shared", "--role", "tenant", "--queue", "team"))
    assert operator.api(KEY.format("demo"))["value"] == cluster.key()
    for caller in (bob, shared, viewer, fleet.add_person("carol", "other")):
        with pytest.raises(AssertionError, match="forbidden"):
            caller.api(KEY.format("demo"))
    for caller in (bob, shared, viewer):
        assert caller.api("/v1/elections/flink.demo.inbox/records?prefix=tls")["items"] == []
        assert "security" not in json.dumps(caller.cli("flink", "get", "demo")["client_configuration"])
    secret = cluster.key().splitlines()[2]
    assert all(secret not in fleet.log_of(held) for held in (cluster.jobmanagers() | cluster.taskmanagers()).values())
    assert [file.stat().st_mode & 0o777 for file in sandbox.folder.glob("*/slotkeeper/flink/*/demo.jks")] == [0o600]

    step("the next JobManager has the same key, also under another leading server")
    url, old, workers = open_ui(sandbox, alice, "demo"), cluster.leader(), cluster.taskmanagers().keys()
    assert http(f"{url}overview", timeout=60)["taskmanagers"] == 2
    sandbox.kill(f"server-{fleet.leader()}")
    os.kill(fleet.pid_of(old), signal.SIGKILL)
    assert job.wait_for_checkpoint()["counts"]["restored"] > 0 and cluster.taskmanagers().keys() == workers
    check_ports_need_the_key(fleet, cluster, earlier_key)
    job.finish()

    step("Flink's client also gets in through `flink ui`, and through the plug-in")
    options = alice.cli("flink", "get", "demo")["client_configuration"]
    options |= {"slotkeeper.token-file": alice.token_file, "slotkeeper.tls-ca": alice.ca}
    for name, way in [("proxied", ["-m", urlsplit(url).netloc]), ("found", ["-t", "remote", *dashed(options)])]:
        flink.run(*way, "-p", 1, "-c", "RunningSums", flink.jobs, open_folder(sandbox.folder / name), 10, name)

    step("the key stays private when the owner leaves")
    fleet.cli("users", "disable", "alice")
    with pytest.raises(AssertionError, match="forbidden"):
        shared.api(KEY.format("demo"))


def test_an_application_gets_tls_with_its_next_restart_and_a_file_switches_it_off(sandbox: Sandbox, flink: Flink) -> None:
    # Without a token, the command writes the version as release 0.7.0 did.
    permissive = ["--auth", "permissive"]
    fleet = patient_fleet(sandbox, flink, agents=1, security=Security.TOKENS_ONLY, servers=1, server_options=permissive)
    app = Sums(Slotkeeper(fleet.servers), sandbox, flink)
    assert app.apply()["web_ui"].startswith("http://")

    step("the default alone restarts nothing")
    app.slotkeeper, before = fleet, app.processes()
    assert app.apply()["changes"] == []
    assert [change["field"] for change in app.apply(keep_state_for="1h")["changes"]] == ["keep_state_for"]
    assert app.processes() == before

    step("an upgrade closes the ports, although the file's ciphers all need an RSA key")
    applied = app.apply(args=app.named("second"), config={"security.ssl.algorithms": "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"})
    assert "tls" in [change["field"] for change in applied["changes"]] and applied["web_ui_needs_key"]
    key = app.key()
    assert Path(app.verb("savepoint")["path"].removeprefix("file:")).exists()

    step("the file opens them, and a rollback closes them with the same key")
    assert app.apply(tls=False)["web_ui"].startswith("http://") and app.checkpoint()
    assert app.verb("rollback")["web_ui_needs_key"] and app.key() == key
    check_refusal(urlsplit(app.listed()["web_ui"]).port, tls_client())
    app.finish()


def test_an_option_of_the_user_opens_only_its_own_side(sandbox: Sandbox, flink: Flink) -> None:
    fleet = patient_fleet(sandbox, flink, agents=1, security=Security.FILES, servers=1)
    cluster = Launched(fleet, "demo")
    started = cluster.up("--storage-dir", sandbox.folder / "storage", options=LEASE | {"security.ssl.rest.enabled": "false"})
    assert not started["web_ui_needs_key"] and "security" not in json.dumps(started["client_configuration"])
    assert http(f"{started['web_ui']}/config", timeout=60)["flink-version"]

    internal = listening_ports(fleet.pid_of(cluster.leader())) - {urlsplit(started["web_ui"]).port}
    assert len(internal) == 3
    for port in internal:
        check_welcome(port, cluster.key())


def test_two_owners_without_accounts_share_a_storage_directory(sandbox: Sandbox, flink: Flink) -> None:
    fleet = guide_fleet(sandbox, flink)
    storage, users = open_folder(sandbox.folder / "shared") / "storage", set()

    for name in ("alice", "bob"):
        step(f"{name} starts an application, logs in as Hadoop does, and takes a savepoint")
        seen = open_folder(sandbox.folder / f"seen-by-{name}")
        program = {"jar": flink.jobs, "class": "Surroundings", "args": [seen]}
        app = Applied(fleet.add_person(name, "team"), sandbox.folder, name, storage_dir=storage, **program)
        app.apply()
        app.verb("savepoint")
        for part in ("main", "task"):
            found = json.loads((seen / f"{part}.json").read_text())
            assert found["login"] == found["variables"]["USER"]

        uid = Path(f"/proc/{fleet.pid_of(app.leader())}").stat().st_uid
        assert subprocess.run(["getent", "passwd", str(uid)], check=False).returncode == 2
        own = [path.stat() for pattern in (f"{name}*", f"*/{name}*") for path in storage.glob(pattern)]
        assert len(own) >= 4 and {(folder.st_uid, folder.st_mode & 0o777) for folder in own} == {(uid, 0o700)}
        users.add(uid)
        app.verb("suspend")

    assert len(users) == 2
