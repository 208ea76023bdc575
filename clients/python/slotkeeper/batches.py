"""The types of batch jobs, and the reading of their input files."""

from __future__ import annotations

import base64
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import Any, TypedDict

from .credentials import Credentials
from .env_files import EnvFile
from .transport import SlotkeeperError
from .values import Paths

INPUT_FILES_MAX, INPUT_BYTES_MAX = 1000, 1 << 20
# Begins the text of a cause.
SETUP_FAILED = "setup_failed: "


class OptionalSizeMembers(TypedDict, total=False):
    max_duration: str
    dir_id: str


class Size(OptionalSizeMembers):
    """0 is no limit. In `requested`, two zeros mean the worker's default slot."""

    cpu_millis: int
    memory_bytes: int


class OptionalSetupMembers(TypedDict, total=False):
    key: Paths
    fresh: bool


class Setup(OptionalSetupMembers):
    """`run` is the shell command that fills SLOTKEEPER_SETUP_DIR. `key` and `fresh` are `setup_key` and `setup_fresh`."""

    run: str


class OptionalRowMembers(TypedDict, total=False):
    text: str


class Row(OptionalRowMembers):
    """A task's line in its table, and the start of its values unless they are private."""

    line: int


class NeverFits(TypedDict):
    """`job_id` is the batch's own job, or one that it waits for."""

    job_id: str
    detail: str


class OptionalFailureMembers(TypedDict, total=False):
    row: Row


class FailedAttempt(OptionalFailureMembers):
    task: int
    attempt: int
    allocation_id: str
    task_manager_id: str
    cause: str
    detail: str | None
    exit: dict[str, Any] | None
    interrupted: bool


class OptionalAttemptMembers(TypedDict, total=False):
    cpu_ms: int
    granted: Size
    pulling: bool
    setting_up: bool
    time_limit_at: str


class Attempt(OptionalAttemptMembers):
    task: int
    attempt: int
    allocation_id: str
    task_manager_id: str
    outcome: str
    started_at: str
    ended_at: str | None
    cause: str | None
    exit_code: int | None
    signal: int | None
    out_of_memory: bool
    memory_peak_bytes: int | None
    left_processes: bool


class JobAttempt(Attempt):
    """With its job, an attempt names a process for `logs`, `files` and `read_file`."""

    job_id: str


class Dependency(TypedDict):
    """`state` is "pending", "met", "impossible", or "blocked" until the other job is retried."""

    job_id: str
    condition: str
    state: str
    status: str | None


class Signalled(TypedDict):
    processes: int
    unreachable: list[str]


class RunOfBatch(TypedDict):
    """The pipeline or the scheduled run that a batch belongs to. A run without stages has the id of its job."""

    id: str
    stage: str | None
    schedule: str | None


class OptionalBatchMembers(TypedDict, total=False):
    array: str
    waits_for: str
    held_by_restore: bool
    dependencies: list[Dependency]
    blocked_by: Dependency
    max_failures: int
    results: list[str]
    required_results: list[str]
    ended: int
    avoided: list[dict[str, Any]]
    unreachable: list[dict[str, Any]]
    attempts_with_left_processes: int
    attempts_dropped: int
    requested: Size
    devices: dict[str, float]
    table_format: str
    input_from: list[str]
    never_fits: NeverFits
    begin: str
    notify: list[str]
    env_files: dict[str, EnvFile]
    run: RunOfBatch | None


class Batch(OptionalBatchMembers):
    job_id: str
    status: str
    tasks: int
    parallel: int
    waiting: int
    running: int
    succeeded: int
    failed: int
    cancelled: int
    failures: list[FailedAttempt]
    ended_at: str | None


class OptionalTaskMembers(TypedDict, total=False):
    last_attempt: Attempt
    ended: bool
    row: Row
    stage: str


class Task(OptionalTaskMembers):
    index: int
    status: str
    attempt: int | None
    allocation_id: str | None
    task_manager_id: str | None
    cause: str | None


class Blocked(SlotkeeperError):
    """A batch cannot start, because of how the job `blocked_by` has ended. That job may be further up the chain."""

    def __init__(self, batch: Batch) -> None:
        super().__init__(batch)
        self.batch = batch
        self.blocked_by = batch["blocked_by"]["job_id"]

    def __str__(self) -> str:
        other = self.batch["blocked_by"]
        advice = f"; `retry({self.blocked_by!r})` runs that again" if other["state"] == "blocked" else ""
        return f"job `{self.batch['job_id']}` waits for job `{self.blocked_by}`, whose status is {other['status']}{advice}"


def is_final(batch: Batch) -> bool:
    return batch["status"] in ("succeeded", "failed", "cancelled")


def setup_advice(job_id: str) -> str:
    return f"`logs({job_id!r}, setup=True)` has the output of the set-up"


def fit_warnings(batch: Batch, told: set[str] | None = None) -> Iterator[str]:
    """A caller that polls keeps `told`, so that it names each job once."""
    cause = batch.get("never_fits")
    told = set() if told is None else told
    if not cause or cause["job_id"] in told:
        return

    told.add(cause["job_id"])
    through = "" if cause["job_id"] == batch["job_id"] else f" waits for job `{cause['job_id']}`, which"
    yield f"job `{batch['job_id']}`{through} cannot start on the present machines: {cause['detail']}"


def named_inputs(paths: Iterable[str | Path], credentials: Credentials) -> Iterator[tuple[Path, str, int]]:
    """Each file or directory appears under its last name. A directory that is named `.` gives its content."""
    for path in paths:
        name = os.path.basename(os.fspath(path).rstrip("/"))
        yield from walk(Path(path), PurePosixPath("" if name == ".." else name), credentials)


def add_inputs(files: list[dict[str, object]], found: Iterable[tuple[Path, str, int]]) -> list[dict[str, object]]:
    room = INPUT_BYTES_MAX - sum(len(base64.b64decode(str(file["content"]))) for file in files)
    for source, target, mode in found:
        with source.open("rb") as file:
            content = file.read(room + 1)
        room -= len(content)
        if room < 0 or len(files) >= INPUT_FILES_MAX:
            limit = f"a job takes at most {INPUT_FILES_MAX} files, with 1 MiB together"
            raise ValueError(f"{source}: {limit}; send larger input with `dir` to the store, or put it on shared storage")
        files.append({"path": target, "content": base64.b64encode(content).decode(), "executable": bool(mode & stat.S_IXUSR)})
    return files


def walk(source: Path, target: PurePosixPath, credentials: Credentials) -> Iterator[tuple[Path, str, int]]:
    """Leaves out the credentials in a directory. A file that the user has named is sent."""
    mode = source.stat().st_mode
    if stat.S_ISDIR(mode):
        for entry in sorted(source.iterdir()):
            if not credentials.include_target(entry):
                yield from walk(entry, target / entry.name, credentials)
    elif stat.S_ISREG(mode):
        yield source, str(target), mode
    else:
        raise ValueError(f"{source} is neither a file nor a directory")
