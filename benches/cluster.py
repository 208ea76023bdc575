"""Three servers on loopback, and the loads and turns that `http`, `backup`, `dashboard` and `sustained-rate` share.

The servers inherit the environment, and keep their data below TMPDIR.
"""

from __future__ import annotations

import argparse
import itertools
import json
import os
import signal
import socket
import statistics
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
BODY = '{"slots":1}'
WRK_SCRIPT = f"""
wrk.method, wrk.body = "POST", '{BODY}'
function done(summary, latency)
  local e = summary.errors
  local failed = e.status + e.connect + e.read + e.write + e.timeout
  print(summary.requests - e.status, failed, summary.duration, latency:percentile(99))
end
"""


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
        self.leader = self.url = ""
        self.errors = 0
        self.job_numbers = itertools.count()

    def start_server(self, name: str, api: str, peer: str, options: list[str]) -> None:
        command = [PROGRAM, "server", "--data-dir", str(self.folder / name), "--api-addr", api, "--peer-addr", peer, *options]
        with (self.folder / "servers.log").open("a") as log:
            self.processes.append(subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log))

    def start(self, is_secure: bool, has_heartbeats: bool) -> None:
        addresses = free_addresses(6)
        apis, peers = addresses[:3], addresses[3:]
        options = ["--initial-cluster", ",".join(peers), *(self.secure() if is_secure else [])]
        for number in range(3):
            self.start_server(f"data-{number}", apis[number], peers[number], options)
        self.leader = ",".join(apis)
        # Either command waits for a leader.
        self.ask("queues list" if has_heartbeats else "settings set heartbeat_interval=1m heartbeat_timeout=30m")
        self.find_leader()

    def secure(self) -> list[str]:
        for line in ("tls ca", "tls cert server --host 127.0.0.1"):
            run([PROGRAM, *line.split(), "--dir", str(self.folder)])
        ca, cert, key, admin = (str(self.folder / name) for name in ("ca.pem", "server.pem", "server-key.pem", "admin.token"))
        Path(admin).write_text(os.urandom(32).hex())
        self.credentials = ["--tls-ca", ca, "--token-file", admin]
        return ["--auth", "required", "--admin-token-file", admin, "--tls-ca", ca, "--tls-cert", cert, "--tls-key", key]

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
                    self.url = f"{'https' if self.credentials else 'http'}://{self.leader}"
                    return
            time.sleep(0.1)
        sys.exit("no server leads")

    def register(self, task_managers: int, slots: int, fill: int = 0) -> None:
        """Registers TaskManagers with `slots` each, and allocates `fill` slots."""
        fleet = f"--task-managers {task_managers} --task-manager-slots {slots} --fill {fill} --fill-jobs 16"
        self.ask(f"bench heartbeats --keep --clients 1 --warm-up 0s --duration 100ms {fleet}")

    @contextmanager
    def job(self, queue: str = "default") -> Iterator[str]:
        """Yields the URL for the allocations of a new job. Deletes the job afterwards, so that all turns start alike."""
        name = f"turn-{next(self.job_numbers)}"
        self.find_leader()
        self.ask(f"jobs put {name} --queue {queue}")
        yield f"{self.url}/v1/jobs/{name}/allocations"
        self.ask(f"jobs delete {name}")

    def wrk(self, url: str, seconds: int, options: list[str], script: str = "") -> tuple[float, float]:
        """Allocates without idempotency keys, and returns the successes a second and the p99 in milliseconds."""
        file = self.folder / "allocate.lua"
        file.write_text(WRK_SCRIPT + script)
        fixed = ["-t1", f"-d{seconds}s", "--timeout", "10s", "-s", str(file), "-H", "content-type: application/json"]
        successes, errors, microseconds, p99 = map(float, run(["wrk", *fixed, *options, url]).splitlines()[-1].split())
        self.errors += int(errors)
        return successes / microseconds * 1e6, p99 / 1000


@contextmanager
def cluster(is_secure: bool = False, has_heartbeats: bool = False) -> Iterator[Cluster]:
    """Starts three servers. Ends the program with status 1 afterwards if a request of a load has failed."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("ended early"))
    with tempfile.TemporaryDirectory(prefix="slotkeeper-bench-") as folder:
        started = Cluster(Path(folder))
        try:
            started.start(is_secure, has_heartbeats)
            yield started
        except SystemExit:
            for log in started.folder.glob("servers.log"):
                print("The servers logged last:", *log.read_text().splitlines()[-6:], sep="\n", file=sys.stderr)
            raise
        finally:
            started.stop()
    if started.errors:
        sys.exit(f"{started.errors} requests failed or got no 2xx answer, so these figures do not count")


def alternate(rounds: int, unit: str, turns: dict[str, Callable[[], float]]) -> None:
    """Runs the turns in alternation. Prints the median of each, and the median of its ratios to the first in the same round."""
    figures: dict[str, list[float]] = {name: [] for name in turns}
    for number in range(rounds):
        # Every other round is reversed, so that a drift favours none.
        for name in reversed(turns) if number % 2 else turns:
            figures[name].append(turns[name]())
    first = next(iter(figures.values()))
    for name, values in figures.items():
        line = f"  {name:28} {statistics.median(values):9.1f} {unit} ({' '.join(f'{value:.1f}' for value in values)})"
        if values is not first and all(first):
            line += f", ratio {statistics.median(value / base for value, base in zip(values, first)):.2f}"
        print(line, flush=True)


def between(least: int, most: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if not least <= int(text) <= most:
            raise argparse.ArgumentTypeError(f"must be from {least} to {most}")
        return int(text)

    return number


def parser(description: str | None, has_turns: bool = True) -> argparse.ArgumentParser:
    made = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    if has_turns:
        made.add_argument("--rounds", type=between(1, 50), default=3, help="turns of each kind (3)")
        made.add_argument("--seconds", type=between(1, 10), default=2, help="length of a turn (2)")
    return made
