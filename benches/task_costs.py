"""What one short task costs on the guide's cluster, for `batch`: processor time, and bytes on the network."""

from __future__ import annotations

import os
import re
import secrets
from argparse import Namespace
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from pathlib import Path

from common import run
from harness import Sandbox
from short_tasks import TRUE, batch_seconds, guide_cluster


def processor_ticks() -> Counter[str]:
    ticks: Counter[str] = Counter()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            words = (process / "cmdline").read_text().split("\0")
            user, system, *of_children = map(int, (process / "stat").read_text().rsplit(")", 1)[1].split()[11:15])
            for role in {"server", "agent", "supervisor"}.intersection(words):
                ticks[role] += user + system
                ticks["process"] += sum(of_children)
    return ticks


def budget(options: Namespace) -> None:
    with Sandbox() as sandbox:
        _, alice = guide_cluster(sandbox, options.slots)
        before = processor_ticks()
        seconds = batch_seconds(alice, "job", options.tasks, ("--", TRUE))
        used = processor_ticks() - before

    scale = 1000 / os.sysconf("SC_CLK_TCK") / options.tasks
    parts = ", ".join(f"{role} {ticks * scale:.2f}" for role, ticks in sorted(used.items()))
    print(f"  ms for a task: {parts}; sum {used.total() * scale:.2f}; {options.tasks / seconds:.0f} tasks a second")


def sent_bytes() -> Counter[tuple[str, str, str]]:
    """By the local address, the remote address and the process of each open connection."""
    found = re.findall(r"(\S+) +(\S+) +users:.*?pid=(\d+).* bytes_sent:(\d+)", run(["ss", "-tinpO"]))
    return Counter({(local, remote, pid): int(count) for local, remote, pid, count in found})


def traffic(options: Namespace) -> None:
    work = ("--env", f"TEXT={secrets.token_hex(3000)}", "--", TRUE)
    for slots in (16, 128):
        with Sandbox() as sandbox, ThreadPoolExecutor() as pool:
            _, alice = guide_cluster(sandbox, slots)
            before = after = sent_bytes()
            batch = pool.submit(batch_seconds, alice, "job", options.tasks, work)
            # A connection may close before the end.
            while wait([batch], timeout=0.1).not_done:
                after = after | sent_bytes()
            batch.result()

            sent = (after | sent_bytes()) - before
            servers = [str(process.pid) for name, process in sandbox.processes.items() if name.startswith("server")]
            most = max(sum(count for (_, _, pid), count in sent.items() if pid == server) for server in servers)
        print(f"  {slots} slots: the leader sends {most / options.tasks:.0f} bytes for a task")
