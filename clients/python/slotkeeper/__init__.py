"""A client for Slotkeeper. It retries across servers, and each write takes effect once."""

from .batches import Attempt, Batch, JobAttempt, Task
from .client import Allocation, Client, Job, OnDisconnect, Requirement
from .transport import Refused, SlotkeeperError, Unavailable

__all__ = [
    "Allocation",
    "Attempt",
    "Batch",
    "Client",
    "Job",
    "JobAttempt",
    "OnDisconnect",
    "Refused",
    "Requirement",
    "SlotkeeperError",
    "Task",
    "Unavailable",
]
