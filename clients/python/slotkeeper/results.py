"""Finds the tasks that have succeeded and lack a result."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from .batches import Task

NAMED_MAX = 5


def is_unsettled(process: Mapping[str, Any]) -> bool:
    return bool(process.get("running") or process.get("store_pending"))


def gaps(succeeded: Iterable[Task], processes: Iterable[Mapping[str, Any]]) -> list[str]:
    """One sentence for each cause. The processes are listed oldest first."""
    newest = {process["task"]["index"]: process for process in processes}
    by_cause: dict[str, list[str]] = {}
    for task in succeeded:
        if cause := cause_of_gap(task, newest.get(task["index"])):
            by_cause.setdefault(cause, []).append(str(task["index"]))
    return [f"results of task{'s' if len(tasks) > 1 else ''} {named(tasks)} {cause}" for cause, tasks in by_cause.items()]


def is_last_attempt(task: Task, process: Mapping[str, Any]) -> bool:
    last = task.get("last_attempt")
    return not last or last["allocation_id"] == process["allocation_id"]


def cause_of_gap(task: Task, process: Mapping[str, Any] | None) -> str | None:
    if process is None or not is_last_attempt(task, process):
        return "are out of reach: no agent or store has the last attempt"
    if problem := process.get("result_problem"):
        return f"are missing: {problem}"
    if process.get("stored"):
        return None
    if process.get("removed") or process.get("work_removed"):
        return "are missing: the agent has removed them"
    return "are not in the store yet, and wait on the machine" if is_unsettled(process) else None


def named(items: list[str]) -> str:
    more = f" and {len(items) - NAMED_MAX} more" if len(items) > NAMED_MAX else ""
    return ", ".join(items[:NAMED_MAX]) + more
