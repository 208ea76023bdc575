"""Named processes with their logs, and their clean-up."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, Self

from .program import clean_environment
from .waiting import PATIENCE_SECONDS, wait_for

STOP_SECONDS = 40
LAST_LINES = 5


class Sandbox:
    """A folder and the processes that write to it. The processes end with the `with` block, the newest first.

    Without `folder`, the sandbox makes a temporary one, and keeps it only after a failure.
    With `variables`, the processes get only those, and inherit none.
    """

    def __init__(self, folder: Path | None = None, variables: dict[str, str] | None = None) -> None:
        self.is_temporary = folder is None
        self.folder = folder or Path(tempfile.mkdtemp(prefix="slotkeeper-tests.")).resolve()
        self.variables = variables
        self.processes: dict[str, subprocess.Popen[Any]] = {}
        self.commands: dict[str, list[str]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        if error_type is not None:
            self.print_last_lines()

        for name in reversed(list(self.processes)):
            self.stop(name)
        self.end_launched()

        if error_type is not None:
            print(f"logs and data are in {self.folder}", flush=True)
        elif self.is_temporary:
            self.remove_folder()

    def remove_folder(self) -> None:
        shutil.rmtree(self.folder)

    def start(self, name: str, command: Sequence[object], **options: Any) -> subprocess.Popen[Any]:
        """Appends the process's output to NAME.log. `options` are those of `Popen`."""
        self.commands[name] = [str(word) for word in command]
        variables = clean_environment() if self.variables is None else self.variables
        with open(self.folder / f"{name}.log", "ab") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, "env": variables, **options}
            self.processes[name] = subprocess.Popen(self.commands[name], **options)
        return self.processes[name]

    def start_again(self, name: str) -> None:
        self.start(name, self.commands[name])

    @contextlib.contextmanager
    def running(self, name: str, command: Sequence[object], **options: Any) -> Iterator[subprocess.Popen[Any]]:
        """Runs a process that must end at SIGTERM after the block."""
        yield self.start(name, command, **options)
        self.terminate(name)

    def wait_until_ready[Value](self, name: str, condition: Callable[[], Value | None], interval: float = 0.2) -> Value:
        """As `wait_for`, but fails at once when the process ends."""

        def check() -> Value | None:
            status = self.processes[name].poll()
            assert status is None, f"{name} has ended with status {status}: {self.log(name)[-4000:]}"
            return condition()

        return wait_for(name, check, interval=interval)

    def terminate(self, name: str, seconds: float = PATIENCE_SECONDS) -> None:
        """Sends SIGTERM, and raises TimeoutExpired if the process does not end."""
        self.processes[name].terminate()
        self.processes[name].wait(seconds)

    def kill(self, name: str) -> None:
        self.processes[name].kill()
        self.processes[name].wait()

    def stop(self, name: str) -> None:
        """Ends a process with SIGTERM, or else with SIGKILL."""
        process = self.processes[name]
        if process.poll() is not None:
            return

        # A test may have left a process or launched work paused.
        for pid in [process.pid, *self.launched().values()]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)

        try:
            self.terminate(name, STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.kill(name)

    def log(self, name: str) -> str:
        return (self.folder / f"{name}.log").read_text(errors="replace")

    def print_last_lines(self) -> None:
        for name in self.processes:
            with contextlib.suppress(OSError), open(self.folder / f"{name}.log", errors="replace") as log:
                for line in deque(log, LAST_LINES):
                    print(f"{name}: {line.rstrip()[:300]}", file=sys.stderr)

    def launched(self) -> dict[str, int]:
        """The process id of each allocation whose working directory is in this folder."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                folder = (process / "cwd").readlink()
                if folder.name == "work" and folder.is_relative_to(self.folder):
                    parent = (process / "stat").read_text().rpartition(") ")[2].split()[1]
                    if Path(f"/proc/{parent}/cwd").readlink() != folder:
                        found[folder.parent.name] = int(process.name)
        return found

    def end_launched(self) -> None:
        work_dirs = [Path(parent) for parent, names, _ in os.walk(self.folder) if "supervisors" in names]
        for work_dir in work_dirs:
            end_work_in(work_dir)


def end_work_in(work_dir: Path) -> None:
    """A supervisor kills its work when its socket is gone, and locks the work directory until then."""
    shutil.rmtree(work_dir / "supervisors", ignore_errors=True)
    try:
        lock = os.open(work_dir, os.O_RDONLY)
    except FileNotFoundError:
        return

    def take_lock() -> bool:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True

    wait_for("the work to end", take_lock)
    os.close(lock)


@contextlib.contextmanager
def sandbox_of(request: Any) -> Iterator[Sandbox]:
    """A sandbox for a fixture of pytest, which does not raise a test's error there. It keeps its logs if a test fails."""
    failures = request.session.testsfailed
    with Sandbox() as sandbox:
        yield sandbox
        if request.session.testsfailed > failures:
            sandbox.is_temporary = False
            sandbox.print_last_lines()
            print(f"logs and data are in {sandbox.folder}")
