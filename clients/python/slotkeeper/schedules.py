"""Schedules: batches that the cluster submits again and again."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any, TypedDict, cast
from urllib.parse import quote

from .submission import Submission, draft_of, read_sources, warn_if_not_notified
from .tables import Lines, Rows
from .values import Word, given


class ScheduledRun(TypedDict):
    """`status` is None if the job was deleted, or is in the store's history."""

    at: str
    job_id: str
    status: str | None


class SkippedRun(TypedDict):
    at: str
    reason: str


class OptionalScheduleMembers(TypedDict, total=False):
    cannot_start: str


class Schedule(OptionalScheduleMembers):
    """`paused` says why it is paused, and `next_run_at` is then None. `runs` and `skipped` have the latest ten, newest first."""

    name: str
    every: str
    zone: str | None
    queue: str
    owner: str | None
    paused: str | None
    next_run_at: str | None
    notify: list[str]
    run_count: int
    runs: list[ScheduledRun]
    skip_count: int
    skipped: list[SkippedRun]


def schedule_path(schedule: str | Schedule) -> str:
    return f"/v1/schedules/{quote(schedule if isinstance(schedule, str) else schedule['name'], safe='')}"


class Schedules(Submission):
    def put_schedule(
        self,
        schedule: str | Schedule,
        launcher: str | None = None,
        args: Sequence[Word] = (),
        *,
        every: str | timedelta,
        zone: str | None = None,
        dir: str | Path | None = None,
        each_line: Lines | None = None,
        each_row: Rows | None = None,
        **options: Any,
    ) -> Schedule:
        """Creates a schedule, or replaces it for its future runs. A paused schedule stays paused.

        `every` is a period of at least 5 s, or crontab's five fields in the time zone `zone`, which defaults to UTC.
        The other options are those of `submit`, except `hold`, dependencies and `idempotency_key`.
        No run is earlier than `begin`. Warns if no run can start on the present machines.
        """
        path, draft = schedule_path(schedule), draft_of(None, launcher, args, **options)
        folder, table = read_sources(dir, each_line, each_row)
        self._complete(draft, folder, table, draft.options.get("queue"))

        stored: Schedule = self.request("PUT", path, given(every=every, zone=zone, job=draft.submission()))
        warn_if_not_notified(draft, stored["notify"])
        if cause := stored.get("cannot_start"):
            warnings.warn(f"no run of schedule `{stored['name']}` can start at present: {cause}", stacklevel=2)
        return stored

    def schedules(self) -> Iterator[Schedule]:
        """The schedules that the caller may see, by name."""
        return self.items("/v1/schedules")

    def schedule(self, schedule: str | Schedule) -> Schedule:
        """A schedule with its next run, its last runs and the skipped ones."""
        return cast(Schedule, self.request("GET", schedule_path(schedule)))

    def pause_schedule(self, schedule: str | Schedule) -> Schedule:
        """Submits no further run until `resume_schedule`. An active run goes on."""
        return cast(Schedule, self.request("POST", f"{schedule_path(schedule)}/pause"))

    def resume_schedule(self, schedule: str | Schedule) -> Schedule:
        """Submits runs again from the next date on. The dates of the pause get no run."""
        return cast(Schedule, self.request("POST", f"{schedule_path(schedule)}/resume"))

    def run_schedule(self, schedule: str | Schedule, *, idempotency_key: str | None = None) -> str:
        """Submits a run now, also during a pause, and returns its job's id. Raises `Refused` while another run is active."""
        return str(self.request("POST", f"{schedule_path(schedule)}/run", idempotency_key=idempotency_key)["job_id"])

    def delete_schedule(self, schedule: str | Schedule) -> None:
        """Its runs stay, also an active one."""
        self.request("DELETE", schedule_path(schedule))
