"""Runs docs/guides/services.md on the guide's cluster, while a client that never retries calls the service through HAProxy."""

import contextlib
import re
import shutil
import subprocess
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException

import pytest
from harness import PATIENCE_SECONDS, PROGRAM, TOP, Fleet, clean_environment, free_ports, http, tools, wait_for
from harness.suites import tool

PAGE = (TOP / "docs/guides/services.md").read_text()
EXAMPLE = TOP / "examples/scoring"
WORKERS = ["worker-1", "worker-2"]
TRANSACTION = {"amount": 900, "previous_amount": 0.5}
REQUEST_INTERVAL_SECONDS = 0.05


@tool
def service_guide_tools():
    tools.debian("curl", "socat")


@pytest.fixture
def fleet(sandbox):
    fleet = Fleet(sandbox)
    # A busy machine must not lose a worker.
    fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})
    for name in WORKERS:
        fleet.start_agent(name, ["--allow-commands", "--total-profile", "cpu=4,heap=8GiB", "--slots", 4])
    yield fleet

    # An orderly end takes several seconds, and the sandbox ends the replicas anyway.
    for name in WORKERS:
        sandbox.kill(name)
    fleet.kill_servers()


def blocks(text, language):
    return re.findall(f"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


def replaced(text, changes):
    for old, new in changes.items():
        assert old in text, f"the page lacks {old}"
        text = text.replace(old, str(new))
    return text


class Reader:
    """Alice, in a copy of the example. Her page has free ports, and a socket in the sandbox."""

    def __init__(self, sandbox, alice):
        self.sandbox, self.alice = sandbox, alice
        self.project = shutil.copytree(EXAMPLE, sandbox.folder / "scoring")
        self.socket = sandbox.folder / "admin.sock"
        self.proxy_port, self.forwarded_port = free_ports(2)

        changes = {"bind :": "bind 127.0.0.1:", ":8080": f":{self.proxy_port}", "score 9000": f"score {self.forwarded_port}"}
        # HAProxy's retries would hide a request to a replica that does not listen.
        changes |= {"retries 3": "retries 0", "/run/haproxy/admin.sock": self.socket}
        self.page = replaced(PAGE, changes)
        self.unread = len(blocks(self.page, "console"))

        programs = sandbox.folder / "bin"
        programs.mkdir()
        (programs / "slotkeeper").symlink_to(PROGRAM)
        self.variables = clean_environment() | {"XDG_CONFIG_HOME": str(alice.home), "XDG_CACHE_HOME": str(alice.home)}
        self.variables["PATH"] = f"{programs}:{self.variables['PATH']}"

    def follow(self, heading):
        """Runs the commands of a section, and compares their output. `...` stands for any text."""
        section = self.page.split(f"\n## {heading}\n")[1].split("\n## ")[0]
        for block in blocks(section, "console"):
            self.unread -= 1
            for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
                command, _, expected = step.partition("\n")
                # A person types more slowly than HAProxy follows a change.
                if command.startswith("curl"):
                    self.wait_for_haproxy()
                self.check(command, expected.strip())

    def check(self, command, expected):
        options = {"cwd": self.project, "env": self.variables, "stdin": subprocess.DEVNULL, "timeout": PATIENCE_SECONDS}
        done = subprocess.run(["bash", "-c", command], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, **options)
        assert (done.returncode != 0) == expected.startswith("error:"), f"{command}: {done.returncode}\n{done.stdout}"

        # The page leaves out the lines of progress before a result.
        pattern = ".*".join(map(re.escape, expected.split("...")))
        assert re.search(f"^{pattern}\\Z", done.stdout.strip(), re.DOTALL | re.MULTILINE), f"{command}\n{done.stdout}"

    def start(self, name, language):
        """Starts the page's only block in this language."""
        (script,) = blocks(self.page, language)
        return self.sandbox.start(name, ["bash", "-c", script], cwd=self.project, env=self.variables)

    def start_haproxy(self):
        (config,) = blocks(self.page, "haproxy")
        file = self.sandbox.folder / "haproxy.cfg"
        file.write_text(config)
        self.sandbox.start("haproxy", ["haproxy", "-db", "-n", 200, "-f", file])
        self.sandbox.wait_until_ready("haproxy", self.socket.exists)

    def proxied(self):
        """The addresses to which HAProxy sends requests."""
        command = ["socat", "-", f"UNIX-CONNECT:{self.socket}"]
        table = subprocess.check_output(command, input="show servers state score\n", text=True, timeout=PATIENCE_SECONDS)
        rows = [line.split() for line in table.strip().splitlines()[2:]]
        running = "2"
        return {row[3] for row in rows if row[5] == running}

    def wait_for_haproxy(self):
        def has_the_endpoints():
            return self.proxied() == set(self.alice.output("jobs", "endpoints", "score").split())

        self.sandbox.wait_until_ready("feed", has_the_endpoints)


def ask(port):
    return http(f"http://127.0.0.1:{port}/score", "POST", TRANSACTION)


@contextlib.contextmanager
def steady_requests(port):
    """Yields the number of requests by outcome: the answer's `block`, or the text of an error."""
    outcomes, stop = Counter(), threading.Event()

    def keep_asking():
        while not stop.wait(REQUEST_INTERVAL_SECONDS):
            try:
                outcomes[ask(port)["block"]] += 1
            except (OSError, HTTPException) as error:
                outcomes[repr(error)] += 1

    with ThreadPoolExecutor(1) as pool:
        client = pool.submit(keep_asking)
        try:
            yield outcomes
        finally:
            stop.set()
        client.result()


def test_the_page_shows_the_file_of_the_example():
    assert blocks(PAGE, "yaml") == [(EXAMPLE / "score.yaml").read_text()]


# The default pace adds a minute of waiting, so .ci/run leaves it to .ci/full.
@pytest.mark.parametrize("pace", ["migrate: {ready_after: 1s}\n", ""], ids=["fast_pace", "default_pace"])
def test_the_page_runs_without_a_failed_request(sandbox, fleet, haproxy, service_guide_tools, pace):
    alice = fleet.add_person("alice", "research")
    reader = Reader(sandbox, alice)
    with open(reader.project / "score.yaml", "a") as file:
        file.write(pace)

    reader.follow("Run a service")
    reader.start_haproxy()
    feed = reader.start("feed", "bash")
    reader.follow("Put HAProxy in front")

    with steady_requests(reader.proxy_port) as outcomes:
        reader.follow("Update and roll back")
        reader.follow("Restart and scale")
        reader.wait_for_haproxy()
        wait_for("the withdrawn replicas to stop", lambda: len(sandbox.launched()) == 3)
    assert set(outcomes) == {False, True}, outcomes
    assert len(reader.proxied()) == 3

    reader.follow("Look inside")
    reader.start("forward", "sh")
    assert sandbox.wait_until_ready("forward", lambda: ask(reader.forwarded_port)) == {"score": 0.85, "block": False}
    assert reader.unread == 0

    alice.output("jobs", "delete", "score")
    feed.wait(PATIENCE_SECONDS)
    assert reader.proxied() == set()
