"""A client for Slotkeeper. It retries across servers, and each write takes effect once."""

from .batches import Batch, Task
from .client import Allocation, Client, Job, OnDisconnect, Requirement
from .transport import Refused, SlotkeeperError, Unavailable

__all__ = [
    "Allocation",
    "Batch",
    "Client",
    "Job",
    "OnDisconnect",
    "Refused",
    "Requirement",
    "SlotkeeperError",
    "Task",
    "Unavailable",
]
