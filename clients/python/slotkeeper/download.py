"""Copies the files of a batch's tasks to a local folder."""

from __future__ import annotations

import os
import uuid
import warnings
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

from .batches import Task
from .output import Output
from .results import NAMED_MAX, is_last_attempt, named
from .search import Pattern, Search
from .transport import Refused, SlotkeeperError
from .values import JobRef, Paths, id_of, path_texts

TASKS_AT_ONCE = 8


class Incomplete(SlotkeeperError):
    """A download lacks something. `files` have arrived whole, and `missing` has the causes by task."""

    def __init__(self, job_id: str, files: list[Path], missing: dict[int, list[str]]) -> None:
        super().__init__(job_id, files, missing)
        self.job_id, self.files, self.missing = job_id, files, missing

    def __str__(self) -> str:
        by_cause: dict[str, list[str]] = {}
        for task, causes in self.missing.items():
            for cause in causes:
                by_cause.setdefault(cause, []).append(str(task))

        lines = [f"task{'s' if len(tasks) > 1 else ''} {named(tasks)}: {cause}" for cause, tasks in by_cause.items()]
        if len(lines) > NAMED_MAX:
            lines[NAMED_MAX:] = ["`missing` has the other causes"]
        return "\n  ".join([f"the copy of job `{self.job_id}` is not complete", *lines])


class Wanted(NamedTuple):
    patterns: list[Pattern]
    is_all_results: bool


class Copy(NamedTuple):
    files: list[Path]
    problems: list[str]
    has_only_results: bool = False


class Download(Output):
    def download(
        self, job_id: JobRef, path: Paths | None = None, *, to: str | Path, task: int | None = None, attempt: int | None = None
    ) -> list[Path]:
        """Copies files of each succeeded task into `to/TASK/`, or those of one `task` into `to`. Returns the local files.

        `path` is a file, a folder, a pattern such as "out/*.csv", or a list of them. The default is the declared results.
        Files keep their paths in the working directory, and replace local ones.
        If a task or a file is missing, it copies the rest and raises `Incomplete`.
        One `task` need not have succeeded; that gives a warning. So does a folder of which only the results are left.
        """
        if task is None and attempt is not None:
            raise TypeError("`attempt` needs a `task`")

        job_id = id_of(job_id)
        declared = self.batch(job_id).get("results", [])
        texts = declared if path is None else path_texts(path)
        if not texts:
            cause = f"job `{job_id}` declares no results" if path is None else "`path` is empty"
            raise ValueError(f"{cause}; name a path, or '.' for all files")
        wanted = Wanted([Pattern(text) for text in texts], is_all_results=path is None)

        if task is None:
            copies = self._copy_tasks(job_id, wanted, Path(to))
        else:
            process = self._attempt(job_id, task, attempt)
            outcomes = {record["allocation_id"]: record["outcome"] for record in self._records(job_id, task)}
            if outcomes.get(process["allocation_id"]) != "succeeded":
                doubt = f"no success is recorded for this attempt of task {task}, so its files may be incomplete"
                warnings.warn(f"job `{job_id}`: {doubt}", stacklevel=2)
            copies = {task: self._copy(process, wanted, Path(to))}

        reduced = [str(index) for index, copy in copies.items() if copy.has_only_results]
        if reduced and not set(texts) <= set(declared):
            warnings.warn(f"job `{job_id}`: only the stored results are left of these tasks: {named(reduced)}", stacklevel=2)

        files = [file for copy in copies.values() for file in copy.files]
        if missing := {index: copy.problems for index, copy in copies.items() if copy.problems}:
            raise Incomplete(job_id, files, missing)
        return files

    def _copy_tasks(self, job_id: str, wanted: Wanted, to: Path) -> dict[int, Copy]:
        tasks = list(self.tasks(job_id))
        processes, outages = self._processes(job_id, None)
        newest = {process["task"]["index"]: process for process in processes if process.get("task")}

        def copy_task(task: Task) -> Copy:
            process = newest.get(task["index"])
            if task["status"] != "succeeded":
                return Copy([], [f"the status is {task['status']}; `task=` copies what is there"])
            if process is None or not is_last_attempt(task, process):
                return Copy([], ["no agent or store has the last attempt", *outages])
            return self._copy(process, wanted, to / str(task["index"]))

        with ThreadPoolExecutor(TASKS_AT_ONCE) as pool:
            return dict(zip((task["index"] for task in tasks), pool.map(copy_task, tasks)))

    def _copy(self, process: Mapping[str, Any], wanted: Wanted, to: Path) -> Copy:
        search = Search(lambda path: self._pages(process, path))
        for pattern in wanted.patterns:
            search.add(pattern)

        files, problems = [], search.problems
        # Only the agent knows if a match came with the upload, and so is no result.
        if wanted.is_all_results and process.get("result_problem"):
            problems.insert(0, process["result_problem"])

        for path, entry in sorted(search.found.items()):
            if wanted.is_all_results and entry.get("unchanged_input"):
                continue
            if entry["kind"] == "directory":
                (to / path).mkdir(parents=True, exist_ok=True)
            elif entry["kind"] != "file":
                problems.append(f"`{path}` is a link, a special file, or a name that is not UTF-8")
            else:
                try:
                    write_whole(to / path, self._file(process, str(path)), is_executable=bool(entry.get("executable")))
                    files.append(to / path)
                except Refused as refusal:
                    problems.append(str(refusal))
        return Copy(files, list(dict.fromkeys(problems)), search.has_only_results)


def write_whole(target: Path, pieces: Iterable[bytes], *, is_executable: bool) -> None:
    """The file gets its name last, so that a part never passes for the whole."""
    target.parent.mkdir(parents=True, exist_ok=True)
    draft = target.with_name(f".slotkeeper-{uuid.uuid4()}")
    mode = 0o777 if is_executable else 0o666

    try:
        with open(draft, "xb", opener=lambda path, flags: os.open(path, flags, mode)) as file:
            file.writelines(pieces)
        draft.replace(target)
    finally:
        draft.unlink(missing_ok=True)
