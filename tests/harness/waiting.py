"""The polling helper."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

# Long enough for several JVMs that start on a busy machine.
PATIENCE_SECONDS = 420

Value = TypeVar("Value")


def wait_for(
    what: str,
    condition: Callable[[], Value | None],
    seconds: float = PATIENCE_SECONDS,
    interval: float = 0.2,
    cores_max: float = 1,
) -> Value:
    """Returns the first true value of `condition`. An OSError, as from a server that does not answer, counts as false.

    A benchmark lowers `cores_max`, so that an expensive condition does not slow the system that it measures.
    """
    deadline = time.monotonic() + seconds
    last_error = None
    while time.monotonic() < deadline:
        cpu_before = time.process_time()
        try:
            if value := condition():
                return value
        except OSError as error:
            last_error = error

        cpu_seconds = time.process_time() - cpu_before
        time.sleep(max(interval, cpu_seconds / cores_max - cpu_seconds))

    raise TimeoutError(f"waited {seconds} s for {what}; last error: {last_error}")
