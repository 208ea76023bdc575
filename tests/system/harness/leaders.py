"""Checks of how a client chooses its server, shared by the tests of the Python client and of the Flink plug-in."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from .clients import Slotkeeper
from .network import PLAIN_OPENER
from .waiting import wait_for

# Makes a client of these addresses. The result puts a job through that client, and returns the answer.
Connect = Callable[[list[str]], Callable[[], Any]]


class MockServer(ThreadingHTTPServer):
    """Answers each PUT with its own node id, under the headers of a server whose leader is `leader`."""

    def __init__(self, node: int, leader: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.node, self.leader, self.address = node, leader, f"127.0.0.1:{self.server_port}"
        self.is_silent = False
        self.on_call: Callable[[], int] = lambda: 200
        # The body for a path, or None to stay silent.
        self.body_of: Callable[[str], object] = lambda _path: node
        self.keys: list[str | None] = []
        self.probes = 0


class Handler(BaseHTTPRequestHandler):
    server: MockServer

    def do_GET(self) -> None:
        self.server.probes += 1
        self.answer(200, self.server.node)

    def do_PUT(self) -> None:
        self.server.keys.append(self.headers["idempotency-key"])
        self.rfile.read(int(self.headers["content-length"]))
        self.answer(self.server.on_call(), self.server.leader)

    def answer(self, status: int, producer: int) -> None:
        with suppress(ConnectionError):
            body = self.server.body_of(self.path)
            if self.server.is_silent or body is None:
                # Ends when the client gives up.
                self.rfile.read(1)
                return
            self.send_response_only(status)
            self.send_header("slotkeeper-node", str(producer))
            self.send_header("slotkeeper-leader", str(self.server.leader))
            if producer != self.server.node:
                self.send_header("slotkeeper-forwarded-by", str(self.server.node))
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())


@contextmanager
def mock_servers(leader: int) -> Iterator[list[MockServer]]:
    """The nodes 1, 2 and 3."""
    with ExitStack() as stack:
        servers = [stack.enter_context(MockServer(node, leader)) for node in (1, 2, 3)]
        for server in servers:
            threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
            stack.callback(server.shutdown)
        yield servers


def addresses(servers: list[MockServer]) -> list[str]:
    return [server.address for server in servers]


def moves_to_each_new_leader(connect: Connect) -> None:
    with mock_servers(leader=3) as servers:
        call = connect(addresses(servers))
        wait_for("the first leader", lambda: call() == 3)
        servers[0].is_silent = True
        for server in servers:
            server.leader = 2
        wait_for("the second leader", lambda: call() == 2)


def stays_with_a_follower_until_the_leader_can_be_reached(connect: Connect) -> None:
    with mock_servers(leader=3) as (first, second, leader):
        leader.is_silent = True
        call = connect(addresses([first, second, leader]))
        wait_for("a probe", lambda: call() and leader.probes)
        for _ in range(20):
            call()
        assert not leader.keys and leader.probes < 20
        leader.is_silent = False
        wait_for("the next search", lambda: call() == 3)


def leaves_a_silent_leader_under_the_same_key(connect: Connect) -> None:
    with mock_servers(leader=1) as (old, new, _):
        call = connect(addresses([old, new]))
        wait_for("the first leader", lambda: call() == 1)
        old.is_silent, new.leader = True, 2
        # A follower fails the write that it was relaying when the leader changes.
        statuses = iter([503])
        new.on_call = lambda: next(statuses, 200)
        assert call() == 2
        wait_for("the same key at both", lambda: old.keys[-1] == new.keys[-1] is not None)


MOCK_CHECKS = [
    moves_to_each_new_leader,
    stays_with_a_follower_until_the_leader_can_be_reached,
    leaves_a_silent_leader_under_the_same_key,
]


def forwarded_by(server: str) -> float:
    with PLAIN_OPENER.open(f"http://{server}/metrics", timeout=60) as answer:
        lines = answer.read().decode().splitlines()
    (value,) = [line.split()[1] for line in lines if line.startswith("slotkeeper_http_forwarded_total ")]
    return float(value)


def real_followers_stop_forwarding(connect: Connect, dev: Slotkeeper) -> None:
    """`dev` must have no other clients."""

    def leaders() -> list[str]:
        return [member["api_addr"] for member in dev.api("/v1/cluster")["members"] if member["state"] == "leader"]

    def forwarded_calls() -> float:
        before = sum(map(forwarded_by, dev.servers))
        for _ in range(10):
            call()
        return sum(map(forwarded_by, dev.servers)) - before

    def detour_after_a_transfer() -> float:
        dev.run("transfer-leadership")
        return forwarded_calls()

    leading = wait_for("a leader", leaders)
    call = connect(sorted(dev.servers, key=lambda server: server in leading))
    wait_for("calls at the leader", lambda: forwarded_calls() == 0)
    wait_for("another leader", detour_after_a_transfer)
    wait_for("calls at the new leader", lambda: forwarded_calls() == 0)
