"""Compares what the cluster reports of a job with what its tasks have recorded outside the cluster."""

import collections
import json
import math
import re
import tempfile
import time
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from audit import Audit
from copies import copies_with
from harness import Person
from hosts import AGENTS

BOOTED_AT = time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)
# The cluster's time stands still during an outage of the servers, and then catches up.
LAG_SECONDS_MAX = 60


@dataclass
class Record:
    """The lines of one attempt: `UPTIME start JOB TASK ATTEMPT MACHINE`, and perhaps `UPTIME end HOW STATUS`."""

    lines: list[str]

    def words_after(self, kind: str) -> list[str]:
        return next((words[2:] for words in map(str.split, self.lines) if words[1] == kind), [])

    @property
    def end(self) -> str:
        """Empty if the process was killed, or never started."""
        return (self.words_after("end") or [""])[0]

    def time_of(self, line: int) -> float:
        return BOOTED_AT + float(self.lines[line].split()[0])


class Records:
    def __init__(self, shared: Path, audit: Audit, reader: Person) -> None:
        self.shared, self.audit, self.reader = shared, audit, reader
        self.compared: set[str] = set()
        self.counts: collections.Counter[str] = collections.Counter()

    def of(self, attempt: dict) -> Record:
        file = self.shared / f"{attempt['allocation_id']}.record"
        return Record(file.read_text().splitlines() if file.exists() else [])

    def attempts(self, job: str) -> list[dict]:
        return sorted(self.reader.cli("jobs", "tasks", job, "--attempts"), key=lambda attempt: attempt["attempt"])

    def faults_during(self, attempt: dict) -> set[str]:
        record = self.of(attempt)
        start, end = (datetime.fromisoformat(attempt[key]).timestamp() for key in ("started_at", "ended_at"))
        start = record.time_of(0) if record.lines else start
        end = max(end, record.time_of(-1)) if record.end else end + LAG_SECONDS_MAX
        return self.audit.faults_on(attempt["task_manager_id"], start, end)

    def check_statuses(self, job: str, batch: dict, attempts: list[dict]) -> None:
        """For a batch that has ended."""
        last = {attempt["task"]: attempt for attempt in attempts}
        done = sum(attempt["outcome"] == "succeeded" and self.of(attempt).end == "done" for attempt in last.values())
        agrees = done == batch["succeeded"] and (done == batch["tasks"]) == (batch["status"] == "succeeded")
        self.audit.expect(agrees, f"{done} tasks have recorded their success, but {job} is {batch}")
        status = self.reader.run("wait", "job", job).returncode
        self.audit.expect(status == int(done < batch["tasks"]), f"`wait job {job}` exits with {status} after {done} tasks")
        for attempt in attempts:
            is_repeated = attempt["outcome"] == "succeeded" and attempt is not last[attempt["task"]] and not batch["gang"]
            self.audit.expect(not is_repeated, f"a task of {job} ran again after {attempt}")
            peers = [other for other in attempts if batch["gang"] and other["attempt"] == attempt["attempt"]]
            self.check_attempt(job, attempt, peers)
            self.check_single_copy(job, attempt, [other for other in attempts if other["task"] == attempt["task"]])

    def check_single_copy(self, job: str, attempt: dict, attempts_of_task: list[dict]) -> None:
        """A frozen copy keeps the task's lock, but must never run again."""
        record = self.of(attempt)
        if any(line.endswith(" twice") for line in record.lines):
            is_excused = any(self.was_frozen_for_good(other, record.time_of(0)) for other in attempts_of_task)
            self.counts["starts beside a frozen copy"] += is_excused
            self.audit.expect(is_excused, f"two copies ran at once: {job} has {attempt}, and its record {record.lines}")

    def was_frozen_for_good(self, attempt: dict, moment: float) -> bool:
        if attempt["task_manager_id"] not in AGENTS or self.of(attempt).end:
            return False

        log = self.audit.hosts.sandbox.log(attempt["task_manager_id"])
        kill = re.search(rf"^(\S+) .* frozen for ([0-9.]+) s, .* then killed.*{attempt['allocation_id']}", log, re.MULTILINE)
        return kill is not None and 0 <= datetime.fromisoformat(kill[1]).timestamp() - moment <= float(kill[2])

    def check_attempt(self, job: str, attempt: dict, peers: list[dict]) -> None:
        record, faults = self.of(attempt), self.faults_during(attempt)

        def expect(condition: object, problem: str) -> None:
            self.audit.expect(condition, f"{problem}: {job} has {attempt}, its record {record.lines}, its machine {faults}")

        if attempt["allocation_id"] not in self.compared:
            self.compared.add(attempt["allocation_id"])
            self.counts[f"{attempt['outcome']}/{record.end or 'no end'}"] += 1
        place = [job, str(attempt["task"]), str(attempt["attempt"]), attempt["task_manager_id"]]
        expect(record.words_after("start") in (place, []), "another task has run")
        expect(attempt["outcome"] != "succeeded" or record.end == "done", "an unfinished task has succeeded")
        if attempt["cause"] == "exited" and record.end:
            expect(attempt["exit_code"] == int(record.words_after("end")[1]), "the exit status differs")
        if record.end in ("bad_machine", "full_disk"):
            expect(record.end in faults, "no fault explains the failure")
        elif record.end == "peer_gone":
            expect(any(map(self.is_disturbed, peers)), "no fault explains the loss of a rank")
        elif attempt["cause"] == "start_failed":
            expect(faults, "no fault explains the failed start")
        elif attempt["outcome"] == "failed":
            expect(record.end == "mistake", "no fault explains the failure")
        elif attempt["outcome"] == "interrupted" and attempt["cause"] == "exited":
            expect(faults or any(map(self.is_disturbed, peers)), "no fault explains the exit")

    def is_disturbed(self, attempt: dict) -> bool:
        """`Audit.check_ends` judges the other causes."""
        return bool(self.faults_during(attempt)) or attempt["cause"] not in ("exited", "gang_stopped")

    def may_lack_output(self, attempt: dict) -> bool:
        is_worker_lost = self.audit.faults_on(attempt["task_manager_id"], 0, math.inf) & {"kill_worker", "notice"}
        return bool(is_worker_lost) or "full_disk" in self.faults_during(attempt)

    def check_log(self, attempt: dict, log: list[str], warnings: str) -> None:
        recorded = self.of(attempt).lines
        # A kill can come between the output of a line, its record, and the supervisor's read.
        is_cut_by_kill = attempt["outcome"] == "interrupted" and attempt["exit_code"] is None and len({*log} ^ {*recorded}) <= 1
        # A full disk can cut the last line.
        has_only_recorded = len(log) <= len(recorded) and all(any(known.startswith(line) for known in recorded) for line in log)
        is_named_gap = has_only_recorded and bool(warnings) and self.may_lack_output(attempt)
        self.counts["logs with a named gap"] += log != recorded and is_named_gap
        agrees = log == recorded or is_cut_by_kill or is_named_gap
        self.audit.expect(agrees, f"the log {log} of {attempt} is not its record {recorded}; `logs` says: {warnings}")

    def check_logs(self, job: str, attempts: list[dict]) -> None:
        for number in sorted({attempt["attempt"] for attempt in attempts}):
            printed = self.reader.run("--output", "json", "logs", job, "--attempt", number)
            lines = [json.loads(line) for line in printed.stdout.splitlines()]
            for attempt in (attempt for attempt in attempts if attempt["attempt"] == number):
                log = [line["line"] for line in lines if line["allocation_id"] == attempt["allocation_id"]]
                if log != self.of(attempt).lines:
                    # Only a warning about this attempt counts.
                    alone = self.reader.run("logs", job, "--attempt", number, "--task", attempt["task"])
                    warnings = [line for line in alone.stderr.splitlines() if not line.startswith("note:")]
                    self.check_log(attempt, log, " ".join(warnings) if printed.stderr else "")

    def check_results(self, job: str, attempts: list[dict], input_hash: str, is_required: bool) -> None:
        with tempfile.TemporaryDirectory() as folder:
            copied = self.reader.run("cp", f"{job}:result.txt", folder, "--all-tasks")
            for attempt in (attempt for attempt in attempts if attempt["outcome"] == "succeeded"):
                file = Path(folder, str(attempt["task"]), "result.txt")
                found = file.read_text() if file.exists() else None
                expected = f"{attempt['allocation_id']} {input_hash}\n"
                if is_required:
                    count = copies_with(self.audit.hosts.folder, job, expected)
                    self.counts["acknowledged results"] += 1
                    self.audit.expect(count >= 2, f"{count} servers have the acknowledged result of {attempt} of {job}")
                is_named_gap = not is_required and found is None and copied.returncode != 0 and self.may_lack_output(attempt)
                self.counts["results with a named gap"] += is_named_gap
                agrees = found == expected or is_named_gap
                self.audit.expect(agrees, f"the result of {attempt} of {job} is {found!r}; `cp` says: {copied.stderr}")

    def check_all_are_known(self) -> None:
        unknown = {file.stem for file in self.shared.glob("*.record")} - self.compared
        self.audit.expect(not unknown, f"the cluster lists no attempt for the records {unknown}")
