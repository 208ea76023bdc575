"""The service of the queue `web`. Each round updates it under the requests of a client that never retries."""

import contextlib
from collections.abc import Set

from audit import SERVICE, Audit
from cluster.services import REPLICA, SYSTEM_PYTHON, Service
from harness import HUB, wait_for
from hosts import AGENTS, SERVERS, Hosts

REPLICAS = 3
UPDATE_SECONDS = 300
# A replica answers with what its set-up has written, so the environment of another version shows.
SETUP = 'sleep 2; echo $VERSION >"$SLOTKEEPER_SETUP_DIR/version"'
COMMAND = f'VERSION=$(cat "$SLOTKEEPER_SETUP_DIR/version") exec {SYSTEM_PYTHON} {REPLICA.name}'


class Web:
    def __init__(self, hosts: Hosts, audit: Audit) -> None:
        self.audit = audit
        keys = {"replicas": REPLICAS, "cpus": 0.25, "mem": "64M", "setup": SETUP, "command": ["sh", "-c", COMMAND]}
        self.service = Service(hosts.sandbox, hosts.add_tenant("web"), SERVICE, **keys)
        self.good_version = self.newest_version = 0
        self.update()
        self.service.wait()

        self.client = contextlib.ExitStack()
        self.traffic = self.client.enter_context(self.service.traffic())
        self.judged = 0

    def update(self) -> None:
        self.newest_version += 1
        self.service.submit(self.newest_version, LISTEN_ON="0.0.0.0")

    def check(self, disturbed: Set[str], drained: Set[str]) -> None:
        self.wait_for_update(is_disturbed=bool(disturbed - SERVERS.keys()))
        self.check_version()

        # Without a leader, no replacement starts before the deadline of a drain.
        excused = disturbed | drained if disturbed & SERVERS.keys() else disturbed
        failures, self.judged = self.traffic.failures[self.judged :], len(self.traffic.failures)
        unexplained = [failure for failure in failures if not self.is_on_one_of(failure, excused)]
        self.audit.expect(not unexplained, f"no fault explains {len(unexplained)} failed requests: {unexplained[:3]}")

    def wait_for_update(self, is_disturbed: bool) -> None:
        def outcome() -> dict:
            status = self.service.status()
            return status if status["status"] in ("serving", "rolled_back") else {}

        status = wait_for("the outcome of the service's update", outcome, UPDATE_SECONDS, 1)
        self.audit.counts[f"updates {status['status']}"] += 1
        if status["status"] == "serving":
            self.good_version = self.newest_version
            return

        self.audit.expect(is_disturbed, f"no fault explains the rollback of {status}")
        self.service.owner.output("jobs", "rollback", SERVICE)
        self.service.wait()

    def check_version(self) -> None:
        def follows_the_replicas() -> bool:
            return {replica["endpoint"] for replica in self.service.replicas().values()} == set(self.traffic.addresses)

        wait_for("the client's endpoints", follows_the_replicas, 60, 1)
        self.traffic.wait_for_requests(1)
        before = self.traffic.answers.copy()
        self.traffic.wait_for_requests(10 * REPLICAS)

        answers = self.traffic.answers.copy() - before
        self.audit.expect(answers.keys() == {str(self.good_version)}, f"version {self.good_version} answers {answers}")

    @staticmethod
    def is_on_one_of(failure: str, machines: Set[str]) -> bool:
        """The workers of the pool share the hub's address."""
        host = failure.partition(":")[0]
        if host in AGENTS.values():
            return any(AGENTS.get(name) == host for name in machines)
        return host == HUB and bool(machines - AGENTS.keys() - SERVERS.keys())

    def finish(self) -> None:
        self.client.close()
        late = self.traffic.failures[self.judged :]
        self.audit.expect(not late, f"requests have failed after the last fault: {late[:3]}")
        self.audit.counts.update({"requests": self.traffic.sent, "requests to faulty machines": self.judged})
        self.service.owner.output("jobs", "delete", SERVICE)
