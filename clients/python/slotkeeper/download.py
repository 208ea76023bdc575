"""Copies the files of a batch's tasks to a local folder."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from .bulk import FILE_PIECE_BYTES, Read
from .output import Output
from .results import NAMED_MAX, is_last_attempt, named
from .runs import Pipeline, Stage, chosen_stage, stage_job
from .search import Pattern, Search, is_file_name
from .transport import Refused, SlotkeeperError
from .values import JobRef, Paths, path_texts, warn

# The tasks whose reads travel together, and those that fetch larger files at the same time.
TASKS_PER_GROUP, TASKS_AT_ONCE = 128, 8
NAME_A_PATH = "name a path, or '.' for all files"


class Incomplete(SlotkeeperError):
    """A download lacks something. `files` have arrived whole, and `missing` has the causes by task, or for a run by stage."""

    def __init__(self, job_id: str, files: list[Path], missing: dict[Any, list[str]]) -> None:
        super().__init__(job_id, files, missing)
        self.job_id, self.files, self.missing = job_id, files, missing

    def __str__(self) -> str:
        is_run = any(isinstance(key, str) for key in self.missing)
        if is_run:
            lines = [f"stage {stage}: {cause}" for stage, causes in self.missing.items() for cause in causes]
        else:
            lines = lines_by_cause(self.missing)

        if len(lines) > NAMED_MAX:
            lines[NAMED_MAX:] = ["`missing` has the other causes"]
        return "\n  ".join([f"the copy of {'pipeline' if is_run else 'job'} `{self.job_id}` is not complete", *lines])


def lines_by_cause(missing: Mapping[int, list[str]]) -> list[str]:
    by_cause: dict[str, list[str]] = {}
    for task, causes in missing.items():
        for cause in causes:
            by_cause.setdefault(cause, []).append(str(task))
    return [f"task{'s' if len(tasks) > 1 else ''} {named(tasks)}: {cause}" for cause, tasks in by_cause.items()]


class Wanted(NamedTuple):
    patterns: list[Pattern]
    declared: list[str]
    is_all_results: bool


class Copy(NamedTuple):
    """Of one task. `absent` is as in `Search`, and None if the task was not searched."""

    files: list[Path]
    problems: list[str]
    absent: dict[str, str] | None = None
    has_only_results: bool = False


class Source:
    """One process during its copy into `to`."""

    def __init__(self, process: Mapping[str, Any], to: Path) -> None:
        self.process, self.to = process, to
        self.listed: dict[str, list[dict[str, Any]] | Refused] = {}
        # The paths whose listings the search needs next.
        self.unlisted: set[str] = set()
        self.search = Search(self._pages)
        self.written: set[PurePosixPath] = set()

    def search_listed(self, patterns: list[Pattern]) -> None:
        """Searches the listings that have arrived. The result counts only if no path is `unlisted` afterwards."""
        self.unlisted = set()
        self.search = Search(self._pages)
        for pattern in patterns:
            self.search.add(pattern)

    def _pages(self, path: str) -> Iterator[dict[str, Any]]:
        pages = self.listed.get(path)
        if pages is None:
            self.unlisted.add(path)
            raise Refused({"code": "file_unavailable", "detail": "it is not listed yet"})
        if isinstance(pages, Refused):
            raise pages
        return iter(pages)

    def entries(self, wanted: Wanted) -> list[tuple[PurePosixPath, dict[str, Any]]]:
        found = sorted(self.search.found.items())
        return [(path, entry) for path, entry in found if not (wanted.is_all_results and entry.get("unchanged_input"))]

    def listed_content(self, path: PurePosixPath) -> bytes | None:
        """A small file comes with its own listing."""
        pages = self.listed.get(str(path))
        return pages[0]["content"] if isinstance(pages, list) else None

    def write_if_whole(self, path: PurePosixPath, entry: Mapping[str, Any], content: object) -> bool:
        if not isinstance(content, bytes) or len(content) != entry["size"]:
            return False
        write_whole(self.to / path, [content], is_executable=bool(entry.get("executable")))
        self.written.add(path)
        return True


def absent_in_all(copies: Mapping[int, Copy], texts: list[str]) -> set[str]:
    """The patterns that match no file in any searched task."""
    searched = [copy.absent for copy in copies.values() if copy.absent is not None]
    return set(texts).intersection(*searched)


def problems_except(copy: Copy, excused: set[str]) -> list[str]:
    """Two patterns can have the same problem, which stays unless both are `excused`."""
    absent = copy.absent or {}
    needed = {problem for text, problem in absent.items() if text not in excused}
    return [problem for problem in copy.problems if problem in needed or problem not in absent.values()]


class Download(Output):
    def download(
        self,
        job_id: JobRef,
        path: Paths | None = None,
        *,
        to: str | Path,
        stage: str | None = None,
        task: int | None = None,
        attempt: int | None = None,
    ) -> list[Path]:
        """Copies files of each succeeded task into `to/TASK/`, or those of one `task` into `to`. Returns the local files.

        `path` is a file, a folder, a pattern such as "out/*.csv", or a list of them. The default is the declared results.
        Files keep their paths in the working directory, and replace local ones.
        If a task or a file is missing, it copies the rest and raises `Incomplete`.
        One `task` need not have succeeded; that gives a warning. So does a folder of which only the results are left.

        For a run, it copies one `stage` as a job, or else each stage into `to/STAGE/TASK/`. A `task` needs a `stage`.
        It then leaves out the skipped stages, and a path has to exist in only one stage.
        """
        if task is None and attempt is not None:
            raise TypeError("`attempt` needs a `task`")
        texts = path_texts(path)
        if path is not None and not texts:
            raise ValueError(f"`path` is empty; {NAME_A_PATH}")

        def of_job(job: str) -> list[Path]:
            return self._download_job(job, texts, Path(to), task, attempt)

        def of_run(run: Pipeline) -> list[Path]:
            return self._download_run(run, texts, Path(to)) if task is None else of_job(chosen_stage(run, None)["job_id"])

        return self._for_job_or_run(job_id, stage, of_job, of_run)

    def _wanted(self, job_id: str, texts: list[str] | None) -> Wanted:
        declared = self.batch(job_id).get("results", [])
        return Wanted([Pattern(text) for text in texts or declared], declared, is_all_results=texts is None)

    def _download_job(self, job_id: str, texts: list[str] | None, to: Path, task: int | None, attempt: int | None) -> list[Path]:
        wanted = self._wanted(job_id, texts)
        if not wanted.patterns:
            raise ValueError(f"job `{job_id}` declares no results; {NAME_A_PATH}")

        if task is None:
            copies = self._copy_tasks(job_id, wanted, to)
        else:
            process = self._attempt(job_id, task, attempt)
            outcomes = {record["allocation_id"]: record["outcome"] for record in self._records(job_id, task)}
            if outcomes.get(process["allocation_id"]) != "succeeded":
                warn(f"job `{job_id}`: no success is recorded for this attempt of task {task}, so its files may be incomplete")
            copies = {task: self._copy_group([Source(process, to)], wanted)[0]}
        warn_if_reduced(job_id, copies, wanted)

        files = [file for copy in copies.values() for file in copy.files]
        if missing := {index: copy.problems for index, copy in copies.items() if copy.problems}:
            raise Incomplete(job_id, files, missing)
        return files

    def _download_run(self, run: Pipeline, texts: list[str] | None, to: Path) -> list[Path]:
        by_stage: dict[str, dict[int, Copy]] = {}
        missing: dict[str, list[str]] = {}
        for stage in run["stages"]:
            try:
                if copies := self._copy_stage(stage, texts, to):
                    by_stage[stage["stage"]] = copies
            except (Refused, LookupError) as error:
                missing[stage["stage"]] = [str(error)]
        if not by_stage and not missing:
            if all(stage["status"] == "skipped" for stage in run["stages"]):
                raise LookupError(f"no stage of pipeline `{run['pipeline_id']}` has run")
            raise ValueError(f"no stage of pipeline `{run['pipeline_id']}` that has run declares results; {NAME_A_PATH}")

        # A stage may lack a path that another stage has.
        lacking = {name: absent_in_all(copies, texts or []) for name, copies in by_stage.items()}
        nowhere = set(texts or ()).intersection(*lacking.values())
        for name, copies in by_stage.items():
            problems = {index: problems_except(copy, lacking[name] - nowhere) for index, copy in copies.items()}
            if lines := lines_by_cause(problems):
                missing[name] = lines

        files = [file for copies in by_stage.values() for copy in copies.values() for file in copy.files]
        if missing:
            raise Incomplete(run["pipeline_id"], files, missing)
        return files

    def _copy_stage(self, stage: Stage, texts: list[str] | None, to: Path) -> dict[int, Copy]:
        """Empty for a stage that has nothing to give."""
        if stage["status"] == "skipped":
            return {}
        job_id, name = stage_job(stage), stage["stage"]
        if not is_file_name(name):
            raise LookupError("its name is no file name")

        # The failure of a stage without results counts too, because later stages are skipped for it.
        wanted = self._wanted(job_id, texts)
        if not wanted.patterns and stage["status"] == "succeeded":
            return {}

        copies = self._copy_tasks(job_id, wanted, to / name)
        warn_if_reduced(job_id, copies, wanted)
        return copies

    def _copy_tasks(self, job_id: str, wanted: Wanted, to: Path) -> dict[int, Copy]:
        tasks = list(self.tasks(job_id))
        processes, outages = self._processes(job_id, None)
        newest = {process["task"]["index"]: process for process in processes if process.get("task")}

        copies: dict[int, Copy] = {}
        available = []
        for task in tasks:
            index, process = task["index"], newest.get(task["index"])
            if task["status"] != "succeeded":
                copies[index] = Copy([], [f"the status is {task['status']}; `task=` copies what is there"])
            elif process is None or not is_last_attempt(task, process):
                copies[index] = Copy([], ["no agent or store has the last attempt", *outages])
            else:
                available.append(index)

        for start in range(0, len(available), TASKS_PER_GROUP):
            group = available[start : start + TASKS_PER_GROUP]
            copies.update(zip(group, self._copy_group([Source(newest[index], to / str(index)) for index in group], wanted)))
        return {task["index"]: copies[task["index"]] for task in tasks}

    def _copy_group(self, sources: Sequence[Source], wanted: Wanted) -> list[Copy]:
        from concurrent.futures import ThreadPoolExecutor

        self._search(sources, wanted.patterns)
        self._copy_small_files(sources, wanted)
        with ThreadPoolExecutor(TASKS_AT_ONCE) as pool:
            return list(pool.map(lambda source: self._copy_rest(source, wanted), sources))

    def _search(self, sources: Sequence[Source], patterns: list[Pattern]) -> None:
        """Lists one level of directories at a time, for all sources together."""
        for source in sources:
            source.unlisted = {str(pattern.start) for pattern in patterns}

        while sources := [source for source in sources if source.unlisted]:
            asked = [(source, path) for source in sources for path in sorted(source.unlisted)]
            answers = self._read_all([Read(source.process, "files", {"path": path}) for source, path in asked])
            for (source, path), first in zip(asked, answers):
                try:
                    source.listed[path] = first if isinstance(first, Refused) else list(self._pages(source.process, path, first))
                except Refused as refusal:
                    source.listed[path] = refusal

            for source in sources:
                source.search_listed(patterns)

    def _copy_small_files(self, sources: Sequence[Source], wanted: Wanted) -> None:
        """Leaves a file with any problem to `_copy_rest`, which names the problem."""
        asked, reads = [], []
        for source in sources:
            for path, entry in source.entries(wanted):
                is_small = entry["kind"] == "file" and entry["size"] < FILE_PIECE_BYTES and not entry.get("unsynced")
                if is_small and not source.write_if_whole(path, entry, source.listed_content(path)):
                    asked.append((source, path, entry))
                    reads.append(Read(source.process, "content", {"path": str(path), "version": entry["version"]}))

        for (source, path, entry), content in zip(asked, self._read_all(reads)):
            source.write_if_whole(path, entry, content)

    def _copy_rest(self, source: Source, wanted: Wanted) -> Copy:
        process, to, search = source.process, source.to, source.search
        files, problems = [], search.problems
        # Only the agent knows if a match came with the upload, and so is no result.
        if wanted.is_all_results and process.get("result_problem"):
            problems.insert(0, process["result_problem"])

        for path, entry in source.entries(wanted):
            if path in source.written:
                files.append(to / path)
            elif entry["kind"] == "directory":
                (to / path).mkdir(parents=True, exist_ok=True)
            elif entry["kind"] != "file":
                problems.append(f"`{path}` is a link, a special file, or a name that is not UTF-8")
            else:
                try:
                    write_whole(to / path, self._file(process, str(path)), is_executable=bool(entry.get("executable")))
                    files.append(to / path)
                except Refused as refusal:
                    problems.append(str(refusal))
        return Copy(files, list(dict.fromkeys(problems)), search.absent, search.has_only_results)


def warn_if_reduced(job_id: str, copies: Mapping[int, Copy], wanted: Wanted) -> None:
    reduced = [str(index) for index, copy in copies.items() if copy.has_only_results]
    if reduced and any(pattern.text not in wanted.declared for pattern in wanted.patterns):
        warn(f"job `{job_id}`: only the stored results are left of these tasks: {named(reduced)}")


def write_whole(target: Path, pieces: Iterable[bytes], *, is_executable: bool) -> None:
    """The file gets its name last, so that a part never passes for the whole."""
    target.parent.mkdir(parents=True, exist_ok=True)
    draft = target.with_name(f".slotkeeper-{os.urandom(16).hex()}")
    mode = 0o777 if is_executable else 0o666

    try:
        with open(draft, "xb", opener=lambda path, flags: os.open(path, flags, mode)) as file:
            file.writelines(pieces)
        draft.replace(target)
    finally:
        draft.unlink(missing_ok=True)
