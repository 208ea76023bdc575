"""The calls that a job needs. The answers are the API's JSON objects; their types name the main members."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Any, TypedDict, cast, overload
from urllib.parse import urlencode

from .download import Download
from .events import Events
from .jobs import job_path
from .schedules import Schedules
from .services import Migrate
from .usage import BatchUsage, Usage
from .values import (
    JobRef,
    duration_text,
    given,
    seconds,
)


class KeepFor(TypedDict):
    keep_for: str


class OnDisconnect(KeepFor, total=False):
    """How long work outlives its TaskManager's lease, such as "10m", and whether a replacement may run meanwhile."""

    replace: bool


class OptionalAllocationMembers(TypedDict, total=False):
    on_disconnect: OnDisconnect
    unreachable: bool
    stopping: bool
    profile: dict[str, Any]
    devices: list[dict[str, Any]]


class Allocation(OptionalAllocationMembers):
    allocation_id: str
    job_id: str
    task_manager_id: str
    address: str
    slot_index: int
    fencing_token: int
    state: str


class RequiredMembers(TypedDict):
    name: str
    desired: int


class Requirement(RequiredMembers, total=False):
    min: int
    profile: Mapping[str, object]
    constraints: Sequence[str]
    launch: Mapping[str, object]
    migrate: Migrate
    on_disconnect: OnDisconnect


def declaration(requirements: Sequence[Requirement], release: Iterable[Allocation]) -> dict[str, Any]:
    return {"requirements": list(requirements), "release": [allocation["allocation_id"] for allocation in release]}


class Client(Schedules, Download, Events):
    """A cluster's API. Each call raises `Refused` or `Unavailable`; `request` and `items` reach the other endpoints.

    Where a job's id is wanted, an answer of `submit`, `batch` or `job` will do. A duration may be a `timedelta`.
    """

    def allocate(
        self,
        job_id: JobRef,
        slots: int = 1,
        *,
        wait: float | timedelta = 0,
        idempotency_key: str | None = None,
        **members: object,
    ) -> list[Allocation]:
        """Gets slots, waiting up to `wait` seconds for them.

        `members` are those of the request, such as `profile`, `launch` and `on_disconnect`.
        """
        wait = seconds(wait)
        body = {"slots": slots, "wait": f"{wait * 1000:.0f}ms", **members}
        answer = self.request("POST", f"{job_path(job_id)}/allocations", body, idempotency_key=idempotency_key, wait=wait)
        return cast("list[Allocation]", answer["allocations"])

    def declare(
        self, job_id: JobRef, version: int, requirements: Sequence[Requirement], *, release: Iterable[Allocation] = ()
    ) -> None:
        """Replaces a job's requirements. `version` must grow. The cluster places them afterwards.

        The slots of `release` end first, in the same write.
        """
        self.request("PUT", f"{job_path(job_id)}/requirements", {"version": version, **declaration(requirements, release)})

    def allocations(self, job_id: JobRef) -> list[Allocation]:
        """The slots that a job holds."""
        return list(self.items(f"{job_path(job_id)}/allocations"))

    def release(self, job_id: JobRef, allocations: Iterable[Allocation]) -> None:
        """Gives back at most 10,000 slots. Releasing twice is not an error."""
        ids = [allocation["allocation_id"] for allocation in allocations]
        self.request("POST", f"{job_path(job_id)}/release", {"allocation_ids": ids})

    def batch_usage(self, job_id: JobRef) -> BatchUsage:
        """What the tasks had and what they used, over the newest ended attempt of each."""
        return cast(BatchUsage, self._job_request("GET", job_id, "/batch/usage"))

    @overload
    def usage(self, job_id: JobRef) -> list[dict[str, Any]]: ...

    @overload
    def usage(
        self, *, since: str | timedelta | None = None, by: str | None = None, queue: str | None = None, owner: str | None = None
    ) -> Usage: ...

    def usage(
        self,
        job_id: JobRef | None = None,
        *,
        since: str | timedelta | None = None,
        by: str | None = None,
        queue: str | None = None,
        owner: str | None = None,
    ) -> Usage | list[dict[str, Any]]:
        """The cluster's past use, such as `usage(since="30d", by="owner")`. `by` is "queue", "owner" or "day".

        With a job instead: what its running slots really use, in groups of one requirement and size.
        `batch_usage` has the use of ended tasks.
        """
        query = given(since=duration_text(since) if isinstance(since, timedelta) else since, by=by, queue=queue, owner=owner)
        if job_id is None:
            return cast(Usage, self.request("GET", f"/v1/usage?{urlencode(query)}"))
        if query:
            raise TypeError("`usage` takes either a job, or `since`, `by`, `queue` and `owner`")
        return list(self._job_request("GET", job_id, "/usage")["groups"])
