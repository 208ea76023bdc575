"""Finds the files of a process that a pattern names, by the agent's rules for results."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import takewhile
from pathlib import PurePath, PurePosixPath
from typing import Any

from .ignore import translate
from .transport import Refused


def is_file_name(name: str) -> bool:
    """A name comes from another machine, and must not lead out of the local folder."""
    return name not in ("", "..") and PurePath(name).name == name


class Pattern:
    """`start` is the path before the first wildcard. Each of `parts` matches one name below it, and None is `**`."""

    def __init__(self, text: str) -> None:
        # The agent copies a container's absolute results there.
        names = PurePosixPath(f"rootfs{text}" if text.startswith("/") else text).parts
        if not text or ".." in names:
            raise ValueError(f"{text!r} is not inside the task's working directory")

        plain = list(takewhile(lambda name: not re.search(r"[*?\[{\\]", name), names))
        self.text, self.start = text, PurePosixPath(*plain)
        try:
            self.parts = [None if name == "**" else re.compile(translate(name), re.DOTALL) for name in names[len(plain) :]]
        except (ValueError, re.error) as error:
            raise ValueError(f"the pattern {text!r}: {error}") from error


class Search:
    """`read_pages` lists a path of the process. `problems` say why files may be missing.

    `absent` has the problem of each pattern that is known to match no file.
    """

    def __init__(self, read_pages: Callable[[str], Iterator[dict[str, Any]]]) -> None:
        self._read_pages = read_pages
        self._listed: dict[PurePosixPath, list[dict[str, Any]]] = {}
        self.found: dict[PurePosixPath, dict[str, Any]] = {}
        self.problems: list[str] = []
        self.absent: dict[str, str] = {}
        self.has_only_results = False

    def add(self, pattern: Pattern) -> None:
        try:
            top = self._pages(pattern.start)[0]["file"]
        except Refused as refusal:
            self.problems.append(str(refusal))
            if self._is_absent(pattern.start):
                self.absent[pattern.text] = str(refusal)
            return

        found = dict(self._visit(pattern.start, top, pattern.parts, follows_links=True))
        if not any(entry["kind"] == "file" for entry in found.values()):
            self.absent[pattern.text] = f"no file matches `{pattern.text}`"
            self.problems.append(self.absent[pattern.text])
        self.found.update(found)

    def _is_absent(self, path: PurePosixPath) -> bool:
        """A missing path and an unreadable one are refused alike, so this asks the directory above."""
        if path == path.parent:
            return False
        try:
            pages = self._pages(path.parent)
        except Refused:
            return self._is_absent(path.parent)

        self.has_only_results |= any(page.get("only_results") for page in pages)
        is_listed = any(entry["name"] == path.name for page in pages for entry in page["items"])
        return not is_listed and not any(page.get("incomplete") for page in pages)

    def _visit(
        self, path: PurePosixPath, entry: dict[str, Any], parts: Sequence[re.Pattern[str] | None], *, follows_links: bool = False
    ) -> Iterator[tuple[PurePosixPath, dict[str, Any]]]:
        """Follows no link to a directory below `**` or a match, where it could go in circles."""
        if entry["kind"] == "other" and follows_links:
            with suppress(Refused):
                entry = self._pages(path)[0]["file"]
        if not parts:
            yield path, entry
        if entry["kind"] != "directory":
            return

        # `**` also matches no directory.
        if parts and parts[0] is None:
            yield from self._visit(path, entry, parts[1:])
        for child in self._entries(path):
            if not parts or parts[0] is None:
                yield from self._visit(path / child["name"], child, parts)
            elif parts[0].fullmatch(child["name"]):
                yield from self._visit(path / child["name"], child, parts[1:], follows_links=follows_links)

    def _entries(self, path: PurePosixPath) -> Iterator[dict[str, Any]]:
        try:
            pages = self._pages(path)
        except Refused as refusal:
            self.problems.append(str(refusal))
            return

        for page in pages:
            self.has_only_results |= bool(page.get("only_results"))
            if page.get("incomplete"):
                self.problems.append("some files were unreadable, or beyond the limits for results")
            for entry in page["items"]:
                if not is_file_name(entry["name"]):
                    self.problems.append(f"the agent lists {entry['name']!r}, which is no file name")
                else:
                    yield entry

    def _pages(self, path: PurePosixPath) -> list[dict[str, Any]]:
        if path not in self._listed:
            self._listed[path] = list(self._read_pages(str(path)))
        return self._listed[path]
