"""Finds the scripts that a command names, so that the server can check them against the variables of a table."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .folder import Folder

SCRIPTS_MAX, SCRIPT_BYTES_MAX = 256, 1 << 20
VARIABLE = re.compile(rb"SLOTKEEPER_(ROW_|TASK_INPUT)")
# The server's checks read no other lines, except the first.
CHECKED_LINE = re.compile(VARIABLE.pattern + rb"|each[-_](row|line)|^#SBATCH")


def excerpts(args: Iterable[str], files: Mapping[str, Path], folder: Folder | None, chdir: object = None) -> dict[str, str]:
    """The checked lines of each small file that mentions a table's variable. `files` has the sources of the input files."""
    found = {}
    for word in {word.removeprefix("./") for argument in args for word in re.split("[ \t\n=;]", argument)}:
        source = files.get(word) or (folder.source(PurePosixPath(str(chdir or ""), word)) if folder else None)
        if source is None or source.stat().st_size >= SCRIPT_BYTES_MAX:
            continue

        content = source.read_bytes()
        if VARIABLE.search(content) and b"\0" not in content:
            first, *others = content.splitlines(keepends=True)
            # The worker runs the file's own bytes, and the checks look only for ASCII and a byte-order mark.
            found[word] = b"".join([first, *filter(CHECKED_LINE.search, others)]).decode(errors="replace")
    return dict(sorted(found.items())[:SCRIPTS_MAX])
