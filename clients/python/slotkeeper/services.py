"""Services: their replicas, their endpoints, and the progress of an update."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from pathlib import PurePath
from typing import Any, TypedDict, cast

from .batches import SETUP_FAILED, setup_advice
from .jobs import POLL_PAUSE_MAX, Jobs, job_path, pause
from .servers import Server
from .transport import Refused, Request, Retry, SlotkeeperError, Unavailable
from .values import JobRef, seconds, warn

# Seconds. A silent server is noticed only afterwards, and a replica stops five seconds after it has left the list.
ENDPOINTS_WAIT = 2.0
# Seconds for which an answer may be overdue before the other servers are asked for their own copies of the list.
ENDPOINTS_SILENCE = 1.0


class HealthCheck(TypedDict, total=False):
    """A path for `GET`, or a command. Without both, the agent opens a TCP connection to the port."""

    http: str
    command: Sequence[str | PurePath]
    start_within: str | timedelta
    timeout: str | timedelta


class Migrate(TypedDict, total=False):
    """How many slots move at a time, and how long a replacement runs before the old slot ends, such as "10s"."""

    max_parallel: int
    ready_after: str | timedelta


class Endpoint(TypedDict):
    allocation_id: str
    host: str
    port: int


class Replica(TypedDict):
    """`health` is "serving", "outdated", "starting", "unhealthy", "unreachable", "stopping" or "waiting"."""

    allocation_id: str | None
    task_manager_id: str | None
    endpoint: str | None
    version: int | None
    health: str
    problem: str | None
    restarts: int
    last_end: str | None
    last_exit: dict[str, Any] | None


class OptionalReplicasMembers(TypedDict, total=False):
    version: int
    failure: str
    stderr_tail: str


class Replicas(OptionalReplicasMembers):
    """`status` is "serving", "incomplete" or "updating".

    With a `failure`, it is "never_ready", "crash_loop", "halted" or "rolled_back".
    """

    job_id: str
    status: str
    desired: int
    serving: int
    outdated: int
    items: list[Replica]


class ServiceFailed(SlotkeeperError):
    """The replicas keep failing, or their update has failed. `replicas` has the status and the cause."""

    def __init__(self, replicas: Replicas) -> None:
        super().__init__(replicas)
        self.replicas = replicas

    def __str__(self) -> str:
        text = f"service `{self.replicas['job_id']}`: {self.replicas['failure']}"
        if SETUP_FAILED in self.replicas["failure"]:
            return f"{text}; {setup_advice(self.replicas['job_id'])}"

        tail = self.replicas.get("stderr_tail")
        return f"{text}; its standard error ends with:\n{tail.rstrip()}" if tail else text


def progress_text(replicas: Replicas) -> str:
    text = f"{replicas['serving']} of {replicas['desired']} replicas serve version {replicas['version']}"
    problem = next((replica["problem"] for replica in replicas["items"] if replica["problem"]), None)
    return f"{text}; a check fails: {problem}" if problem else text


class Services(Jobs):
    def replicas(self, job_id: JobRef) -> Replicas:
        """The replicas of a service or of any requirements, and the progress of an update."""
        return cast(Replicas, self._job_request("GET", job_id, "/replicas"))

    def scale(self, job_id: JobRef, replicas: int) -> Replicas:
        """Changes the number of a service's replicas. It holds until `submit` gives another number than before."""
        return cast(Replicas, self._job_request("PATCH", job_id, "/replicas", {"replicas": replicas}))

    def restart(self, job_id: JobRef) -> Replicas:
        """Begins to replace all replicas of a service in turn."""
        return cast(Replicas, self._job_request("POST", job_id, "/restart"))

    def rollback(self, job_id: JobRef) -> Replicas:
        """Abandons the update under way, or else returns to the version before the last update.

        After an automatic rollback, it only ends the alarm.
        """
        return cast(Replicas, self._job_request("POST", job_id, "/rollback"))

    def wait_service(
        self, job_id: JobRef, *, timeout: float | timedelta | None = None, on_progress: Callable[[Replicas], object] | None = None
    ) -> Replicas:
        """Returns the replicas once all are ready and of the current version. `on_progress` gets each reading.

        Raises `ServiceFailed` if the replicas keep failing or the update has failed, and `LookupError` if the service is deleted.
        Raises `TimeoutError` and outlasts an outage as `wait` does.
        """
        timeout = None if timeout is None else seconds(timeout)
        began, replicas = time.monotonic(), self.replicas(job_id)

        while True:
            # A deleted service wants no replicas, so its status is "serving".
            if "version" not in replicas:
                raise LookupError(f"job `{replicas['job_id']}` is no running service")
            if on_progress:
                on_progress(replicas)
            if "failure" in replicas:
                raise ServiceFailed(replicas)
            if replicas["status"] == "serving":
                return replicas

            waited = time.monotonic() - began
            if timeout is not None and waited >= timeout:
                late = f"service `{replicas['job_id']}` was still {replicas['status']} at the last answer within {waited:.1f} s"
                raise TimeoutError(f"{late}: {progress_text(replicas)}")

            pause(waited)
            with suppress(Unavailable):
                replicas = self.replicas(job_id)

    def endpoints(self, job_id: JobRef) -> list[Endpoint]:
        """The replicas of a service that are ready for requests. Warns if the list may be out of date."""
        return cast("list[Endpoint]", self._read_endpoints(job_id)["items"])

    def watch_endpoints(self, job_id: JobRef) -> Iterator[list[Endpoint]]:
        """The endpoints now, and after each change. After its first answer, the watch outlasts an outage of the servers.

        If the service is deleted, the last list is empty, and the iterator then raises `Refused`.
        """
        known = self._read_endpoints(job_id)
        while True:
            yield list(known["items"])
            try:
                known = self._changed_endpoints(job_id, known)
            except Refused:
                # The caller must not keep the addresses, because other services get those ports.
                if known["items"]:
                    yield []
                raise

    def _read_endpoints(self, job_id: JobRef) -> Any:
        answer = self.request("GET", f"{job_path(job_id)}/endpoints")
        if answer.get("last_known"):
            warn("the server hears no leader, so these are its last known endpoints")
        return answer

    def _changed_endpoints(self, job_id: JobRef, known: dict[str, Any]) -> Any:
        path, after = f"{job_path(job_id)}/endpoints?wait={ENDPOINTS_WAIT * 1000:.0f}ms", known["revision"]
        began = time.monotonic()

        while True:
            asked_at = time.monotonic()
            with suppress(Unavailable):
                try_once = partial(self._try_endpoints, job_id, after)
                read = self._retry("GET", f"{path}&after={after}", None, None, ENDPOINTS_WAIT, try_once=try_once)

                # A server without a leader may be behind. A leader's list counts even so, as after a restore.
                if read["revision"] > after or not read.get("last_known"):
                    if read["items"] != known["items"]:
                        return read
                    after = read["revision"]

                # This server may be cut off from the others.
                if read.get("last_known"):
                    self._servers.leave(self._servers.current)

            # A server that has too many waiting requests answers at once.
            if time.monotonic() < asked_at + POLL_PAUSE_MAX:
                pause(asked_at - began)

    def _try_endpoints(
        self, job_id: JobRef, after: int, server: Server, request: Request, timeout: float, *, is_patient: bool
    ) -> Any:
        """The followers still get the changes of a leader that the client cannot reach, so they are asked after a failed try."""
        others = self._servers.others(server)
        if others and not is_patient:
            timeout = min(timeout, ENDPOINTS_WAIT + ENDPOINTS_SILENCE)
        answer = self._try_once(server, request, timeout, is_patient=is_patient)

        if isinstance(answer, Retry):
            stale = Request("GET", f"{job_path(job_id)}/endpoints?consistency=stale", request.headers)
            for other in others:
                # A follower that is behind may not know the service yet.
                with suppress(Refused):
                    copy = self._try_once(other, stale, ENDPOINTS_SILENCE, is_patient=True)
                    if not isinstance(copy, Retry) and copy["revision"] > after:
                        return copy
        return answer
