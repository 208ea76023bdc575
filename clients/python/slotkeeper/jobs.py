"""Jobs, and the readings of a batch that the other calls build on."""

from __future__ import annotations

import time
import warnings
from collections.abc import Iterator
from typing import Any, TypedDict, cast
from urllib.parse import quote, urlencode

from .batches import Batch, JobAttempt, Task
from .transport import Transport
from .values import (
    JobRef,
    given,
    id_of,
)

POLL_PAUSE_MIN, POLL_PAUSE_MAX = 0.02, 0.5


class JobDetails(TypedDict, total=False):
    owner: str
    name: str
    status: str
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

        With `private_env`, only the job's owner and operators see the values of its variables.
        """
        named = given(queue=queue, name=name, private_env=private_env or None)
        return cast(Job, self.request("PUT", job_path(job_id), {**named, "priority": priority}))

    def job(self, job_id: JobRef) -> Job:
        return cast(Job, self.request("GET", job_path(job_id)))

    def delete_job(self, job_id: JobRef) -> None:
        """Ends a job, and releases its slots."""
        self.request("DELETE", job_path(job_id))

    def batch(self, job_id: JobRef) -> Batch:
        """The status of a job's batch, its counts and its latest failures."""
        return cast(Batch, self.request("GET", f"{job_path(job_id)}/batch"))

    def tasks(self, job_id: JobRef, status: str | None = None) -> Iterator[Task]:
        """The tasks of a batch by their index: all, or those with one status."""
        return self.items(f"{job_path(job_id)}/batch/tasks", **({} if status is None else {"status": status}))

    def attempts(self, job_id: JobRef, task: int | None = None) -> Iterator[JobAttempt]:
        """The ended attempts of a batch or of one task, in the order of their ends. Warns of dropped records."""
        if dropped := self.batch(job_id).get("attempts_dropped"):
            warnings.warn(f"the cluster has dropped the records of the {dropped} oldest attempts", stacklevel=2)
        return self._records(id_of(job_id), task)

    def _records(self, job_id: str, task: int | None) -> Iterator[JobAttempt]:
        items = self.items(f"{job_path(job_id)}/batch/attempts", **({} if task is None else {"task": str(task)}))
        return (cast(JobAttempt, {**item, "job_id": job_id}) for item in items)
