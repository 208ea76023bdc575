"""Ends a try at a silent server. Only a late try gets a thread, because a thread costs more than a small request."""

from __future__ import annotations

import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

# A try is late this many seconds after its wait. Probes then follow at the interval, which is also their timeout.
LATE_AFTER, PROBE_INTERVAL = 0.5, 0.25

Action = Callable[[], None]


def start_thread(action: Action) -> bool:
    """Python may refuse a new thread, as in an exit handler. The socket's timeout then still applies."""
    try:
        threading.Thread(target=action, daemon=True).start()
    except RuntimeError:
        return False
    return True


class Timers:
    """Starts a thread for each action that is due. Its own thread ends when it finds no action waiting."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._due_at: dict[Action, float] = {}
        self._running = threading.Lock()

    def add(self, action: Action, wait: float) -> None:
        self._due_at[action] = time.monotonic() + wait + LATE_AFTER
        if self._running.acquire(blocking=False) and not start_thread(self._run):
            self._running.release()

    def remove(self, action: Action) -> bool:
        """Whether the action was still waiting. Only one caller gets True."""
        return self._due_at.pop(action, None) is not None

    def _run(self) -> None:
        while True:
            # No action that is added meanwhile can be due sooner, so `add` need not wake this thread.
            now = time.monotonic()
            time.sleep(max(0, min([now + LATE_AFTER, *self._due_at.copy().values()]) - now))
            for action, due_at in self._due_at.copy().items():
                if due_at <= time.monotonic() and self.remove(action):
                    start_thread(action)

            # The release comes first, or an action that is added just now would find no thread.
            self._running.release()
            if not (self._due_at and self._running.acquire(blocking=False)):
                return


_timers = Timers()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_timers.reset)


@contextmanager
def watchdog(watched: socket.socket, wait: float, should_abort: Callable[[], bool]) -> Iterator[None]:
    """Polls `should_abort` while the block is late. Once that is true, the block's reads and writes end, and it fails."""
    done, aborted = threading.Event(), threading.Event()
    # The original's descriptor may be closed and reused during a poll.
    duplicate = socket.fromfd(watched.fileno(), watched.family, watched.type)

    def watch() -> None:
        with duplicate, suppress(OSError):
            while not done.is_set():
                if should_abort() and not done.is_set():
                    aborted.set()
                    duplicate.shutdown(socket.SHUT_RDWR)
                    return
                done.wait(PROBE_INTERVAL)

    try:
        _timers.add(watch, wait)
        yield
    finally:
        done.set()
        if _timers.remove(watch):
            duplicate.close()
    # An answer that was cut off can look complete.
    if aborted.is_set():
        raise TimeoutError("the server is silent, and another one leads")
