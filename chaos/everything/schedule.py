"""A scheduled pipeline of the queue `research`. `Research` checks each stage of a run as it checks any other job."""

import json
from datetime import UTC, datetime

from audit import Audit
from harness import wait_for
from research import KEEP_SECONDS, RETRIES, Job, Research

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
        # The second stage hashes the input that the first one passes on.
        task = f"exec sh task.sh {research.shared}"
        first = {
            "name": "first",
            "command": ["sh", "-c", f"cp input copy; {task} input"],
            "required_results": ["result.txt", "copy"],
        }
        second = {"name": "second", "command": ["sh", "-c", f"{task} inputs/first/0/copy"], "required_results": ["result.txt"]}
        second["input_from"] = ["first"]
        common = {"on_disconnect": {"keep_for": f"{KEEP_SECONDS}s"}}
        file = research.shared / "pipeline.yaml"
        file.write_text("\n---\n".join(json.dumps(stage | common) for stage in (first, second)))
        options = ["--every", f"{PERIOD_SECONDS}s", "--file", f"{folder}/.", "--retries", RETRIES, "--spec", file]
        self.name = research.send("schedule", *options)

        self.stages: list[str] = []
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

        self.hand_runs_to_research(now, without_newest=True)

    def date_of(self, job: str) -> float:
        date = job.removeprefix(f"{self.name}-").partition("-")[0]
        return datetime.strptime(date, "%Y%m%dT%H%M%SZ").replace(tzinfo=UTC).timestamp()

    def hand_runs_to_research(self, schedule: dict, without_newest: bool) -> None:
        """`Research` deletes each finished job, which an active run still needs. `after` makes it check that none overlap."""
        listed = {job["job_id"] for job in self.tenant.cli("jobs", "list") if job["job_id"].startswith(f"{self.name}-")}
        last_date = seconds_of(schedule["runs"][0]["at"]) - without_newest
        for job in sorted(job for job in listed - set(self.stages) if self.date_of(job) <= last_date):
            self.research.open[job] = Job("scheduled", self.input_hash, after=self.stages[-1] if self.stages else "")
            self.stages.append(job)

        # The id of a run is its date, so a second run for a date would only raise the count.
        count = schedule["run_count"] - without_newest
        self.audit.expect(2 * count == len(self.stages), f"{count} runs of two stages have made {len(self.stages)} jobs")

    def finish(self) -> None:
        self.tenant.cli("schedules", "pause", self.name)
        wait_for("the last run", lambda: self.read()["runs"][0]["status"] == "succeeded", RUN_SECONDS_MAX, 1)
        self.hand_runs_to_research(schedule := self.read(), without_newest=False)
        self.tenant.cli("schedules", "delete", self.name)
        self.research.notifications.note_schedule(self.name, schedule["run_count"])
        self.audit.counts.update({"scheduled runs": schedule["run_count"], "skipped runs": schedule["skip_count"]})
