"""A client for Slotkeeper. It retries across servers, and each write takes effect once."""

from .batches import Attempt, Batch, Blocked, Dependency, JobAttempt, Signalled, Task
from .client import Allocation, Client, Job, OnDisconnect, Requirement
from .transport import Refused, SlotkeeperError, Unavailable
from .usage import Usage, UsageRow

__all__ = [
    "Allocation",
    "Attempt",
    "Batch",
    "Blocked",
    "Client",
    "Dependency",
    "Job",
    "JobAttempt",
    "OnDisconnect",
    "Refused",
    "Requirement",
    "Signalled",
    "SlotkeeperError",
    "Task",
    "Unavailable",
    "Usage",
    "UsageRow",
]
