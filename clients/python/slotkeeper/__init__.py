"""A client for Slotkeeper. It retries across servers, and each write takes effect once."""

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
