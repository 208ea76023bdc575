"""Gives calls to one task, and decides what becomes of them when the task ends."""

from __future__ import annotations

import logging
import math
import sys
import time
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ..results import named
from ..transport import Refused, SlotkeeperError
from .calls import CHUNK_SECONDS, Entry, TaskFailed, with_source_lines
from .channel import Channel, Ended
from .payload import Part
from .runner import SLOW_CALL, framed

if TYPE_CHECKING:
    from .job import Job

log = logging.getLogger("slotkeeper")

# Seconds after which an idle task ends, and after which any task makes way for the work of others.
IDLE, LIFE = 2.0, 60.0
# A task takes calls for at most this share of its time limit, and for at least so many times its initializer's duration.
TIME_LIMIT_SHARE, INITIALIZER_FACTOR = 0.02, 50
# A chunk has at most so many times the calls that the task has finished of the previous one.
CHUNK_GROWTH = 8
# Seconds for which the outcomes of a chunk gather between two reads, and by which two clocks may drift apart.
GATHER, CLOCK_MARGIN = 0.1, 0.02
MISHAPS_MAX = 4
START_FAILURES = ("exited", "start_failed", "setup_failed", "max_duration")


class Task:
    """One attempt. `run` is its thread."""

    def __init__(self, job: Job, allocation_id: str, machine: str) -> None:
        self._job, self._calls, self._client = job, job.pool.calls, job.pool.client
        self.process = {"job_id": job.id, "allocation_id": allocation_id, "task_manager_id": machine}
        self._channel = Channel(self._client, self.process, job.pool.long_polls)
        # It is known once the runner is ready.
        self.index: int | None = None
        self.chunk: deque[Entry] = deque()
        self._has_begun = self._is_unwanted = self._is_stopped = False
        self._held: set[Part] = set()
        self._end: Mapping[str, Any] = {}
        self._initializer_error = ""

    def note_end(self, ended_allocation: Mapping[str, Any]) -> None:
        self._end = self._end or ended_allocation
        self._channel.has_ended.set()

    def has_ended(self) -> bool:
        return self._channel.has_ended.is_set()

    def is_unwanted(self) -> bool:
        """Whether it has had only cancelled or failed calls. It then takes no others, because it will be stopped."""
        with self._calls.changed:
            chunk = self.chunk.copy()
            self._is_unwanted |= bool(chunk) and all(entry.call.done() for entry in chunk)
        return self._is_unwanted

    def stop_if_unwanted(self) -> None:
        if self.is_unwanted() and not self._is_stopped:
            # The task may have ended meanwhile.
            with suppress(Refused):
                self._client.cancel(self._job.id, task=self.index)
            self._is_stopped = True

    def run(self) -> None:
        try:
            try:
                self._serve(self._start())
            except Ended:
                self._settle()
        except BaseException as error:
            if self.index is None:
                self._job.fail(error)
            self._is_unwanted = True
            self._calls.fail([entry.call for entry in self.chunk], error)
            self._channel.has_ended.wait()
        finally:
            self._job.forget(self)

    def _start(self) -> float:
        """Returns the time until which the task takes calls."""
        initializer = self._job.pool.initializer
        parts = initializer.parts() - self._job.stored if initializer else set()
        self._channel.send(framed(self._job.settings, data_of(parts), initializer and initializer.numbered()))
        sent_at = time.monotonic()

        while True:
            for kind, *values in self._channel.receive():
                if kind == "broken":
                    (self._initializer_error,) = values
                    continue
                self.index, time_left = values
                self._job.note_start(self)

                now = time.monotonic()
                life = max(LIFE, INITIALIZER_FACTOR * (now - sent_at))
                return now + (life if time_left is None else min(life, TIME_LIMIT_SHARE * time_left))

    def _serve(self, until: float) -> None:
        left, most = self._job.pool.calls_per_task, 1
        while self._take(min(most, left)):
            try:
                self._send_chunk(min(2 * CHUNK_SECONDS, until - time.monotonic()))
                finished = self._collect()
            finally:
                self._calls.note_free_task()

            left, most = left - finished, CHUNK_GROWTH * finished
            if not left or time.monotonic() >= until:
                break

        self._report_remains()
        self._channel.send(b"", is_last=True)
        self._channel.has_ended.wait()

    def _report_remains(self) -> None:
        self._channel.send(framed())
        while not (records := self._channel.receive()):
            pass

        _, files, printed = records[0]
        show(printed)
        if files:
            job_id, self._job.has_files = self._job.id, True
            command = f"slotkeeper cp {job_id}:. FOLDER --task {self.index}"
            log.warning("calls have written %s on their worker, so the job is kept; `%s` fetches them", named(files), command)

    def _take(self, most: int) -> bool:
        def must_end() -> bool:
            return self.has_ended() or self._is_unwanted or not self._job.is_current()

        with self._calls.changed:
            # The last tasks end with their job, or else the cluster would replace them.
            while not self._calls.changed.wait_for(lambda: must_end() or self._calls.is_available(), IDLE):
                if self._calls.open:
                    return False
            if must_end():
                # The notification may have been meant for any task.
                self._calls.changed.notify()
                return False
            self.chunk = deque(self._calls.take(most, self._job.ready_tasks(), self._held | self._job.stored))
            return True

    def _send_chunk(self, seconds: float) -> None:
        needed = {part for entry in self.chunk for part in entry.payload.parts()} - self._job.stored
        kept = set(filter(self._calls.is_used, self._held)) | (self._held & needed)
        calls = [entry.payload.numbered() for entry in self.chunk]

        self._has_begun, self._held = False, kept | needed
        self._channel.send(framed(seconds, [part.number for part in kept], data_of(needed - kept), calls))

    def _collect(self) -> int:
        """Returns the number of finished calls, once the runner is done with the chunk."""
        finished, seconds, slow_at = 0, 0.0, math.inf
        while True:
            records = self._channel.receive(slow_at - time.monotonic())
            if records:
                slow_at = time.monotonic() + SLOW_CALL + CLOCK_MARGIN
            elif self._channel.silent_at >= slow_at:
                slow_at, self._calls.duration = math.inf, max(self._calls.duration, SLOW_CALL)
                self._give_back(keep=1)

            for kind, *values in records:
                self._has_begun = True
                if kind == "done":
                    self._give_back(keep=0)
                    return finished
                if kind == "outcome" and self.chunk:
                    pickled, traceback, duration, printed = values
                    show(printed)
                    finished, seconds = finished + 1, seconds + duration
                    self._calls.duration = seconds / finished
                    self._calls.finish(self.chunk.popleft().call, pickled, traceback)

            if records and len(self.chunk) > 1:
                time.sleep(min(GATHER, self._calls.duration * (len(self.chunk) - 1)))

    def _give_back(self, *, keep: int) -> None:
        entries = list(self.chunk)
        self.chunk = deque(entries[:keep])
        if entries[keep:]:
            self._calls.give_back(entries[keep:])
            self._job.wake.set()

    def _settle(self) -> None:
        """Only the first call of the chunk can have started."""
        if self.index is None:
            if (self._end.get("cause") or self._end.get("reason")) in START_FAILURES and self._job.is_current():
                self._job.note_failed_start(self, TaskFailed(f"a task of job `{self._job.id}` {self._explain()}"))
            return

        self._give_back(keep=1)
        if not self.chunk or (call := self.chunk[0].call).done():
            return

        attempt = self._attempt()
        if attempt.get("cause") == "cancelled":
            self._calls.fail([call], TaskFailed(f"task {self.index} of job `{self._job.id}` was cancelled in the cluster"))
            return
        if attempt.get("outcome") == "interrupted" or not self._has_begun:
            # A preemption is never the call's fault, but a call can crash one machine after the other.
            call.mishaps += attempt.get("cause") not in ("preempted", "drain_deadline", "moved")
            runs_again = call.mishaps <= MISHAPS_MAX
        else:
            call.failures += 1
            runs_again = call.failures <= self._job.pool.retries

        if runs_again:
            self._give_back(keep=0)
        else:
            self._calls.fail([call], TaskFailed(f"task {self.index} of job `{self._job.id}` {self._explain()}"))

    def _attempt(self) -> Mapping[str, Any]:
        with suppress(SlotkeeperError):
            for attempt in self._client._records(self._job.id, self.index):
                if attempt["allocation_id"] == self.process["allocation_id"]:
                    return attempt
        return {}

    def _explain(self) -> str:
        if self._initializer_error:
            return f"has failed in its initializer:\n{with_source_lines(self._initializer_error)}"
        cause = self._end.get("cause") or self._end.get("reason") or "unknown"
        return self._job.explain(self.process, cause, self._end.get("reason_detail"))


def show(printed: list[str]) -> None:
    """A stream that is closed or lacks a character must not fail the call."""
    for stream, text in zip((sys.stdout, sys.stderr), printed):
        if text:
            with suppress(Exception):
                encoding = stream.encoding or "utf-8"
                stream.write(text.encode(encoding, "backslashreplace").decode(encoding))
                stream.flush()


def data_of(parts: set[Part]) -> dict[int, bytes]:
    return {part.number: part.data for part in parts}
