"""A team's week: Flink, images, Slurm arrays, gangs, batches, and scheduled and other pipelines, under random faults.

Three servers, three agents and three people join by invitations, and all work runs as a work user. Before the first fault,
1,200 jobs age the cluster, and most of them move to the store. One person then runs a Flink job from Kafka to Kafka, with a
spare TaskManager. Another keeps the fleet full, has the schedule, and is preempted. Each of that person's jobs notifies a
webhook, which leaves every tenth request unanswered. Each attempt of a task also writes its output and its end into a record
outside the cluster.

A round has at most one fault of each list in faults.py. Its faults end within the lease, within `keep_for`, or after both.
The seed fixes their order and timing, but not the placement of the work.

During a fault:
  - A leader whose ports are blocked hands over. An alarm names it and the cause.
  - A leader whose own copy of the store has failed raises an alarm, and takes and serves a new folder with the other copies.
  - An unavailable receiver of notifications raises an alarm. So do slow disks and slow links of the servers.
  - If the agent of a pool's worker is killed, its work is killed before the lease expires.
After each round:
  - No server is unfit to lead.
  - The last stable Flink version commits new output, and has one spare. It has restarted only for a release or a fault on one
    of its machines. The spare's machine does not count.
  - The schedule runs again. No date has two runs, and an outage is followed by at most one run for all missed dates.
  - The receiver has a notification for each end of a job that the owner has seen.
  - Both teams get their guarantees within 60 s. Each allocation has ended for a cause that fits the round's faults.
    Slowness is no such cause.
  - The old jobs have their states, logs and results.
  - Each server's copy of the store is complete, and has those logs and results intact. After damage, `backup --with-store` works.
When a job has ended:
  - Its status, `wait`, `sacct` and its attempts agree with the records.
  - No task has run twice at once, after its success, or before its dependency. No two runs of the schedule overlap.
  - Each failure has a fault on its machine or on that of another rank. Faults may fail a task for good only in a Slurm array,
    which has no retries.
  - Each log equals its record, except for the last line of a killed attempt. Each result is that of the succeeded attempt.
    Only a full disk or a lost worker excuses a gap, and only if `logs` or `cp` names it.
  - Pipelines use `--require-result`. Nothing excuses a missing result of theirs, and a majority of the servers has each on disk.
At the end:
  - Kafka has each output record once. The cluster has listed an attempt for each record, and one end for each grant.
  - Each end of a job has exactly one notification. It is signed, and each repeat has the same id and content.
    Skipped runs of the schedule have notifications too, and at most one between two runs.
  - No process, worker, token, election, cgroup or stored result is left, and no directory except logs and Flink's kept state.
"""

import argparse
import os
import random
import signal
import sys
import time
import traceback
from collections.abc import Iterator

from audit import Audit
from clusters import step
from copies import Copies
from faults import MACHINE_FAULTS, OPERATIONS, OUTAGES, SERVER_FAULTS, SLOWNESS, WORK_FAULTS, Faults
from harness import Sandbox
from hosts import HEARTBEAT_TIMEOUT_SECONDS, SERVERS, Hosts
from past import Past
from production import Installation
from research import KEEP_SECONDS, Research
from schedule import Schedule
from streams import Streams

# A fault ends within the lease, within `keep_for`, or after the cluster has placed the work again.
SHORT, MEDIUM, LONG = 2, HEARTBEAT_TIMEOUT_SECONDS + 7, HEARTBEAT_TIMEOUT_SECONDS + KEEP_SECONDS * 5 // 4 + 10


def shuffled(choices: tuple, rng: random.Random) -> Iterator:
    """Gives each choice once before it repeats any."""
    while True:
        yield from rng.sample(choices, len(choices))


class Scenario:
    def __init__(self, sandbox: Sandbox, seed: int) -> None:
        flink = Installation("2.2", sandbox.folder / "installation", has_s3=False)
        self.hosts, self.rng = Hosts(sandbox, flink), random.Random(seed)
        self.past = Past(self.hosts, seed)
        step(f"the store has {self.past.stored_jobs()} old jobs")
        self.copies = Copies(self.hosts)

        self.audit = Audit(self.hosts)
        # The application starts on a full fleet.
        self.research = Research(self.hosts, self.audit)
        self.streams = Streams(self.hosts, flink)
        self.execution = self.streams.wait_for_progress()
        self.spare = self.streams.wait_for_spare()
        self.schedule = Schedule(self.research, self.audit)

    def run_round(self, names: tuple[str | None, ...], seconds: int) -> None:
        # The choice of targets depends on the placement, and must not shift the later rounds of the seed.
        faults = Faults(self.hosts, self.audit, self.streams, self.research, self.copies, random.Random(self.rng.random()))
        if "pause_machine" in names or "pause_supervisor" in names:
            # A paused supervisor cannot enforce `keep_for`.
            seconds = min(seconds, MEDIUM)
        self.audit.note_cgroups()
        places = set(self.streams.places(without=self.spare))
        # These pauses are the timing of the faults, and wait for no condition.
        pauses = (self.rng.uniform(0, 20), 0, self.rng.uniform(0, 10), self.rng.uniform(0, 2), 0)
        for name, pause in zip(names, pauses, strict=True):
            if name:
                faults.inject(name)
                step(name)
                time.sleep(pause)
        step(f"for {seconds} s: disturbed {sorted(faults.disturbed)}, drained {sorted(faults.drained)}")
        time.sleep(seconds)
        faults.first_repairs.close()
        faults.repairs.close()
        repaired_at = time.time()
        may_restart = bool(self.streams.released_name or places & (faults.disturbed | faults.drained))
        self.check_round(faults, may_restart, repaired_at, outage_seconds=seconds if set(OUTAGES) & set(names) else 0)

    def check_round(self, faults: Faults, may_restart: bool, repaired_at: float, outage_seconds: int) -> None:
        self.hosts.wait_until_whole()
        for fault in self.audit.faults:
            fault.end = min(fault.end, time.time())
        self.copies.check()
        self.research.submit_more()

        before, self.execution = self.execution, self.streams.wait_for_progress()
        self.audit.expect(may_restart or before == self.execution, "the Flink job restarted without a fault on its machines")
        self.audit.counts["used spares"] += self.streams.uses(self.spare)
        self.spare = self.streams.wait_for_spare()

        self.schedule.check(repaired_at, outage_seconds)
        self.streams.check_guarantee()
        self.research.check_guarantee()
        self.research.notifications.check_delivery()
        self.past.check(self.audit)
        self.audit.check_ends(faults.disturbed, faults.drained, may_restart, is_long_outage=outage_seconds == LONG)

    def run(self, minutes: int) -> str:
        lists = (OPERATIONS, SLOWNESS, WORK_FAULTS, MACHINE_FAULTS, SERVER_FAULTS, (SHORT, MEDIUM, MEDIUM, LONG))
        plans = zip(*(shuffled(choices, self.rng) for choices in lists), strict=True)
        rounds, end = 0, time.monotonic() + 60 * minutes
        while time.monotonic() < end or rounds < max(map(len, lists)):
            rounds += 1
            print(f"round {rounds} at {time.strftime('%H:%M:%S')}", flush=True)
            *names, seconds = next(plans)
            self.run_round(tuple(names), seconds)
        step("all work runs to its end")
        self.schedule.finish()
        self.research.finish()
        self.audit.check_ends((), (), may_restart=False, is_long_outage=False)
        self.streams.finish()
        self.audit.check_ends((), (), may_restart=True, is_long_outage=False)
        self.past.delete()
        self.audit.check_leftovers()
        self.past.check_forgotten()
        self.audit.check_shutdown()
        assert not self.audit.violations, self.audit.violations
        if not self.audit.causes["preempted"] or not self.streams.outcomes["stable"]:
            raise RuntimeError("the run had no preemption or no successful upgrade")
        if not self.audit.counts["handovers"]:
            raise RuntimeError("each blocked leader lost an election before it could hand over")
        if len(self.hosts.certificates) < len(SERVERS) * rounds // 2:
            raise RuntimeError("the servers have not renewed their certificates")
        counts = {"jobs": self.research.submitted, "releases": self.streams.outcomes, "ends": self.audit.causes}
        counts |= {"attempts": self.research.records.counts, "others": self.audit.counts}
        return f"{rounds} rounds; {len(self.hosts.certificates)} certificates; " + "; ".join(
            f"{name} {dict(count)}" for name, count in counts.items()
        )


def main() -> int:
    parser = argparse.ArgumentParser("chaos/everything/run", description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="fixes the order and timing of the faults")
    parser.add_argument("--minutes", type=int, default=15, help="1 to 20; the run goes on until each fault has occurred")
    arguments = parser.parse_args()
    if not 1 <= arguments.minutes <= 20:
        parser.error("--minutes must be from 1 to 20")
    if os.getppid() != 1:
        parser.error("start it with chaos/everything/run, which makes the namespaces")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    print(f"seed {arguments.seed}", flush=True)
    scenario = None
    try:
        with Sandbox() as sandbox:
            scenario = Scenario(sandbox, arguments.seed)
            summary = scenario.run(arguments.minutes)
    except (Exception, KeyboardInterrupt) as error:
        traceback.print_exc()
        is_violation = scenario is not None and isinstance(error, (AssertionError, TimeoutError))
        print(f"{'VIOLATION' if is_violation else 'INVALID'} with --seed {arguments.seed}: {error}")
        return 1 if is_violation else 2
    print(f"PASS {summary}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
