"""Reads the logs and files of launched processes."""

from __future__ import annotations

import base64
import warnings
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote, urlencode

from .transport import Transport

# Seconds for which the leader waits for an agent, and an agent for more output.
ANSWER_TIMEOUT, LOG_WAIT = 5, 5


class Output(Transport):
    """A process is an item of `processes` or `attempts`, or an allocation. Its agent answers, or else the store."""

    def processes(self, job_id: str, *, task: int | None = None) -> list[dict[str, Any]]:
        """The launched processes of a job, oldest first. Warns if an agent or the store may have more and does not answer."""
        found, outages = self._processes(job_id, task)
        for outage in outages:
            warnings.warn(outage, stacklevel=2)
        return found

    def _processes(self, job_id: str, task: int | None) -> tuple[list[dict[str, Any]], list[str]]:
        found: list[dict[str, Any]] = []
        outages = []
        after = 0
        while after is not None:
            page = self._relayed(job_id, "", task=task, after=after)
            if page["unreachable"]:
                outages.append(f"unreachable agents: {', '.join(page['unreachable'])}")
            if page.get("store_unreachable"):
                outages.append("the store may have more processes, but does not answer")
            found += ({**item, "job_id": job_id} for item in page["items"])
            after = page.get("next_after")
        return found, list(dict.fromkeys(outages))

    def _log(self, process: Mapping[str, Any], *, stderr: bool, tail: int | None, follow: bool) -> Iterator[bytes]:
        options = {"stderr": str(stderr).lower(), "wait": f"{LOG_WAIT if follow else 0}s"}
        piece = self._read(process, "logs", tail=tail, **options)
        size = piece["size"]
        while True:
            if removed := piece.get("removed_bytes"):
                warnings.warn(f"{removed} bytes of output were removed", stacklevel=2)
            if piece["data"]:
                yield base64.b64decode(piece["data"])
            if piece["ended"] or (not follow and piece["next_offset"] >= min(size, piece["size"])):
                if lost := piece.get("lost"):
                    warnings.warn(f"{lost['bytes']} bytes of output could not be written", stacklevel=2)
                if piece.get("file_missing"):
                    warnings.warn("the log is missing: no process has started, or its file was deleted", stacklevel=2)
                return
            piece = self._read(process, "logs", offset=piece["next_offset"], **options)

    def _files(self, process: Mapping[str, Any], path: str) -> Iterator[dict[str, Any]]:
        cursor = None
        while True:
            page = self._read(process, "files", path=path, cursor=cursor)
            if cursor is None and page.get("only_results"):
                warnings.warn("the machine no longer serves the files, and the store has only those of `results`", stacklevel=2)
            yield from page["items"]
            if (cursor := page.get("next_cursor")) is None:
                return

    def _file(self, process: Mapping[str, Any], path: str) -> Iterator[bytes]:
        listing = self._read(process, "files", path=path)
        # A small file comes with its listing.
        if "content" in listing:
            yield base64.b64decode(listing["content"])
            return
        offset, version = 0, listing["file"]["version"]
        while piece := self._read(process, "content", path=path, offset=offset, version=version):
            offset += len(piece)
            yield piece

    def _read(self, process: Mapping[str, Any], part: str, **query: object) -> Any:
        below = f"/{quote(process['allocation_id'], safe='')}/{part}"
        return self._relayed(process["job_id"], below, task_manager_id=process["task_manager_id"], **query)

    def _relayed(self, job_id: str, below: str, **query: object) -> Any:
        given = urlencode({name: value for name, value in query.items() if value is not None})
        return self.request("GET", f"/v1/jobs/{quote(job_id, safe='')}/processes{below}?{given}", wait=ANSWER_TIMEOUT + LOG_WAIT)
