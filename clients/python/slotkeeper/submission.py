"""Submits a batch or a service, and runs the failed tasks of a batch again."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, timedelta
from itertools import islice
from pathlib import Path, PurePath
from typing import Any, Literal, cast
from urllib.parse import urlencode

from .batches import INPUT_FILES_MAX, Batch, Setup, add_inputs, fit_warnings, is_final, named_inputs
from .credentials import Credentials
from .env_files import EnvFiles, Secret, read_secrets, recorded_paths
from .folder import Folder
from .jobs import Job, Jobs, job_path
from .runs import visible_stages
from .scripts import excerpts
from .services import HealthCheck, Migrate, Replicas
from .store import Store
from .tables import Lines, Rows, Table, read_table
from .transport import Refused, SlotkeeperError, Unavailable
from .values import (
    Indexes,
    JobRef,
    JobRefs,
    Paths,
    Word,
    date_text,
    event_names,
    given,
    id_of,
    ids_of,
    indexes_text,
    path_texts,
    warn,
    word,
)

# The options of a batch that the API takes in another form. A conversion gives None for an option to leave out.
CONVERSIONS: dict[str, Callable[[Any], object]] = {
    "array": lambda indexes: indexes_text(indexes, "array"),
    "begin": date_text,
    **dict.fromkeys(["notify", "visible_to"], event_names),
    **dict.fromkeys(["input_from", "after", "after_any", "after_failure", "after_any_failure"], ids_of),
    **dict.fromkeys(["results", "required_results"], path_texts),
}


@dataclass
class Draft:
    """A submission on its way. `options` are those of the job, and `body` is the batch."""

    job_id: str | None
    options: dict[str, Any]
    private_env: bool | None
    body: dict[str, Any]
    inputs: list[dict[str, object]]
    launcher: str | None
    launch: dict[str, Any]
    input_sources: list[Path]
    folder: Folder | None
    table: Table | None
    secrets: dict[str, Secret]

    def new_job(self) -> dict[str, Any]:
        return given(**self.options, private_env=self.private_env or None)

    def submission(self) -> dict[str, Any]:
        return {**self.new_job(), "files": self.inputs, "batch": self.body}


def draft_of(
    credentials: Credentials,
    job: JobRef | None,
    launcher: str | None = None,
    args: Sequence[Word] = (),
    *,
    command: Sequence[Word] = (),
    env: Mapping[str, Word] | None = None,
    env_files: EnvFiles | None = None,
    private_env: bool | None = None,
    files: Iterable[str | Path] = (),
    dir: str | Path | Folder | None = None,
    each_line: Lines | None = None,
    each_row: Rows | None = None,
    setup: str | Setup | None = None,
    setup_key: Paths | None = None,
    setup_fresh: bool = False,
    confirmed: bool = False,
    **members: Any,
) -> Draft:
    """Takes the options of `submit`, and sends nothing."""
    launch = launch_of(launcher, args, command, env, members.get("image"))
    if isinstance(files, (str, PurePath)):
        raise TypeError("`command`, `args` and `files` are lists")
    if members.get("array") is None and isinstance(members.get("tasks"), range):
        members["array"] = members.pop("tasks")

    options = given(**{name: members.pop(name, None) for name in ("queue", "priority", "name")})
    converted = given(**{name: convert(members.pop(name, None)) for name, convert in CONVERSIONS.items()})
    body = {**converted, **given(setup=setup_member(setup, setup_key, setup_fresh)), **members}
    # The server gives a service a longer default.
    if body.get("replicas") is None:
        body.setdefault("on_disconnect", {"keep_for": "10m"})

    job_id = None if job is None else id_of(job)
    # One more than the limit, so that `add_inputs` refuses a huge directory early.
    found = list(islice(named_inputs(files, credentials), INPUT_FILES_MAX + 1))
    inputs, sources = add_inputs([], found), [source for source, _, _ in found]
    secrets = read_secrets(env_files, confirmed)
    folder, table = read_sources(credentials, dir, each_line, each_row)

    if confirmed:
        body["confirmed"] = True
    elif scripts := excerpts(launch["args"], {target: source for source, target, _ in found}, folder, members.get("chdir")):
        body["scripts"] = scripts
    return Draft(job_id, options, private_env, body, inputs, launcher, launch, sources, folder, table, secrets)


def keep_secrets_out(drafts: Sequence[Draft], earlier: Iterable[Path] = ()) -> None:
    """The upload of one stage can have the secret of another, or one of the `earlier` version of a schedule."""
    secret_files = {secret.path for draft in drafts for secret in draft.secrets.values()}.union(earlier)
    for draft in drafts if secret_files else ():
        for source in draft.input_sources:
            if source.resolve() in secret_files:
                raise ValueError(f"`files` would send the secret {source}, which every backup would then contain")
        if draft.folder:
            draft.folder.leave_out(secret_files)


def launch_of(
    launcher: str | None, args: Sequence[Word], command: Sequence[Word], env: Mapping[str, Word] | None, image: str | None
) -> dict[str, Any]:
    """Leaves out the launcher, which may depend on the queue."""
    if any(isinstance(words, (str, bytes, PurePath)) for words in (args, command)):
        raise TypeError("`command`, `args` and `files` are lists")
    lacks_work = launcher is None and not command and image is None
    if lacks_work or (command and (args or launcher is not None)):
        raise TypeError("`submit` takes either `command=[...]`, or a `launcher` and perhaps `args`")

    return {
        "args": [word(value, "`command`" if command else "`args`") for value in command or args],
        "env": {name: word(value, f"the variable {name}") for name, value in dict(env or {}).items()},
    }


def setup_member(setup: str | Setup | None, key: Paths | None, is_fresh: bool) -> dict[str, Any] | None:
    """`key` and `is_fresh` add to what `setup` has."""
    keys = path_texts(key) or []
    if setup is None:
        if keys or is_fresh:
            raise TypeError("`setup_key` and `setup_fresh` need a `setup`")
        return None
    if not isinstance(setup, (str, Mapping)):
        raise TypeError(f"`setup` is a shell command in one text, or a dict with `run`, not {setup!r:.80}")

    member: dict[str, Any] = {"run": setup} if isinstance(setup, str) else dict(setup)
    member["key"] = (path_texts(member.get("key")) or []) + keys
    member["fresh"] = is_fresh or member.get("fresh", False)
    return member


def read_sources(
    credentials: Credentials, dir: str | Path | Folder | None, each_line: Lines | None, each_row: Rows | None
) -> tuple[Folder | None, Table | None]:
    folder = dir if dir is None or isinstance(dir, Folder) else Folder(dir, credentials)
    for doubt in folder.doubts() if folder else ():
        warn(doubt)
    return folder, read_table(each_line, each_row)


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
        With an `idempotency_key` in place of `job_id`, the job gets its number in the same write. Repeat that call unchanged.
        Warns if the batch cannot start on the present machines.

        With `replicas`, the call creates or updates the service `job_id`, and returns its `Replicas`.
        Each replica finds its `port` in PORT, and gets requests only while its `health` check passes.
        `visible_to` names further queues that may read the endpoints. `migrate` sets the pace of an update.
        """
        if replicas is not None and job_id is None:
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
        draft = draft_of(self._credentials(), job_id, launcher, args, **options)
        keep_secrets_out([draft])

        try:
            if replicas is not None:
                return self._submit_service(draft)
            running = self._matching_job(draft)
            self._check_limits([draft])
            self._complete(draft, running["queue"] if running else queue)
            batch = self._send(draft, running, idempotency_key)
        except Unavailable as error:
            error.job_id = draft.job_id
            raise

        self._warn_if_not_notified([draft])
        for doubt in fit_warnings(batch):
            warn(doubt)
        return batch

    def _submit_service(self, draft: Draft) -> Replicas:
        # An update that names no queue stays in its own, so its uploads belong there.
        running = self._running_job(id_of(draft.job_id))
        self._check_limits([draft])
        self._complete(draft, draft.options.get("queue", running["queue"] if running else None))
        answer = self.request("POST", "/v1/jobs", {"job_id": draft.job_id, **draft.submission()})

        self._warn_if_not_notified([draft])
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

    def _warn_if_not_notified(self, drafts: Iterable[Draft]) -> None:
        if not any("notify" in draft.body for draft in drafts):
            return
        # The work is stored already, so a failure of this question must not look like a failed submission.
        with suppress(SlotkeeperError):
            if not self.request("GET", "/v1/notifications")["has_receiver"]:
                warn("no notification is sent, because the cluster's operator has not set up a receiver")

    def _matching_job(self, draft: Draft) -> Job | None:
        running = None if draft.job_id is None else self._running_job(draft.job_id)
        if running:
            check_options(running, draft.options)
        return running

    def _check_limits(self, drafts: Sequence[Draft]) -> None:
        """Lets the server refuse a job before anything is uploaded for it. The sizes of its files are checked already."""
        if not any(draft.folder or draft.table or draft.secrets for draft in drafts):
            return
        for draft in drafts:
            batch = {"launch": {"launcher": draft.launcher or "command", **draft.launch}, **draft.body}
            job = {**draft.new_job(), "batch": batch, "files": [{**file, "content": ""} for file in draft.inputs]}
            try:
                self._retry("POST", "/v1/job-checks", job, None, 0)
            except Refused as refusal:
                # A server of 0.7.0 checks only the submission.
                if refusal.code != "not_found":
                    raise

    def _complete(self, draft: Draft, queue: str | None) -> None:
        """Adds what depends on the queue: the launcher, and the uploaded secrets, table and folder."""
        launcher = self._command_launcher(queue) if draft.launcher is None else draft.launcher
        draft.body.setdefault("launch", {"launcher": launcher, **draft.launch})

        folder, table = draft.folder, draft.table
        if draft.secrets:
            draft.body["env_files"] = self._upload_secrets(draft.secrets, queue, draft.job_id)
        if table:
            draft.body["table"] = self._upload_table(table, queue, draft.job_id)

        has_results = "results" in draft.body
        has_store = bool(folder or has_results) and self._has_store()
        if folder and has_store:
            draft.body["dir_id"] = self._upload(folder.chunks(), queue, job_id=draft.job_id)
        elif folder:
            folder.add_to(draft.inputs)
        if has_results and not has_store:
            warn("the servers have no option `store`, so the results stay on the machines")

    def _send(self, draft: Draft, running: Job | None, key: str | None) -> Batch:
        submission = draft.submission()
        if key:
            return self._submit_new(submission, key)

        # The number comes first, so that `Unavailable` can name the job and a repeated call cannot run it twice.
        if draft.job_id is None:
            draft.job_id = self._free_number()
        if not running:
            try:
                return self._submit_new({"job_id": draft.job_id, **submission})
            except Refused as refusal:
                # The id is in use.
                if refusal.code != "batch_conflict":
                    raise
            running = self._matching_job(draft)

        if not running:
            self.request("PUT", job_path(draft.job_id), draft.new_job())
        elif draft.private_env:
            self.put_job(running, queue=running["queue"], priority=running["priority"], private_env=True)
        batch = self._put_batch(draft.job_id, draft.body, draft.inputs, is_new=not running)

        # A new batch can be cancelled at once by its dependency.
        if running and running.get("batch") and is_final(batch):
            ended = f"job `{draft.job_id}` has ended already with the status {batch['status']}, so nothing new runs"
            warn(f"{ended}; call `delete_job` first, or give `name` in place of the id")
        return batch

    def _submit_new(self, submission: Mapping[str, object], key: str | None = None) -> Batch:
        """Creates the job with its work in one write."""
        answer = self.request("POST", "/v1/jobs", submission, **given(idempotency_key=key))
        if answer.get("is_named_as_schedule"):
            warn(f"job `{answer['job_id']}` runs once, and the schedule of that name is unchanged; `put_schedule` replaces it")
        return cast(Batch, answer["batch"] or self.batch(answer["job_id"]))

    def _free_number(self) -> str:
        while True:
            number: str = self.request("POST", "/v1/job-numbers")["job_id"]
            # Somebody may just have chosen it as an id.
            if not self._running_job(number):
                return number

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
