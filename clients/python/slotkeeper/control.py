"""Waits for a batch, and controls it while it runs."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any, cast

from .batches import Batch, Signalled, fit_warnings, is_final
from .bulk import ANSWER_TIMEOUT
from .jobs import POLL_PAUSE_MAX, job_path, pause
from .output import Output
from .results import gaps, is_unsettled
from .services import Services
from .transport import Refused, SlotkeeperError, Unavailable
from .values import (
    JobRef,
    given,
    id_of,
    seconds,
    warn,
)

# Seconds for which `wait` lets the results of an ended batch reach the store.
UPLOAD_WAIT = 10.0
PROCESSES_PER_PAGE = 1000
# Seconds for which a server may hold a reading. It is short, because a silent server is noticed only afterwards.
BATCH_WAIT = 5.0


class Control(Output, Services):
    def wait(
        self, job_id: JobRef, *, timeout: float | timedelta | None = None, on_progress: Callable[[Batch], object] | None = None
    ) -> Batch | Any:
        """Returns the batch once it has succeeded, failed or been cancelled. `on_progress` gets each reading.

        Raises `Blocked` if the batch waits for a job that has failed, or is a stage that was skipped for that reason.
        Warns of `results` that a succeeded task lacks.
        Warns once if the batch cannot start on the present machines, and waits on, because a machine may come.
        Raises `TimeoutError` at the first reading that ends after `timeout` seconds.
        After its first answer, the wait outlasts an outage of the servers.
        For a service, it is `wait_service`.
        """
        job_id, timeout = id_of(job_id), None if timeout is None else seconds(timeout)
        began = time.monotonic()
        try:
            batch = self.batch(job_id)
        except Refused:
            if not ((job := self._running_job(job_id)) and job.get("is_service")):
                raise
            batch = None
        if batch is None:
            return self.wait_service(job_id, timeout=timeout, on_progress=cast(Any, on_progress))

        told: set[str] = set()
        while True:
            if on_progress:
                on_progress(batch)
            waited = time.monotonic() - began
            self._raise_if_blocked(batch)
            if is_final(batch):
                self._warn_of_missing_results(batch, None if timeout is None else timeout - waited)
                return batch

            for doubt in fit_warnings(batch, told):
                warn(doubt)
            if timeout is not None and waited >= timeout:
                raise TimeoutError(f"job `{job_id}` was still {batch['status']} at the last answer within {waited:.1f} s")

            with suppress(Unavailable):
                batch = self._next_reading(job_id, waited, timeout)

    def _next_reading(self, job_id: str, waited: float, timeout: float | None) -> Batch:
        """The server answers when the batch ends or changes."""
        wait = BATCH_WAIT if timeout is None else min(BATCH_WAIT, timeout - waited)
        asked_at, has_ended = time.monotonic(), False
        try:
            batch: Batch = self.request("GET", f"{job_path(job_id)}/batch?wait={wait * 1000:.0f}ms", wait=wait)
            has_ended = is_final(batch)
            return batch
        finally:
            # A server that has too many waiting requests answers at once.
            if not has_ended and time.monotonic() < asked_at + min(wait, POLL_PAUSE_MAX):
                pause(waited)

    def _warn_of_missing_results(self, batch: Batch, time_left: float | None) -> None:
        patience = UPLOAD_WAIT if time_left is None else min(UPLOAD_WAIT, time_left)
        for gap in self._result_gaps(batch, patience) if batch.get("results") else ():
            warn(f"job `{batch['job_id']}`: {gap}")

    def _is_all_stored(self, batch: Batch, patience: float) -> bool:
        """Whether no task has a problem. The answer does not grow with the batch."""
        began = time.monotonic()
        while True:
            problems = self.request("GET", f"{job_path(batch['job_id'])}/batch/problems", wait=ANSWER_TIMEOUT)
            waited = time.monotonic() - began
            if waited >= patience or not any(map(is_unsettled, problems["items"])):
                return bool(problems["other_tasks"] == batch["tasks"])
            pause(waited)

    def _result_gaps(self, batch: Batch, patience: float) -> list[str]:
        job_id, began = batch["job_id"], time.monotonic()
        try:
            if batch["tasks"] > PROCESSES_PER_PAGE and self._is_all_stored(batch, patience):
                return []

            succeeded = list(self.tasks(job_id, "succeeded"))
            while True:
                processes, outages = self._processes(job_id, None)
                waited = time.monotonic() - began
                # An agent says only after its upload whether a result is missing.
                if waited >= patience or not any(map(is_unsettled, processes)):
                    found = gaps(succeeded, processes)
                    return found + outages if found else []
                pause(waited)
        except SlotkeeperError as error:
            return [f"its results could not be checked: {error}"]

    def cancel(self, job_id: JobRef, *, task: int | None = None) -> Batch:
        """Stops the tasks of a batch, or one of them. The job stays, with its output."""
        below = "" if task is None else f"/tasks/{task:d}"
        return cast(Batch, self._job_request("DELETE", job_id, f"/batch{below}"))

    def hold(self, job_id: JobRef) -> Batch:
        """Starts no further task until `resume`. Running tasks go on."""
        return self._patch_batch(job_id, hold=True)

    def resume(self, job_id: JobRef) -> Batch:
        """Ends a hold."""
        return self._patch_batch(job_id, hold=False)

    def set_parallel(self, job_id: JobRef, parallel: int) -> Batch:
        """Changes how many tasks run at a time. A lower number stops no task."""
        return self._patch_batch(job_id, parallel=parallel)

    def set_time_limit(self, job_id: JobRef, time: str | None) -> None:
        """Changes the limit of the running and the later tasks, for example to "12h". None is no limit."""
        self._job_request("PUT", job_id, "/time-limit", {"time": time})

    def _patch_batch(self, job_id: JobRef, **change: object) -> Batch:
        return cast(Batch, self._job_request("PATCH", job_id, "/batch", change))

    def signal(self, job_id: JobRef, signal: str, *, task: int | None = None) -> Signalled:
        """Sends a signal such as "USR1" to the first process of each running task, or of one.

        Warns if an agent does not answer, or no process runs. After a change of the leader, a process may get it twice.
        """
        sent: Signalled = self._retry("POST", f"{job_path(job_id)}/signal", given(signal=signal, task=task), None, ANSWER_TIMEOUT)
        if sent["unreachable"]:
            warn(f"the signal has not reached the agents {', '.join(sent['unreachable'])}")
        elif not sent["processes"]:
            warn(f"no running process of job `{id_of(job_id)}` has got the signal")
        return sent
