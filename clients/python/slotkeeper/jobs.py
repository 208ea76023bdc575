"""Jobs, and the readings of a batch that the other calls build on."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from datetime import timedelta
from enum import Enum
from itertools import chain, islice
from typing import Any, TypedDict, TypeVar, cast
from urllib.parse import quote, urlencode

from .batches import Batch, Blocked, Dependency, JobAttempt, Task, is_final
from .runs import STAGES_MAX, Pipeline, chosen_stage, job_or_run_id, pipeline_path, stage_job, visible_stages
from .transport import Refused, Transport
from .values import (
    JobRef,
    given,
    id_of,
    warn,
)

POLL_PAUSE_MIN, POLL_PAUSE_MAX = 0.02, 0.5
PUT_TRIES_MAX = 5

T = TypeVar("T")


class Unchanged(Enum):
    """The default of an argument for which None means "remove"."""

    VALUE = "unchanged"


class JobDetails(TypedDict, total=False):
    owner: str
    name: str
    status: str
    is_service: bool
    job_master_id: str | None
    lease_ms: int | None


class Job(JobDetails):
    job_id: str
    queue: str
    priority: int
    state: str
    requirements_version: int
    slots_allocated: int
    slots_pending: int


def job_path(job_id: JobRef) -> str:
    return f"/v1/jobs/{quote(id_of(job_id), safe='')}"


def pause(waited: float) -> None:
    time.sleep(min(max(waited / 20, POLL_PAUSE_MIN), POLL_PAUSE_MAX))


class Jobs(Transport):
    def items(self, path: str, **filters: str) -> Iterator[Any]:
        """The items of all pages of a list, such as `items("/v1/task-managers", label="zone=a")`."""
        query = {"limit": "1000", **filters}
        while True:
            page = self.request("GET", f"{path}?{urlencode(query)}")
            yield from page["items"]
            if "next_cursor" not in page:
                return
            query["cursor"] = page["next_cursor"]

    def put_job(
        self, job_id: JobRef, *, queue: str | None = None, priority: int = 0, name: str | None = None, private_env: bool = False
    ) -> Job:
        """Creates a job, or replaces its configuration. Without `queue` it is in a tenant's only queue, or else in `default`.

        A running job keeps its master and its lease. `set_job` changes single fields.
        With `private_env`, only the job's owner and operators see the values of its variables.
        """
        body = {**given(queue=queue, name=name, private_env=private_env or None), "priority": priority}
        for _ in range(PUT_TRIES_MAX - 1):
            try:
                return self._put_keeping_master(id_of(job_id), body)
            except Refused as refusal:
                # The job has changed its master, or has ended, since it was read.
                if refusal.code not in ("stale_job_master", "unknown_job"):
                    raise
        return self._put_keeping_master(id_of(job_id), body)

    def _put_keeping_master(self, job_id: str, body: dict[str, Any]) -> Job:
        """A put resets what it leaves out. The fence keeps this one from bringing back a deposed master."""
        job = self._running_job(job_id)
        master, lease_ms = (job.get("job_master_id"), job.get("lease_ms")) if job else (None, None)
        fence = f"?{urlencode({'job_master_id': master})}" if master else ""
        kept = given(job_master_id=master, lease=lease_ms and f"{lease_ms}ms")
        return cast(Job, self.request("PUT", job_path(job_id) + fence, {**body, **kept}))

    def set_job(
        self,
        job_id: JobRef,
        *,
        queue: str | None = None,
        priority: int | None = None,
        name: str | Unchanged | None = Unchanged.VALUE,
        job_master_id: str | Unchanged | None = Unchanged.VALUE,
        lease: str | timedelta | Unchanged | None = Unchanged.VALUE,
    ) -> Job:
        """Changes only the named fields of a running job. None removes the name, the master or the lease."""
        removable = {"name": name, "job_master_id": job_master_id, "lease": lease}
        changes = given(queue=queue, priority=priority)
        changes.update((field, value) for field, value in removable.items() if value is not Unchanged.VALUE)
        if not changes:
            raise TypeError("`set_job` needs a field to change")
        return cast(Job, self._job_request("PATCH", job_id, "", changes))

    def job(self, job_id: JobRef) -> Job:
        return cast(Job, self._job_request("GET", job_id))

    def _running_job(self, job_id: str) -> Job | None:
        try:
            job: Job = self.request("GET", job_path(job_id))
        except Refused as refusal:
            if refusal.code != "unknown_job":
                raise
            return None
        return job if job["state"] == "running" else None

    def delete_job(self, job_id: JobRef) -> None:
        """Ends a job, and releases its slots."""
        self._job_request("DELETE", job_id)

    def batch(self, job_id: JobRef) -> Batch:
        """The status of a job's batch, its counts and its latest failures."""
        return cast(Batch, self._job_request("GET", job_id, "/batch"))

    def pipeline(self, pipeline: JobRef) -> Pipeline:
        """The status of a pipeline, or of the run of a schedule with stages. Each stage can be passed as a job."""
        return cast(Pipeline, self.request("GET", pipeline_path(pipeline)))

    def _find_run(self, run_id: str) -> Pipeline | None:
        try:
            return self.pipeline(run_id)
        except Refused:
            return None

    def _job_request(self, method: str, job_id: JobRef, below: str = "", body: object = None) -> Any:
        """For a call that needs a single job. If the id is a run's, the refusal names the jobs of its stages."""
        try:
            return self.request(method, job_path(job_id) + below, body)
        except Refused as refusal:
            if refusal.code != "unknown_job" or not (run := self._find_run(id_of(job_id))):
                raise
            jobs = ", ".join(stage["job_id"] for stage in visible_stages(run))
            advice = f"name one of its jobs ({jobs}), or call `pipeline`, `wait_pipeline`, `cancel_pipeline` or `retry_pipeline`"
            raise Refused({**refusal.problem, "detail": f"`{run['pipeline_id']}` is a pipeline; {advice}"}) from None

    def _for_job_or_run(
        self, subject: JobRef, stage: str | None, for_job: Callable[[str], T], for_run: Callable[[Pipeline], T]
    ) -> T:
        """Looks for a run only if no job has the id, so that an ordinary job costs no further request."""
        if stage is not None:
            return for_job(chosen_stage(self.pipeline(subject), stage)["job_id"])

        subject_id = job_or_run_id(subject)
        try:
            return for_job(subject_id)
        except Refused as refusal:
            if refusal.code != "unknown_job" or not (run := self._find_run(subject_id)):
                raise
        return for_run(run)

    def _raise_if_blocked(self, batch: Batch) -> None:
        """A stage behind a failed stage has ended as skipped, whereas another batch keeps waiting."""
        if not (cause := batch.get("blocked_by")) or (is_final(batch) and cause["state"] != "blocked"):
            return

        # The cause can be a skipped stage itself, and then only a retry of the stage before it helps.
        for _ in range(STAGES_MAX):
            earlier = self._blocker(cause["job_id"]) if cause["status"] == "cancelled" else None
            if earlier and earlier["state"] == "blocked":
                cause = earlier
            elif earlier and is_final(batch):
                # The stages have waited for a failure that did not come.
                return
            else:
                break
        raise Blocked({**batch, "blocked_by": cause})

    def _blocker(self, job_id: str) -> Dependency | None:
        try:
            return self.batch(job_id).get("blocked_by")
        except Refused:
            return None

    def tasks(self, job_id: JobRef, status: str | None = None, *, stage: str | None = None) -> Iterator[Task]:
        """The tasks of a batch by their index: all, or those with one status.

        For a run, those of one `stage`, or else those of all stages, where each item names its `stage`.
        """
        filters = given(status=status)

        def of_job(job: str) -> Iterator[Task]:
            items = self.items(f"{job_path(job)}/batch/tasks", **filters)
            # The first page shows whether the job exists.
            return chain(list(islice(items, 1)), items)

        def of_run(run: Pipeline) -> Iterator[Task]:
            return ({**task, "stage": own["stage"]} for own in run["stages"] for task in of_job(stage_job(own)))

        return self._for_job_or_run(job_id, stage, of_job, of_run)

    def attempts(self, job_id: JobRef, task: int | None = None, *, stage: str | None = None) -> Iterator[JobAttempt]:
        """The ended attempts of a batch or of one task, in the order of their ends. Warns of dropped records.

        For a run, those of one `stage`, or else those of each stage in turn. A `task` needs a `stage`.
        """

        def of_job(job: str) -> Iterator[JobAttempt]:
            if dropped := self.batch(job).get("attempts_dropped"):
                warn(f"the cluster has dropped the records of the {dropped} oldest attempts")
            return self._records(job, task)

        def of_run(run: Pipeline) -> Iterator[JobAttempt]:
            stages = run["stages"] if task is None else [chosen_stage(run, None)]
            return (attempt for own in stages for attempt in of_job(stage_job(own)))

        return self._for_job_or_run(job_id, stage, of_job, of_run)

    def _records(self, job_id: str, task: int | None) -> Iterator[JobAttempt]:
        items = self.items(f"{job_path(job_id)}/batch/attempts", **({} if task is None else {"task": str(task)}))
        return (cast(JobAttempt, {**item, "job_id": job_id}) for item in items)
