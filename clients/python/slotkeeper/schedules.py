"""Schedules: batches that the cluster submits again and again."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import date, timedelta
from pathlib import Path
from typing import Any, TypedDict, cast
from urllib.parse import quote, urlencode

from .drafts import Draft, keep_secrets_out, read_sources
from .env_files import EnvFile, EnvFiles, check_count, read_secrets, recorded_paths
from .pipelines import Pipelines, Stages, stage_drafts, stage_requests
from .runs import Stage
from .scripts import excerpts
from .submission import command_of
from .tables import Lines, Rows
from .transport import Refused
from .values import Word, date_text, given, warn, word


class OptionalRunMembers(TypedDict, total=False):
    stages: list[Stage]


class ScheduledRun(OptionalRunMembers):
    """`status` is None if the cluster no longer knows it. With `stages`, `job_id` is a pipeline's id."""

    at: str
    job_id: str
    status: str | None


class SkippedRun(TypedDict):
    at: str
    reason: str


class OptionalScheduleMembers(TypedDict, total=False):
    cannot_start: str
    private_env: bool
    env_files: dict[str, EnvFile]
    stages: list[dict[str, Any]]
    changes: list[str]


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


def jobs_in(schedule: Schedule) -> Sequence[dict[str, Any]]:
    """A schedule without stages describes its job with the members of a stage."""
    return schedule.get("stages") or [dict(schedule)]


def job_named(schedule: Schedule, stage: str) -> dict[str, Any]:
    """Empty if there is no such stage. The job of a schedule without stages has the name ""."""
    return next((job for job in jobs_in(schedule) if job.get("stage", "") == stage), {})


def secret_files(schedule: Schedule) -> set[Path]:
    return recorded_paths(file for job in jobs_in(schedule) for file in job.get("env_files", {}).values())


def check_privacy(earlier: Schedule, drafts: Mapping[str, Draft]) -> None:
    """A forgotten option must not show colleagues what was private."""
    was_private = any(job.get("private_env") for job in jobs_in(earlier))
    secrets = {name for job in jobs_in(earlier) for name in job.get("env_files", ())}

    for stage, draft in drafts.items():
        # What this stage has shown before stays readable, so that an unchanged definition passes.
        before = job_named(earlier, stage)
        public = {} if before.get("private_env") else before
        shown = set((public.get("launch") or {}).get("env", ())).difference(before.get("env_files", ()))
        variables = set(draft.launch["env"]) - shown
        has_new_table = draft.table and not public.get("table_variables")

        if draft.private_env is None and (variables & secrets or (was_private and (variables or has_new_table))):
            advice = "pass `private_env=True`, or `private_env=False` to let your colleagues read the new ones"
            raise ValueError(f"schedule `{earlier['name']}` has private values; {advice}")


def keep_queues(earlier: Schedule, drafts: Mapping[str, Draft]) -> None:
    """An upload must go to the queue that the servers keep: that of the same stage, or else that of the first."""
    for stage, draft in drafts.items():
        draft.options.setdefault("queue", job_named(earlier, stage).get("queue", earlier["queue"]))


def warn_if_no_run_can_start(schedule: Schedule) -> None:
    if cause := schedule.get("cannot_start"):
        warn(f"no run of schedule `{schedule['name']}` can start at present: {cause}")


class Schedules(Pipelines):
    def put_schedule(
        self,
        schedule: str | Schedule,
        launcher: str | None = None,
        args: Sequence[Word] = (),
        *,
        every: str | timedelta,
        zone: str | None = None,
        stages: Stages | None = None,
        dir: str | Path | None = None,
        each_line: Lines | None = None,
        each_row: Rows | None = None,
        **options: Any,
    ) -> Schedule:
        """Creates a schedule, or replaces it for its future runs. A paused schedule stays paused.

        `every` is a period of at least 5 s, or crontab's five fields in the time zone `zone`, which defaults to UTC.
        The other options are those of `submit`, except `hold`, dependencies and `idempotency_key`.
        With `stages`, each run is a pipeline, and the other options are the common ones of `submit_pipeline`.
        No run is earlier than `begin`. Warns if no run can start on the present machines.
        A replacement keeps the owner, and the queue unless it names another. The answer lists the `changes`, which are none
        if the options and the files' contents are the same. If the schedule had private values, `private_env` must be given.
        """
        options.update(launcher=launcher, args=args, dir=dir, each_line=each_line, each_row=each_row)
        # The API takes the date of the whole schedule from the first stage.
        begin = date_text(options.pop("begin", None))
        drafts = stage_drafts(self._credentials(), {"": {}} if stages is None else stages, options)
        first = next(iter(drafts.values()))
        first.body.update(given(begin=begin))
        if earlier := self._existing_schedule(schedule):
            check_privacy(earlier, drafts)
            keep_queues(earlier, drafts)
            # A forgotten `env_files` must not upload the password with the folder.
            keep_secrets_out(list(drafts.values()), secret_files(earlier))

        self._upload_all(drafts.values())
        work = {"job": first.submission()} if stages is None else {"stages": stage_requests(drafts)}
        with self._explaining_launchers(drafts.values()):
            stored: Schedule = self.request("PUT", schedule_path(schedule), given(every=every, zone=zone, **work))

        self._warn_of_cluster(drafts.values())
        warn_if_no_run_can_start(stored)
        return stored

    def _existing_schedule(self, schedule: str | Schedule) -> Schedule | None:
        try:
            return self.schedule(schedule)
        except Refused as refusal:
            if refusal.code != "not_found":
                raise
            return None

    def set_schedule(
        self,
        schedule: str | Schedule,
        *,
        every: str | timedelta | None = None,
        zone: str | None = None,
        dir: str | Path | None = None,
        env_files: EnvFiles | None = None,
        owner: str | None = None,
        confirmed: bool = False,
    ) -> Schedule:
        """Changes only the named options for the future runs. The answer lists the `changes`.

        The folder and each secret go to the stages that have one, or to all stages if none has.
        Raises `Refused` if the stages have different folders, or take a variable from different files.
        Only an operator can name another `owner`, who then gets the secrets and private variables too.
        """
        body, secrets = given(every=every, zone=zone, owner=owner), read_secrets(env_files, confirmed)
        folder, _ = read_sources(self._credentials(), dir, None, None)
        if not (body or secrets or folder):
            raise TypeError("`set_schedule` needs an option to change")

        earlier = self.schedule(schedule)
        # A secret that no stage has goes to all of them.
        own = [job.get("env_files", {}) for job in jobs_in(earlier)]
        if added := set(secrets).difference(*own):
            check_count(max(map(len, own)) + len(added))

        if secrets:
            body["env_files"] = self._upload_secrets(secrets, earlier["queue"], None)
        if folder:
            self._require_store("a new `dir`")
            folder.leave_out(secret_files(earlier) | {secret.path for secret in secrets.values()})
            scripts = excerpts((word for job in jobs_in(earlier) for word in command_of(job)), {}, folder)
            if scripts and not confirmed:
                body["scripts"] = scripts
            body["dir_id"] = self._upload(folder.chunks(), earlier["queue"])

        stored: Schedule = self.request("PATCH", schedule_path(schedule), body)
        warn_if_no_run_can_start(stored)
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

    def run_schedule(
        self, schedule: str | Schedule, *, at: str | date | None = None, repeat: bool = False, idempotency_key: str | None = None
    ) -> str:
        """Submits a run now, also during a pause. Returns the id of its job or pipeline.

        `at` makes up the run of that day or time, which is in the schedule's zone unless it has its own.
        Raises `Refused` while another run is active, and without `repeat` if a run of that date has succeeded.
        """
        query = "" if at is None else f"?{urlencode({'at': word(at, '`at`')})}{'&repeat=true' if repeat else ''}"
        return str(self.request("POST", f"{schedule_path(schedule)}/run{query}", idempotency_key=idempotency_key)["job_id"])

    def delete_schedule(self, schedule: str | Schedule) -> None:
        """Its runs stay, also an active one."""
        self.request("DELETE", schedule_path(schedule))
