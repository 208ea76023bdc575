"""The two ways between an executor and one of its tasks: the task's standard input, and its file of outcomes."""

from __future__ import annotations

import base64
import logging
import pickle
import threading
import time
from collections.abc import Mapping
from typing import Any

from ..bulk import ANSWER_TIMEOUT, FILE_PIECE_BYTES, LOG_PIECE_BYTES, LOG_WAIT, Read
from ..client import Client
from ..jobs import job_path
from ..transport import Refused, Unavailable
from .runner import HEADER_BYTES, OUTCOMES

log = logging.getLogger("slotkeeper")

# The cluster serves only 512 reads at a time, so the further tasks of a large executor are read after growing pauses.
LONG_POLLS_MAX = 32
PAUSE_MIN, PAUSE_MAX = 0.005, 10.0
WINDOW_MAX = 16
# Seconds for which the end of a task may take to arrive, after its files have become unreadable.
END_WAIT = 5.0

Record = tuple[Any, ...]


class Ended(Exception):
    """The task has ended, and has no further record."""


class Channel:
    """For one thread. Each request names its offset, so it can be repeated on any server."""

    def __init__(self, client: Client, process: Mapping[str, Any], long_polls: threading.Semaphore) -> None:
        self._client, self._process, self._long_polls = client, process, long_polls
        self.has_ended = threading.Event()
        # When the latest request was sent that found nothing new.
        self.silent_at = 0.0
        self._sent = self._received = 0
        self._buffer = bytearray()
        self._active_at = time.monotonic()

    def send(self, data: bytes, *, is_last: bool = False) -> None:
        """Also returns if the process takes no more."""
        path = f"{job_path(self._process['job_id'])}/processes/{self._process['allocation_id']}/stdin"
        first, end = self._sent, self._sent + len(data)
        while not self.has_ended.is_set():
            piece = data[self._sent - first : self._sent - first + LOG_PIECE_BYTES]
            body = {"offset": self._sent, "data": base64.b64encode(piece).decode(), "is_last": is_last}
            try:
                progress = self._client._retry("PUT", path, body, None, ANSWER_TIMEOUT)
            except Unavailable as error:
                self._note_outage(error)
                continue

            self._sent, self._active_at = progress["next_offset"], time.monotonic()
            if progress["is_closed"] or (self._sent == end and not is_last):
                return

    def receive(self, wait: float = LOG_WAIT) -> list[Record]:
        """The new records, which may be none even before `wait` has passed."""
        wait = min(max(wait, 0), LOG_WAIT)
        had_ended, asked_at = self.has_ended.is_set(), time.monotonic()
        try:
            data = self._read(0 if had_ended else wait)
        except (Refused, Unavailable) as error:
            if had_ended:
                raise Ended from error
            self._bear(error)
            return []

        if data:
            self._received, self._active_at = self._received + len(data), time.monotonic()
            self._buffer += data
            return self._records()
        if had_ended:
            raise Ended

        self.silent_at = asked_at
        if time.monotonic() < asked_at + wait:
            self._pause(wait if wait < LOG_WAIT else PAUSE_MAX)
        return []

    def _read(self, wait: float) -> bytes:
        missing = self._first_size() - len(self._buffer)
        if missing > FILE_PIECE_BYTES:
            return self._read_window(missing)

        may_wait = wait > 0 and self._long_polls.acquire(blocking=False)
        try:
            query = {"wait": f"{wait * 1000:.0f}ms"} if may_wait else {}
            return bytes(self._client._read(self._process, "content", path=OUTCOMES, offset=self._received, **query))
        finally:
            if may_wait:
                self._long_polls.release()

    def _read_window(self, missing: int) -> bytes:
        offsets = range(self._received, self._received + missing, FILE_PIECE_BYTES)[:WINDOW_MAX]
        reads = [Read(self._process, "content", {"path": OUTCOMES, "offset": offset}) for offset in offsets]
        pieces = []
        for piece in self._client._read_all(reads):
            if isinstance(piece, Refused):
                raise piece
            pieces.append(piece)
            # The runner is still writing, so the later pieces may not follow this one.
            if len(piece) < FILE_PIECE_BYTES:
                break
        return b"".join(pieces)

    def _first_size(self) -> int:
        size = int.from_bytes(self._buffer[:HEADER_BYTES], "big") if len(self._buffer) >= HEADER_BYTES else 0
        return HEADER_BYTES + size

    def _records(self) -> list[Record]:
        records = []
        while (size := self._first_size()) <= len(self._buffer):
            records.append(pickle.loads(self._buffer[HEADER_BYTES:size]))
            del self._buffer[:size]
        return records

    def _bear(self, error: Refused | Unavailable) -> None:
        """Raises the error unless it may pass."""
        if isinstance(error, Unavailable):
            self._note_outage(error)
        elif error.code == "file_unavailable" and not self._received:
            self._pause(PAUSE_MAX)
        elif not self.has_ended.wait(END_WAIT):
            raise error

    def _note_outage(self, error: Unavailable) -> None:
        log.warning("a task of job `%s` cannot be reached, so its calls wait: %s", self._process["job_id"], error)
        self._pause(PAUSE_MAX)

    def _pause(self, most: float) -> None:
        self.has_ended.wait(min(max((time.monotonic() - self._active_at) / 10, PAUSE_MIN), most))
