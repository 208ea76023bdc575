"""Checks that each allocation ends for a cause that a fault explains, and that nothing is left over."""

import collections
import contextlib
import json
import math
import os
import time
from collections.abc import Container
from dataclasses import dataclass, field
from pathlib import Path

from harness import wait_for
from hosts import AGENTS, Hosts, processes

BY_THE_OWNER = ("released", "job_finished", "requirement_lowered")
SERVICE = "web"


@dataclass
class Fault:
    name: str
    machine: str
    start: float = field(default_factory=time.time)
    end: float = math.inf


def is_research(job: str) -> bool:
    return not job.startswith(("flink.", "reclaim-", SERVICE))


class Audit:
    def __init__(self, hosts: Hosts) -> None:
        self.hosts, self.file, self.checked = hosts, hosts.folder / "events.json", 0
        self.causes: collections.Counter[str] = collections.Counter()
        # What the run has exercised, for its last line.
        self.counts: collections.Counter[str] = collections.Counter()
        # The network namespace of each cgroup's work names its machine.
        self.cgroups: dict[Path, str] = {}
        self.violations: list[str] = []
        self.faults: list[Fault] = []
        # One command follows the events through all faults.
        with self.file.open("w") as output:
            hosts.sandbox.start("events", hosts.command("--output", "json", "events", "--follow"), stdout=output)

    def expect(self, condition: object, violation: str) -> None:
        """A violation fails the run at its end, so that one run can find several."""
        if not condition:
            print(f"    violation: {violation}", flush=True)
            self.violations.append(violation)

    def faults_on(self, machine: str, start: float, end: float) -> set[str]:
        return {fault.name for fault in self.faults if fault.machine == machine and fault.start <= end and start <= fault.end}

    def events(self, kind: str) -> list[dict]:
        assert self.hosts.sandbox.processes["events"].poll() is None, "`events --follow` has ended"
        return [event for event in map(json.loads, self.file.read_text().split("\n")[:-1]) if event["kind"] == kind]

    def was_notice_withdrawn(self, allocation: str) -> bool:
        notices = [event for event in self.events("allocation_revoking") if event["allocation_id"] == allocation]
        return bool(notices) and "revoke_at" not in notices[-1]

    def check_ends(self, disturbed: Container[str], drained: Container[str], may_restart: bool, is_long_outage: bool) -> None:
        """Judges the allocations that have ended since the last call."""
        ended = self.events("allocation_ended")[self.checked :]
        self.checked += len(ended)
        for event in ended:
            cause, place, job = event.get("cause", event["reason"]), event["task_manager_id"], event["job_id"]
            self.causes[cause] += 1
            if job == SERVICE:
                # An update moves each replica.
                is_explained = cause in ("moved", *BY_THE_OWNER) or place in disturbed or place in drained
            elif cause in ("exited", "start_failed"):
                # `Records` judges each attempt of a task. A spare can fail without a restart of the Flink job.
                is_explained = is_research(job) or may_restart or place in disturbed
            elif cause in ("preempted", "gang_stopped"):
                is_explained = is_research(job)
            elif cause == "drain_deadline" and is_research(job) and self.was_notice_withdrawn(event["allocation_id"]):
                # The agent had obeyed the notice of a preemption before the leader withdrew it.
                is_explained = True
            elif cause in ("drain_deadline", "moved"):
                is_explained = place in drained
            elif cause.startswith("task_manager_"):
                is_explained = place in disturbed or (is_long_outage and is_research(job))
            else:
                is_explained = cause in BY_THE_OWNER and not is_research(job)
            self.expect(is_explained, f"no fault explains {event}")

    def note_cgroups(self) -> None:
        for pid in self.hosts.sandbox.launched().values():
            with contextlib.suppress(OSError):
                for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines():
                    _, controller, path = line.split(":", 2)
                    if "/slotkeeper-" in path:
                        self.cgroups[Path(f"/sys/fs/cgroup/{controller}{path}")] = os.readlink(f"/proc/{pid}/ns/net")

    def remove_idle_cgroups(self, machine: str) -> None:
        """A supervisor keeps an empty cgroup for a second, and no record names it. The end of a real machine removes it."""
        network = os.readlink(f"/proc/{self.hosts.namespace_holder(machine)}/ns/net")
        for path in (path for path, owner in self.cgroups.items() if owner == network):
            # The kernel refuses to remove a cgroup that has a process.
            with contextlib.suppress(OSError):
                path.rmdir()

    def leftovers(self) -> dict[str, list]:
        hosts, folder, granted = self.hosts, self.hosts.folder, self.events("allocation_granted")
        ends = collections.Counter(event["allocation_id"] for event in self.events("allocation_ended"))
        tasks = [event for event in granted if is_research(event["job_id"])]
        task_folders = (folder / event["task_manager_id"] / event["allocation_id"] for event in tasks)
        found = {name: hosts.api(f"/v1/{name}")["items"] for name in ("allocations", "workers", "elections", "schedules")} | {
            "grants without exactly one end": [event for event in granted if ends[event["allocation_id"]] != 1],
            "tokens of workers": [token for token in hosts.api("/v1/tokens")["items"] if "pool" in token["name"]],
            "launched processes": list(hosts.sandbox.launched()),
            "directories of deleted batches": [path for path in task_folders if path.exists()],
            "stored results": [path for path in folder.glob("server-*/store/jobs/**/*") if path.is_file()],
            "scratch directories": list(folder.glob("agent-*/*/scratch")),
            "directories of workers": [path for path in folder.glob("pool/*/*") if path.is_dir()],
            "cgroups": [path for path in self.cgroups if path.exists()],
        }
        return {kind: items for kind, items in found.items() if items}

    def check_leftovers(self) -> None:
        try:
            wait_for("the clean-up", lambda: not self.leftovers(), 120, 2)
        except TimeoutError:
            raise AssertionError(f"left over: {self.leftovers()}") from None

    def check_shutdown(self) -> None:
        sandbox = self.hosts.sandbox
        for name in reversed(sandbox.processes):
            sandbox.stop(name)
            if name in AGENTS or name.startswith("server"):
                assert sandbox.processes[name].returncode == 0, f"{name} did not stop cleanly"
                assert "panicked" not in (sandbox.folder / f"{name}.log").read_text(), f"{name} has panicked"
        wait_for("every process to end", lambda: {int(process.name) for process in processes()} == {1, os.getpid()}, 30)
        hosts = self.hosts
        hosts.unmount(*(hosts.folder / name for name in AGENTS))
