"""Reads the logs and files of launched processes."""

from __future__ import annotations

import time
import warnings
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import PurePath
from typing import Any, cast

from .batches import fit_warnings
from .bulk import LOG_PIECE_BYTES, LOG_WAIT, Read, Reads
from .jobs import pause
from .runs import Pipeline, chosen_stage, stage_job
from .transport import Refused, Unavailable
from .values import JobRef, warn

# The most pieces of one log in one request.
WINDOW_MAX = 16
UNSYNCED = "may be cut short: the machine restarted before it was synced"
PROCESS_OR_JOB = "give either a process, or a job with `task` and perhaps `attempt`"

# The parameters that choose one log of a process.
Stream = Mapping[str, bool]


def is_process(subject: JobRef) -> bool:
    return isinstance(subject, Mapping) and "allocation_id" in subject


class Output(Reads):
    """A process is an item of `processes` or `attempts`, or an allocation. The store answers, or else its agent."""

    def processes(self, job_id: JobRef, *, stage: str | None = None, task: int | None = None) -> list[dict[str, Any]]:
        """The launched processes of a job, oldest first. Warns if an agent or the store may have more and does not answer.

        For a run, those of one `stage`, or else those of each stage in turn. A `task` needs a `stage`.
        """

        def of_job(job: str) -> list[dict[str, Any]]:
            found = self._listed_processes(job, task)
            # The agents may still have the processes of a deleted job, so an unknown id gives an empty list.
            run = None if found or stage else self._find_run(job)
            return of_run(run) if run else found

        def of_run(run: Pipeline) -> list[dict[str, Any]]:
            stages = run["stages"] if task is None else [chosen_stage(run, None)]
            return [process for own in stages for process in self._listed_processes(stage_job(own), task)]

        return self._for_job_or_run(job_id, stage, of_job, of_run)

    def _listed_processes(self, job_id: str, task: int | None) -> list[dict[str, Any]]:
        found, outages = self._processes(job_id, task)
        for outage in outages:
            warn(outage)
        return found

    def logs(
        self,
        process: JobRef,
        *,
        stage: str | None = None,
        task: int | None = None,
        attempt: int | None = None,
        stderr: bool = False,
        setup: bool = False,
        tail: int | None = None,
        follow: bool = False,
    ) -> Iterator[bytes]:
        """The output in pieces: up to now, or with `follow` up to the end of the process.

        A gap raises `Refused` after the last piece. One before the `tail`, or in a service's log, only warns.

        In place of a process it takes a batch, with a `task` if it has several, and reads `attempt` or else the newest.
        It also takes a run, with a `stage` if it has several.
        With `follow`, the call waits for a task that is still to start, or raises `Blocked` as `wait` does.
        Raises `LookupError` if there is no such attempt.

        With `setup`, it is both streams of the set-up, which only one process on each machine has.
        A batch or a service then needs no `task`, and the call reads the newest process that has this output.
        """
        if setup and stderr:
            raise TypeError("the output of a set-up has both streams, so `setup` takes no `stderr`")

        if setup and task is None and attempt is None and not is_process(process):
            chosen = self._in_job(process, stage, lambda job_id: self._setup_process(job_id, waits=follow))
        else:
            chosen = self._process(process, stage, task, attempt, waits=follow)
        return self._log(chosen, {"setup": True} if setup else {"stderr": bool(stderr)}, tail=tail, follow=follow)

    def files(
        self,
        process: JobRef,
        path: str | PurePath = ".",
        *,
        stage: str | None = None,
        task: int | None = None,
        attempt: int | None = None,
    ) -> Iterator[dict[str, Any]]:
        """The entries of a directory in the working directory, each with `name`, `kind` and `size`.

        Takes a process or a task, as `logs` does. Warns if the list is that of the store, which lacks the other files.
        """
        return self._files(self._process(process, stage, task, attempt), str(path))

    def read_file(
        self,
        process: JobRef,
        path: str | PurePath,
        *,
        stage: str | None = None,
        task: int | None = None,
        attempt: int | None = None,
    ) -> Iterator[bytes]:
        """A file of the working directory in pieces. Raises `Refused` if it is missing, changes, or may be cut short.

        Takes a process or a task, as `logs` does.
        """
        return self._file(self._process(process, stage, task, attempt), str(path))

    def _process(
        self, process: JobRef, stage: str | None, task: int | None, attempt: int | None, *, waits: bool = False
    ) -> Mapping[str, Any]:
        if is_process(process):
            if stage is not None or task is not None or attempt is not None:
                raise TypeError(PROCESS_OR_JOB)
            return cast("Mapping[str, Any]", process)
        return self._in_job(process, stage, lambda job_id: self._task_process(job_id, task, attempt, waits=waits))

    def _in_job(self, subject: JobRef, stage: str | None, find: Callable[[str], Mapping[str, Any]]) -> Mapping[str, Any]:
        return self._for_job_or_run(subject, stage, find, lambda run: find(chosen_stage(run, None)["job_id"]))

    def _setup_process(self, job_id: str, *, waits: bool) -> Mapping[str, Any]:
        """The newest process with output of the set-up, or else the newest."""
        job, began = self.job(job_id), time.monotonic()
        if waits and job.get("batch"):
            self._await_start(job_id, next(self.tasks(job_id))["index"], None)

        while True:
            processes = self._listed_processes(job_id, None)[::-1]
            pieces = self._read_all([Read(process, "logs", {"setup": True, "tail": 0}) for process in processes])
            may_write = bool(waits and not processes and job.get("is_service") and self._running_job(job_id))
            for process, piece in zip(processes, pieces):
                if isinstance(piece, Refused):
                    continue
                if piece["size"]:
                    return process
                may_write = may_write or not piece["ended"]

            # Until the set-up writes, the process that builds looks like those that wait for it.
            if not (waits and may_write):
                break
            pause(time.monotonic() - began)

        if not processes:
            raise LookupError(f"no agent and no store has a process of job `{job_id}`")
        return processes[0]

    def _task_process(self, job_id: str, task: int | None, attempt: int | None, *, waits: bool) -> Mapping[str, Any]:
        if task is None:
            if self.batch(job_id)["tasks"] > 1:
                raise TypeError(f"job `{job_id}` has several tasks; {PROCESS_OR_JOB}")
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
                self._raise_if_blocked(batch)
                for doubt in fit_warnings(batch, told):
                    warn(doubt)
                is_pending = self._is_pending(job_id, task, attempt)

        # A skipped stage has no pending task, and its earlier attempts ran on another input.
        if attempt is None:
            self._raise_if_blocked(self.batch(job_id))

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
            known.update((process["task"]["attempt"], process) for process in self._listed_processes(job_id, task))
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

    def _log(self, process: Mapping[str, Any], stream: Stream, *, tail: int | None, follow: bool) -> Iterator[bytes]:
        gaps: list[str] = []

        def note(gap: str, *, is_before_tail: bool = False) -> None:
            if is_before_tail or piece.get("of_service"):
                warnings.warn(gap, stacklevel=3)
            else:
                gaps.append(gap)

        for number, piece in enumerate(self._pieces(process, stream, tail=tail, follow=follow)):
            if removed := piece.get("removed_bytes"):
                note(f"{removed} bytes of output were removed", is_before_tail=number == 0 and tail is not None)
            if piece["data"]:
                yield piece["data"]

        if lost := piece.get("lost"):
            note(f"{lost['bytes']} bytes of output could not be written", is_before_tail=tail is not None)
        if piece.get("unsynced"):
            note(f"the log {UNSYNCED}")
        if piece.get("file_missing"):
            note("the log is missing: no process has started, or its file was deleted")
        if gaps:
            raise Refused({"code": "output_removed", "detail": f"the output is not whole: {'; '.join(gaps)}"})

    def _pieces(self, process: Mapping[str, Any], stream: Stream, *, tail: int | None, follow: bool) -> Iterator[dict[str, Any]]:
        wait = f"{LOG_WAIT if follow else 0}s"
        pieces = [self._read(process, "logs", **stream, tail=tail, wait=wait)]
        first_size = pieces[0]["size"]
        while True:
            for piece in pieces:
                yield piece
                end = piece["size"] if follow else min(first_size, piece["size"])
                if piece["ended"] or (not follow and piece["next_offset"] >= end):
                    return

            # A small window wastes little if rotation has cut the log into short pieces.
            window = min(2 * len(pieces), WINDOW_MAX)
            offset = piece["next_offset"]
            if offsets := range(offset, end, LOG_PIECE_BYTES)[:window]:
                pieces = self._successive_pieces(process, stream, offsets)
            else:
                pieces = [self._read(process, "logs", **stream, offset=offset, wait=wait)]

    def _successive_pieces(self, process: Mapping[str, Any], stream: Stream, offsets: range) -> list[dict[str, Any]]:
        """At least one. The offsets are a guess that each piece is full, so the pieces after a wrong guess are dropped."""
        reads = [Read(process, "logs", {**stream, "offset": offset}) for offset in offsets]
        pieces: list[dict[str, Any]] = []
        for offset, answer in zip(offsets, self._read_all(reads)):
            if pieces and (isinstance(answer, Refused) or pieces[-1]["next_offset"] != offset):
                break
            if isinstance(answer, Refused):
                raise answer
            pieces.append(answer)
        return pieces

    def _files(self, process: Mapping[str, Any], path: str) -> Iterator[dict[str, Any]]:
        for number, page in enumerate(self._pages(process, path)):
            if number == 0 and page.get("only_results"):
                warnings.warn("the machine no longer serves the files, so these are only the stored ones", stacklevel=2)
            yield from page["items"]

    def _pages(self, process: Mapping[str, Any], path: str, first: dict[str, Any] | None = None) -> Iterator[dict[str, Any]]:
        page = first or self._read(process, "files", path=path)
        yield page
        while (cursor := page.get("next_cursor")) is not None:
            page = self._read(process, "files", path=path, cursor=cursor)
            yield page

    def _file(self, process: Mapping[str, Any], path: str) -> Iterator[bytes]:
        listing = self._read(process, "files", path=path)
        # A small file comes with its listing.
        if listing["content"]:
            yield listing["content"]
        else:
            offset, version = 0, listing["file"]["version"]
            while piece := self._read(process, "content", path=path, offset=offset, version=version):
                offset += len(piece)
                yield piece

        if listing["file"].get("unsynced"):
            raise Refused({"code": "file_unavailable", "detail": f"`{path}` {UNSYNCED}"})
