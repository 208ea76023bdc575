"""Turns ordinary Python values into what the API takes."""

from __future__ import annotations

import operator
import os
import sys
import warnings
from collections.abc import Iterable, Mapping
from datetime import date, datetime, timedelta, timezone
from numbers import Number
from pathlib import PurePath
from types import FrameType
from typing import Any, SupportsIndex, Union

# A job's id or number, or an answer such as that of `submit`.
JobRef = Union[str, int, Mapping[str, Any]]
JobRefs = Union[JobRef, Iterable[JobRef]]
Word = Union[str, PurePath, float, date]
Paths = Union[str, PurePath, Iterable[Union[str, PurePath]]]
# A text such as "6,20-25", numbers, or items of `tasks`.
Indexes = Union[str, Iterable[Union[int, Mapping[str, Any]]]]

UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1000, "ms": 1}


def given(**members: object) -> dict[str, Any]:
    """Leaves out the members that are None."""
    return {name: value for name, value in members.items() if value is not None}


def warn(text: str) -> None:
    """The warning names the line that has called this package."""
    frame: FrameType | None = sys._getframe()
    level = 1
    while frame and frame.f_globals.get("__package__") == __package__:
        frame, level = frame.f_back, level + 1
    warnings.warn(text, stacklevel=level)


def decode_text(content: bytes, source: object) -> str:
    """The text of a file that a user has written. The error quotes nothing of it, because it can be a secret."""
    try:
        return content.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
    raise ValueError(f'{source}: line {line} is not UTF-8 text; save the file as UTF-8, or from a spreadsheet as "CSV UTF-8"')


def id_of(job: object) -> str:
    if isinstance(job, str):
        return job
    if isinstance(job, SupportsIndex) and not isinstance(job, bool):
        return str(operator.index(job))
    # An attempt has a `job_id` too, but `cancel(attempt)` must not stop its whole job.
    if isinstance(job, Mapping) and "job_id" in job and "allocation_id" not in job:
        return str(job["job_id"])
    if isinstance(job, Mapping) and "pipeline_id" in job:
        raise TypeError(f"`{job['pipeline_id']}` is a pipeline, and a single job is needed; pass one of its `stages`")
    raise TypeError(f"a job is an id, or an answer of `submit`, `batch` or `job`, not {job!r:.80}")


def ids_of(jobs: JobRefs | None) -> list[str] | None:
    if jobs is None:
        return None
    # Job "12" is not the jobs 1 and 2, and an answer is not a list of its keys.
    is_answer = isinstance(jobs, Mapping) and ("job_id" in jobs or "pipeline_id" in jobs)
    if isinstance(jobs, str) or not isinstance(jobs, Iterable) or is_answer:
        return [id_of(jobs)]
    return [id_of(job) for job in jobs] or None


def word(value: object, place: str) -> str:
    """Refuses other types, because a task would run with a text such as "None" or "[1, 2]"."""
    if isinstance(value, str):
        return value
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, Number):
        return str(value)
    raise TypeError(f"{place} takes texts, paths, numbers and dates, not {value!r:.80}")


def path_texts(paths: Paths | None) -> list[str] | None:
    listed = [paths] if isinstance(paths, (str, PurePath)) else paths or ()
    return [path.as_posix() if isinstance(path, PurePath) else path for path in listed] or None


def seconds(span: float | timedelta) -> float:
    return span.total_seconds() if isinstance(span, timedelta) else span


def duration_text(span: timedelta) -> str:
    if span < timedelta(0):
        raise ValueError(f"a duration cannot be negative: {span.total_seconds():g} s")

    # Rounds up, so that a short limit does not become 0.
    total_ms = -(-span // timedelta(milliseconds=1))
    return next(f"{total_ms // size}{unit}" for unit, size in UNITS_MS.items() if total_ms % size == 0)


def date_text(when: str | date | timedelta | None) -> str | None:
    """A `timedelta` counts from now. A day means its start, and a time without a zone is local."""
    if isinstance(when, timedelta):
        when = datetime.now(timezone.utc) + when
    if not isinstance(when, date):
        return when

    moment = when if isinstance(when, datetime) else datetime(when.year, when.month, when.day)
    return moment.astimezone(timezone.utc).isoformat()


def event_names(events: str | Iterable[str] | None) -> list[str] | None:
    listed = events.split(",") if isinstance(events, str) and events else events or ()
    return [event.strip() for event in listed] or None


def indexes_text(indexes: Indexes | None, option: str) -> str | None:
    """Joins runs, as in "0-99,200", because the text has a size limit."""
    if isinstance(indexes, str) or not isinstance(indexes, Iterable):
        return indexes

    if isinstance(indexes, range):
        runs = [indexes if indexes.step > 0 else indexes[::-1]]
    else:
        runs = runs_of(operator.index(item["index"] if isinstance(item, Mapping) else item) for item in indexes)
    # Without the option, the server would take all tasks.
    if not any(runs):
        raise ValueError(f"`{option}` names no task")
    if runs[0].start < 0:
        raise ValueError(f"`{option}` has the negative index {runs[0].start}")

    return ",".join(map(run_text, runs))


def runs_of(indexes: Iterable[int]) -> list[range]:
    runs: list[range] = []
    for index in sorted(set(indexes)):
        if runs and len(runs[-1]) == 1:
            runs[-1] = range(runs[-1].start, index + 1, index - runs[-1].start)
        elif runs and index == runs[-1][-1] + runs[-1].step:
            runs[-1] = range(runs[-1].start, index + 1, runs[-1].step)
        else:
            runs.append(range(index, index + 1))
    return runs


def run_text(run: range) -> str:
    if len(run) <= 2:
        return ",".join(map(str, run))
    return f"{run[0]}-{run[-1]}" + (f":{run.step}" if run.step > 1 else "")


def json_value(value: object) -> object:
    """For what `json` does not know, at any depth of a request."""
    if isinstance(value, timedelta):
        return duration_text(value)
    if isinstance(value, os.PathLike):
        return os.fsdecode(value)
    if isinstance(value, SupportsIndex):
        return operator.index(value)
    raise TypeError(f"a request cannot hold {value!r:.80}")
