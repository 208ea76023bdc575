"""A schedule of the queue `research`. `Research` checks each of its runs as it checks any other job."""

from datetime import datetime, timezone

from audit import Audit
from harness import wait_for
from research import Job, Research

# A run takes longer than that, so some dates are skipped. A medium outage misses several dates.
PERIOD_SECONDS = 5
RUN_SECONDS_MAX = 120


def seconds_of(date: str) -> float:
    return datetime.fromisoformat(date).timestamp()


def served_count(schedule: dict) -> int:
    """The dates with a run or a skipped run. All dates that an outage has missed count as one of each."""
    return schedule["run_count"] + schedule["skip_count"]


class Schedule:
    def __init__(self, research: Research, audit: Audit) -> None:
        self.research, self.audit, self.tenant = research, audit, research.tenant
        folder, self.input_hash = research.new_folder(1000)
        options = ["--every", f"{PERIOD_SECONDS}s", "--file", f"{folder}/.", *research.task("input")]
        self.name = research.send("schedule", *options)

        self.runs: list[str] = []
        self.checked = self.read()

    def read(self) -> dict:
        return self.tenant.cli("schedules", "get", self.name)

    def check(self, repaired_at: float, outage_seconds: int) -> None:
        """All servers have been down for at least `outage_seconds` since the last call."""

        def after_new_success() -> dict:
            schedule = self.read()
            new_runs = [run for run in schedule["runs"] if seconds_of(run["at"]) >= repaired_at]
            return schedule if any(run["status"] == "succeeded" for run in new_runs) else {}

        before = self.checked
        now = self.checked = wait_for("a new run of the schedule", after_new_success, RUN_SECONDS_MAX, 1)

        # Each further date of a burst would be skipped while the first run is active, so skipped runs count too.
        dates = (seconds_of(now["next_run_at"]) - seconds_of(before["next_run_at"])) / PERIOD_SECONDS
        missed, served = outage_seconds // PERIOD_SECONDS, served_count(now) - served_count(before)
        is_calm = dates.is_integer() and served <= dates - max(0, missed - 2)
        self.audit.expect(is_calm, f"the schedule has served {served} of {dates} dates, and an outage covered {missed}: {now}")
        self.audit.counts["dates in outages"] += missed

        self.hand_runs_to_research(now)

    def date_of(self, run: str) -> float:
        return datetime.strptime(run, f"{self.name}-%Y%m%dT%H%M%SZ").replace(tzinfo=timezone.utc).timestamp()

    def hand_runs_to_research(self, schedule: dict) -> None:
        """`after` makes `Research` check that no two runs overlap."""
        listed = {job["job_id"] for job in self.tenant.cli("jobs", "list") if job["job_id"].startswith(f"{self.name}-")}
        newest = seconds_of(schedule["runs"][0]["at"])
        for run in sorted(run for run in listed - set(self.runs) if self.date_of(run) <= newest):
            self.research.open[run] = Job("scheduled", self.input_hash, after=self.runs[-1] if self.runs else "")
            self.runs.append(run)

        # The id of a run is its date, so a second run for a date would only raise the count.
        count = schedule["run_count"]
        self.audit.expect(count == len(self.runs), f"the schedule has submitted {count} runs for {len(self.runs)} dates")

    def finish(self) -> None:
        self.tenant.cli("schedules", "pause", self.name)
        self.hand_runs_to_research(schedule := self.read())
        self.tenant.cli("schedules", "delete", self.name)
        self.audit.counts.update({"scheduled runs": schedule["run_count"], "skipped runs": schedule["skip_count"]})
