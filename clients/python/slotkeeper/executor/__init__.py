"""Runs Python calls in the tasks of a batch, as `ProcessPoolExecutor` runs them in processes.

`pickling` and `definitions` pack a call, `calls` queues it, `job` keeps enough tasks running, and `task` feeds one through
its `channel`. `bundle` sends `runner`, `script`, `effects` and `spawned` to the tasks.
"""

from __future__ import annotations

import atexit
import concurrent.futures
import os
import sys
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar
from weakref import WeakSet

from ..client import Client
from .calls import Call, TaskFailed

if TYPE_CHECKING:
    from .job import Pool

__all__ = ["Executor", "TaskFailed"]

Value = TypeVar("Value")

OWN_OPTIONS = {"job_id", "idempotency_key", "command", "args", "launch", "tasks", "array", "each_line", "each_row"}
OWN_OPTIONS |= {"results", "required_results", "chdir", "stdin", "gang", "replicas"}
# Each task has a thread in this program.
TASKS_DEFAULT, TASKS_MAX = 1000, 10_000
# Seconds for which a program that is interrupted at its exit waits for the deletion of its jobs.
LAST_WAIT = 5.0

pools: WeakSet[Pool] = WeakSet()


class Executor(concurrent.futures.Executor):
    """Keeps a job while it has calls, and deletes it afterwards. `cancel` also stops a running call."""

    def __init__(
        self,
        client: Client,
        max_workers: int | None = None,
        *,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[Any] = (),
        max_tasks_per_child: int | None = None,
        python: str | Path | None = None,
        **options: Any,
    ) -> None:
        """`options` are those of `Client.submit`. They apply to each task, but `time` and `retries` to each call.

        The cluster needs a store. The workers need this version of Python, and the modules that the calls use; `dir` can
        send yours. The default of `python` is that of the `setup`, or else this interpreter's path, `python3.X` or `python3`.
        """
        try:
            from . import bundle
            from .job import Pool
        except ModuleNotFoundError as error:
            if error.name != "cloudpickle":
                raise
            raise ImportError("`Executor` needs cloudpickle: install it, or this client's extra `executor`") from error

        parallel = options.pop("parallel", None)
        max_workers = parallel if max_workers is None else max_workers
        check_arguments(client, options, initializer, max_workers=max_workers, max_tasks_per_child=max_tasks_per_child)
        client._require_store("`Executor`")

        options["files"] = list(options.get("files", ()))
        options["args" if options.get("launcher") else "command"] = bundle.command(python, has_setup=bool(options.get("setup")))
        self._pool = Pool(client, options, min(max_workers or TASKS_DEFAULT, TASKS_MAX), max_tasks_per_child or sys.maxsize)
        self._initializer, self._initargs = initializer, tuple(initargs)
        pools.add(self._pool)

    def submit(self, fn: Callable[..., Value], /, *args: Any, **kwargs: Any) -> Future[Value]:
        """Pickles the call at once. If the executor has no job, it returns once the cluster has one."""
        return self._start(fn, [args], kwargs)[0]

    def map(
        self,
        fn: Callable[..., Value],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int | None = None,
        buffersize: int | None = None,
    ) -> Iterator[Value]:
        """An exception or the timeout cancels the remaining calls. `buffersize` needs Python 3.14.

        `chunksize` has no effect, because the executor groups calls by their duration.
        """
        if chunksize is not None and chunksize < 1:
            raise ValueError(f"`chunksize` is at least 1, not {chunksize}")
        if buffersize is not None:
            self._pool.check_open()
            return self._keep_alive(super().map(fn, *iterables, timeout=timeout, buffersize=buffersize))

        deadline = None if timeout is None else time.monotonic() + timeout
        return results_of(deque(self._start(fn, zip(*iterables), {})), deadline)

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """`cancel_futures` cancels the calls that have not started. Ctrl-C during the wait cancels all."""
        with self._pool.lock:
            self._pool.is_shut_down = True
        if cancel_futures:
            self._pool.calls.cancel(spare_running=True)
        self._pool.calls.wake()

        try:
            if wait:
                self._pool.join()
        except KeyboardInterrupt:
            self._pool.calls.cancel(spare_running=False)
            raise

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type and issubclass(error_type, (KeyboardInterrupt, SystemExit)):
            self._pool.calls.cancel(spare_running=False)
        self.shutdown()

    def _keep_alive(self, results: Iterator[Value]) -> Iterator[Value]:
        """Python's buffered `map` ends early, without an error, once its executor is garbage collected."""
        yield from results

    def _start(self, function: Callable[..., Any], arguments: Iterable[tuple[Any, ...]], keywords: dict[str, Any]) -> list[Call]:
        pool, calls, packed = self._pool, [], []
        pool.check_open()
        if self._initializer and not pool.initializer:
            pool.initializer = pool.packer.pack((self._initializer, self._initargs, {}), {})

        definitions: dict[frozenset[Any], Any] = {}
        for args in arguments:
            calls.append(call := Call())
            try:
                packed.append((call, pool.packer.pack((function, args, keywords), definitions)))
            except Exception as error:
                call.set_exception(error)

        pool.add(packed)
        return calls


def check_arguments(client: object, options: dict[str, Any], initializer: object, **counts: int | None) -> None:
    if own := sorted(OWN_OPTIONS & set(options)):
        raise TypeError(f"`Executor` sets `{own[0]}` itself")
    if isinstance(options.get("files"), (str, Path)):
        raise TypeError("`files` is a list")
    if not isinstance(client, Client):
        raise TypeError(f"the first argument is a `Client`, not {client!r:.80}")
    if initializer is not None and not callable(initializer):
        raise TypeError("`initializer` must be callable")

    for name, count in counts.items():
        if count is not None and count < 1:
            raise ValueError(f"`{name}` is at least 1, not {count}")


def results_of(calls: deque[Call], deadline: float | None) -> Iterator[Any]:
    try:
        while calls:
            yield calls[0].result(None if deadline is None else deadline - time.monotonic())
            calls.popleft()
    finally:
        # The last come first, so that no task takes a call in place of a cancelled one.
        for call in reversed(calls):
            call.cancel()


@atexit.register
def end_jobs() -> None:
    """Python has waited for the jobs by now, unless Ctrl-C has ended that wait."""
    for pool in list(pools):
        pool.calls.cancel(spare_running=False)
        for job in pool.jobs.copy():
            job.is_deleted.wait(LAST_WAIT)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=pools.clear)
