"""Runs Python calls as the tasks of batches."""

from __future__ import annotations

import concurrent.futures
import logging
import pickle
import pkgutil
import sys
import tempfile
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import Any, TypeVar

from .batches import Blocked, Task
from .client import Client
from .folder import DIR_BYTES_MAX, Folder
from .jobs import job_path, pause
from .runner import CALLS, OUTCOMES
from .transport import Refused, SlotkeeperError, Unavailable
from .values import given

Value = TypeVar("Value")
log = logging.getLogger("slotkeeper")

# The lease ends the jobs of a program that was killed. In seconds.
LEASE, RENEWAL_PAUSE = 60, 10
MASTER = "executor"
# Larger calls go to the store, because all jobs share the room for input files.
INPUT_BYTES_MAX = 64 << 10
# The import of cloudpickle makes a task about four times as costly as an empty one, so a large map groups its calls.
TASKS_MIN, CHUNKSIZE_MAX = 250, 4
RUNNER = ".slotkeeper-runner.py"
START = f"""for python; do command -v "$python" >/dev/null && exec "$python" {RUNNER}; done
echo "found none of $*; name an interpreter with the option python" >&2; exit 127"""
OWN_OPTIONS = {"job_id", "idempotency_key", "command", "args", "launch", "tasks", "array", "each_line", "each_row"}
OWN_OPTIONS |= {"results", "required_results", "chdir"}


class TaskFailed(SlotkeeperError):
    """A call's task has ended without an outcome that this process can read."""


class RemoteTraceback(Exception):
    """The cause of an exception that a call has raised."""


class Call(Future[Any]):
    """To its base class it stays pending, so that `cancel` also succeeds while the task runs."""

    is_running = False

    def __init__(self) -> None:
        super().__init__()
        # Without this, `wait` and `as_completed` never see a cancelled future.
        self.add_done_callback(lambda call: call.cancelled() and call.set_running_or_notify_cancel())

    def running(self) -> bool:
        return self.is_running and not self.done()

    def fail(self, error: BaseException) -> None:
        with suppress(InvalidStateError):
            self.set_exception(error)

    def finish(self, pickled: bytes | None, traceback: str | None) -> None:
        try:
            value = pickle.loads(pickled or b"")
        except Exception as error:
            what = f"result cannot be unpickled: {error!r}" if traceback is None else f"exception cannot be sent:\n{traceback}"
            self.fail(TaskFailed(f"the call's {what}"))
            return

        if traceback is None:
            with suppress(InvalidStateError):
                self.set_result(value)
        else:
            value.__cause__ = RemoteTraceback(f"\n{traceback}")
            self.fail(value)


@dataclass
class Submitted:
    """`open` has the calls of each task that is still to end."""

    open: dict[int, list[Call]]
    is_sent: bool = False
    counts: object = None

    def calls(self) -> list[Call]:
        return [call for calls in self.open.copy().values() for call in calls]


class Executor(concurrent.futures.Executor):
    """Each `submit` or `map` makes one job, which is deleted when its calls have ended. `cancel` also stops a running call."""

    def __init__(self, client: Client, *, python: str | Path | None = None, **options: Any) -> None:
        """`options` are those of `Client.submit`, and apply to each task. The cluster needs a store.

        The workers need this version of Python, with cloudpickle and the modules that the calls use; `dir` can send yours.
        The default of `python` is this interpreter's path, or else `python3.X` or `python3` on the worker's PATH.
        """
        try:
            import cloudpickle  # type: ignore[import-untyped, import-not-found, unused-ignore]
        except ImportError as error:
            raise ImportError("`Executor` needs cloudpickle: install it, or this client's extra `executor`") from error
        if own := sorted(OWN_OPTIONS & set(options)):
            raise TypeError(f"`Executor` sets `{own[0]}` itself")
        if isinstance(options.get("files"), (str, Path)):
            raise TypeError("`files` is a list")
        if not isinstance(client, Client):
            raise TypeError(f"the first argument is a `Client`, not {client!r:.80}")
        client._require_store("`Executor`")

        self._client, self._dumps = client, cloudpickle.dumps
        self._files, self._options = list(options.pop("files", ())), options
        pythons = [python] if python else [sys.executable, f"python3.{sys.version_info.minor}", "python3"]
        options["args" if options.get("launcher") else "command"] = ["sh", "-c", START, "sh", *pythons]
        self._jobs: dict[str, Submitted] = {}
        self._changed = threading.Condition()
        self._is_shut_down = self._is_collecting = False

    def submit(self, fn: Callable[..., Value], /, *args: Any, **kwargs: Any) -> Future[Value]:
        """Returns once the cluster has the job."""
        self._check_open()
        try:
            function, arguments = self._dumps(fn), self._dumps((args, kwargs))
        except Exception as error:
            call = Call()
            call.fail(error)
            return call
        return self._start(function, [[arguments]])[0]

    def map(
        self,
        fn: Callable[..., Value],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = None,
        buffersize: int | None = None,
    ) -> Iterator[Value]:
        """Makes one batch, with a task for each `chunksize` calls. An exception or the timeout cancels the remaining calls.

        The default is 1, and grows to 4 between 500 and 1,000 calls unless the executor has a time limit.
        With `buffersize`, which needs Python 3.14, each call is a job of its own, and `chunksize` has no effect.
        """
        self._check_open()
        if buffersize is not None:
            return self._keep_alive(super().map(fn, *iterables, timeout=timeout, buffersize=buffersize))

        if chunksize is not None and chunksize < 1:
            raise ValueError(f"`chunksize` is at least 1, not {chunksize}")
        deadline = None if timeout is None else time.monotonic() + timeout
        arguments = [self._dumps((args, {})) for args in zip(*iterables)]
        if chunksize is None:
            has_limit = self._options.get("time") or self._options.get("max_duration")
            chunksize = 1 if has_limit else max(1, min(len(arguments) // TASKS_MIN, CHUNKSIZE_MAX))
        chunks = [arguments[first : first + chunksize] for first in range(0, len(arguments), chunksize)]
        return results_of(deque(self._start(self._dumps(fn), chunks) if chunks else ()), deadline)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """`cancel_futures` cancels the calls that have not started. Ctrl-C during the wait cancels all."""
        with self._changed:
            self._is_shut_down = True
        if cancel_futures:
            self._cancel(spare_running=True)
        try:
            with self._changed:
                self._changed.wait_for(lambda: not (wait and self._jobs))
        except KeyboardInterrupt:
            self._cancel(spare_running=False)
            raise

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type and issubclass(error_type, (KeyboardInterrupt, SystemExit)):
            self._cancel(spare_running=False)
        self.shutdown()

    def _keep_alive(self, results: Iterator[Value]) -> Iterator[Value]:
        """Python's buffered `map` ends early, without an error, once its executor is garbage collected."""
        yield from results

    def _cancel(self, *, spare_running: bool) -> None:
        for job in self._jobs.copy().values():
            for call in job.calls():
                if not (spare_running and call.running()):
                    call.cancel()

    def _check_open(self) -> None:
        if self._is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def _start(self, function: bytes, chunks: list[list[bytes]]) -> list[Call]:
        job_id = f"python-{uuid.uuid4().hex[:16]}"
        job = Submitted({index: [Call() for _ in chunk] for index, chunk in enumerate(chunks)})
        calls = job.calls()
        with self._changed:
            self._check_open()
            if not self._is_collecting:
                # Not a daemon, so that a program without `shutdown` also waits for its calls and deletes their jobs.
                threading.Thread(target=self._collect, daemon=False).start()
                self._is_collecting = True
            self._jobs[job_id] = job

        try:
            self._send(job_id, pickle.dumps((sys.version_info[:2], function, chunks), protocol=4), len(chunks))
        except BaseException:
            # The job may exist, and is deleted like any other without open calls.
            job.open.clear()
            raise
        finally:
            job.is_sent = True
        return calls

    def _send(self, job_id: str, calls: bytes, tasks: int) -> None:
        if len(calls) > DIR_BYTES_MAX:
            raise ValueError(f"a function and its arguments have at most 512 MiB, not {len(calls) >> 20} MiB")
        options = {**self._options, "tasks": tasks, "required_results": OUTCOMES}
        settings = given(**{name: options.get(name) for name in ("queue", "priority", "name")})
        # The job comes first, so that its work never exists without the lease.
        self._client.request("PUT", job_path(job_id), {**settings, "job_master_id": MASTER, "lease": timedelta(seconds=LEASE)})

        with tempfile.TemporaryDirectory() as folder:
            runner, payload = Path(folder, RUNNER), Path(folder, CALLS)
            runner.write_bytes(pkgutil.get_data("slotkeeper", "runner.py") or b"")
            payload.write_bytes(calls)
            files = [*self._files, runner]
            if len(calls) <= INPUT_BYTES_MAX:
                files.append(payload)
            elif options.get("dir") is None:
                options["dir"] = folder
                files.remove(runner)
            else:
                options["dir"] = Folder(options["dir"], self._client._credentials())
                options["dir"].add(payload)
            self._client.submit(job_id, files=files, **options)

    def _collect(self) -> None:
        done, changed_at = threading.Event(), time.monotonic()
        # A thread of its own, because a slow callback or download must not let the leases expire.
        threading.Thread(target=self._renew, args=[done], daemon=True).start()
        while True:
            with self._changed:
                if not self._jobs:
                    self._is_collecting = False
                    done.set()
                    return

            began = time.monotonic()
            for job_id, job in self._jobs.copy().items():
                counts = job.counts
                if job.is_sent:
                    self._advance(job_id, job)
                if job.counts != counts:
                    changed_at = began = time.monotonic()
            # Many waiting jobs must not keep the leader busy.
            time.sleep(min(time.monotonic() - began, RENEWAL_PAUSE) if self._jobs else 0)
            pause(time.monotonic() - changed_at)

    def _renew(self, done: threading.Event) -> None:
        while not done.wait(RENEWAL_PAUSE):
            for job_id in self._jobs.copy():
                try:
                    self._client._retry("POST", f"{job_path(job_id)}/heartbeat", {"job_master_id": MASTER}, None, 0)
                except Exception as error:
                    if not is_gone(error):
                        log.warning("the lease of job `%s` was not renewed: %s", job_id, error)

    def _advance(self, job_id: str, job: Submitted) -> None:
        try:
            if not all(call.done() for call in job.calls()):
                self._read_tasks(job_id, job)
        except Unavailable as error:
            log.warning("job `%s` cannot be read, so its calls wait: %s", job_id, error)
        except BaseException as error:
            for call in job.calls():
                call.fail(error)
        if not all(call.done() for call in job.calls()):
            return

        try:
            self._client.delete_job(job_id)
        except Exception as error:
            if not is_gone(error):
                log.warning("job `%s` stays until its lease expires: %s", job_id, error)
        with self._changed:
            del self._jobs[job_id]
            self._changed.notify_all()

    def _read_tasks(self, job_id: str, job: Submitted) -> None:
        batch = self._client.batch(job_id)
        if batch.get("blocked_by"):
            raise Blocked(batch)
        counts = batch["running"], batch["succeeded"], batch["failed"], batch["cancelled"]
        if counts == job.counts:
            return

        for task in self._client.tasks(job_id):
            calls = job.open.get(task["index"], [])
            for call in calls:
                call.is_running |= task["status"] in ("running", "succeeded", "failed")
            if task["status"] in ("succeeded", "failed", "cancelled") and not all(call.done() for call in calls):
                self._finish(job_id, task, calls)
                del job.open[task["index"]]
        job.counts = counts

    def _finish(self, job_id: str, task: Task, calls: list[Call]) -> None:
        last = task.get("last_attempt")
        # An attempt saves the search for the process. The cluster drops the oldest records of a large batch.
        process: dict[str, Any] = {"process": {**last, "job_id": job_id}} if last else {"process": job_id, "task": task["index"]}
        if task["status"] == "succeeded":
            try:
                outcomes = pickle.loads(b"".join(self._client.read_file(path=OUTCOMES, **process)))
            except Refused as refusal:
                problem = f"has lost its outcome: {refusal}"
            else:
                for call, outcome in zip(calls, outcomes):
                    call.finish(*outcome)
                return
        elif task["status"] == "cancelled":
            problem = f"was cancelled in the cluster ({self._client.job(job_id).get('end_reason') or 'its job still runs'})"
        else:
            problem = f"has failed: {task['cause']}"
            # The log is deleted with the job.
            with suppress(SlotkeeperError, LookupError):
                problem += "\n" + b"".join(self._client.logs(stderr=True, tail=20, **process)).decode(errors="replace")
        for call in calls:
            call.fail(TaskFailed(f"task {task['index']} of job `{job_id}` {problem}".strip()))


def is_gone(error: Exception) -> bool:
    return isinstance(error, Refused) and error.code == "unknown_job"


def results_of(calls: deque[Call], deadline: float | None) -> Iterator[Any]:
    try:
        while calls:
            yield calls[0].result(None if deadline is None else deadline - time.monotonic())
            calls.popleft()
    finally:
        for call in calls:
            call.cancel()
