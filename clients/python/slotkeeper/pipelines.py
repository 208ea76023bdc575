"""Pipelines: several batches that one write submits."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from contextlib import suppress
from datetime import timedelta
from typing import Any, cast

from .batches import SETUP_FAILED, Batch, fit_warnings, is_final
from .control import Control
from .credentials import Credentials
from .drafts import Draft, draft_of, keep_secrets_out
from .env_files import EnvFile, EnvFiles, Secret, read_secrets
from .jobs import pause
from .runs import STAGES_MAX, Pipeline, PipelineFailed, is_unfinished, pipeline_path, visible_stages
from .submission import Submission
from .transport import Refused, SlotkeeperError, Unavailable
from .values import JobRef, seconds, warn

PIPELINE_BYTES_MAX = 2 << 20

# The options of `submit` for each stage, by the stage's name.
Stages = Mapping[str, Mapping[str, Any]]


def stage_drafts(credentials: Credentials, stages: Stages, common: Mapping[str, Any]) -> dict[str, Draft]:
    if not isinstance(stages, Mapping) or not stages:
        raise TypeError("`stages` maps the name of each stage to its options of `submit`")
    if len(stages) > STAGES_MAX:
        raise ValueError(f"a pipeline has at most {STAGES_MAX} stages, not {len(stages)}")

    drafts, size = {}, 0
    for name, own in stages.items():
        options = {**common, **own}
        for key in {"env", "env_files"} & common.keys() & own.keys():
            options[key] = {**(common[key] or {}), **(own[key] or {})}
        drafts[name] = draft_of(credentials, None, **options)

        size += len(json.dumps([drafts[name].inputs, drafts[name].launch], ensure_ascii=False))
        if size > PIPELINE_BYTES_MAX:
            raise ValueError("the stages of a pipeline have at most 2 MiB together, which is about 1.5 MiB of `files`; use `dir`")

    keep_secrets_out(list(drafts.values()))
    return drafts


def stage_requests(drafts: Mapping[str, Draft]) -> list[dict[str, Any]]:
    return [{"job_id": name, **draft.submission()} for name, draft in drafts.items()]


class Pipelines(Submission, Control):
    def submit_pipeline(self, pipeline_id: str, stages: Stages, **common: Any) -> Pipeline:
        """Creates the job `PIPELINE-STAGE` for each stage. If the cluster refuses one, or an id is in use, it creates none.

        `stages` has the options of `submit` by the name of each stage. Dependencies and `input_from` may name earlier stages.
        The options in `common` apply to every stage that lacks them, and its `env` and `env_files` add to a stage's own.
        """
        drafts = stage_drafts(self._credentials(), stages, common)
        self._upload_all(drafts.values())
        with self._explaining_launchers(drafts.values()):
            answer = self.request("POST", "/v1/pipelines", {"pipeline_id": pipeline_id, "stages": stage_requests(drafts)})

        self._warn_of_cluster(drafts.values())
        told: set[str] = set()
        for batch in answer["stages"]:
            for doubt in fit_warnings(batch, told):
                warn(doubt)
        return self.pipeline(pipeline_id)

    def wait_pipeline(self, pipeline: JobRef, *, timeout: float | timedelta | None = None) -> Pipeline:
        """Returns the pipeline once it has succeeded. Otherwise raises `PipelineFailed`, once its last stage has ended.

        Raises `Blocked` if no stage has failed, and the remaining ones wait for a failed job outside the pipeline.
        Warns, raises `TimeoutError` and outlasts an outage as `wait` does.
        """
        timeout = None if timeout is None else seconds(timeout)
        began, run = time.monotonic(), self.pipeline(pipeline)
        told: set[str] = set()

        while is_unfinished(run):
            with suppress(Unavailable):
                self._check_progress(run, told)

            waited = time.monotonic() - began
            if timeout is not None and waited >= timeout:
                jobs = ", ".join(f"`{stage['job_id']}`" for stage in run["stages"] if is_unfinished(stage))
                late = f"pipeline `{run['pipeline_id']}` was still {run['status']} at the last answer within {waited:.1f} s"
                raise TimeoutError(f"{late}; unfinished jobs: {jobs}" if jobs else late)

            self._await_stage(run, waited, timeout)
            with suppress(Unavailable):
                run = self.pipeline(run)

        self._check_results(run, None if timeout is None else began + timeout)
        if run["status"] != "succeeded":
            raise PipelineFailed(run, self._setup_failures(run))
        return run

    def _setup_failures(self, run: Pipeline) -> dict[str, str]:
        causes = {}
        for stage in visible_stages(run):
            # The job may be deleted.
            with suppress(SlotkeeperError):
                failures = self.batch(stage)["failures"] if stage["status"] == "failed" else []
                if any(failure["cause"] == "setup_failed" for failure in failures):
                    # A retry may have mended that failure, so the failed tasks decide.
                    texts = (task["cause"] or "" for task in self.tasks(stage, "failed"))
                    if cause := next((text for text in texts if text.startswith(SETUP_FAILED)), None):
                        causes[stage["job_id"]] = cause
        return causes

    def _await_stage(self, run: Pipeline, waited: float, timeout: float | None) -> None:
        """The pipeline cannot end before its first unfinished stage."""
        if stage := next(filter(is_unfinished, visible_stages(run)), None):
            # The next reading of the pipeline shows a deleted job or an outage.
            with suppress(SlotkeeperError):
                self._next_reading(stage["job_id"], waited, timeout)
        else:
            pause(waited)

    def _check_progress(self, run: Pipeline, told: set[str]) -> None:
        """Warns if the next stage fits no machine, and raises `Blocked` if no unfinished stage can start."""
        blocked: list[Batch] = []
        for stage in filter(is_unfinished, run["stages"]):
            try:
                batch = self.batch(stage)
            except Refused:
                # The job was just deleted, which the next reading of the pipeline shows.
                return

            for doubt in fit_warnings(batch, told):
                warn(doubt)
            if is_final(batch) or not batch.get("blocked_by"):
                return
            blocked.append(batch)

        # A stage that the caller may not see can still be running.
        if blocked and run["status"] == "waiting":
            self._raise_if_blocked(blocked[0])

    def _check_results(self, run: Pipeline, deadline: float | None) -> None:
        for stage in run["stages"]:
            if stage["status"] not in ("succeeded", "failed", "cancelled"):
                continue
            try:
                self._warn_of_missing_results(self.batch(stage), None if deadline is None else deadline - time.monotonic())
            except SlotkeeperError as error:
                warn(f"job `{stage['job_id']}`: its results could not be checked: {error}")

    def cancel_pipeline(self, pipeline: JobRef) -> Pipeline:
        """Cancels all stages that have not finished."""
        return cast(Pipeline, self.request("POST", f"{pipeline_path(pipeline)}/cancel"))

    def retry_pipeline(self, pipeline: JobRef, *, env_files: EnvFiles | None = None, confirmed: bool = False) -> Pipeline:
        """Runs the failed and cancelled tasks of all stages again, and then each stage that comes after one of them.

        `env_files` replaces each of its secrets in all stages that have it. For any other change, pass a stage to `retry`.
        """
        secrets = read_secrets(env_files, confirmed)
        body = {"env_files": self._upload_for_stages(secrets, self.pipeline(pipeline))} if secrets else None
        return cast(Pipeline, self.request("POST", f"{pipeline_path(pipeline)}/retry", body))

    def _upload_for_stages(self, secrets: Mapping[str, Secret], run: Pipeline) -> dict[str, EnvFile]:
        """The servers expect each secret in the queue of the first stage that has it, and copy it for the others."""
        first_jobs: dict[str, str] = {}
        for stage in visible_stages(run):
            for name in self.batch(stage).get("env_files", ()):
                first_jobs.setdefault(name, stage["job_id"])
        if unknown := sorted(secrets.keys() - first_jobs.keys()):
            raise ValueError(f"no stage has the secret `{unknown[0]}`, and a retry adds none")

        uploaded: dict[str, EnvFile] = {}
        for name, secret in secrets.items():
            job = self.job(first_jobs[name])
            uploaded |= self._upload_secrets({name: secret}, job["queue"], job["job_id"])
        return uploaded
