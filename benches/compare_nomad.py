"""Runs `sleep` processes under Slotkeeper and then under Nomad's raw_exec, each with one server, one agent and default timings.

  start    from the submission until all processes run
  memory   the growth of the proportional set size of the agent and its supervisors, for each process
  outage   the processes that outlive `kill -9` of the server, and its restart after --outage seconds
  crash    the processes that then outlive `kill -9` of the agent, and its restart

Slotkeeper's work has `keep_for`, as the deployment guides advise.
The exit status is 1 if Slotkeeper loses a process.
"""

from __future__ import annotations

import sys
import time
from dataclasses import dataclass

from beside_nomad import SLEEP, Nomad, Slotkeeper, enter_namespaces, prepared, processes, read, watch_for
from cluster import between, parser
from harness import Sandbox


@dataclass(frozen=True)
class Figures:
    start_seconds: float
    idle_mib: float
    mib_each: float
    after_outage: int
    after_crash: int


def work() -> set[int]:
    return {pid for pid in processes() if read(pid, "cmdline").startswith(SLEEP)}


def mib(pids: set[int]) -> float:
    lines = (line for pid in pids for line in read(pid, "smaps_rollup").splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith("Pss:")) / 1024


def measure(system: Slotkeeper | Nomad, sandbox: Sandbox, count: int, outage_seconds: int, watch_seconds: int) -> Figures:
    def survivors(before: set[int]) -> int:
        watch_for("the agent", system.has_agent)
        # No condition shows that a process will not be stopped, so this watches for a fixed time.
        time.sleep(watch_seconds)
        return len(before & work())

    sandbox.start("server", system.server)
    watch_for("the server", system.serves)
    others = processes()
    sandbox.start("agent", system.agent)
    watch_for("the agent", system.has_agent)
    idle_mib, began = mib(processes() - others), time.monotonic()
    system.submit(count)
    watch_for("the processes", lambda: len(work()) == count)
    start_seconds = time.monotonic() - began
    watch_for("the confirmations", lambda: system.confirmed() == count)
    before = work()
    mib_each = (mib(processes() - others - before) - idle_mib) / count

    sandbox.kill("server")
    time.sleep(outage_seconds)
    sandbox.start("server", system.server)
    after_outage = survivors(before)

    watch_for("the replacements", lambda: len(work()) == count)
    before = work()
    sandbox.kill("agent")
    sandbox.start("agent", system.agent)
    after_crash = survivors(before)

    # This shows that the new agent controls the processes, and lets it remove their cgroups.
    system.delete()
    watch_for("the end of the work", lambda: not work() and system.confirmed() == 0)
    sandbox.terminate("agent")
    sandbox.kill("server")
    return Figures(start_seconds, idle_mib, mib_each, after_outage, after_crash)


def turn(kind: type[Slotkeeper | Nomad], count: int, outage_seconds: int, watch_seconds: int) -> Figures:
    with prepared(kind) as (system, sandbox):
        found = measure(system, sandbox, count, outage_seconds, watch_seconds)
    print(
        f"{system.version}: {count} processes start in {found.start_seconds:.2f} s, "
        f"and take {found.mib_each:.2f} MiB each above the idle agent's {found.idle_mib:.0f} MiB; "
        f"{found.after_outage} outlive the outage, and {found.after_crash} the crash",
        flush=True,
    )
    return found


def main() -> None:
    line = parser(__doc__)
    line.add_argument("--count", type=between(1, 500), default=100, help="processes; Nomad needs 50 MiB for each (100)")
    line.add_argument("--outage", type=between(1, 300), default=20, help="seconds without the server (20)")
    line.add_argument("--watch", type=between(1, 300), default=20, help="seconds from each restart to the count (20)")
    options = line.parse_args()
    enter_namespaces("benches/compare-nomad")
    ours, theirs = (turn(kind, options.count, options.outage, options.watch) for kind in (Slotkeeper, Nomad))
    ratio = theirs.start_seconds / ours.start_seconds
    print(f"Slotkeeper starts them {ratio:.1f} times as fast")
    if min(ours.after_outage, ours.after_crash) < options.count:
        sys.exit("Slotkeeper has lost processes")


main()
