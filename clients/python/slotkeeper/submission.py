"""Submits a batch or a service, and runs the failed tasks of a batch again."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import date, timedelta
from pathlib import Path
from time import time as unix_time
from typing import Any, Literal, cast
from urllib.parse import urlencode

from .batches import Batch, Setup, fit_warnings, is_final
from .drafts import Draft, draft_of, keep_secrets_out, read_sources
from .env_files import EnvFiles, read_secrets, recorded_paths
from .jobs import Job, Jobs, job_path
from .runs import visible_stages
from .scripts import excerpts
from .services import HealthCheck, Migrate, Replicas
from .store import Store
from .tables import Lines, Rows
from .transport import Refused, SlotkeeperError, Unavailable
from .values import Indexes, JobRef, JobRefs, Paths, Word, given, id_of, indexes_text, warn

# The `job_id` of `Unavailable` for a job whose number is unknown. No real id has a blank.
UNANSWERED = re.compile(r"unanswered (?P<sent_at>\d+) (?P<key>\S+)")
# Seconds. The lowest `idempotency_retention`.
KEY_LIFETIME = 15 * 60


def unanswered_key(job_id: object) -> str | None:
    """The key that repeats the submission, if `job_id` stands for an unknown number."""
    if not (isinstance(job_id, str) and (found := UNANSWERED.fullmatch(job_id))):
        return None
    if unix_time() - int(found["sent_at"]) > KEY_LIFETIME:
        advice = "look for the job with `slotkeeper jobs list`, and submit it without `job_id` if it is missing"
        raise ValueError(f"the first submission is over 15 minutes old, so a repeated one could run twice; {advice}")
    return found["key"]


def command_of(job: Mapping[str, Any]) -> list[str]:
    """Of a batch, a schedule or a stage."""
    return list((job.get("launch") or {}).get("args", ()))


def check_options(job: Job, options: Mapping[str, object]) -> None:
    if "name" in options and job.get("name") != options["name"]:
        known = f"with the name {job['name']!r}" if "name" in job else "without a name"
        raise ValueError(f"job `{job['job_id']}` exists, {known}")
    if any(job.get(name) != value for name, value in options.items()):
        raise ValueError(f"job `{job['job_id']}` exists, in queue `{job['queue']}` with priority {job['priority']}")


class Submission(Jobs, Store):
    def submit(
        self,
        job_id: JobRef | None = None,
        launcher: str | None = None,
        args: Sequence[Word] = (),
        *,
        command: Sequence[Word] = (),
        env: Mapping[str, Word] | None = None,
        env_files: EnvFiles | None = None,
        private_env: bool = False,
        dir: str | Path | None = None,
        files: Iterable[str | Path] = (),
        queue: str | None = None,
        priority: int | None = None,
        name: str | None = None,
        cpus: float | None = None,
        mem: str | None = None,
        gpus: float | None = None,
        time: str | int | timedelta | None = None,
        array: Indexes | None = None,
        each_line: Lines | None = None,
        each_row: Rows | None = None,
        input_from: JobRefs | None = None,
        after: JobRefs | None = None,
        after_any: JobRefs | None = None,
        after_failure: JobRefs | None = None,
        after_any_failure: JobRefs | None = None,
        hold: bool = False,
        begin: str | date | timedelta | None = None,
        notify: str | Iterable[str] | None = None,
        max_failures: int | None = None,
        results: Paths | None = None,
        required_results: Paths | None = None,
        image: str | None = None,
        use_entrypoint: bool = False,
        setup: str | Setup | None = None,
        setup_key: Paths | None = None,
        setup_fresh: bool = False,
        chdir: str | Path | None = None,
        stdout: str | Path | None = None,
        stderr: str | Path | None = None,
        stop_grace: str | timedelta | None = None,
        signal: str | None = None,
        replicas: int | None = None,
        port: int | Literal["auto"] | None = None,
        health: HealthCheck | None = None,
        visible_to: str | Iterable[str] | None = None,
        migrate: Migrate | None = None,
        confirmed: bool = False,
        idempotency_key: str | None = None,
        **members: object,
    ) -> Batch | Any:
        """Stores a batch, and returns at once. Creates the job unless it is running; without `job_id` it gets a number.

        The work is either a `command`, whose words run without a shell, or a `launcher` with `args`.
        With an `image` it runs in a container, and without a command the image's own runs.
        `setup` is a shell command that fills SLOTKEEPER_SETUP_DIR once on each machine; its `bin` is then first on PATH.
        It runs again when one of the job's files or folders in `setup_key` changes, or with `setup_fresh`.
        The options are those of `slotkeeper submit`, such as `mem="8G"`, `time="1:30:00"` and `array="0-99%4"`.
        `each_line`, a file or a list of values, makes a task for each, with the value in SLOTKEEPER_TASK_INPUT.
        `each_row`, a CSV file or a list of dicts, does so with the column `rate` in SLOTKEEPER_ROW_RATE.
        Raises `Refused` if the tasks would probably run on wrong values, unless `confirmed` says that this is meant.
        `input_from` waits as `after` does, and puts the stored results of that job's task N into `inputs/JOB/N/`.
        If `after_any` names that job too, the batch goes on with the results of the tasks that have succeeded.
        `after_failure` needs all of its jobs to fail, and `after_any_failure` only one.
        No task starts before `begin`: a `datetime`, a `timedelta` from now, or a text such as "2027-01-31T08:00:00Z".
        `notify` names the events to report, of "begin", "end" and "fail". Warns if the cluster has no receiver for them.
        With `private_env`, only the job's owner and operators see the values of `env`.
        `env_files` maps secret variables to the files that hold their values. `dir` is sent without those files.
        `dir` is sent without `.git`, Slotkeeper's credentials, what git ignores, and what its `.slotkeeperignore` files name.
        A task succeeds only once the store has a match of each of its `required_results`.
        `stop_grace` is the time between SIGTERM and SIGKILL, such as "2m". `signal`, such as "USR1@90s", goes to the
        first process so long before the time limit, and at the notice of a preemption or drain.
        `members` are those of the request, such as `tasks`, `parallel`, `retries`, `gang` and `profile`.
        An equal batch changes nothing, and warns if it has ended. After `Unavailable`, repeat the call with the error's `job_id`.
        A call with an `idempotency_key` in place of `job_id` is repeated unchanged.
        Warns if the batch cannot start on the present machines.

        With `replicas`, the call creates or updates the service `job_id`, and returns its `Replicas`.
        Each replica finds its `port` in PORT, and gets requests only while its `health` check passes.
        `visible_to` names further queues that may read the endpoints. `migrate` sets the pace of an update.
        """
        repeated_key = unanswered_key(job_id)
        named = None if repeated_key else job_id
        if replicas is not None and named is None:
            raise TypeError("a service needs a `job_id`, so that the next submission updates it")
        if idempotency_key is not None and (job_id is not None or not idempotency_key):
            raise TypeError("`idempotency_key` must not be empty, and is for a job without `job_id`")

        options: dict[str, Any] = {
            **given(queue=queue, priority=priority, name=name, begin=begin, notify=notify),
            **given(cpus=cpus, mem=mem, gpus=gpus, time=time, hold=hold or None, max_failures=max_failures),
            **given(array=array, input_from=input_from, after=after, after_any=after_any),
            **given(after_failure=after_failure, after_any_failure=after_any_failure),
            **given(chdir=chdir, stdout=stdout, stderr=stderr, results=results, required_results=required_results),
            **given(stop_grace=stop_grace, signal=signal, image=image, use_entrypoint=use_entrypoint or None),
            **given(setup=setup, setup_key=setup_key, setup_fresh=setup_fresh),
            **given(dir=dir, each_line=each_line, each_row=each_row, env_files=env_files),
            **given(replicas=replicas, port=port, health=health, visible_to=visible_to, migrate=migrate),
            **members,
        }
        options.update(command=command, env=env, private_env=private_env, files=files, confirmed=confirmed)
        draft = draft_of(self._credentials(), named, launcher, args, **options)
        keep_secrets_out([draft])

        began = int(unix_time())
        try:
            if replicas is not None:
                return self._submit_service(draft)
            return self._submit_batch(draft, idempotency_key or repeated_key)
        except Unavailable as error:
            if job_id is not None:
                error.job_id = id_of(job_id)
            elif error.idempotency_key and not idempotency_key:
                error.job_id = f"unanswered {began} {error.idempotency_key}"
            raise

    def _submit_batch(self, draft: Draft, key: str | None) -> Batch:
        # An upload belongs to the queue of the job, which may exist.
        running = self._matching_job(draft) if draft.has_uploads() else None
        self._upload_all([draft], running["queue"] if running else None)

        answer = None if running else self._create(draft, key)
        if answer is None:
            batch = self._add_to_job(draft, running or self._matching_job(draft))
        else:
            batch = answer["batch"] or self.batch(answer["job_id"])
            if answer.get("is_named_as_schedule"):
                unchanged = "the schedule of that name is unchanged; `put_schedule` replaces it"
                warn(f"job `{answer['job_id']}` runs once, and {unchanged}")

        self._warn_of_cluster([draft], answer["has_store"] if answer else None)
        for doubt in fit_warnings(batch):
            warn(doubt)
        return batch

    def _submit_service(self, draft: Draft) -> Replicas:
        self._upload_all([draft], self._queue_of(draft) if draft.has_uploads() else None)
        with self._explaining_launchers([draft]):
            answer = self.request("POST", "/v1/jobs", {"job_id": draft.job_id, **draft.submission()})

        self._warn_of_cluster([draft])
        return cast(Replicas, answer["service"])

    def retry(
        self,
        job_id: JobRef,
        *,
        task: int | Indexes | None = None,
        cpus: float | None = None,
        mem: str | None = None,
        gpus: float | None = None,
        time: str | int | timedelta | None = None,
        dir: str | Path | None = None,
        each_line: Lines | None = None,
        each_row: Rows | None = None,
        env_files: EnvFiles | None = None,
        confirmed: bool = False,
    ) -> Batch:
        """Runs the failed and cancelled tasks again, or those of `task`, such as 6, [6, 18] or "20-25".

        The other options replace those of `submit` for these tasks. A corrected table has as many rows as the first.
        `env_files` replaces secrets that the job has, for all tasks that start from now on.
        The later stages of a pipeline run again too. Warns if the tasks cannot start on the present machines.
        """
        chosen = given(tasks=indexes_text(task, "task")) if isinstance(task, Iterable) else given(task=task)
        body = given(**chosen, cpus=cpus, mem=mem, gpus=gpus, time=time)
        secrets = read_secrets(env_files, confirmed)
        folder, table = read_sources(self._credentials(), dir, each_line, each_row)

        queue = self.job(job_id)["queue"] if folder or table or secrets else None
        if confirmed:
            body["confirmed"] = True
        if secrets:
            if unknown := sorted(secrets.keys() - self.batch(job_id).get("env_files", {}).keys()):
                raise ValueError(f"job `{id_of(job_id)}` has no secret `{unknown[0]}`, and a retry adds none")
            body["env_files"] = self._upload_secrets(secrets, queue, id_of(job_id))
        if folder:
            self._require_store("a new `dir`")
            earlier = self.batch(job_id)
            folder.leave_out(self._secret_files(earlier) | {secret.path for secret in secrets.values()})
            body.update(given(scripts=excerpts(command_of(earlier), {}, folder) or None))
            body["dir_id"] = self._upload(folder.chunks(), queue, job_id=id_of(job_id))
        if table:
            body["table"] = self._upload_table(table, queue, id_of(job_id))

        batch: Batch = self._job_request("POST", job_id, "/batch/retry", body)
        for doubt in fit_warnings(batch):
            warn(doubt)
        return batch

    def _secret_files(self, batch: Batch) -> set[Path]:
        """The files that the secrets of a batch came from, and those of the other stages, which can be in the same folder."""
        job_id = batch["job_id"]
        if "run" in batch:
            run_ids = [batch["run"]["id"]] if batch["run"] else []
        else:
            # A server of 0.7.0 does not name the run. A stage's job is `RUN-STAGE`, and both parts can have hyphens.
            run_ids = [job_id[:end] for end, character in enumerate(job_id) if character == "-"]

        files = recorded_paths(batch.get("env_files", {}).values())
        for run in filter(None, map(self._find_run, run_ids)):
            for stage in visible_stages(run):
                # The job may be deleted.
                with suppress(Refused):
                    files |= recorded_paths(self.batch(stage).get("env_files", {}).values())
        return files

    def _warn_of_cluster(self, drafts: Collection[Draft], has_store: bool | None = None) -> None:
        """Warns of options that have no effect. `has_store` is None if the answer to the submission does not say."""
        # The work is stored already, so a failure of these questions must not look like a failed submission.
        with suppress(SlotkeeperError):
            if any("results" in draft.body for draft in drafts) and not (self._has_store() if has_store is None else has_store):
                warn("the servers have no option `store`, so the results stay on the machines")
            if any("notify" in draft.body for draft in drafts) and not self.request("GET", "/v1/notifications")["has_receiver"]:
                warn("no notification is sent, because the cluster's operator has not set up a receiver")

    def _matching_job(self, draft: Draft) -> Job | None:
        running = None if draft.job_id is None else self._running_job(draft.job_id)
        if running:
            check_options(running, draft.options)
        return running

    def _queue_of(self, draft: Draft) -> str | None:
        """The queue that the job has or is going to have, unless that is the caller's default."""
        if "queue" in draft.options or draft.job_id is None:
            return draft.options.get("queue")
        running = self._running_job(draft.job_id)
        return running["queue"] if running else None

    def _upload_all(self, drafts: Collection[Draft], job_queue: str | None = None) -> None:
        """Uploads the secrets, tables and folders, and names them in the drafts."""
        if not any(draft.has_uploads() for draft in drafts):
            return
        for draft in drafts:
            self._check_limits(draft)

        for draft in drafts:
            queue = draft.options.get("queue", job_queue)
            if draft.secrets:
                draft.body["env_files"] = self._upload_secrets(draft.secrets, queue, draft.job_id)
            if draft.table:
                draft.body["table"] = self._upload_table(draft.table, queue, draft.job_id)
            if draft.folder and self._has_store():
                draft.body["dir_id"] = self._upload(draft.folder.chunks(), queue, job_id=draft.job_id)
            elif draft.folder:
                draft.folder.add_to(draft.inputs)

    def _check_limits(self, draft: Draft) -> None:
        """Lets the server refuse a job before anything is uploaded for it. The sizes of its files are checked already."""
        job = {**draft.submission(), "files": [{**file, "content": ""} for file in draft.inputs]}
        try:
            self._retry("POST", "/v1/job-checks", job, None, 0)
        except Refused as refusal:
            # A server of 0.7.0 checks only the submission.
            if refusal.code != "not_found":
                raise

    def _create(self, draft: Draft, key: str | None) -> dict[str, Any] | None:
        """Creates the job with its work in one request. Returns None if the id is in use."""
        submission = {**given(job_id=draft.job_id), **draft.submission()}
        with self._explaining_launchers([draft]):
            try:
                return cast("dict[str, Any]", self.request("POST", "/v1/jobs", submission, idempotency_key=key))
            except Refused as refusal:
                # The server checks the default queue before the id, so any refusal can be wrong for a job that exists.
                if draft.job_id is not None and (refusal.code == "batch_conflict" or self._running_job(draft.job_id)):
                    return None
                raise

    def _add_to_job(self, draft: Draft, running: Job | None) -> Batch:
        """For an id that is in use. Without `running`, its job has just ended."""
        job_id = id_of(draft.job_id)
        if draft.chooses_launcher:
            draft.body["launch"]["launcher"] = self._command_launcher(running["queue"] if running else self._queue_of(draft))

        if not running:
            self.request("PUT", job_path(job_id), draft.new_job())
        elif draft.private_env:
            self.put_job(running, queue=running["queue"], priority=running["priority"], private_env=True)
        batch = self._put_batch(job_id, draft.body, draft.inputs, is_new=not running)

        # A new batch can be cancelled at once by its dependency.
        if running and running.get("batch") and is_final(batch):
            ended = f"job `{job_id}` has ended already with the status {batch['status']}, so nothing new runs"
            warn(f"{ended}; call `delete_job` first, or give `name` in place of the id")
        return batch

    @contextmanager
    def _explaining_launchers(self, drafts: Iterable[Draft]) -> Iterator[None]:
        """Raises `LookupError` in place of a refusal to choose a launcher."""
        try:
            yield
        except Refused as refusal:
            if refusal.problem.get("field", "").endswith("choose_launcher"):
                for draft in drafts:
                    if draft.chooses_launcher:
                        self._command_launcher(self._queue_of(draft))
            raise

    def _command_launcher(self, queue: str | None) -> str:
        names: list[str] = self.request("GET", f"/v1/launchers?{urlencode(given(queue=queue))}").get("any_command", [])
        if not names:
            advice = "start one with `--allow-commands`, or name a launcher"
            raise LookupError(f"no agent allows arbitrary commands for this queue; {advice}")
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
