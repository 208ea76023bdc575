"""The types of a run, which is a pipeline or the run of a schedule with stages, and the choice of its stages."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict
from urllib.parse import quote

from .batches import setup_advice
from .transport import SlotkeeperError
from .values import JobRef, id_of

STAGES_MAX = 100
# The id in place of a job that the caller may not see.
HIDDEN_JOB = "a-job-of-another-queue"


class AwaitedStage(TypedDict):
    """`condition` is "after", "after_any", "after_failure" or "after_any_failure"."""

    stage: str
    condition: str


class OptionalStageMembers(TypedDict, total=False):
    waits_for: list[AwaitedStage]
    tasks: int | None
    succeeded: int | None
    failed: int | None


class Stage(OptionalStageMembers):
    """`status` is "skipped" if an earlier stage has not ended as this one needs, and None if it is no longer known."""

    stage: str
    job_id: str
    status: str | None


class OptionalPipelineMembers(TypedDict, total=False):
    schedule: str | None


class Pipeline(OptionalPipelineMembers):
    """`status` is as that of a batch, or None if it depends on a stage without a status."""

    pipeline_id: str
    status: str | None
    stages: list[Stage]


class PipelineFailed(SlotkeeperError):
    """A pipeline has ended without success. `pipeline` has the status of each stage.

    `setup_failures` has the cause for each job whose set-up has failed.
    """

    def __init__(self, pipeline: Pipeline, setup_failures: Mapping[str, str] | None = None) -> None:
        super().__init__(pipeline)
        self.pipeline = pipeline
        self.setup_failures = dict(setup_failures or {})

    def __str__(self) -> str:
        stages = self.pipeline["stages"]
        causes = [outcome_text(stage) for stage in stages if stage["status"] in ("failed", "cancelled", None)]
        causes += [f"job `{job_id}`: {cause}; {setup_advice(job_id)}" for job_id, cause in self.setup_failures.items()]
        return f"pipeline `{self.pipeline['pipeline_id']}` has not succeeded: {'; '.join(causes) or 'no stage has run'}"


def outcome_text(stage: Stage) -> str:
    if stage["job_id"] == HIDDEN_JOB:
        return "you may not see the queue of a stage"
    if stage["status"] is None:
        return f"the status of stage `{stage['stage']}` is no longer known"
    if stage["status"] == "cancelled":
        return f"stage `{stage['stage']}` was cancelled"

    tasks = stage.get("tasks") or 0
    return f"stage `{stage['stage']}` has failed" + (f" in {stage['failed']} of {tasks} tasks" if tasks > 1 else "")


def job_or_run_id(subject: JobRef) -> str:
    return str(subject["pipeline_id"]) if isinstance(subject, Mapping) and "pipeline_id" in subject else id_of(subject)


def pipeline_path(pipeline: JobRef) -> str:
    return f"/v1/pipelines/{quote(job_or_run_id(pipeline), safe='')}"


def is_unfinished(subject: Pipeline | Stage) -> bool:
    return subject["status"] in ("waiting", "running")


def visible_stages(run: Pipeline) -> list[Stage]:
    return [stage for stage in run["stages"] if stage["job_id"] != HIDDEN_JOB]


def stage_job(stage: Stage) -> str:
    if stage["job_id"] == HIDDEN_JOB:
        raise LookupError("you may not see the queue of a stage; name another with `stage`")
    return stage["job_id"]


def chosen_stage(run: Pipeline, name: str | None) -> Stage:
    """A run with only one stage needs no `name`."""
    stages = {stage["stage"]: stage for stage in visible_stages(run)}
    if name is None and len(run["stages"]) == 1:
        return run["stages"][0]
    if name is None:
        raise TypeError(f"pipeline `{run['pipeline_id']}` has several stages; name one with `stage`: {', '.join(stages)}")
    if name not in stages:
        raise LookupError(f"pipeline `{run['pipeline_id']}` has no stage `{name}`, but only {', '.join(stages)}")
    return stages[name]
