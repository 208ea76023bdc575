"""A client for Slotkeeper. It retries across servers, and each write takes effect once."""

from .client import Allocation, Client, Job, OnDisconnect, Requirement
from .transport import Refused, SlotkeeperError, Unavailable

__all__ = ["Allocation", "Client", "Job", "OnDisconnect", "Refused", "Requirement", "SlotkeeperError", "Unavailable"]
