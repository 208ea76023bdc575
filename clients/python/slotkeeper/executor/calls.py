"""The futures of an executor, and the queue from which its tasks take them."""

from __future__ import annotations

import linecache
import math
import re
import threading
import time
from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, InvalidStateError
from concurrent.futures.process import BrokenProcessPool
from contextlib import suppress
from typing import Any, NamedTuple

from ..transport import SlotkeeperError
from .payload import Part, Payload, size_of
from .runner import SLOW_CALL
from .script import load

# A task gets calls for about so many seconds at a time, and of at most so many bytes unless it is a single call.
CHUNK_SECONDS, CHUNK_BYTES = 1.0, 1 << 20
# Seconds for which calls wait for the present tasks, before the executor asks for more.
PATIENCE = 0.25
# Seconds without any outcome, after which each waiting call asks for a task, as a pool without workers needs to know.
SILENCE_MAX = 2.0
SHARED_CALLS_MIN = 4
FRAME_WITHOUT_SOURCE = re.compile(r'^  File "(.*)", line (\d+), in .*\n(?!    )', re.MULTILINE)


class TaskFailed(SlotkeeperError, BrokenProcessPool):
    """A call's task has ended without an outcome that this process can read."""


class RemoteTraceback(Exception):
    """The cause of an exception that a call has raised."""


class Call(Future[Any]):
    """To its base class it stays pending, so that `cancel` also succeeds while a task runs it."""

    is_running = False
    # How often it has ended its task, and how often a task has ended with it for an unknown cause.
    failures = mishaps = 0

    def running(self) -> bool:
        return self.is_running and not self.done()


class Entry(NamedTuple):
    call: Call
    payload: Payload
    submitted_at: float


def with_source_lines(traceback: str) -> str:
    """A task on another machine cannot read the script at the caller's path."""

    def completed(frame: re.Match[str]) -> str:
        line = linecache.getline(frame[1], int(frame[2])).strip()
        return f"{frame[0]}    {line}\n" if line else frame[0]

    return FRAME_WITHOUT_SOURCE.sub(completed, traceback)


def unpickled(pickled: bytes | None, traceback: str | None) -> tuple[Any, BaseException | None]:
    try:
        value = load(pickled or b"")
        if traceback is None:
            return value, None
        value.__cause__ = RemoteTraceback(f"\n{with_source_lines(traceback)}")
        return None, value
    except BaseException as error:
        what = f"result cannot be unpickled: {error!r}" if traceback is None else f"exception cannot be sent:\n{traceback}"
        return None, TaskFailed(f"the call's {what}")


class Calls:
    """A call is open until its callbacks have run. No method runs a callback while it holds the lock."""

    def __init__(self, tasks_max: int) -> None:
        self.tasks_max = tasks_max
        self.changed = threading.Condition()
        self.open: dict[Call, Entry] = {}
        self.waiting: OrderedDict[Call, Entry] = OrderedDict()
        self.busy_tasks = 0
        # The mean seconds of the latest calls.
        self.duration = 0.0
        self.progress_at = time.monotonic()
        # Is called when a call was cancelled, or the last one has ended.
        self.wake: Callable[[], None] = lambda: None
        self._users: Counter[Part] = Counter()

    def add(self, calls: Sequence[tuple[Call, Payload]]) -> None:
        now = time.monotonic()
        with self.changed:
            if not self.open:
                self.progress_at = now
            for call, payload in calls:
                call.add_done_callback(self._note_cancellation)
                self.open[call] = self.waiting[call] = Entry(call, payload, now)
                self._users.update(payload.parts())
            self.changed.notify(len(calls))

    def is_available(self) -> bool:
        return bool(self.waiting) and self.busy_tasks < self.tasks_max

    def take(self, most: int, tasks: int, held: set[Part]) -> list[Entry]:
        """The next chunk for one of so many `tasks`, which has the parts `held`. The caller holds the lock."""
        count = min(most, math.ceil(len(self.waiting) / tasks), CHUNK_SECONDS / max(self.duration, 1e-4))
        chunk: list[Entry] = []
        size, known = 0, set(held)
        for entry in self.waiting.values():
            parts = entry.payload.parts() - known
            # The first call's parts are free, because the others often share them.
            size += entry.payload.inline_bytes() + size_of(parts) if chunk else 0
            if chunk and (len(chunk) + 1 > count or size > CHUNK_BYTES):
                break
            chunk.append(entry)
            known |= parts

        for entry in chunk:
            self.waiting.pop(entry.call).call.is_running = True
        self.busy_tasks += 1
        return chunk

    def note_free_task(self) -> None:
        with self.changed:
            self.busy_tasks -= 1
            if self.waiting:
                self.changed.notify()

    def give_back(self, entries: Sequence[Entry]) -> None:
        with self.changed:
            for entry in reversed(entries):
                if entry.call in self.open:
                    entry.call.is_running = False
                    self.waiting[entry.call] = entry
                    self.waiting.move_to_end(entry.call, last=False)
            self.changed.notify(len(entries))

    def further_tasks(self) -> int:
        """How many tasks the waiting calls need beside the busy ones. Quick calls are done before a task would start."""
        with self.changed:
            if not self.waiting:
                return 0
            now = time.monotonic()
            if now - next(iter(self.waiting.values())).submitted_at < PATIENCE:
                return 0
            share = 1.0 if now - self.progress_at > SILENCE_MAX else min(1.0, self.duration / SLOW_CALL)
            return math.ceil(len(self.waiting) * share)

    def shared_parts(self, among: Iterable[Part] | None = None) -> set[Part]:
        """The parts of most open calls, which every task will probably need."""
        with self.changed:
            least = max(SHARED_CALLS_MIN, len(self.open) / 2)
            return {part for part in (self._users if among is None else among) if self._users[part] >= least}

    def is_used(self, part: Part) -> bool:
        return part in self._users

    def finish(self, call: Call, pickled: bytes | None, traceback: str | None) -> None:
        self.progress_at = time.monotonic()
        value, error = unpickled(pickled, traceback)
        if error is None:
            self._end(call, call.set_result, value)
        else:
            self._end(call, call.set_exception, error)

    def fail(self, calls: Iterable[Call], error: BaseException) -> None:
        for call in calls:
            self._end(call, call.set_exception, error)

    def withdraw(self, *, spare_running: bool) -> list[Call]:
        """Empties the queue, so that no task takes a call before the caller has ended it."""
        with self.changed:
            calls = list(self.waiting if spare_running else self.open)
            self.waiting.clear()
        return calls

    def cancel(self, *, spare_running: bool) -> None:
        for call in self.withdraw(spare_running=spare_running):
            call.cancel()

    def _end(self, call: Call, set_outcome: Callable[[Any], None], outcome: object) -> None:
        try:
            with suppress(InvalidStateError):
                set_outcome(outcome)
        finally:
            self._close(call)

    def _note_cancellation(self, call: Any) -> None:
        if call.cancelled():
            # Without this, `wait` and `as_completed` never see a cancelled future.
            call.set_running_or_notify_cancel()
            self._close(call)
            self.wake()

    def _close(self, call: Call) -> None:
        with self.changed:
            self.waiting.pop(call, None)
            if not (entry := self.open.pop(call, None)):
                return
            for part in entry.payload.parts():
                self._users[part] -= 1
                if not self._users[part]:
                    del self._users[part]
            if not self.open:
                self.progress_at = time.monotonic()
                self.wake()
