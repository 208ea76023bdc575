"""The calls that a job needs. The answers are the API's JSON objects; their types name the main members."""

from __future__ import annotations

import os
import time
import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict, cast, overload
from urllib.parse import quote, urlencode

from .batches import Batch, Blocked, JobAttempt, Signalled, Task, is_final, read_inputs
from .folder import Folder
from .output import ANSWER_TIMEOUT, Output
from .results import gaps, is_unsettled
from .store import Store
from .transport import Refused, SlotkeeperError, Unavailable
from .usage import Usage

POLL_PAUSE_MIN, POLL_PAUSE_MAX = 0.02, 0.5
# Seconds for which `wait` lets the results of an ended batch reach the store.
UPLOAD_WAIT = 10.0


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


def given(**members: object) -> dict[str, Any]:
    """Leaves out what is None, because servers of release 0.3 refuse a newer member also as null."""
    return {name: value for name, value in members.items() if value is not None}


def texts(values: str | Iterable[str] | None) -> list[str] | None:
    """One text is one item: job "12" is not the jobs 1 and 2."""
    return [values] if isinstance(values, str) else list(values or ()) or None


def path_text(path: str | Path | None) -> str | None:
    return None if path is None else os.fspath(path)


def check_options(job: Job, options: Mapping[str, object]) -> None:
    if "name" in options and job.get("name") != options["name"]:
        known = f"with the name {job['name']!r}" if "name" in job else "without a name"
        raise ValueError(f"job `{job['job_id']}` exists, {known}")
    if any(job.get(name) != value for name, value in options.items()):
        raise ValueError(f"job `{job['job_id']}` exists, in queue `{job['queue']}` with priority {job['priority']}")


def pause(waited: float) -> None:
    time.sleep(min(max(waited / 20, POLL_PAUSE_MIN), POLL_PAUSE_MAX))


class Client(Output, Store):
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

    def put_job(
        self, job_id: str, *, queue: str | None = None, priority: int = 0, name: str | None = None, private_env: bool = False
    ) -> Job:
        """Creates a job, or replaces its configuration. Without `queue` it is in a tenant's only queue, or else in `default`.

        With `private_env`, only the job's owner and operators see the values of its variables.
        """
        named = given(queue=queue, name=name, private_env=private_env or None)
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
        job_id: str | None = None,
        launcher: str | None = None,
        args: Sequence[str] = (),
        *,
        command: Sequence[str] = (),
        env: Mapping[str, str] | None = None,
        private_env: bool = False,
        dir: str | Path | None = None,
        files: Iterable[str | Path] = (),
        queue: str | None = None,
        priority: int | None = None,
        name: str | None = None,
        cpus: float | None = None,
        mem: str | None = None,
        gpus: float | None = None,
        time: str | int | None = None,
        array: str | None = None,
        after: str | Iterable[str] | None = None,
        after_any: str | Iterable[str] | None = None,
        after_failure: str | Iterable[str] | None = None,
        hold: bool = False,
        max_failures: int | None = None,
        results: str | Iterable[str] | None = None,
        required_results: str | Iterable[str] | None = None,
        image: str | None = None,
        use_entrypoint: bool = False,
        chdir: str | Path | None = None,
        stdout: str | Path | None = None,
        stderr: str | Path | None = None,
        stop_grace: str | None = None,
        signal: str | None = None,
        idempotency_key: str | None = None,
        **members: object,
    ) -> Batch:
        """Stores a batch, and returns at once. Creates the job unless it is running; without `job_id` it gets a number.

        The work is either a `command`, whose words run without a shell, or a `launcher` with `args`.
        With an `image` it runs in a container, and without a command the image's own runs.
        The options are those of `slotkeeper submit`, such as `mem="8G"`, `time="1:30:00"` and `array="0-99%4"`.
        With `private_env`, only the job's owner and operators see the values of `env`.
        `dir` is sent without `.git`, what git ignores, and what its `.slotkeeperignore` files name.
        A task succeeds only once the store has a match of each of its `required_results`.
        `stop_grace` is the time between SIGTERM and SIGKILL, such as "2m". `signal`, such as "USR1@90s", goes to the
        first process so long before the time limit, and at the notice of a preemption or drain.
        `members` are those of the request, such as `tasks`, `parallel`, `retries`, `gang` and `profile`.
        An equal batch changes nothing, also after its end. So after `Unavailable`, repeat the call with the error's `job_id`.
        With an `idempotency_key` in place of `job_id`, the job gets its number in the same write. Repeat that call unchanged.
        """
        if isinstance(args, str) or isinstance(command, str) or isinstance(files, (str, Path)):
            raise TypeError("`command`, `args` and `files` are lists")
        lacks_work = launcher is None and not command and image is None
        if lacks_work or (command and (args or launcher is not None)):
            raise TypeError("`submit` takes either `command=[...]`, or a `launcher` and perhaps `args`")
        if idempotency_key is not None and (job_id is not None or not idempotency_key):
            raise TypeError("`idempotency_key` must not be empty, and is for a job without `job_id`")
        inputs = read_inputs(files)
        folder = None if dir is None else Folder(dir)
        for doubt in folder.doubts() if folder else ():
            warnings.warn(doubt, stacklevel=2)
        body = {
            "on_disconnect": {"keep_for": "10m"},
            **given(cpus=cpus, mem=mem, gpus=gpus, time=time, array=array, hold=hold or None, max_failures=max_failures),
            **given(after=texts(after), after_any=texts(after_any), after_failure=texts(after_failure), results=texts(results)),
            **given(chdir=path_text(chdir), stdout=path_text(stdout), stderr=path_text(stderr)),
            **given(stop_grace=stop_grace, signal=signal, image=image, use_entrypoint=use_entrypoint or None),
            **given(required_results=texts(required_results)),
            **members,
        }
        options = given(queue=queue, priority=priority, name=name)
        try:
            running = None if job_id is None else self._running_job(job_id)
            if running:
                check_options(running, options)
                queue = running["queue"]
            launcher = self._command_launcher(queue) if launcher is None else launcher
            body.setdefault("launch", {"launcher": launcher, "args": list(command or args), "env": dict(env or {})})
            has_store = bool(folder or results) and self._has_store()
            if folder and has_store:
                body["dir_id"] = self._upload(folder, queue)
            elif folder:
                folder.add_to(inputs)
            if results and not has_store:
                warnings.warn("the servers have no option `store`, so the results stay on the machines", stacklevel=2)

            new_job = given(**options, private_env=private_env or None)
            submission = {**new_job, "files": inputs, "batch": body}
            if idempotency_key and (batch := self._submit_new(submission, idempotency_key)):
                return batch

            # The number comes first, so that `Unavailable` can name the job and a repeated call cannot run it twice.
            if job_id is None:
                job_id = self._free_number(idempotency_key)
            if not running:
                if batch := self._submit_new({"job_id": job_id, **submission}):
                    return batch
                if running := self._running_job(job_id):
                    check_options(running, options)

            if not running:
                self.request("PUT", job_path(job_id), new_job)
            elif private_env:
                self._hide_env(running)
            return self._put_batch(job_id, body, inputs, is_new=not running)
        except Unavailable as error:
            error.job_id = job_id
            raise

    def _submit_new(self, submission: Mapping[str, object], key: str | None = None) -> Batch | None:
        """Creates the job with its work in one write. None if the id is in use, or the cluster is of an earlier release."""
        try:
            answer = self.request("POST", "/v1/jobs", submission, **given(idempotency_key=key))
        except Refused as refusal:
            if refusal.code not in ("batch_conflict", "method_not_allowed", "upgrade_not_finalized"):
                raise
            return None
        return cast(Batch, answer["batch"] or self.batch(answer["job_id"]))

    def _running_job(self, job_id: str) -> Job | None:
        try:
            job = self.job(job_id)
        except Refused as refusal:
            if refusal.code != "unknown_job":
                raise
            return None
        return job if job["state"] == "running" else None

    def _hide_env(self, job: Job) -> None:
        """A put resets what it leaves out, so this one repeats the job's configuration, unless its master has changed."""
        master, lease_ms = job.get("job_master_id"), job.get("lease_ms")
        kept = given(queue=job["queue"], priority=job["priority"], job_master_id=master, lease=lease_ms and f"{lease_ms}ms")
        self.request("PUT", f"{job_path(job['job_id'])}?{urlencode(given(job_master_id=master))}", {**kept, "private_env": True})

    def _free_number(self, key: str | None) -> str:
        if key:
            return cast(str, self.request("POST", "/v1/job-numbers", idempotency_key=f"{key[:120]}-number")["job_id"])
        while True:
            number: str = self.request("POST", "/v1/job-numbers")["job_id"]
            # Somebody may just have chosen it as an id.
            if not self._running_job(number):
                return number

    def _command_launcher(self, queue: str | None) -> str:
        names: list[str] = self.request("GET", f"/v1/launchers?{urlencode(given(queue=queue))}").get("any_command", [])
        if not names:
            raise LookupError("no agent runs any command for this queue; start one with `--allow-commands`, or name a launcher")
        if len(names) > 1:
            raise LookupError(f"several launchers run any command; name one of {', '.join(names)} as `launcher`, with `args`")
        return names[0]

    def _put_batch(self, job_id: str, body: dict[str, Any], inputs: list[dict[str, object]], *, is_new: bool) -> Batch:
        try:
            if inputs:
                body["files_id"] = self.request("POST", f"{job_path(job_id)}/inputs", {"files": inputs})["files_id"]
            return cast(Batch, self.request("PUT", f"{job_path(job_id)}/batch", body))
        except (Refused, TypeError):
            # An empty job would stay for ever, and keep its queue and priority from the corrected call.
            if is_new:
                with suppress(SlotkeeperError):
                    job = self.job(job_id)
                    if not (job.get("batch") or job["slots_allocated"] or job["slots_pending"]):
                        self.delete_job(job_id)
            raise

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
        return self._log(self._process(process, task, attempt), stderr=stderr, tail=tail, follow=follow)

    def files(
        self, process: Mapping[str, Any] | str, path: str = ".", *, task: int | None = None, attempt: int | None = None
    ) -> Iterator[dict[str, Any]]:
        """The entries of a directory in the working directory, each with `name`, `kind` and `size`.

        Takes a process or a task, as `logs` does. Warns if the list is that of the store, which has only the results.
        """
        return self._files(self._process(process, task, attempt), path)

    def read_file(
        self, process: Mapping[str, Any] | str, path: str, *, task: int | None = None, attempt: int | None = None
    ) -> Iterator[bytes]:
        """A file of the working directory in pieces. Raises `Refused` if it is missing, or changes meanwhile.

        Takes a process or a task, as `logs` does.
        """
        return self._file(self._process(process, task, attempt), path)

    def _process(self, process: Mapping[str, Any] | str, task: int | None, attempt: int | None) -> Mapping[str, Any]:
        if isinstance(process, str) and task is not None:
            return self._attempt(process, task, attempt)
        if isinstance(process, str) or task is not None or attempt is not None:
            raise TypeError("give either a process, or a job's id with `task` and perhaps `attempt`")
        return process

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

        Raises `Blocked` if the batch waits for a job that has failed. Warns of `results` that a succeeded task lacks.
        Raises `TimeoutError` at the first reading that ends after `timeout` seconds.
        After its first answer, the wait outlasts an outage of the servers.
        """
        began, batch = time.monotonic(), self.batch(job_id)
        while True:
            if on_progress:
                on_progress(batch)
            waited = time.monotonic() - began
            if is_final(batch):
                patience = UPLOAD_WAIT if timeout is None else min(UPLOAD_WAIT, timeout - waited)
                for gap in self._result_gaps(job_id, patience) if batch.get("results") else ():
                    warnings.warn(f"job `{job_id}`: {gap}", stacklevel=2)
                return batch
            if batch.get("blocked_by"):
                raise Blocked(batch)
            if timeout is not None and waited >= timeout:
                raise TimeoutError(f"job `{job_id}` was still {batch['status']} at the last answer within {waited:.1f} s")
            pause(waited)
            with suppress(Unavailable):
                batch = self.batch(job_id)

    def _result_gaps(self, job_id: str, patience: float) -> list[str]:
        began = time.monotonic()
        try:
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

    def cancel(self, job_id: str, *, task: int | None = None) -> Batch:
        """Stops the tasks of a batch, or one of them. The job stays, with its output."""
        below = "" if task is None else f"/tasks/{task:d}"
        return cast(Batch, self.request("DELETE", f"{job_path(job_id)}/batch{below}"))

    def retry(self, job_id: str, *, task: int | None = None) -> Batch:
        """Runs the failed and cancelled tasks again, or one of them."""
        return cast(Batch, self.request("POST", f"{job_path(job_id)}/batch/retry", given(task=task)))

    def hold(self, job_id: str) -> Batch:
        """Starts no further task until `resume`. Running tasks go on."""
        return self._patch_batch(job_id, hold=True)

    def resume(self, job_id: str) -> Batch:
        """Ends a hold."""
        return self._patch_batch(job_id, hold=False)

    def set_parallel(self, job_id: str, parallel: int) -> Batch:
        """Changes how many tasks run at a time. A lower number stops no task."""
        return self._patch_batch(job_id, parallel=parallel)

    def _patch_batch(self, job_id: str, **change: object) -> Batch:
        return cast(Batch, self.request("PATCH", f"{job_path(job_id)}/batch", change))

    def signal(self, job_id: str, signal: str, *, task: int | None = None) -> Signalled:
        """Sends a signal such as "USR1" to the first process of each running task, or of one.

        Warns if an agent does not answer, or no process runs. After a change of the leader, a process may get it twice.
        """
        sent: Signalled = self._retry("POST", f"{job_path(job_id)}/signal", given(signal=signal, task=task), None, ANSWER_TIMEOUT)
        if sent["unreachable"]:
            warnings.warn(f"the signal has not reached the agents {', '.join(sent['unreachable'])}", stacklevel=2)
        elif not sent["processes"]:
            warnings.warn(f"no running process of job `{job_id}` has got the signal", stacklevel=2)
        return sent

    @overload
    def usage(self, job_id: str) -> list[dict[str, Any]]: ...

    @overload
    def usage(
        self, *, since: str | None = None, by: str | None = None, queue: str | None = None, owner: str | None = None
    ) -> Usage: ...

    def usage(
        self,
        job_id: str | None = None,
        *,
        since: str | None = None,
        by: str | None = None,
        queue: str | None = None,
        owner: str | None = None,
    ) -> Usage | list[dict[str, Any]]:
        """The cluster's past use, such as `usage(since="30d", by="owner")`. `by` is "queue", "owner" or "day".

        With a job instead: what its running slots really use, in groups of one requirement and size.
        """
        query = given(since=since, by=by, queue=queue, owner=owner)
        if job_id is None:
            return cast(Usage, self.request("GET", f"/v1/usage?{urlencode(query)}"))
        if query:
            raise TypeError("`usage` takes either a job, or `since`, `by`, `queue` and `owner`")
        return list(self.request("GET", f"{job_path(job_id)}/usage")["groups"])
