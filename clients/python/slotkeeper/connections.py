"""Keeps connections open between calls, which saves a TCP and a TLS handshake for each."""

from __future__ import annotations

import os
import selectors
import time
from collections import deque
from contextlib import suppress
from http.client import HTTPConnection

IDLE_CONNECTIONS_MAX = 32
# A firewall may have forgotten a connection that was idle for longer.
IDLE_SECONDS_MAX = 10.0


class IdleConnections:
    """Threads may share it without a lock. A pickled copy is empty, and a forked process uses none of its parent's."""

    def __init__(self) -> None:
        self._idle: deque[tuple[object, float, HTTPConnection]] = deque()

    def __reduce__(self) -> tuple[type[IdleConnections], tuple[()]]:
        return IdleConnections, ()

    def __del__(self) -> None:
        for _, _, connection in self._idle:
            connection.close()

    def take(self, key: object) -> HTTPConnection | None:
        with suppress(IndexError):
            while True:
                owner, expires_at, connection = self._idle.pop()
                if owner == (os.getpid(), key) and time.monotonic() < expires_at and not is_closed_by_peer(connection):
                    return connection
                connection.close()
        return None

    def keep(self, key: object, connection: HTTPConnection) -> None:
        """The connection's last answer must have been read in full."""
        if connection.sock is None or len(self._idle) >= IDLE_CONNECTIONS_MAX:
            connection.close()
        else:
            self._idle.append(((os.getpid(), key), time.monotonic() + IDLE_SECONDS_MAX, connection))


def is_closed_by_peer(connection: HTTPConnection) -> bool:
    with selectors.DefaultSelector() as selector:
        selector.register(connection.sock, selectors.EVENT_READ)
        return bool(selector.select(0))
