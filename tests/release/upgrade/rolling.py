"""Three servers whose programs a test replaces one by one."""

import os
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

from harness import PROGRAM, wait_for

INDEXES = (0, 1, 2)
TERMINATE_SECONDS = 20
START_SECONDS = 60
# How long a server may take to lead when it is asked to, or to learn what the others know.
RECOVERY_SECONDS = int(os.environ.get("CHAOS_RECOVERY_SECONDS", "20"))


def note(text):
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


class Servers:
    """The servers of a fleet. The fleet's commands use this tree's program."""

    def __init__(self, fleet):
        self.fleet, self.sandbox = fleet, fleet.sandbox
        fleet.program = PROGRAM

    def log(self, index):
        return self.sandbox.log(f"server-{index}")

    def view(self, index):
        """What one server knows of the cluster, without asking the leader."""
        return self.fleet.ask_server(index, "/v1/cluster?consistency=stale")

    def node_id(self, index):
        return self.fleet.ask_server(index, "/readyz")["node_id"]

    def term(self, index):
        """None if the server does not answer."""
        with suppress(OSError):
            return self.view(index)["term"]

    def leader(self):
        """The index of the leader that two servers agree on, or None."""
        votes = Counter()
        for index in INDEXES:
            with suppress(OSError):
                cluster = self.fleet.ask_server(index, "/v1/cluster")
                votes.update(member["api_addr"] for member in cluster["members"] if member["node_id"] == cluster.get("leader_id"))
        return next((self.fleet.servers.index(address) for address, count in votes.items() if count >= 2), None)

    def leader_and_followers(self):
        def roles():
            leader = self.leader()
            return leader is not None and [leader, *(index for index in INDEXES if index != leader)]

        return wait_for("a leader", roles, RECOVERY_SECONDS)

    def check_all_run(self):
        for name, process in self.sandbox.processes.items():
            assert process.poll() is None, f"{name} has ended with status {process.returncode}: {self.sandbox.log(name)[-500:]}"

    def wait_until_all_serve(self):
        def all_serve():
            self.check_all_run()
            return self.leader() is not None and all(self.fleet.ask_server(index, "/readyz") for index in INDEXES)

        wait_for("all servers to serve", all_serve, START_SECONDS)

    def wait_for_level(self, level):
        for index in INDEXES:
            what = f"feature level {level} on server {index}"
            wait_for(what, lambda index=index: self.view(index)["feature_level"] == level, RECOVERY_SECONDS)
        note(f"the feature level is {level}")

    def stop(self, index):
        self.check_all_run()
        note(f"stop server {index}")
        self.sandbox.terminate(f"server-{index}", TERMINATE_SECONDS)

        status = self.sandbox.processes[f"server-{index}"].returncode
        assert status == 0, f"server {index} has ended with status {status}: {self.log(index)[-500:]}"

    def launch(self, index, program):
        """Returns the new process at once."""
        note(f"start server {index} with {program}")
        self.fleet.program = program
        process = self.fleet.start_server(index)
        self.fleet.program = PROGRAM
        return process

    def start(self, index, program):
        process = self.launch(index, program)
        self.wait_until_all_serve()
        assert Path(f"/proc/{process.pid}/exe").samefile(program), f"server {index} does not run {program}"

    def replace(self, index, program):
        self.stop(index)
        self.start(index, program)
