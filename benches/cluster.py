"""Three servers on loopback, and the option parser of the Python benchmarks.

The servers inherit the environment, and keep their data below TMPDIR.
"""

from __future__ import annotations

import argparse
import json
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

PROGRAM = os.environ.get("SLOTKEEPER_BIN") or str(Path(__file__).resolve().parent.parent / "target/release/slotkeeper")
# The credentials of a real cluster must not reach these servers.
FOREIGN = ("SLOTKEEPER_TOKEN", "SLOTKEEPER_TLS_")
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(FOREIGN)}


def run(command: list[str]) -> str:
    done = subprocess.run(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900)
    if done.returncode != 0:
        sys.exit(f"{' '.join(command[:3])} ended with status {done.returncode}: {done.stderr[-2000:]}")
    return done.stdout


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


class Cluster:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.processes: list[subprocess.Popen[bytes]] = []
        self.credentials: list[str] = []
        self.leader = ""

    def start_server(self, name: str, api: str, peer: str, options: list[str]) -> None:
        command = [PROGRAM, "server", "--data-dir", str(self.folder / name), "--api-addr", api, "--peer-addr", peer, *options]
        with (self.folder / "servers.log").open("a") as log:
            self.processes.append(subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log))

    def start(self, has_heartbeats: bool) -> None:
        addresses = free_addresses(6)
        apis, peers = addresses[:3], addresses[3:]
        options = ["--initial-cluster", ",".join(peers)]
        for number in range(3):
            self.start_server(f"data-{number}", apis[number], peers[number], options)
        self.leader = ",".join(apis)
        # Either command waits for a leader.
        self.ask("queues list" if has_heartbeats else "settings set heartbeat_interval=1m heartbeat_timeout=30m")
        self.find_leader()

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()

    def command(self, line: str, *more: str) -> str:
        return run([PROGRAM, *line.split(), *more, "--servers", self.leader, "--yes", "--timeout", "2m", *self.credentials])

    def ask(self, line: str, *more: str) -> Any:
        return json.loads(self.command(line, *more, "--output", "json") or "null")

    def find_leader(self) -> None:
        for _ in range(100):
            for member in self.ask("members list")["members"]:
                if member["state"] == "leader":
                    self.leader = member["api_addr"]
                    return
            time.sleep(0.1)
        sys.exit("no server leads")

    def register(self, task_managers: int, slots: int, fill: int = 0) -> None:
        """Registers TaskManagers with `slots` each, and allocates `fill` slots."""
        fleet = f"--task-managers {task_managers} --task-manager-slots {slots} --fill {fill} --fill-jobs 16"
        self.ask(f"bench heartbeats --keep --clients 1 --warm-up 0s --duration 100ms {fleet}")


@contextmanager
def empty_cluster() -> Iterator[Cluster]:
    """The caller starts the servers, and they end with the block."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended early"))
    with tempfile.TemporaryDirectory(prefix="slotkeeper-bench-") as folder:
        started = Cluster(Path(folder))
        try:
            yield started
        except SystemExit:
            for log in started.folder.glob("servers.log"):
                print("The servers logged last:", *log.read_text().splitlines()[-6:], sep="\n", file=sys.stderr)
            raise
        finally:
            started.stop()


@contextmanager
def cluster(has_heartbeats: bool = False) -> Iterator[Cluster]:
    """Starts three servers. Without `has_heartbeats`, silent TaskManagers stay registered for 30 minutes."""
    with empty_cluster() as servers:
        servers.start(has_heartbeats)
        yield servers


def between(least: int, most: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if not least <= int(text) <= most:
            raise argparse.ArgumentTypeError(f"must be from {least} to {most}")
        return int(text)

    return number


def parser(description: str | None) -> argparse.ArgumentParser:
    return argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
