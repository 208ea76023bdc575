"""Pipelines: several batches that one write submits."""

from __future__ import annotations

import json
import time
from collections.abc import Mapping
from datetime import timedelta
from typing import Any, TypedDict, cast
from urllib.parse import quote

from .batches import Blocked, fit_warnings
from .control import Control
from .credentials import Credentials
from .submission import Draft, Submission, draft_of, keep_secrets_out, warn_if_not_notified
from .values import seconds, warn

STAGES_MAX, PIPELINE_BYTES_MAX = 100, 2 << 20

# The options of `submit` for each stage, by the stage's name.
Stages = Mapping[str, Mapping[str, Any]]


class Stage(TypedDict):
    """`status` is "skipped" if the stage needed a failure, and None if its job was deleted or is in the store's history."""

    stage: str
    job_id: str
    status: str | None


class Pipeline(TypedDict):
    """`status` is as that of a batch, or None if it depends on a stage without a status."""

    pipeline_id: str
    status: str | None
    stages: list[Stage]


def pipeline_path(pipeline: str | Pipeline) -> str:
    return f"/v1/pipelines/{quote(pipeline if isinstance(pipeline, str) else pipeline['pipeline_id'], safe='')}"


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


class Pipelines(Submission, Control):
    def submit_pipeline(self, pipeline_id: str, stages: Stages, **common: Any) -> Pipeline:
        """Creates the job `PIPELINE-STAGE` for each stage. If the cluster refuses one, or an id is in use, it creates none.

        `stages` has the options of `submit` by the name of each stage. Dependencies and `input_from` may name earlier stages.
        The options in `common` apply to every stage that lacks them, and its `env` and `env_files` add to a stage's own.
        """
        drafts = stage_drafts(self._credentials(), stages, common)
        answer = self.request("POST", "/v1/pipelines", {"pipeline_id": pipeline_id, "stages": self._complete_stages(drafts)})

        told: set[str] = set()
        for draft, batch in zip(drafts.values(), answer["stages"]):
            warn_if_not_notified(draft, batch.get("notify", ()))
            for doubt in fit_warnings(batch, told):
                warn(doubt)
        return self.pipeline(pipeline_id)

    def _complete_stages(self, drafts: Mapping[str, Draft]) -> list[dict[str, Any]]:
        self._check_limits(list(drafts.values()))
        for draft in drafts.values():
            self._complete(draft, draft.options.get("queue"))
        return [{"job_id": name, **draft.submission()} for name, draft in drafts.items()]

    def pipeline(self, pipeline: str | Pipeline) -> Pipeline:
        """The status of a pipeline, or of the run of a schedule with stages. Each stage can be passed as a job."""
        return cast(Pipeline, self.request("GET", pipeline_path(pipeline)))

    def wait_pipeline(self, pipeline: str | Pipeline, *, timeout: float | timedelta | None = None) -> Pipeline:
        """Returns the pipeline once each stage has finished, or waits for a stage that has failed.

        Warns and raises as `wait` does, but raises `Blocked` only for a job outside the pipeline.
        Also warns of a stage that has succeeded without some of its input.
        """
        deadline = None if timeout is None else time.monotonic() + seconds(timeout)
        jobs = [stage["job_id"] for stage in self.pipeline(pipeline)["stages"]]

        for job in jobs:
            try:
                self.wait(job, timeout=None if deadline is None else deadline - time.monotonic())
            except Blocked as blocked:
                if blocked.blocked_by not in jobs:
                    raise

        finished = self.pipeline(pipeline)
        self._warn_of_missing_inputs(finished)
        return finished

    def cancel_pipeline(self, pipeline: str | Pipeline) -> Pipeline:
        """Cancels all stages that have not finished."""
        return cast(Pipeline, self.request("POST", f"{pipeline_path(pipeline)}/cancel"))

    def retry_pipeline(self, pipeline: str | Pipeline) -> Pipeline:
        """Runs the failed and cancelled tasks of all stages again. To change a stage, pass it to `retry`.

        Warns of a stage that has succeeded without some of its input, because it does not run again.
        """
        retried: Pipeline = self.request("POST", f"{pipeline_path(pipeline)}/retry")
        self._warn_of_missing_inputs(retried)
        return retried

    def _warn_of_missing_inputs(self, pipeline: Pipeline) -> None:
        """With `after_any`, a stage can succeed on a part of its input. A later retry of its source does not repeat it."""
        batches = {stage["job_id"]: self.batch(stage) for stage in pipeline["stages"] if stage["status"] == "succeeded"}
        for job, batch in batches.items():
            unfinished = {other["job_id"] for other in batch.get("dependencies", ()) if other["status"] != "succeeded"}
            finished_later = {other for other in batches if (batches[other]["ended_at"] or "") > (batch["ended_at"] or "")}
            for source in sorted((unfinished | finished_later).intersection(batch.get("input_from", ()))):
                warn(f"job `{job}` has succeeded without the failed tasks of job `{source}`, and does not run again")
