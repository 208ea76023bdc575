"""The polling helper."""

from __future__ import annotations

import time
from collections.abc import Callable

# Long enough for several JVMs that start on a busy machine.
PATIENCE_SECONDS = 420


def wait_for[Value](
    what: str,
    condition: Callable[[], Value | None],
    seconds: float = PATIENCE_SECONDS,
    interval: float = 0.2,
) -> Value:
    """Returns the first true value of `condition`. An OSError, as from a server that does not answer, counts as false."""
    deadline = time.monotonic() + seconds
    last_error = None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except OSError as error:
            last_error = error

        time.sleep(interval)

    raise TimeoutError(f"waited {seconds} s for {what}; last error: {last_error}")
