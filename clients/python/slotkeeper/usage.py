"""The types of the cluster's record of past use."""

from __future__ import annotations

from typing import TypedDict


class UsageRow(TypedDict):
    """`key` is a queue, an owner ("" for jobs without one), or a UTC day such as "2026-12-29"."""

    key: str
    slot_hours: float
    core_hours: float
    gpu_hours: float
    waits: int
    wait_mean_s: float | None
    wait_max_s: float | None
    cpu_used_share: float | None


class Usage(TypedDict):
    """`is_complete` is false if the cluster has dropped older days of the range."""

    since: str
    until: str
    by: str
    is_complete: bool
    rows: list[UsageRow]
