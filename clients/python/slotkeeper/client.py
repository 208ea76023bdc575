"""The calls that a job needs. The answers are the API's JSON objects; their types name the main members."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, TypedDict, cast
from urllib.parse import quote, urlencode

from .transport import Transport


class Job(TypedDict):
    job_id: str
    queue: str
    priority: int
    state: str
    requirements_version: int
    slots_allocated: int
    slots_pending: int


class KeepFor(TypedDict):
    keep_for: str


class OnDisconnect(KeepFor, total=False):
    """How long work outlives its TaskManager's lease, such as "10m", and whether a replacement may run meanwhile."""

    replace: bool


class OptionalAllocationMembers(TypedDict, total=False):
    on_disconnect: OnDisconnect
    unreachable: bool
    stopping: bool


class Allocation(OptionalAllocationMembers):
    allocation_id: str
    job_id: str
    task_manager_id: str
    address: str
    slot_index: int
    fencing_token: int
    state: str


class Migrate(TypedDict, total=False):
    """How many slots move at a time, and how long a replacement runs before the old slot ends, such as "10s"."""

    max_parallel: int
    ready_after: str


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


def job_path(job_id: str) -> str:
    return f"/v1/jobs/{quote(job_id, safe='')}"


class Client(Transport):
    """A cluster's API. Each call raises `Refused` or `Unavailable`; `request` and `items` reach the other endpoints."""

    def items(self, path: str, **filters: str) -> Iterator[Any]:
        """The items of all pages of a list, such as `items("/v1/task-managers", label="zone=a")`."""
        query = {"limit": "1000", **filters}
        while True:
            page = self.request("GET", f"{path}?{urlencode(query)}")
            yield from page["items"]
            if "next_cursor" not in page:
                return
            query["cursor"] = page["next_cursor"]

    def put_job(self, job_id: str, *, queue: str | None = None, priority: int = 0) -> Job:
        """Creates a job, or replaces its configuration. Without `queue` it is in a tenant's only queue, or else in `default`."""
        named = {} if queue is None else {"queue": queue}
        return cast(Job, self.request("PUT", job_path(job_id), {**named, "priority": priority}))

    def job(self, job_id: str) -> Job:
        return cast(Job, self.request("GET", job_path(job_id)))

    def delete_job(self, job_id: str) -> None:
        """Ends a job, and releases its slots."""
        self.request("DELETE", job_path(job_id))

    def allocate(
        self, job_id: str, slots: int = 1, *, wait: float = 0, idempotency_key: str | None = None, **members: object
    ) -> list[Allocation]:
        """Gets slots, waiting up to `wait` seconds for them.

        `members` are those of the request, such as `profile`, `launch` and `on_disconnect`.
        """
        body = {"slots": slots, "wait": f"{wait * 1000:.0f}ms", **members}
        answer = self.request("POST", f"{job_path(job_id)}/allocations", body, idempotency_key=idempotency_key, wait=wait)
        return cast("list[Allocation]", answer["allocations"])

    def declare(self, job_id: str, version: int, requirements: Sequence[Requirement]) -> None:
        """Replaces a job's requirements. `version` must grow. The cluster places them afterwards."""
        self.request("PUT", f"{job_path(job_id)}/requirements", {"version": version, "requirements": list(requirements)})

    def allocations(self, job_id: str) -> list[Allocation]:
        """The slots that a job holds."""
        return list(self.items(f"{job_path(job_id)}/allocations"))

    def release(self, job_id: str, allocations: Iterable[Allocation]) -> None:
        """Gives back at most 10,000 slots. Releasing twice is not an error."""
        ids = [allocation["allocation_id"] for allocation in allocations]
        self.request("POST", f"{job_path(job_id)}/release", {"allocation_ids": ids})
