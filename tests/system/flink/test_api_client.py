"""How the plug-in's client chooses its server. These tests start no Flink cluster."""

import json
import os
import socket
import subprocess
import time
from collections.abc import Callable
from functools import partial

import pytest
from harness import PATIENCE_SECONDS, Sandbox, start_dev, wait_for
from harness.leaders import MOCK_CHECKS, addresses, mock_servers, real_followers_stop_forwarding

from .clusters import Flink, step


def connect(sandbox: Sandbox, flink: Flink, servers: list[str]) -> Callable[[], object]:
    command = [*flink.java("io.slotkeeper.flink.client.Caller"), ",".join(servers)]
    caller = sandbox.start(f"caller-{len(sandbox.processes)}", command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def call() -> object:
        print(file=caller.stdin, flush=True)
        return json.loads(caller.stdout.readline())

    return call


def test_the_api_client_chooses_among_mock_servers(sandbox: Sandbox, flink: Flink) -> None:
    for check in MOCK_CHECKS:
        step(check.__name__.replace("_", " "))
        check(partial(connect, sandbox, flink))

    with mock_servers(leader=1) as (first, second, _):
        call = connect(sandbox, flink, addresses([first, second]))
        wait_for("the leader", lambda: call() == 1)

        step("a silent server misses a turn")
        first.is_silent, second.leader = True, 2
        statuses = iter([503])
        second.on_call = lambda: next(statuses, 200)
        assert call() == 2 and first.keys.count(second.keys[-1]) < second.keys.count(second.keys[-1])

        step("the only server that answers may be slow")
        second.on_call = lambda: time.sleep(1.5) or 200
        assert call() == 2


def test_the_api_client_goes_to_the_real_leader(sandbox: Sandbox, flink: Flink) -> None:
    real_followers_stop_forwarding(partial(connect, sandbox, flink), start_dev(sandbox, "--task-managers", 0))


@pytest.mark.parametrize(
    ("address", "token", "uses_tls"),
    [("server", "secret", True), ("http://server", "secret", False), ("127.0.0.1", "secret", False), ("server", "", False)],
)
def test_the_api_client_sends_a_token_to_a_bare_remote_address_only_over_tls(
    sandbox: Sandbox, flink: Flink, address: str, token: str, uses_tls: bool
) -> None:
    hosts = sandbox.folder / "hosts"
    hosts.write_text("127.0.0.1 server\n")
    with socket.create_server(("127.0.0.1", 0)) as server:
        java = flink.java("io.slotkeeper.flink.client.Caller", f"-Djdk.net.hosts.file={hosts}")
        command = [*java, f"{address}:{server.getsockname()[1]}"]
        caller = sandbox.start("caller", command, stdin=subprocess.PIPE, text=True, env=os.environ | {"SLOTKEEPER_TOKEN": token})
        print(file=caller.stdin, flush=True)

        server.settimeout(PATIENCE_SECONDS)
        with server.accept()[0] as connection:
            assert connection.recv(2, socket.MSG_WAITALL) == (b"\x16\x03" if uses_tls else b"PU")
