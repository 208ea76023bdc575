"""An upgrade of the servers under the verifying workload of `slotkeeper-chaos`. The agents keep the last release."""

import json
import math
import os
import random
import re
import signal
import time
from contextlib import suppress

from harness import PROGRAM, TARGET, Fleet, Security, Slotkeeper, wait_for
from harness.releases import LAST_LEVEL

from .rolling import INDEXES, RECOVERY_SECONDS, START_SECONDS, Servers, note

CHAOS_PROGRAM = os.path.abspath(os.environ.get("CHAOS_BIN") or TARGET / "debug/examples/slotkeeper-chaos")
# How long the cluster stays half upgraded. A new server leads for half of that time, and an old one for the rest.
HOLD_SECONDS = int(os.environ.get("SLOTKEEPER_UPGRADE_SECONDS", "60"))
# Other work on a small machine may cause an election now and then.
ELECTIONS_MAX = 2 * math.ceil(HOLD_SECONDS / 60)
# An election may interrupt a leadership transfer or a snapshot.
TRIES = 3
# The default timeout of the command line. The workload retries for longer, so a slower call counts as failed.
CALL_DEADLINE_MS = 10_000
SERVED_WITHIN_SECONDS = 5
STATUS_FOR_DATA_OF_A_LATER_RELEASE = 77


class UnfinalizedFleet(Fleet):
    """The last release founds a cluster at level 1 if a member does not answer the first leader."""

    def start_servers(self):
        # The founder, server 0, greets both others, and then gives each its identity.
        second = self.start_server(1)
        wait_for("server 1", lambda: self.opener.open(f"http://{self.servers[1]}/livez", timeout=4), START_SECONDS).close()
        self.start_server(0)
        # No line says that server 1 was greeted. The founder repeats this one after seconds, when that greeting is over.
        self.wait_for_line(f"waiting for a peer.*peer={self.peers[2]}", times=2)

        # Server 1 holds up the second step until server 2 has its identity and is frozen.
        second.send_signal(signal.SIGSTOP)
        third = self.start_server(2)
        self.wait_for_line(f"waiting to tell a peer.*peer={self.peers[1]}")

        third.send_signal(signal.SIGSTOP)
        second.send_signal(signal.SIGCONT)
        self.wait_for_line("a leadership session begins")
        third.send_signal(signal.SIGCONT)

    def wait_for_line(self, pattern, times=1):
        def is_logged():
            return any(len(re.findall(pattern, self.sandbox.log(name))) >= times for name in self.sandbox.processes)

        wait_for(pattern, is_logged, START_SECONDS)


class Workload:
    """Eight clients that allocate and release, and record every call."""

    def __init__(self, fleet):
        self.sandbox, self.report = fleet.sandbox, fleet.folder / "report"
        self.options = ["--servers", ",".join(fleet.servers), "--report", self.report]

        seed = os.environ.get("SLOTKEEPER_FIRST_SEED") or random.randrange(2**31)
        note(f"SLOTKEEPER_FIRST_SEED={seed} repeats this workload")
        # The duration only ends a workload whose test was killed.
        duration = f"{2 * HOLD_SECONDS + 900}s"
        self.sandbox.start("workload", [CHAOS_PROGRAM, "workload", *self.options, "--duration", duration, "--seed", seed])
        self.sandbox.wait_until_ready("workload", self.acknowledged)

    def acknowledged(self):
        return len(re.findall('"kind":"(?:granted|released)"', self.report.read_text()))

    def wait_for_more_than(self, writes):
        wait_for("an acknowledged write", lambda: self.acknowledged() > writes, SERVED_WITHIN_SECONDS)

    def check_no_call_failed(self):
        """The only refusal that a client may see is a lack of slots."""
        # The last line may be incomplete.
        for call in map(json.loads, self.report.read_text().splitlines()[:-1]):
            assert call.get("kind") != "refused" or call["code"] == "insufficient_resources", f"a call was refused: {call}"
            if call.get("tries"):
                assert call["ended_ms"] - call["began_ms"] <= CALL_DEADLINE_MS, f"a call took too long: {call}"

    def stop(self):
        self.sandbox.terminate("workload", 210)
        status = self.sandbox.processes.pop("workload").returncode
        assert status == 0, f"the workload has ended with status {status}: {self.sandbox.log('workload')[-2000:]}"

    def check_history(self):
        status = self.sandbox.start("verdict", [CHAOS_PROGRAM, "verdict", *self.options]).wait(240)
        assert status == 0, f"the verdict has status {status}: {self.sandbox.log('verdict')[-4000:]}"


class UpgradeUnderLoad:
    def __init__(self, sandbox, earlier, unfinalized):
        assert os.access(CHAOS_PROGRAM, os.X_OK), f"{CHAOS_PROGRAM} is missing; run `cargo build --examples`, or set CHAOS_BIN"
        self.earlier = earlier
        self.first_level = 1 if unfinalized else LAST_LEVEL
        self.elections = 0

        # With the smallest interval, a server that is down for a moment needs a snapshot.
        options = {"security": Security.NONE, "work_user": None, "server_options": ["--snapshot-interval", 100]}
        self.fleet = (UnfinalizedFleet if unfinalized else Fleet)(sandbox, program=earlier, **options)
        for name in ("agent-1", "agent-2"):
            self.fleet.start_agent(name, ["--slots", 8])

        self.servers = Servers(self.fleet)
        self.servers.wait_until_all_serve()
        self.servers.wait_for_level(self.first_level)
        self.workload = Workload(self.fleet)

    # The steps of the test

    def upgrade_servers(self):
        servers = self.servers
        old, new, other = servers.leader_and_followers()
        self.first_upgraded = new

        term = servers.view(old)["term"]
        servers.replace(new, PROGRAM)
        self.wait_for_snapshots(new, 1)
        # After an election that nobody asked for, the new server may have led already.
        if servers.term(old) == term:
            servers.wait_for_level(self.first_level)

        self.transfer_leadership(old, new)
        servers.wait_for_level(LAST_LEVEL)
        self.hold_under(new, HOLD_SECONDS / 2)
        self.check_snapshot_transfer(new, other)

        self.transfer_leadership(new, old)
        self.hold_under(old, HOLD_SECONDS / 2)
        servers.wait_for_level(LAST_LEVEL)

        servers.replace(other, PROGRAM)
        self.check_finalize_is_refused(new, old)
        # An old leader hands over by itself when it stops.
        self.make_leader(old)
        servers.replace(old, PROGRAM)

    def roll_back_and_upgrade_again(self):
        """The server has led new servers only, and the new program wrote both snapshots that it keeps."""
        index = self.first_upgraded
        self.make_leader(index)
        self.wait_for_snapshots(index, 1)
        self.servers.wait_for_level(LAST_LEVEL)

        self.servers.replace(index, self.earlier)
        self.hold_under(index, 0)
        self.servers.wait_for_level(LAST_LEVEL)
        self.servers.replace(index, PROGRAM)

    def finalize(self):
        self.fleet.output("finalize-upgrade")
        self.servers.wait_for_level(LAST_LEVEL + 1)

        # The old program must now refuse a directory, and leave it usable for the new one.
        _, follower, _ = self.servers.leader_and_followers()
        self.servers.stop(follower)
        status = self.servers.launch(follower, self.earlier).wait(RECOVERY_SECONDS)
        assert status == STATUS_FOR_DATA_OF_A_LATER_RELEASE, f"the old program has ended with status {status}"
        self.servers.start(follower, PROGRAM)
        self.hold_under(follower, 0)

    def finish_work(self):
        self.workload.check_no_call_failed()
        self.servers.wait_until_all_serve()
        self.workload.stop()
        self.servers.check_all_run()
        self.workload.check_history()

    # Leadership

    def request_transfer(self, target):
        with suppress(OSError):
            return self.fleet.run("transfer-leadership", "--to", self.servers.node_id(target)).returncode == 0

    def make_leader(self, index):
        def takes_over():
            if self.servers.leader() == index:
                return True
            self.request_transfer(index)
            return self.servers.leader() == index

        wait_for(f"server {index} to take over leadership", takes_over, RECOVERY_SECONDS)

    def transfer_leadership(self, source, target):
        """The request must succeed in one term. An election that the target wins after a failed transfer does not count."""
        for _ in range(TRIES):
            self.make_leader(source)
            term = self.servers.term(source)
            if (
                term
                and self.request_transfer(target)
                and self.servers.leader() == target
                and self.servers.term(target) == term + 1
            ):
                return note(f"server {source} has transferred leadership to server {target}")

        raise AssertionError(f"server {source} does not transfer leadership to server {target}")

    def hold_under(self, leader, seconds):
        """Counts the elections in that time, and moves leadership back after each. A write must be acknowledged."""
        self.make_leader(leader)
        note(f"server {leader} leads for at least {seconds} s")
        writes, end = self.workload.acknowledged(), time.monotonic() + seconds

        while time.monotonic() < end:
            # Several terms within a second are one election whose votes were split.
            before = self.servers.term(leader)
            time.sleep(1)
            after = self.servers.term(leader)
            if before and after and before != after:
                self.elections += 1
            assert self.elections <= ELECTIONS_MAX, f"{self.elections} elections in {HOLD_SECONDS} s that nobody asked for"
            self.make_leader(leader)

        self.workload.wait_for_more_than(writes)

    def check_finalize_is_refused(self, leader, old):
        """The refusal must name the old server, and no other."""
        self.make_leader(leader)
        done = Slotkeeper([self.fleet.servers[leader]]).run("finalize-upgrade")
        assert done.returncode == 1 and "upgrade_blocked" in done.stderr, done

        named = [index for index in INDEXES if f"{self.fleet.servers[index]} runs release" in done.stdout + done.stderr]
        assert named == [old], done

    # Snapshots

    def wait_for_snapshots(self, index, count):
        def saved():
            return self.servers.log(index).count("snapshot saved")

        goal = saved() + count
        wait_for(f"{count} more snapshots of server {index}", lambda: saved() >= goal, 120)

    def check_snapshot_transfer(self, new_leader, old):
        """Keeps the old server down until the leader has purged the log that it lacks."""
        self.make_leader(new_leader)
        sender = self.servers.node_id(new_leader)

        for _ in range(TRIES):
            self.make_leader(new_leader)
            self.servers.stop(old)
            offset = len(self.servers.log(old))
            # A leader keeps the log back to the snapshot before its newest one.
            self.wait_for_snapshots(new_leader, 3)
            self.servers.start(old, self.earlier)

            with suppress(TimeoutError):
                return wait_for(
                    "the snapshot",
                    lambda offset=offset: has_installed_snapshot(self.servers.log(old)[offset:], sender),
                    RECOVERY_SECONDS,
                )

        raise AssertionError(f"the old server {old} installs no snapshot from the new server {new_leader}")


def has_installed_snapshot(log, sender):
    """A server also logs an installation when it starts, so only one that follows a transfer counts."""
    _, *transfers = log.split("receiving a snapshot")
    return any(f"from=node {sender} " in text.partition("\n")[0] and "installed a snapshot" in text for text in transfers)
