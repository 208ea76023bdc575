"""Measures how old records are when a `read_committed` Kafka consumer sees them, through faults, upgrades and rescaling.

The job is a keyed count from Kafka to Kafka on two TaskManagers, with incremental RocksDB checkpoints on S3.
No Flink process has a processor quota. Java has its default options, except for the compilation thresholds that
Slotkeeper sets. The tuned rival gets those too.

figures, over the records that were sent before all tasks ran again, and seen after the event began:
  age       the greatest time from the producer to the consumer. An upgrade begins with the start of the new processes,
            so its age includes the old job's ordinary wait for a checkpoint.
  outage    the same, counted from no earlier than the fault, or the old job's last commit in an upgrade or a rescaling

systems:
  tuned-rival     standalone Flink with a standby, a ZooKeeper session of 6 s, a running spare, no restart delay,
                  heartbeats of 1 s, local recovery, and a script that requests checkpoints. It upgrades into a new,
                  waiting session cluster, which claims a native savepoint.
  default-rival   standalone Flink on ZooKeeper with its defaults. It upgrades by a savepoint and new processes.
  recipe          Slotkeeper with a standby, a spare, `commit: early`, and the tuned rival's heartbeats and restarts
  defaults        Slotkeeper with its defaults

events, with 20 MB of state unless noted:
  kill-taskmanager, freeze-taskmanager   SIGKILL or SIGSTOP for the oldest TaskManager that runs tasks
  kill-jobmanager                        SIGKILL for the leader
  upgrade, upgrade-large                 a new argument; the same with 500 MB
  upgrade-sql                            a new constant in a query whose state is only the counts
  rescale                                from parallelism 4 to 3 or back, under the adaptive scheduler

The runs of an event are spread evenly over the checkpoint interval. Each waits for the standby, the spare and a low load.
The systems take turns in blocks. A block starts a new cluster, and finally checks that each record has arrived once.
Flink's default restart delay grows until the JobManager changes. To measure only TaskManager faults with it, use `--block 1`.
"""

from __future__ import annotations

import argparse
import collections
import itertools
import math
import os
import random
import shutil
import signal
import statistics
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from benchmark_job import KEYS, Job, System, Workload
from benchmark_load import CALM_LIMIT_SECONDS, Load, start_time, wait_for_calm
from benchmark_rival import DefaultRival, TunedRival
from benchmark_slotkeeper import Defaults, Recipe
from harness import Sandbox, wait_for
from production import Systems

RIVALS = {"tuned-rival": TunedRival, "default-rival": DefaultRival}
OURS = {"recipe": Recipe, "defaults": Defaults}
SYSTEMS = RIVALS | OURS

SMALL = Workload("small")
LARGE = Workload("large", state_mb=500)
# Events of one workload share a cluster. In this order, a new JobManager resets the restart delay after each TaskManager fault.
EVENTS = {
    "kill-taskmanager": SMALL,
    "kill-jobmanager": SMALL,
    "freeze-taskmanager": SMALL,
    "upgrade": SMALL,
    "upgrade-sql": Workload("sql", is_sql=True),
    "upgrade-large": LARGE,
    "rescale": Workload("adaptive", is_adaptive=True, slots=2),
}
# A record that is this young when the tasks run again may still be on its way to Kafka, so it is not backlog.
IN_FLIGHT_SECONDS = 0.1


@dataclass(frozen=True)
class Block:
    """A phase is the time from a periodic checkpoint's start to an event, as a share of the interval."""

    system: str
    workload: Workload
    number: int
    phases: list[float]


@dataclass(frozen=True)
class Restart:
    """When the first task began to restore its state, and when the last one ran."""

    restoring_at: float
    running_at: float


@dataclass(frozen=True)
class Result:
    age: float
    outage: float


def clock(moment: float) -> str:
    """The local time, as in Flink's logs."""
    return datetime.fromtimestamp(moment).time().isoformat("milliseconds")


def victim_of(system: System, event: str) -> int | None:
    if event == "kill-jobmanager":
        return system.leader_pid()
    if event in ("kill-taskmanager", "freeze-taskmanager"):
        working = {subtask["taskmanager-id"] for subtask in wait_for("the tasks", system.subtasks)}
        return min(map(system.taskmanager_pid, working), key=start_time)
    return None


def wait_for_phase(system: System, phase: float, interval: float, settled_at: float) -> None:
    """Nothing requests checkpoints after `settled_at`, so a later one shows the periodic timer."""
    job = wait_for("the job", system.running_job)

    def periodic_trigger() -> float | None:
        history = system.rest(f"{job}/checkpoints")["history"]
        if len(history) < 2:
            return None

        # Flink queues the timer's requests behind a slow checkpoint, and then runs them without a pause.
        triggered_at = history[0]["trigger_timestamp"] / 1000
        pause = triggered_at - history[1]["latest_ack_timestamp"] / 1000
        return triggered_at if triggered_at > settled_at and pause > min(0.5, interval / 4) else None

    wait_for("a commit", lambda: system.job.traffic.is_visible(settled_at))
    try:
        triggered_at = wait_for("a periodic checkpoint", periodic_trigger, seconds=interval + CALM_LIMIT_SECONDS, interval=0.5)
    except TimeoutError:
        print("warning: checkpoints fill the interval, so the next event's phase is arbitrary", flush=True)
        return
    time.sleep((triggered_at + phase * interval - time.time()) % interval)


def restart_since(system: System, since: float) -> Restart | None:
    times = [subtask["timestamps"] for subtask in system.subtasks("/subtasktimes")]
    if not times or any(entered["RUNNING"] / 1000 < since for entered in times):
        return None
    return Restart(min(entered["INITIALIZING"] for entered in times) / 1000, max(entered["RUNNING"] for entered in times) / 1000)


def wait_for_backlog(system: System, since: float) -> Restart:
    traffic = system.job.traffic
    # Requests would slow a recovering JobManager, so they start only when output has resumed.
    wait_for("new output", lambda: traffic.is_visible(since))

    def committed() -> Restart | None:
        restart = restart_since(system, since)
        return restart if restart and traffic.is_visible(restart.running_at - IN_FLIGHT_SECONDS) else None

    return wait_for("the restart and its backlog", committed, interval=1)


def measure(system: System, name: str, event: str, phase: float, interval: float) -> Result:
    system.wait_until_complete()
    settled_at = time.time()
    victim = victim_of(system, event)
    calm_cores = wait_for_calm()
    wait_for_phase(system, phase, interval, settled_at)

    load = Load()
    start = time.time()
    if victim:
        is_frozen = event == "freeze-taskmanager"
        os.kill(victim, signal.SIGSTOP if is_frozen else signal.SIGKILL)
        system.recover(victim, is_frozen, start)
    elif event == "rescale":
        system.job.change_parallelism()
        system.rescale()
    else:
        system.upgrade()
    restart = wait_for_backlog(system, start)

    traffic = system.job.traffic
    origin = start if victim else traffic.last_commit(before=restart.restoring_at)
    sent_until = restart.running_at - IN_FLIGHT_SECONDS
    result = Result(traffic.greatest_age(start, sent_until), traffic.greatest_age(start, sent_until, origin))
    print(
        f"{clock(start)} {name} {event}: age {result.age:.2f} s, outage {result.outage:.2f} s\n"
        f"  from {clock(origin)}: restoring +{restart.restoring_at - origin:.2f} s, running +{restart.running_at - origin:.2f} s;"
        f" phase {phase:.2f}; busy cores: {calm_cores:.1f} before, {load.of_others():.1f} by other programs",
        flush=True,
    )
    return result


def plan(arguments: argparse.Namespace) -> Iterator[Block]:
    order = list(dict.fromkeys(arguments.systems))
    for workload in dict.fromkeys(EVENTS[event] for event in arguments.events):
        runs = min(arguments.runs, arguments.large_runs) if workload == LARGE else arguments.runs
        phases = [(run + 0.5) / runs for run in range(runs)]
        # Otherwise the late phases would always meet the warmest JVMs.
        random.Random(0).shuffle(phases)

        blocks = math.ceil(runs / arguments.block)
        for index in range(blocks):
            for system in order:
                yield Block(system, workload, index + 1, phases[index::blocks])
            order.reverse()


def copy_logs(source: Path, target: Path) -> None:
    for pattern in ("*.log", "*.out", "agent-*/*/work/flink.log*"):
        for file in source.glob(pattern):
            copy = target / file.relative_to(source)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copyfile(file, copy)


def run_block(block: Block, systems: Systems, arguments: argparse.Namespace) -> list[tuple[str, Result]]:
    events = [event for event, workload in EVENTS.items() if workload == block.workload and event in arguments.events]
    name = f"{block.system}-{block.workload.name}-{block.number}"
    with Sandbox() as sandbox:
        print(f"{clock(time.time())} starting {name}", flush=True)
        job = Job(sandbox, systems, arguments.flink, block.workload, arguments.interval)
        job.start_traffic(arguments.rate)
        system = SYSTEMS[block.system](sandbox, job)
        wait_for_backlog(system, since=0)

        runs = itertools.product(block.phases, events)
        results = [(event, measure(system, block.system, event, phase, arguments.interval)) for phase, event in runs]

        job.traffic.check_exact(KEYS)
        system.stop()
        if arguments.logs:
            copy_logs(sandbox.folder, arguments.logs / name)
    return results


def spread(values: list[float]) -> str:
    low, median, high = statistics.quantiles(values, method="inclusive") if len(values) > 1 else values * 3
    return f"{median:6.2f} [{low:.2f}-{high:.2f}] ({min(values):.2f}-{max(values):.2f})"


def print_summary(results: dict[str, dict[str, list[Result]]]) -> None:
    print("\nseconds: median [quartiles] (range)")
    for event, by_system in results.items():
        ages = {name: [run.age for run in runs] for name, runs in by_system.items()}
        outages = {name: [run.outage for run in runs] for name, runs in by_system.items()}
        print(event)
        for name, runs in by_system.items():
            print(f"  {name:13} n={len(runs):<3} age {spread(ages[name]):36} outage {spread(outages[name])}")

        for ours, rival in itertools.product(OURS, RIVALS):
            if ours in by_system and rival in by_system:
                age = statistics.median(ages[ours]) / statistics.median(ages[rival])
                outage = statistics.median(outages[ours]) / statistics.median(outages[rival])
                print(f"  {ours} / {rival}: age {age:.2f}, outage {outage:.2f}")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser("flink-kafka", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--systems", nargs="+", choices=SYSTEMS, default=["tuned-rival", "recipe"], metavar="NAME", help="(tuned-rival recipe)")
    add("--events", nargs="+", choices=EVENTS, default=list(EVENTS), metavar="NAME", help="(all)")
    add("--runs", type=int, default=10, help="runs of each event on each system (%(default)s)")
    add("--large-runs", type=int, default=3, help="the most runs of upgrade-large (%(default)s)")
    add("--block", type=int, default=5, help="the most runs of each event in a block (%(default)s)")
    add("--interval", type=float, default=2, help="seconds between checkpoints (%(default)s)")
    add("--rate", type=int, default=100, help="records a second (%(default)s)")
    add("--flink", choices=["2.2", "2.3"], default="2.3", help="(%(default)s)")
    add("--logs", type=Path, metavar="FOLDER", help="copy each block's logs and record times to this folder")
    arguments = parser.parse_args()

    if min(arguments.runs, arguments.large_runs, arguments.block, arguments.rate) < 1:
        parser.error("--runs, --large-runs, --block and --rate must be at least 1")
    if not 0.1 <= arguments.interval <= 120:
        parser.error("--interval must be from 0.1 to 120")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    # SIGTERM must also end the processes of the run.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"Flink {arguments.flink}, a checkpoint every {arguments.interval:g} s, {arguments.rate} records a second", flush=True)
    if arguments.logs:
        arguments.logs.mkdir(parents=True, exist_ok=True)

    results: dict[str, dict[str, list[Result]]] = collections.defaultdict(dict)
    with Sandbox() as shared:
        systems = Systems(shared)
        try:
            for block in plan(arguments):
                for event, result in run_block(block, systems, arguments):
                    results[event].setdefault(block.system, []).append(result)
        finally:
            print_summary(results)


if __name__ == "__main__":
    main()
