"""The calls that a job needs. The answers are the API's JSON objects; their types name the main members."""

from __future__ import annotations

import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict, cast
from urllib.parse import quote, urlencode

from .batches import Batch, JobAttempt, Task, is_final, read_inputs
from .output import Output
from .transport import Refused, Unavailable

POLL_PAUSE_MIN, POLL_PAUSE_MAX = 0.02, 0.5


class JobDetails(TypedDict, total=False):
    owner: str
    name: str


class Job(JobDetails):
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


class Client(Output):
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

    def put_job(self, job_id: str, *, queue: str | None = None, priority: int = 0, name: str | None = None) -> Job:
        """Creates a job, or replaces its configuration. Without `queue` it is in a tenant's only queue, or else in `default`."""
        named = {member: value for member, value in (("queue", queue), ("name", name)) if value is not None}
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

    def submit(
        self,
        job_id: str,
        launcher: str,
        args: Sequence[str] = (),
        *,
        env: Mapping[str, str] | None = None,
        files: Iterable[str | Path] = (),
        queue: str | None = None,
        priority: int | None = None,
        name: str | None = None,
        stop_grace: str | None = None,
        signal: str | None = None,
        **members: object,
    ) -> Batch:
        """Stores a batch, and returns at once. Creates the job unless it is running.

        `stop_grace` is the time between SIGTERM and SIGKILL, such as "2m". `signal`, such as "USR1@90s", goes to the
        first process so long before `max_duration`, and at the notice of a preemption or drain.
        `members` are those of the request, such as `tasks`, `parallel`, `retries`, `gang` and `profile`.
        An equal batch changes nothing, also after its end, so the call can be repeated after `Unavailable`.
        """
        if isinstance(args, str) or isinstance(files, (str, Path)):
            raise TypeError("`args` and `files` are lists")
        inputs = read_inputs(files)
        launch = {"launcher": launcher, "args": list(args), "env": dict(env or {})}
        # Servers of release 0.3 refuse these members, also as null.
        stop = {member: value for member, value in (("stop_grace", stop_grace), ("signal", signal)) if value is not None}
        body = {"launch": launch, "on_disconnect": {"keep_for": "10m"}, **stop, **members}
        self._create_unless_running(job_id, queue=queue, priority=priority, name=name)
        if inputs:
            body["files_id"] = self.request("POST", f"{job_path(job_id)}/inputs", {"files": inputs})["files_id"]
        return cast(Batch, self.request("PUT", f"{job_path(job_id)}/batch", body))

    def _create_unless_running(self, job_id: str, **options: object) -> None:
        given = {name: value for name, value in options.items() if value is not None}
        try:
            job = self.request("GET", job_path(job_id))
        except Refused as refusal:
            if refusal.code != "unknown_job":
                raise
            job = None
        if job is None or job["state"] != "running":
            self.request("PUT", job_path(job_id), given)
        elif "name" in given and job.get("name") != given["name"]:
            known = f"with the name {job['name']!r}" if "name" in job else "without a name"
            raise ValueError(f"job `{job_id}` exists, {known}")
        elif any(job[name] != value for name, value in given.items()):
            raise ValueError(f"job `{job_id}` exists, in queue `{job['queue']}` with priority {job['priority']}")

    def batch(self, job_id: str) -> Batch:
        """The status of a job's batch, its counts and its latest failures."""
        return cast(Batch, self.request("GET", f"{job_path(job_id)}/batch"))

    def tasks(self, job_id: str, status: str | None = None) -> Iterator[Task]:
        """The tasks of a batch by their index: all, or those with one status."""
        return self.items(f"{job_path(job_id)}/batch/tasks", **({} if status is None else {"status": status}))

    def attempts(self, job_id: str, task: int | None = None) -> Iterator[JobAttempt]:
        """The ended attempts of a batch or of one task, in the order of their ends. Warns of dropped records."""
        if dropped := self.batch(job_id).get("attempts_dropped"):
            warnings.warn(f"the cluster has dropped the records of the {dropped} oldest attempts", stacklevel=2)
        return self._records(job_id, task)

    def _records(self, job_id: str, task: int | None) -> Iterator[JobAttempt]:
        items = self.items(f"{job_path(job_id)}/batch/attempts", **({} if task is None else {"task": str(task)}))
        return (cast(JobAttempt, {**item, "job_id": job_id}) for item in items)

    def logs(
        self,
        process: Mapping[str, Any] | str,
        *,
        task: int | None = None,
        attempt: int | None = None,
        stderr: bool = False,
        tail: int | None = None,
        follow: bool = False,
    ) -> Iterator[bytes]:
        """The output in pieces: up to now, or with `follow` up to the end of the process. Warns of each gap.

        In place of a process it takes the id of a batch's job and a `task`, and reads `attempt` or else the newest.
        Raises `LookupError` if there is no such attempt.
        """
        if isinstance(process, str) and task is not None:
            process = self._attempt(process, task, attempt)
        elif isinstance(process, str) or task is not None or attempt is not None:
            raise TypeError("`logs` takes either a process, or a job's id with `task` and perhaps `attempt`")
        return self._log(process, stderr=stderr, tail=tail, follow=follow)

    def _attempt(self, job_id: str, task: int, attempt: int | None) -> Mapping[str, Any]:
        # Only the agents list a running attempt, and only the records have one whose machine is gone.
        known: dict[int, Mapping[str, Any]] = {record["attempt"]: record for record in self._records(job_id, task)}
        if attempt not in known:
            known.update((process["task"]["attempt"], process) for process in self.processes(job_id, task=task))
        wanted = max(known, default=1) if attempt is None else attempt
        if wanted not in known:
            raise LookupError(f"no record and no agent has attempt {wanted} of task {task} of job `{job_id}`")
        return known[wanted]

    def wait(self, job_id: str, *, timeout: float | None = None, on_progress: Callable[[Batch], object] | None = None) -> Batch:
        """Returns the batch once it has succeeded, failed or been cancelled. `on_progress` gets each reading.

        Raises `TimeoutError` at the first reading that ends after `timeout` seconds.
        After its first answer, the wait outlasts an outage of the servers.
        """
        began, batch = time.monotonic(), self.batch(job_id)
        while True:
            if on_progress:
                on_progress(batch)
            if is_final(batch):
                return batch
            waited = time.monotonic() - began
            if timeout is not None and waited >= timeout:
                raise TimeoutError(f"job `{job_id}` was still {batch['status']} at the last answer within {waited:.1f} s")
            time.sleep(min(max(waited / 20, POLL_PAUSE_MIN), POLL_PAUSE_MAX))
            with suppress(Unavailable):
                batch = self.batch(job_id)

    def cancel(self, job_id: str) -> Batch:
        """Stops the tasks of a batch. The job stays, with its output."""
        return cast(Batch, self.request("DELETE", f"{job_path(job_id)}/batch"))

    def usage(self, job_id: str) -> list[dict[str, Any]]:
        """What the job's running slots really use, in groups of one requirement and size."""
        return list(self.request("GET", f"{job_path(job_id)}/usage")["groups"])
