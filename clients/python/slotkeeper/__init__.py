"""A client for Slotkeeper. It retries across servers, and each write takes effect once."""

# A module is loaded at the first use of one of its names, because each task of a job pays for this import.
_NAMES = {
    "batches": "Attempt Batch Blocked Dependency JobAttempt NeverFits Row RunOfBatch Setup Signalled Size Task",
    "client": "Allocation Client OnDisconnect Requirement",
    "download": "Incomplete",
    "events": "EventStream MissedEvents",
    "executor": "Executor TaskFailed",
    "jobs": "Job",
    "master": "Deposed JobMaster",
    "runs": "AwaitedStage Pipeline PipelineFailed Stage",
    "schedules": "Schedule ScheduledRun SkippedRun",
    "services": "Endpoint HealthCheck Migrate Replica Replicas ServiceFailed",
    "transport": "Refused SlotkeeperError Unavailable",
    "usage": "BatchUsage Spread Usage UsageRow",
    "worker": "Worker",
}

# Type checkers take this name as true, and `typing` stays unloaded.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from .batches import Attempt, Batch, Blocked, Dependency, JobAttempt, NeverFits, Row, RunOfBatch, Setup, Signalled, Size, Task
    from .client import Allocation, Client, OnDisconnect, Requirement
    from .download import Incomplete
    from .events import EventStream, MissedEvents
    from .executor import Executor, TaskFailed
    from .jobs import Job
    from .master import Deposed, JobMaster
    from .runs import AwaitedStage, Pipeline, PipelineFailed, Stage
    from .schedules import Schedule, ScheduledRun, SkippedRun
    from .services import Endpoint, HealthCheck, Migrate, Replica, Replicas, ServiceFailed
    from .transport import Refused, SlotkeeperError, Unavailable
    from .usage import BatchUsage, Spread, Usage, UsageRow
    from .worker import Worker
else:

    def __getattr__(name: str) -> object:
        for module, names in _NAMES.items():
            if name in names.split():
                globals()[name] = getattr(__import__(f"{__name__}.{module}", fromlist=[name]), name)
                return globals()[name]
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = [
    "Allocation",
    "Attempt",
    "AwaitedStage",
    "Batch",
    "BatchUsage",
    "Blocked",
    "Client",
    "Dependency",
    "Deposed",
    "Endpoint",
    "EventStream",
    "Executor",
    "HealthCheck",
    "Incomplete",
    "Job",
    "JobAttempt",
    "JobMaster",
    "Migrate",
    "MissedEvents",
    "NeverFits",
    "OnDisconnect",
    "Pipeline",
    "PipelineFailed",
    "Refused",
    "Replica",
    "Replicas",
    "Requirement",
    "Row",
    "RunOfBatch",
    "Schedule",
    "ScheduledRun",
    "ServiceFailed",
    "Setup",
    "Signalled",
    "Size",
    "SkippedRun",
    "SlotkeeperError",
    "Spread",
    "Stage",
    "Task",
    "TaskFailed",
    "Unavailable",
    "Usage",
    "UsageRow",
    "Worker",
]
