"""A fleet of tests/system/harness as the Python benchmarks use it, and their option parser.

Import this module first: it puts tests/system and the Python client on the path, and makes the release build the default.
The servers inherit the environment, and keep their data below TMPDIR.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

TOP = Path(__file__).resolve().parents[1]
os.environ["SLOTKEEPER_BIN"] = os.environ.get("SLOTKEEPER_BIN") or str(TOP / "target/release/slotkeeper")
sys.path[:0] = [str(TOP / "tests/system"), str(TOP / "clients/python")]

from harness import PROGRAM, Fleet, Sandbox, Security, clean_environment  # noqa: E402

# The comparisons start their processes with only PATH, so that the caller's variables change no result.
BARE_VARIABLES = {"PATH": os.environ["PATH"]}
BARE_PROGRAM = ["env", "-i", f"PATH={os.environ['PATH']}", PROGRAM]

signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended early"))


def run(command: list[str]) -> str:
    done = subprocess.run(command, env=clean_environment(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900)
    if done.returncode != 0:
        sys.exit(f"{' '.join(command[:3])} ended with status {done.returncode}: {done.stderr[-2000:]}")
    return done.stdout


class Cluster(Fleet):
    """A fleet without a work user, and by default without TLS and tokens. `ask` goes to its first leader."""

    def __init__(self, sandbox: Sandbox, security: Security = Security.NONE, **options: Any) -> None:
        super().__init__(sandbox, security=security, work_user=None, **options)
        self.leader_address = self.servers[self.leader()]

    def ask(self, line: str, *more: str) -> Any:
        common = ["--servers", self.leader_address, "--yes", "--timeout", "2m", "--output", "json", *self.options]
        return json.loads(run([self.program, *line.split(), *more, *common]) or "null")

    def register(self, task_managers: int, slots: int, fill: int = 0) -> None:
        """Registers TaskManagers with `slots` each, and allocates `fill` slots."""
        fleet = f"--task-managers {task_managers} --task-manager-slots {slots} --fill {fill} --fill-jobs 16"
        self.ask(f"bench heartbeats --keep --clients 1 --warm-up 0s --duration 100ms {fleet}")


@contextmanager
def cluster(has_heartbeats: bool = False) -> Iterator[Cluster]:
    """Starts three servers. Without `has_heartbeats`, silent TaskManagers stay registered for 30 minutes."""
    with Sandbox() as sandbox:
        servers = Cluster(sandbox)
        if not has_heartbeats:
            servers.ask("settings set heartbeat_interval=1m heartbeat_timeout=30m")
        yield servers


def between(least: int, most: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if not least <= int(text) <= most:
            raise argparse.ArgumentTypeError(f"must be from {least} to {most}")
        return int(text)

    return number


def parser(description: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
