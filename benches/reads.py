"""What `logs`, `cp` and Python's `download` cost on the guide's cluster, for `batch`."""

from __future__ import annotations

import itertools
import resource
import statistics
import subprocess
import time
from argparse import Namespace
from collections.abc import Callable, Mapping
from functools import partial

from common import run
from harness import Fleet, Sandbox, clean_environment, wait_for
from short_tasks import batch_seconds, guide_cluster
from slotkeeper import Client

LOG_MIB = 30


def processor_seconds(fleet: Fleet) -> float:
    """Of the servers, the agent, this process, and the commands that it has run."""
    # This is the id that `clock_getcpuclockid` gives. The ticks in /proc are too coarse.
    of_fleet = sum(time.clock_gettime(~process.pid << 3 | 2) for process in fleet.sandbox.processes.values())
    return of_fleet + time.process_time() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def discard(*command: object) -> None:
    subprocess.run(
        list(map(str, command)), env=clean_environment(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True
    )


def compare(title: str, fleet: Fleet, rounds: int, ways: Mapping[str, Callable[[], object]]) -> None:
    """The first of `ways` is the floor."""
    turns: dict[str, list[float]] = {name: [] for name in ways}
    for _, (name, way) in itertools.product(range(rounds), ways.items()):
        before = processor_seconds(fleet)
        way()
        turns[name].append(processor_seconds(fleet) - before)

    medians = {name: statistics.median(seconds) for name, seconds in turns.items()}
    floor = next(iter(medians.values()))
    print(f"  {title}: " + "; ".join(f"{name} {1000 * own:.0f} ms, {own / floor:.1f} times" for name, own in medians.items()))


def reads(options: Namespace) -> None:
    with Sandbox() as sandbox:
        fleet, alice = guide_cluster(sandbox, options.slots)
        python = Client(fleet.servers, token=fleet.token, tls_ca=fleet.ca)
        folders = (sandbox.folder / f"copy-{number}" for number in itertools.count())

        def finish(job: str, tasks: int, script: str, *more: str) -> None:
            batch_seconds(alice, job, tasks, (*more, "--", "sh", "-c", script))
            wait_for("the upload", lambda: all(process.get("stored") for process in python.processes(job)))

        for job, path in [("file", "out"), ("folder", "out/result")]:
            finish(job, options.tasks, f"echo a line; mkdir -p ./$(dirname {path}); echo result >{path}", "--result", "out")
            run([*alice, "cp", f"{job}:", str(sandbox.folder / job)])
            ways: dict[str, Callable[[], object]] = {
                "cp -r": partial(lambda job: discard("cp", "-r", sandbox.folder / job, next(folders)), job),
                "cp": partial(lambda job: discard(*alice, "cp", f"{job}:", next(folders)), job),
                "download": partial(lambda job: python.download(job, to=next(folders)), job),
            }
            compare(f"a {job} of each of {options.tasks} tasks", fleet, options.rounds, ways)

        ways = {
            "cat": partial(discard, "sh", "-c", 'cd "$0" && cat */out', sandbox.folder / "file"),
            "logs": partial(discard, *alice, "logs", "file"),
            "logs --follow": partial(discard, *alice, "logs", "file", "--follow"),
        }
        compare(f"a line of each of {options.tasks} tasks", fleet, options.rounds, ways)

        lines = f"seq 1000000000 1100000000 | head -c {LOG_MIB}M"
        finish("large", 1, lines)
        discard("sh", "-c", f'{lines} >"$0"', sandbox.folder / "text")
        ways = {
            "a pipe": partial(discard, "sh", "-c", 'cat "$0" | cat', sandbox.folder / "text"),
            "logs": partial(discard, *alice, "logs", "large"),
            "Python's logs": lambda: sum(map(len, python.logs("large"))),
        }
        compare(f"a log of {LOG_MIB} MiB", fleet, options.rounds, ways)
