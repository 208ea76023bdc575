"""Notes what the calls of a task print, and which files they leave, for the caller. It travels to the tasks."""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

# Of each stream, the caller gets at most so many bytes with an outcome.
PRINTED_BYTES_MAX = 4 << 20


class Tee(io.FileIO):
    """Takes the place of `sys.stdout` or `sys.stderr`. It writes to the job's log, and keeps a copy."""

    def __init__(self, name: str) -> None:
        stream = getattr(sys, name)
        super().__init__(stream.fileno(), "w", closefd=False)
        self._copy, self._dropped = bytearray(), 0
        self._text = io.TextIOWrapper(io.BufferedWriter(self), "utf-8", "backslashreplace", line_buffering=True)
        self._text.mode = "w"  # type: ignore[misc]
        setattr(sys, name, self._text)

    def write(self, data: Any) -> int:
        size = super().write(data) or 0
        self._copy += bytes(data)[:size]
        if (excess := len(self._copy) - PRINTED_BYTES_MAX) > 0:
            del self._copy[:excess]
            self._dropped += excess
        return size

    def take(self) -> str:
        with suppress(ValueError, OSError):
            self._text.flush()
        copy, dropped, self._copy, self._dropped = self._copy, self._dropped, bytearray(), 0
        gap = f"[{dropped} earlier bytes of this call are only in the job's log]\n" if dropped else ""
        return gap + copy.decode(errors="replace")


def files_written(folder: str, since_ns: int) -> Iterator[str]:
    """It compares the times of change, because the files of `dir` have the modification times of another machine."""
    for directory, children, names in os.walk(folder):
        children[:] = [child for child in children if child != "__pycache__" and not child.startswith(".slotkeeper")]
        for path in (os.path.join(directory, name) for name in names if not name.startswith(".slotkeeper")):
            with suppress(OSError):
                found = os.lstat(path)
                if found.st_ctime_ns >= since_ns:
                    yield os.path.relpath(path, folder)
