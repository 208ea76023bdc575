"""Checks that the receiver gets one notification for each end of a batch."""

import collections
import contextlib

from audit import SERVICE, Audit
from harness import wait_for
from hosts import Hosts

# The leader's backoff is a quarter of a message's age, and a receiver can be unavailable for a whole round.
DELIVERY_SECONDS = 120


class Notifications:
    """For the batches of one owner, which all have `--notify end,fail`. No other job asks for a message."""

    def __init__(self, hosts: Hosts, audit: Audit, owner: str) -> None:
        self.hosts, self.audit, self.owner, self.receiver = hosts, audit, owner, hosts.receiver
        self.ends: dict[str, list[tuple]] = collections.defaultdict(list)
        self.schedule, self.run_count = "", 0

    def note_schedule(self, name: str, run_count: int) -> None:
        """Each run of the schedule outlasts the next date, so the schedule skips at least one run after each."""
        self.schedule, self.run_count = name, run_count

    def note_end(self, job: str, batch: dict) -> None:
        """A job that is retried ends more than once. The second stage of the schedule reports the success of both."""
        if batch["status"] == "failed":
            self.ends[job].append(("fail", "failed", batch["succeeded"]))
        elif job.endswith("-second"):
            self.ends[job].append(("end", batch["status"], 2 * batch["succeeded"]))
        elif not job.endswith("-first"):
            self.ends[job].append(("end", batch["status"], batch["succeeded"]))

    def messages(self) -> list[dict]:
        """A service reports a rollback without being asked to."""
        return [message for message in list(self.receiver.messages) if message["job_id"] != SERVICE]

    def distinct(self) -> dict[str, dict]:
        """The messages by id, in the order of their first arrival."""
        return {message["id"]: message for message in self.messages()}

    def reported_ends(self) -> dict[str, list[tuple]]:
        """Leaves out skipped runs, and the messages about a job that cannot start, which depend on how long it has waited."""
        ends = collections.defaultdict(list)
        for key, message in self.distinct().items():
            if key in self.receiver.answered_ids and message["status"] not in (None, "waiting", "running"):
                ends[message["job_id"]].append((message["event"], message["status"], message["succeeded"]))
        return ends

    def is_about_skipped_run(self, message: dict) -> bool:
        return (message["event"], message["status"]) == ("fail", None) and message["job_id"].startswith(self.schedule)

    def unreported(self) -> dict[str, list[tuple]]:
        reported = self.reported_ends()
        return {job: ends for job, ends in self.ends.items() if reported[job][: len(ends)] != ends}

    def check_delivery(self) -> None:
        with contextlib.suppress(TimeoutError):
            wait_for("the notifications", lambda: not self.unreported(), DELIVERY_SECONDS, 1)
        assert not (missing := self.unreported()), f"these ends have no fitting notification: {missing}"

    def finish(self) -> None:
        """A surplus message shows only after all jobs have ended and the outbox is empty."""
        self.check_delivery()
        wait_for("an empty outbox", lambda: not self.hosts.api("/v1/notifications")["pending"], DELIVERY_SECONDS, 1)
        expect, distinct = self.audit.expect, self.distinct()

        surplus = {job: ends for job, ends in self.reported_ends().items() if ends != self.ends.get(job)}
        expect(not surplus, f"these jobs have more notifications than ends: {surplus}")
        for message in self.messages():
            expect(message == distinct[message["id"]], f"{message} has the id of {distinct[message['id']]}")
            is_asked_for = message["job_id"] in self.ends or self.is_about_skipped_run(message)
            expect(is_asked_for and message["owner"] == self.owner, f"nobody has asked for {message}")

        # The pause can come before the last run's first skipped date.
        skips = sum(map(self.is_about_skipped_run, distinct.values()))
        expect(
            skips in (self.run_count - 1, self.run_count), f"{skips} notifications of skipped runs follow {self.run_count} runs"
        )

        unanswered = distinct.keys() - self.receiver.answered_ids
        expect(not unanswered, f"the leader has not repeated the unanswered notifications {unanswered}")
        expect(not self.receiver.wrong_signatures, f"{self.receiver.wrong_signatures} notifications have a wrong signature")
        self.audit.counts.update({"notifications": len(distinct), "repeats": len(self.messages()) - len(distinct)})
