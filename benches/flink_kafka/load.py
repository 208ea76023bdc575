"""The processor use of benches/flink-kafka. It runs in a PID namespace, so /proc lists only its own processes."""

import contextlib
import os
import time
from pathlib import Path

SAMPLE_SECONDS = 2
CALM_LIMIT_SECONDS = 45
# The running job, its JIT compilers, Kafka and S3 take about one core. A starting JVM takes another.
CALM_CORES = 1.2


def process_field(pid: int, number: int) -> int:
    """A field of /proc/PID/stat, by its number in proc(5)."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[number - 3])


def start_time(pid: int) -> int:
    return process_field(pid, 22)


def own_ticks() -> int:
    """The user and system time of all processes, and of their children that have exited."""
    ticks = 0
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            ticks += sum(process_field(int(process.name), number) for number in (14, 15, 16, 17))
    return ticks


def machine_ticks() -> int:
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, Path("/proc/stat").read_text().split()[1:9])
    return user + nice + system + irq + softirq + steal


class Load:
    """The mean number of busy cores since its creation."""

    def __init__(self) -> None:
        self.start = time.monotonic()
        self.own_start = own_ticks()
        self.machine_start = machine_ticks()

    def _cores(self, ticks: int) -> float:
        return ticks / os.sysconf("SC_CLK_TCK") / (time.monotonic() - self.start)

    def own(self) -> float:
        return self._cores(own_ticks() - self.own_start)

    def of_others(self) -> float:
        return max(0, self._cores(machine_ticks() - self.machine_start) - self.own())


def wait_for_calm() -> float:
    """Waits until the new JVMs have started and compiled their code. Returns the number of cores that stay busy."""
    deadline = time.monotonic() + CALM_LIMIT_SECONDS
    while True:
        load = Load()
        time.sleep(SAMPLE_SECONDS)
        cores = load.own()
        if cores < CALM_CORES:
            return cores
        if time.monotonic() > deadline:
            print(f"warning: {cores:.1f} cores are still busy after {CALM_LIMIT_SECONDS} s", flush=True)
            return cores
