"""Ages the cluster before the first fault, and checks that its history stays the same through all faults."""

import random
from concurrent.futures import ThreadPoolExecutor

from audit import Audit
from harness import WORK_USER, wait_for
from hosts import Hosts

JOBS = 1200
# Room for the index of the stored jobs and for few others, so the jobs of the rounds are packed and stored too.
HISTORY_MEMORY = "64KiB"
SAMPLE = 5
SCRIPT = 'echo "$SLOTKEEPER_JOB_ID $(id -un)" | tee result.txt; exit "$0"'


def status_of(number: int) -> str:
    return {0: "cancelled", 10: "failed"}.get(number % 20, "succeeded")


class Past:
    """The ended jobs `past-N` of a third person. They have run on the real agents."""

    def __init__(self, hosts: Hosts, seed: int) -> None:
        self.hosts = hosts
        self.rng = random.Random(seed)
        self.owner = hosts.add_person("veteran", "past")

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(self.submit, range(JOBS)))
        wait_for("the end of the past jobs", lambda: not self.owner.cli("jobs", "list", "--state", "running"), interval=1)

        hosts.api("/v1/settings", "PATCH", {"history_memory": HISTORY_MEMORY})
        wait_for("history in the store", lambda: self.stored_jobs() >= JOBS // 2, interval=1)
        wait_for("an idle fleet", lambda: not hosts.api("/v1/allocations")["items"])

        self.listed = self.listing()
        assert len(self.listed) == JOBS, f"`sacct` lists {len(self.listed)} of {JOBS} jobs"

    def submit(self, number: int) -> None:
        job, status = f"past-{number}", status_of(number)
        options = ["--cpus", 1, "--mem", "128M", "--result", "result.txt"]
        if status == "cancelled":
            options.append("--hold")

        self.owner.cli("submit", job, *options, "--", "sh", "-c", SCRIPT, int(status == "failed"))
        if status == "cancelled":
            self.owner.api(f"/v1/jobs/{job}/batch", "DELETE")

    def stored_jobs(self) -> int:
        return int(self.hosts.metric('slotkeeper_batches_ended{place="store"}'))

    def listing(self) -> list[str]:
        columns = "JobID,State,ExitCode,NodeList,Submit,End"
        return sorted(self.owner.output("slurm", "sacct", "-nXP", "-S", "2020-01-01", "-o", columns).splitlines())

    def check(self, audit: Audit) -> None:
        """Compares the whole list, and the status, log and result of some jobs."""
        listed = self.listing()
        audit.expect(listed == self.listed, f"the history has changed: {sorted({*listed} ^ {*self.listed})[:10]}")

        for number in self.rng.sample(range(JOBS), SAMPLE):
            job = f"past-{number}"
            status = self.owner.api(f"/v1/jobs/{job}/batch")["status"]
            audit.expect(status == status_of(number), f"{job} is {status}")
            if status != "succeeded":
                continue

            copy = self.owner.home / "result.txt"
            self.owner.cli("cp", f"{job}:result.txt", copy)
            found = [self.owner.output("logs", job), copy.read_text()]
            audit.expect(found == [f"{job} {WORK_USER}\n"] * 2, f"the log and the result of {job} are {found}")

    def delete(self) -> None:
        """`Audit.check_leftovers` then expects the store to drop the logs and results."""
        self.owner.output("jobs", "delete", "--queue", "past")

    def check_forgotten(self) -> None:
        """`sacct` may list a deleted job until its tombstone expires."""
        self.hosts.api("/v1/settings", "PATCH", {"tombstone_retention": "1s"})
        wait_for("`sacct` to forget the deleted jobs", lambda: not self.listing(), interval=1)
