"""Follows the cluster's events from one server to the next."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from http.client import HTTPException, HTTPResponse
from typing import Any
from urllib.parse import urlencode

from .servers import Server
from .transport import PAUSE_MIN, Refused, Request, Retry, SlotkeeperError, Transport, parse_answer, retry_after
from .values import JobRefs, event_names, given, ids_of

# Seconds. A server writes a line at least every five.
SILENCE_MAX = 12.0
PROGRESS = b": after "


class MissedEvents(SlotkeeperError):
    """No server that answers still has the events that follow `after`."""

    def __init__(self, after: str) -> None:
        super().__init__(after)
        self.after = after

    def __str__(self) -> str:
        return f"the events after {self.after} are no longer kept; call `events` again, and then read the present state"


class EventStream(Iterator[dict[str, Any]]):
    """For one thread. It has delivered all events up to `after`. After `Unavailable`, iteration can go on."""

    def __init__(self, transport: Transport, query: dict[str, Any], after: str) -> None:
        self._transport, self._query, self.after = transport, query, after
        self._resources, self._is_closed = ExitStack(), False
        self._response: HTTPResponse | None = self._open()

    def __next__(self) -> dict[str, Any]:
        while not self._is_closed:
            if event := self._read_line():
                return event
        raise StopIteration

    def _read_line(self) -> dict[str, Any] | None:
        """Returns the line's event, if it has one."""
        self._response = self._response or self._open()
        line = b""
        with suppress(OSError, HTTPException):
            line = self._response.readline()

        if not line.endswith(b"\n"):
            # The stream has ended, perhaps in the middle of an event, which the next server sends again.
            self._response = None
            self._resources.close()
            time.sleep(random.uniform(PAUSE_MIN, 10 * PAUSE_MIN))
        elif line.startswith(b"data:"):
            event: dict[str, Any] = json.loads(line.removeprefix(b"data:"))
            self.after = event["id"]
            return event
        elif line.startswith(PROGRESS):
            self.after = line.removeprefix(PROGRESS).decode().strip()
        return None

    def close(self) -> None:
        self._is_closed = True
        self._resources.close()

    def __enter__(self) -> EventStream:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self.close()

    def _open(self) -> HTTPResponse:
        tried: set[Server] = set()
        compacted: set[Server] = set()

        def try_once(server: Server, request: Request, timeout: float, **_: bool) -> HTTPResponse | Retry:
            tried.add(server)
            try:
                answer = self._connect(server, request, timeout)
            except Refused as refusal:
                if refusal.code != "revision_compacted":
                    raise
                compacted.add(server)
                answer = Retry(str(refusal))
            # A server that has restarted has a shorter history than the others.
            if isinstance(answer, Retry) and compacted and tried.issuperset(self._transport._servers.listed):
                raise MissedEvents(self.after)
            return answer

        path = f"/v1/events?{urlencode({**self._query, 'after': self.after})}"
        response: HTTPResponse = self._transport._retry("GET", path, None, None, 0, try_once=try_once)
        return response

    def _connect(self, server: Server, request: Request, timeout: float) -> HTTPResponse | Retry:
        try:
            with ExitStack() as resources:
                connection = resources.enter_context(closing(self._transport._servers.own_connection(server, timeout)))
                connection.request("GET", request.path, headers=request.headers)
                stream = connection.sock
                response = resources.enter_context(connection.getresponse())
                if response.status != 200:
                    answer = parse_answer(response, response.read())
                    return answer if isinstance(answer, Retry) else Retry(f"status {response.status}")

                # The first line turns "now" into a position, from which another server can go on.
                first = response.readline()
                if not (first.startswith(PROGRESS) and first.endswith(b"\n")):
                    return Retry("the answer is not a stream of events")
                self.after = first.removeprefix(PROGRESS).decode().strip()
                stream.settimeout(SILENCE_MAX)
                self._resources = resources.pop_all()
                return response
        except (OSError, HTTPException) as error:
            return retry_after(error)


class Events(Transport):
    def events(
        self, job: JobRefs | None = None, *, kind: str | Iterable[str] | None = None, after: str | int = "now"
    ) -> EventStream:
        """The events from this call on, in order and once each, also through a change of the leader.

        `job` and `kind` take one value or several. `after` is an event's id, a revision or "earliest".
        Raises `MissedEvents` if the servers have dropped events that were still to be delivered.
        """
        query = {}
        for name, values in given(job=job, kind=kind).items():
            if not (listed := ids_of(values) if name == "job" else event_names(values)):
                raise ValueError(f"`{name}` is empty; leave it out to get all events")
            query[name] = ",".join(listed)
        return EventStream(self, query, str(after))
