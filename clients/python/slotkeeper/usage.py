"""The types of the cluster's record of past use."""

from __future__ import annotations

from typing import TypedDict

from .batches import Size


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


class Spread(TypedDict):
    """`tasks` is how many were measured."""

    median: int
    max: int
    tasks: int


class OptionalBatchUsageMembers(TypedDict, total=False):
    granted: Size
    cpu_ms: Spread
    cpu_millis: Spread
    memory_peak_bytes: Spread
    duration_ms: Spread


class BatchUsage(OptionalBatchUsageMembers):
    """`cpu_millis` is the mean of busy cores times 1000. Tasks that were stopped at a limit need more than is shown."""

    tasks: int
    out_of_memory: int
    timed_out: int
