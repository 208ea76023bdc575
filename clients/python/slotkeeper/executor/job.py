"""The job of an executor: one batch with one lease, whose `parallel` follows the waiting calls."""

from __future__ import annotations

import logging
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from pathlib import Path
from queue import SimpleQueue
from typing import Any

from ..batches import Batch, Blocked, is_final
from ..client import Client
from ..events import EventStream, MissedEvents
from ..jobs import job_path
from ..transport import Refused, SlotkeeperError, Unavailable
from ..values import given
from . import bundle
from .calls import PATIENCE, Call, Calls, TaskFailed
from .channel import LONG_POLLS_MAX
from .definitions import Packer
from .payload import Part, Payload, size_of
from .runner import EXIT_GRACE, OUTCOMES
from .task import IDLE, Task

log = logging.getLogger("slotkeeper")

# The lease ends the job of a program that was killed. In seconds.
LEASE, RENEWAL_PAUSE = 60, 10
MASTER = "executor"
# A batch cannot grow, so it has the most tasks that it can have. A new job follows when half of them are used.
TASKS = 100_000
# Shared parts of this size go through the store, so that this program does not upload them for each task.
STORED_BYTES_MIN = 1 << 20
# Only a new job can get further stored parts. It follows if that saves uploads of this size.
SAVED_BYTES_MIN = 8 << 20
EVENTS = ["allocation_active", "allocation_ended", "batch_changed", "job_finished"]


class OwnThread(threading.Thread):
    """A thread that may run the callbacks of futures."""


class Pool:
    """What the successive jobs of an executor share. Only the `current` job gives calls to its tasks."""

    def __init__(self, client: Client, options: dict[str, Any], tasks_max: int, calls_per_task: int) -> None:
        self.client, self.calls, self.calls_per_task = client, Calls(tasks_max), calls_per_task
        self.retries: int = options.pop("retries", None) or 0
        self.options, self.packer = options, Packer()
        self.initializer: Payload | None = None
        self.sources: bundle.Sources | None = None
        self.long_polls = threading.Semaphore(LONG_POLLS_MAX)
        self.is_shut_down = False
        # It is held while a job becomes or ceases to be the current one.
        self.lock = threading.RLock()
        self.current: Job | None = None
        self.jobs: set[Job] = set()

    def add(self, calls: list[tuple[Call, Payload]]) -> None:
        # The second lock keeps the present tasks from calls that should wait for a new job.
        with self.lock, self.calls.changed:
            self.check_open()
            self.calls.add(calls)
            if calls and self.current and self.current.lacks(self.calls.shared_parts(calls[-1][1].parts())):
                self.current.retire()
        self.ensure_job()

    def check_open(self) -> None:
        if self.is_shut_down:
            raise RuntimeError("cannot schedule new futures after shutdown")

    def ensure_job(self) -> None:
        """Starts a job if calls wait without one. If that fails, so do the calls."""
        try:
            with self.lock:
                if self.calls.waiting and not self.current:
                    Job(self).start()
        except BaseException as error:
            self.calls.fail(self.calls.withdraw(spare_running=True), error)
            raise

    def join(self) -> None:
        """Waits until all calls have ended and all jobs are deleted."""
        if isinstance(threading.current_thread(), OwnThread):
            raise RuntimeError("a callback cannot wait for the shutdown of an executor")
        while jobs := self.jobs.copy():
            jobs.pop().manager.join()


class Job:
    def __init__(self, pool: Pool) -> None:
        self.pool, self._client, self._calls = pool, pool.client, pool.calls
        self.id = f"python-{uuid.uuid4().hex[:16]}"
        self.settings: dict[str, Any] = {}
        self.stored: set[Part] = set()
        self.wake, self.is_deleted = threading.Event(), threading.Event()
        self._tasks: dict[str, Task] = {}
        self._without_thread: SimpleQueue[Task | None] = SimpleQueue()
        self._seen: set[str] = set()
        self._offered: set[Part] = set()
        self._bad_machines: set[str] = set()
        self._failed_starts, self._parallel = 0, 1
        self._has_failed = self.has_files = False
        self._earlier_exception = getattr(sys, "last_value", None)
        # Not a daemon, so that a program without `shutdown` also waits for its calls and deletes their job.
        self.manager = OwnThread(target=self._manage, daemon=False)

    def start(self) -> None:
        try:
            batch = self._submit()
            events = self._client.events(self.id, kind=EVENTS)
        except BaseException:
            self._delete()
            raise

        self.pool.current, self._calls.wake = self, self.wake.set
        self.pool.jobs.add(self)
        self._calls.progress_at = time.monotonic()
        OwnThread(target=self._watch, args=[events, batch], daemon=True).start()
        OwnThread(target=self._run_in_turn, daemon=True).start()
        self.manager.start()

    def is_current(self) -> bool:
        return self.pool.current is self

    def ready_tasks(self) -> int:
        return sum(task.index is not None for task in self._tasks.copy().values())

    def lacks(self, shared: set[Part]) -> bool:
        size = size_of(shared - self._offered)
        return size >= STORED_BYTES_MIN and size * max(1, self.ready_tasks()) >= SAVED_BYTES_MIN and self._calls.tasks_max > 1

    def forget(self, task: Task) -> None:
        del self._tasks[task.process["allocation_id"]]
        self.wake.set()

    def note_start(self, task: Task) -> None:
        self._failed_starts = 0
        self._bad_machines.discard(task.process["task_manager_id"])

    def note_failed_start(self, task: Task, error: TaskFailed) -> None:
        """The calls go on while another task works, or may start on another machine."""
        self._failed_starts += 1
        self._bad_machines.add(task.process["task_manager_id"])
        others = [other for other in self._tasks.copy().values() if not other.has_ended()]
        has_hope = any(other.index is not None or other.process["task_manager_id"] not in self._bad_machines for other in others)
        if self._failed_starts > self.pool.retries and not has_hope:
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        with self.pool.lock:
            self._has_failed = True
            calls = self._calls.withdraw(spare_running=False) if self.is_current() else []
            self.retire()
        self._calls.fail(calls, error)

    def explain(self, process: Mapping[str, Any], cause: str, detail: str | None) -> str:
        """The text has the end of the log, because that is deleted with the job."""
        text = f"has failed: {detail or cause}"
        stream: dict[str, Any] = {"setup": True} if cause == "setup_failed" else {"stderr": True}
        with suppress(SlotkeeperError, LookupError):
            text += "\n" + b"".join(self._client.logs({**process, "job_id": self.id}, tail=20, **stream)).decode(errors="replace")
        return text.strip()

    def _submit(self) -> Batch:
        options = {**self.pool.options, "tasks": TASKS, "parallel": 1, "stdin": True, "results": OUTCOMES}
        settings = given(**{name: options.get(name) for name in ("queue", "priority", "name")})
        # The job comes first, so that its work never exists without the lease.
        self._client.request("PUT", job_path(self.id), {**settings, "job_master_id": MASTER, "lease": timedelta(seconds=LEASE)})
        # A thread of its own, because a slow upload or callback must not let the lease expire.
        OwnThread(target=self._renew, daemon=True).start()

        shared = self._calls.shared_parts() | (self.pool.initializer.parts() if self.pool.initializer else set())
        self._offered = shared if size_of(shared) >= STORED_BYTES_MIN else set()
        sources = self.pool.sources or bundle.Sources(options, self._client._credentials())
        with tempfile.TemporaryDirectory() as scratch:
            # The first job names the original files, so that `submit` can refuse a secret among them.
            if self.pool.sources:
                options["files"] = sources.restore_files(Path(scratch, "files"))
            self.settings = {
                **sources.settings,
                "stored": bundle.add_files(options, Path(scratch), self._offered, sources.folder),
            }
            self.stored = self._offered if self.settings["stored"] else set()
            batch: Batch = self._client.submit(self.id, **options)
        self.pool.sources = sources
        return batch

    def _renew(self) -> None:
        while not self.is_deleted.wait(RENEWAL_PAUSE):
            try:
                self._client._retry("POST", f"{job_path(self.id)}/heartbeat", {"job_master_id": MASTER}, None, 0)
                # No event tells that a job which this one waits for has failed.
                if self.is_current() and not self._seen:
                    self._check(self._client.batch(self.id))
            except Exception as error:
                if not is_gone(error):
                    log.warning("the lease of job `%s` was not renewed: %s", self.id, error)

    def _watch(self, first_events: EventStream, batch: Batch) -> None:
        events: EventStream | None = first_events
        with self._failing():
            self._check(batch)
            while not self.is_deleted.is_set():
                with self._bearing_outage(), suppress(MissedEvents):
                    with events or self._client.events(self.id, kind=EVENTS) as stream:
                        events = None
                        if self._catch_up():
                            self._follow(stream)
                    return

    def _catch_up(self) -> bool:
        """Reads what has happened before the stream began. Returns whether the job still runs."""
        if self._client.job(self.id)["state"] != "running":
            self._fail_as_cancelled()
            return False

        held = {allocation["allocation_id"]: allocation for allocation in self._client.allocations(self.id)}
        for allocation in held.values():
            if allocation["state"] == "active":
                self._task(allocation)
        for allocation_id in self._tasks.copy().keys() - held.keys():
            self._note_end(self._client.request("GET", f"/v1/allocations/{allocation_id}"))
        self._check(self._client.batch(self.id))
        return True

    def _follow(self, events: EventStream) -> None:
        for event in events:
            if event["kind"] == "allocation_active":
                self._task(event)
            elif event["kind"] == "allocation_ended":
                self._note_end(event)
            elif event["kind"] == "job_finished":
                self._fail_as_cancelled()
                return
            elif event["status"] in ("succeeded", "failed", "cancelled"):
                self._check(self._client.batch(self.id))

    def _task(self, allocation: Mapping[str, Any]) -> Task | None:
        allocation_id = allocation["allocation_id"]
        if allocation_id in self._seen:
            return self._tasks.get(allocation_id)

        self._seen.add(allocation_id)
        task = self._tasks[allocation_id] = Task(self, allocation_id, allocation["task_manager_id"])
        try:
            OwnThread(target=task.run, daemon=True).start()
        except RuntimeError:
            self._without_thread.put(task)
        return task

    def _run_in_turn(self) -> None:
        """Python 3.12.0 to 3.12.2 start no thread once the main thread has ended, and a machine can run out of threads."""
        while task := self._without_thread.get():
            task.run()

    def _note_end(self, allocation: Mapping[str, Any]) -> None:
        if task := self._task(allocation):
            task.note_end(allocation)
        with self._calls.changed:
            self._calls.changed.notify_all()

    def _check(self, batch: Batch) -> None:
        if batch.get("blocked_by"):
            self.fail(Blocked(batch))
        elif is_final(batch) and batch["status"] != "cancelled" and batch["failures"]:
            last = batch["failures"][-1]
            self.fail(TaskFailed(f"a task of job `{self.id}` {self.explain(last, last['cause'], last['detail'])}"))
        elif is_final(batch):
            self._fail_as_cancelled()

    def _fail_as_cancelled(self) -> None:
        reason = "its batch has ended"
        if self.is_current():
            with suppress(SlotkeeperError):
                reason = str(self._client.job(self.id).get("end_reason") or reason)
        self.fail(TaskFailed(f"job `{self.id}` was cancelled in the cluster ({reason})"))

    def _manage(self) -> None:
        try:
            with self._failing():
                self._steer(self._is_needed, self._scale)
                if not self._has_failed:
                    self._drain()
        finally:
            self._delete()
            for task in self._tasks.copy().values():
                task.note_end({"reason": "its job has ended"})
                self._calls.fail([entry.call for entry in task.chunk.copy()], TaskFailed(f"job `{self.id}` has ended"))
            self._without_thread.put(None)
            self._start_successor()
            self.pool.jobs.discard(self)

    def _steer(self, goes_on: Callable[[], bool], step: Callable[[], None]) -> None:
        while True:
            self.wake.clear()
            if self._is_interrupted():
                self._calls.cancel(spare_running=False)
            if not goes_on():
                return

            with self._bearing_outage():
                for task in self._tasks.copy().values():
                    task.stop_if_unwanted()
                step()
            self.wake.wait(PATIENCE / 2)

    def _is_interrupted(self) -> bool:
        """Whether the program has died of Ctrl-C. A prompt or a notebook lives on."""
        exception = getattr(sys, "last_value", None)
        is_interactive = hasattr(sys, "ps1") or sys.flags.inspect
        return isinstance(exception, KeyboardInterrupt) and exception is not self._earlier_exception and not is_interactive

    def _is_needed(self) -> bool:
        is_last = self.pool.is_shut_down or not threading.main_thread().is_alive()
        with self.pool.lock:
            if not self._calls.open and (is_last or time.monotonic() >= self._calls.progress_at + IDLE):
                self.retire()
        return self.is_current()

    def _scale(self) -> None:
        further = self._calls.further_tasks()
        if len(self._seen) > TASKS / 2 or (further > 1 and self.lacks(self._calls.shared_parts())):
            with self.pool.lock:
                self.retire()
            return

        busy = sum(bool(task.chunk) for task in self._tasks.copy().values())
        parallel = min(max(1, busy + further), self._calls.tasks_max)
        # While calls wait, fewer tasks are worth a write only if they are far fewer.
        if parallel > self._parallel or parallel < min(self._parallel, max(self._parallel / 2, 2 * busy)):
            self._client.set_parallel(self.id, parallel)
            self._parallel = parallel

    def retire(self) -> None:
        """Its tasks take no further call. The caller holds the pool's lock."""
        if self.is_current():
            self.pool.current = None
        self.wake.set()
        with self._calls.changed:
            self._calls.changed.notify_all()

    def _drain(self) -> None:
        """Lets the tasks finish their calls, and then exit as the processes of a local pool do."""
        with self._bearing_outage():
            self._client.hold(self.id)
        busy_at = time.monotonic()

        def has_tasks() -> bool:
            nonlocal busy_at
            tasks = self._tasks.copy().values()
            if any(not entry.call.done() for task in tasks for entry in task.chunk.copy()):
                busy_at = time.monotonic()
            is_exiting = any(task.index is not None and not task.is_unwanted() for task in tasks)
            return is_exiting and time.monotonic() < busy_at + 2 * EXIT_GRACE and not self._has_failed

        self._steer(has_tasks, self._start_successor)

    def _start_successor(self) -> None:
        # The calls have the error.
        with suppress(Exception):
            self.pool.ensure_job()

    def _delete(self) -> None:
        try:
            if self.has_files:
                # The job then ends with its lease, and keeps the files as any other job does.
                self._client.cancel(self.id)
            else:
                self._client.delete_job(self.id)
        except Exception as error:
            if not is_gone(error):
                log.warning("job `%s` stays until its lease expires: %s", self.id, error)
        finally:
            self.is_deleted.set()

    @contextmanager
    def _failing(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            if is_gone(error):
                self._fail_as_cancelled()
            else:
                self.fail(error)

    @contextmanager
    def _bearing_outage(self) -> Iterator[None]:
        try:
            yield
        except Unavailable as error:
            log.warning("job `%s` cannot be reached, so its calls wait: %s", self.id, error)
            time.sleep(PATIENCE)


def is_gone(error: BaseException) -> bool:
    return isinstance(error, Refused) and error.code == "unknown_job"
