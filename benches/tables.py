"""Measures batches with a table, for `batch`."""

from __future__ import annotations

import statistics
import time
from argparse import Namespace

from common import run
from harness import Sandbox
from short_tasks import TRUE, guide_cluster

ROWS = (10_000, 100_000)
TURNS = 5


def seconds(command: list[str]) -> float:
    began = time.monotonic()
    run(command)
    return time.monotonic() - began


def measure(rows: int, slots: int) -> dict[str, float]:
    with Sandbox() as sandbox:
        _, alice = guide_cluster(sandbox, slots)
        table = sandbox.folder / "table.csv"

        def submit(turn: int) -> float:
            # The store keeps equal content once, so each turn has other values.
            table.write_text("sample,rate,seed\n" + "".join(f"/data/{row:080}.bam,0.{row},{turn}\n" for row in range(rows)))
            return seconds([*alice, "submit", f"job-{turn}", "--each-row", str(table), "--hold", "--", TRUE])

        def get() -> float:
            return statistics.median(seconds([*alice, "jobs", "get", "job-0"]) for _ in range(TURNS))

        times = {"submit": statistics.median(map(submit, range(TURNS))), "jobs get, before the start": get()}
        run([*alice, "jobs", "resume", "job-0"])
        times["all tasks"] = seconds([*alice, "wait", "job", "job-0"])
        return times | {"jobs get, after the end": get()}


def rows(options: Namespace) -> None:
    few, many = (measure(count, options.slots) for count in ROWS)
    for name in few:
        print(f"  {name}: {few[name]:.3f} s and {many[name]:.3f} s, which is {many[name] / few[name]:.1f} times as long")
