"""Reads the logs and files of launched processes."""

from __future__ import annotations

import base64
import secrets
import time
import warnings
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath
from typing import Any
from urllib.parse import quote, urlencode

from .batches import Blocked, fit_warnings, is_final
from .jobs import Jobs, job_path, pause
from .transport import Refused, Unavailable
from .values import (
    JobRef,
    given,
    id_of,
)

# Seconds for which the leader waits for an agent, and an agent for more output.
ANSWER_TIMEOUT, LOG_WAIT = 5, 5
UNSYNCED = "may be cut short: the machine restarted before it was synced"


class Output(Jobs):
    """A process is an item of `processes` or `attempts`, or an allocation. The store answers, or else its agent."""

    def processes(self, job_id: JobRef, *, task: int | None = None) -> list[dict[str, Any]]:
        """The launched processes of a job, oldest first. Warns if an agent or the store may have more and does not answer."""
        found, outages = self._processes(id_of(job_id), task)
        for outage in outages:
            warnings.warn(outage, stacklevel=2)
        return found

    def logs(
        self,
        process: JobRef,
        *,
        task: int | None = None,
        attempt: int | None = None,
        stderr: bool = False,
        tail: int | None = None,
        follow: bool = False,
    ) -> Iterator[bytes]:
        """The output in pieces: up to now, or with `follow` up to the end of the process.

        A gap raises `Refused` after the last piece. One before the `tail`, or in a service's log, only warns.

        In place of a process it takes a batch, with a `task` if it has several, and reads `attempt` or else the newest.
        With `follow`, the call waits for a task that is still to start, or raises `Blocked` as `wait` does.
        Raises `LookupError` if there is no such attempt.
        """
        return self._log(self._process(process, task, attempt, waits=follow), stderr=stderr, tail=tail, follow=follow)

    def files(
        self, process: JobRef, path: str | PurePath = ".", *, task: int | None = None, attempt: int | None = None
    ) -> Iterator[dict[str, Any]]:
        """The entries of a directory in the working directory, each with `name`, `kind` and `size`.

        Takes a process or a task, as `logs` does. Warns if the list is that of the store, which lacks the other files.
        """
        return self._files(self._process(process, task, attempt), str(path))

    def read_file(
        self, process: JobRef, path: str | PurePath, *, task: int | None = None, attempt: int | None = None
    ) -> Iterator[bytes]:
        """A file of the working directory in pieces. Raises `Refused` if it is missing, changes, or may be cut short.

        Takes a process or a task, as `logs` does.
        """
        return self._file(self._process(process, task, attempt), str(path))

    def _process(self, process: JobRef, task: int | None, attempt: int | None, *, waits: bool = False) -> Mapping[str, Any]:
        advice = "give either a process, or a job with `task` and perhaps `attempt`"
        if isinstance(process, Mapping) and "allocation_id" in process:
            if task is not None or attempt is not None:
                raise TypeError(advice)
            return process

        job_id = id_of(process)
        if task is None:
            if self.batch(job_id)["tasks"] > 1:
                raise TypeError(f"job `{job_id}` has several tasks; {advice}")
            task = next(self.tasks(job_id))["index"]

        if waits:
            self._await_start(job_id, task, attempt)
        return self._attempt(job_id, task, attempt)

    def _await_start(self, job_id: str, task: int, attempt: int | None) -> None:
        began, is_pending = time.monotonic(), self._is_pending(job_id, task, attempt)
        told: set[str] = set()

        while is_pending:
            pause(time.monotonic() - began)
            with suppress(Unavailable):
                batch = self.batch(job_id)
                if batch.get("blocked_by") and not is_final(batch):
                    raise Blocked(batch)
                for doubt in fit_warnings(batch, told):
                    warnings.warn(doubt, stacklevel=4)
                is_pending = self._is_pending(job_id, task, attempt)

    def _is_pending(self, job_id: str, task: int, attempt: int | None) -> bool:
        page = self._relayed(job_id, "", task=task)
        if not page.get("may_start"):
            return False

        started = {process["task"]["attempt"] for process in page["items"]}
        ended = {record["attempt"] for record in self._records(job_id, task)}
        if attempt is not None:
            return attempt > max(started | ended, default=0)
        # After a retry, the log of the failed attempt must not pass for the new one.
        return max(started, default=0) <= max(ended, default=0)

    def _attempt(self, job_id: str, task: int, attempt: int | None) -> Mapping[str, Any]:
        # Only the agents list a running attempt, and only the records have one whose machine is gone.
        known: dict[int, Mapping[str, Any]] = {record["attempt"]: record for record in self._records(job_id, task)}
        if attempt not in known:
            known.update((process["task"]["attempt"], process) for process in self.processes(job_id, task=task))
        wanted = max(known, default=1) if attempt is None else attempt
        if wanted not in known:
            raise LookupError(f"no record and no agent has attempt {wanted} of task {task} of job `{job_id}`")
        return known[wanted]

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
        gaps: list[str] = []

        def note(gap: str, *, is_before_tail: bool = False) -> None:
            if is_before_tail or piece.get("of_service"):
                warnings.warn(gap, stacklevel=3)
            else:
                gaps.append(gap)

        is_first = True
        while True:
            if removed := piece.get("removed_bytes"):
                note(f"{removed} bytes of output were removed", is_before_tail=is_first and tail is not None)
            if piece["data"]:
                yield base64.b64decode(piece["data"])
            if piece["ended"] or (not follow and piece["next_offset"] >= min(size, piece["size"])):
                break
            piece = self._read(process, "logs", offset=piece["next_offset"], **options)
            is_first = False

        if lost := piece.get("lost"):
            note(f"{lost['bytes']} bytes of output could not be written", is_before_tail=tail is not None)
        if piece.get("unsynced"):
            note(f"the log {UNSYNCED}")
        if piece.get("file_missing"):
            note("the log is missing: no process has started, or its file was deleted")
        if gaps:
            raise Refused({"code": "output_removed", "detail": f"the output is not whole: {'; '.join(gaps)}"})

    def _files(self, process: Mapping[str, Any], path: str) -> Iterator[dict[str, Any]]:
        for number, page in enumerate(self._pages(process, path)):
            if number == 0 and page.get("only_results"):
                warnings.warn("the machine no longer serves the files, so these are only the stored ones", stacklevel=2)
            yield from page["items"]

    def _pages(self, process: Mapping[str, Any], path: str) -> Iterator[dict[str, Any]]:
        cursor = None
        while True:
            page = self._read(process, "files", path=path, cursor=cursor)
            yield page
            if (cursor := page.get("next_cursor")) is None:
                return

    def _file(self, process: Mapping[str, Any], path: str) -> Iterator[bytes]:
        listing = self._read(process, "files", path=path)
        # A small file comes with its listing.
        if "content" in listing:
            yield base64.b64decode(listing["content"])
        else:
            offset, version = 0, listing["file"]["version"]
            while piece := self._read(process, "content", path=path, offset=offset, version=version):
                offset += len(piece)
                yield piece

        if listing["file"].get("unsynced"):
            raise Refused({"code": "file_unavailable", "detail": f"`{path}` {UNSYNCED}"})

    def _read(self, process: Mapping[str, Any], part: str, **query: object) -> Any:
        below = f"/{quote(process['allocation_id'], safe='')}/{part}"
        return self._relayed(process["job_id"], below, task_manager_id=process["task_manager_id"], **query)

    def _relayed(self, job_id: str, below: str, **query: object) -> Any:
        path = f"{job_path(job_id)}/processes{below}?{urlencode(given(**query))}"
        return self._retry("GET", path, None, None, ANSWER_TIMEOUT + LOG_WAIT, transfer=secrets.randbits(53))
