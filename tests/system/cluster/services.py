"""A service of `replica.py`, and a client that follows its endpoints. benches/services uses them too."""

import contextlib
import itertools
import json
import shutil
import subprocess
import threading
from collections import Counter
from collections.abc import Iterator
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from harness import Sandbox, Slotkeeper, wait_for

REPLICA = Path(__file__).with_name("replica.py")
# The work users may be unable to run any other Python.
SYSTEM_PYTHON = "/usr/bin/python3"
AGENT = ["--allow-commands", "--address", "127.0.0.1", "--slots", 16, "--total-profile", "cpu=16,heap=16GiB"]
PATIENCE = ["--timeout", "6m"]
REQUEST_PAUSE_SECONDS = 0.02
REQUEST_TIMEOUT_SECONDS = 10


class Traffic:
    """Sends requests to the addresses of `jobs endpoints --watch` in turn, and never retries one."""

    def __init__(self) -> None:
        self.addresses: list[str] = []
        self.listed: set[str] = set()
        # Answers with any status, by version.
        self.answers: Counter[str] = Counter()
        self.failures: list[str] = []
        self.sent = 0
        self.ends = threading.Event()

    def follow(self, watch: subprocess.Popen[str]) -> None:
        for line in watch.stdout or ():
            self.listed |= set(line.split())
            self.addresses = line.split()

        # A watch that has ended must not pass for a list that stays the same.
        self.addresses = []

    def send(self) -> None:
        for turn in itertools.count():
            if self.ends.wait(REQUEST_PAUSE_SECONDS):
                return

            if addresses := self.addresses:
                self.request(addresses[turn % len(addresses)])
            else:
                self.failures.append("no endpoint")
            self.sent += 1

    def request(self, address: str) -> None:
        try:
            with contextlib.closing(HTTPConnection(address, timeout=REQUEST_TIMEOUT_SECONDS)) as connection:
                connection.request("GET", "/")
                answer = connection.getresponse()
                self.answers[answer.read().decode()] += 1
        except (OSError, HTTPException) as error:
            self.failures.append(f"{address}: {error!r}")
            return

        if answer.status != 200:
            self.failures.append(f"{address}: status {answer.status}")

    def wait_for_requests(self, count: int) -> None:
        goal = self.sent + count
        wait_for(f"{count} more requests", lambda: self.sent >= goal)


class Service:
    """`keys` are those of its file, which is in a checkout with the replica's folder."""

    def __init__(self, sandbox: Sandbox, owner: Slotkeeper, name: str, **keys: object) -> None:
        self.sandbox = sandbox
        self.owner = owner
        self.name = name
        self.keys: dict[str, object] = {"name": name, "replicas": 3, "dir": "code", "command": [SYSTEM_PYTHON, REPLICA.name]}
        self.keys |= {"port": "auto", "health": {"http": "/health"}} | keys
        self.check_out(sandbox.folder / f"checkout-{name}")

    def check_out(self, folder: Path) -> None:
        (folder / "code").mkdir(parents=True)
        shutil.copyfile(REPLICA, folder / "code" / REPLICA.name)
        self.checkout = folder

    def write(self, version: object, **variables: object) -> Path:
        env = {name: str(value) for name, value in ({"VERSION": version} | variables).items()}
        file = self.checkout / "service.yaml"
        file.write_text(json.dumps(self.keys | {"env": env}))
        return file

    def submit(self, version: object, **variables: object) -> None:
        self.owner.output("submit", "--spec", self.write(version, **variables))

    def deploy(self, version: object, **variables: object) -> None:
        self.owner.output("submit", "--spec", self.write(version, **variables), "--wait", *PATIENCE)

    def wait(self) -> None:
        self.owner.output("wait", "job", self.name, *PATIENCE)

    def status(self) -> Any:
        return self.owner.api(f"/v1/jobs/{self.name}/replicas")

    def replicas(self, health: str = "serving") -> dict[str, Any]:
        """By allocation."""
        return {replica["allocation_id"]: replica for replica in self.status()["items"] if replica["health"] == health}

    def wait_until_ended(self, allocations: set[str]) -> None:
        wait_for("the old processes to end", lambda: not allocations & self.sandbox.launched().keys())

    @contextlib.contextmanager
    def traffic(self) -> Iterator[Traffic]:
        traffic = Traffic()
        command = self.owner.command("jobs", "endpoints", self.name, "--watch")
        with self.sandbox.start("watch", command, stdout=subprocess.PIPE, text=True) as watch:
            follower = threading.Thread(target=traffic.follow, args=[watch])
            sender = threading.Thread(target=traffic.send)
            follower.start()
            try:
                self.sandbox.wait_until_ready("watch", lambda: traffic.addresses)
                sender.start()
                yield traffic
            finally:
                traffic.ends.set()
                if sender.is_alive():
                    sender.join()
                self.sandbox.kill("watch")
                follower.join()
