"""Chooses the server for a try: the leader if it can be reached at a listed address, and otherwise any that answers."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, nullcontext, suppress
from http.client import HTTPConnection, HTTPException, HTTPMessage
from itertools import cycle

from .connections import IdleConnections
from .watchdog import PROBE_INTERVAL, watchdog

# The scheme, the host and the port.
Server = tuple[str, str, int]

NODE, LEADER, FORWARDED_BY = "slotkeeper-node", "slotkeeper-leader", "slotkeeper-forwarded-by"
CONNECT_TIMEOUT_MIN, CONNECT_TIMEOUT_MAX = 1.0, 5.0
# Seconds between two searches for the same leader.
SEARCH_PAUSE = 10.0


class Servers:
    """It holds no lock, so that a client can be copied, pickled and forked. A race costs a probe or a detour."""

    def __init__(
        self, listed: list[Server], connection: Callable[[Server, float], HTTPConnection], trust: Callable[[], object]
    ) -> None:
        self.listed, self.current = listed, listed[0]
        self._connection, self._trust = connection, trust
        self._idle = IdleConnections()
        self._connect_timeout = CONNECT_TIMEOUT_MIN
        self._node_ids: dict[Server, str | None] = {}
        self._sought_leader: str | None = None
        self._search_at = 0.0

    def replace(self, listed: list[Server]) -> None:
        self.listed = listed
        if self.current not in listed:
            self.current = listed[0]

    def leave(self, server: Server) -> None:
        if self.current == server and (others := self.others(server)):
            self.current = others[0]

    def others(self, server: Server) -> list[Server]:
        """The other servers, beginning with the next."""
        listed = list(dict.fromkeys(self.listed))
        if server not in listed:
            return listed
        index = listed.index(server)
        return listed[index + 1 :] + listed[:index]

    def note_answer(self, server: Server, headers: HTTPMessage) -> None:
        """Looks for the leader in the background if the answer was relayed."""
        self._node_ids[server] = headers[FORWARDED_BY] or headers[NODE]
        leader, others = headers[LEADER], self.others(server)
        if not (headers[FORWARDED_BY] and leader and others):
            return
        if leader == self._sought_leader and time.monotonic() < self._search_at:
            return
        self._sought_leader, self._search_at = leader, time.monotonic() + SEARCH_PAUSE
        for other in others:
            # Python may refuse a new thread, as in an exit handler.
            with suppress(RuntimeError):
                # Not a daemon, because a short script would free OpenSSL's state in the middle of the handshake.
                threading.Thread(target=self._move_if_leader, args=(other, leader), daemon=False).start()

    def _move_if_leader(self, server: Server, leader: str) -> None:
        if self._probe(server, self._connect_timeout)[NODE] == leader == self._sought_leader and server in self.listed:
            self._node_ids[server], self.current = leader, server

    def _probe(self, server: Server, timeout: float) -> HTTPMessage:
        """The headers of `/livez`, which are empty without an answer."""
        with suppress(OSError, HTTPException, ValueError), closing(self._connection(server, timeout)) as connection:
            connection.request("GET", "/livez")
            response = connection.getresponse()
            response.read()
            return response.headers
        return HTTPMessage()

    @contextmanager
    def connect(self, server: Server, timeout: float, wait: float, *, is_patient: bool) -> Iterator[HTTPConnection]:
        """The connection for one try. Unless it is patient, it fails early at a silent server if there are others."""
        others = [] if is_patient else self.others(server)
        connect_timeout = min(timeout, self._connect_timeout) if others else timeout
        # A change of the CA file ends the connections that the old CAs have verified.
        key = (server, self._trust())
        connection = self._idle.take(key) or self._connection(server, connect_timeout)
        witnesses = cycle(others)

        try:
            if connection.sock is None:
                self._open(connection)
            connection.sock.settimeout(timeout)
            watching = watchdog(connection.sock, wait, lambda: self._is_replaced(server, next(witnesses)))
            with watching if others else nullcontext():
                yield connection
        except BaseException:
            # The next call would read the answer to this one.
            connection.close()
            raise
        self._idle.keep(key, connection)

    def own_connection(self, server: Server, timeout: float) -> HTTPConnection:
        """A connection that the caller closes."""
        return self._connection(server, timeout)

    def _open(self, connection: HTTPConnection) -> None:
        started = time.monotonic()
        try:
            connection.connect()
        finally:
            # On a slow link, only the first tries run into the short timeout.
            self._connect_timeout = min(max(CONNECT_TIMEOUT_MIN, 2 * (time.monotonic() - started)), CONNECT_TIMEOUT_MAX)

    def _is_replaced(self, server: Server, witness: Server) -> bool:
        leader = self._probe(witness, PROBE_INTERVAL)[LEADER]
        return leader not in (None, self._node_ids.get(server)) and not self._probe(server, PROBE_INTERVAL)
