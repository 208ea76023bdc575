"""Real Slotkeeper servers and agents on loopback, for the Flink tests, scenarios and benchmarks.

Every wait is bounded. Signals go only to processes that this module started, and to the work that they launched.
"""

import contextlib
import fcntl
import json
import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Sequence
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target"))
PROGRAM = os.environ.get("SLOTKEEPER_BIN", str(TARGET / "debug/slotkeeper"))
# Long enough for several JVMs that start on a busy machine.
PATIENCE_SECONDS = 420


def make_opener(*handlers):
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), *handlers)


_opener = make_opener()


def http(url, method="GET", body=None, timeout=10, opener=_opener):
    """Sends JSON and returns the answer's JSON. Raises OSError if there is no answer or it is an error."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
    with opener.open(request, timeout=timeout) as answer:
        return json.load(answer)


def wait_for(what, condition, seconds=PATIENCE_SECONDS, interval=0.2):
    """Returns the first true value of `condition`. A server that does not answer counts as false."""
    deadline, error = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except OSError as failure:
            error = failure
        time.sleep(interval)
    raise TimeoutError(f"waited {seconds} s for {what}; last error: {error}")


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [listener.getsockname()[1] for listener in sockets]


class Sandbox:
    """A temporary folder and the processes that write to it. The folder is kept, and named, after a failure."""

    def __init__(self):
        self.folder = Path(tempfile.mkdtemp(prefix="slotkeeper-flink.")).resolve()
        self.processes = {}

    def __enter__(self):
        return self

    def __exit__(self, error_type, *_):
        for name in reversed(list(self.processes)):
            self.stop(name)
        self.end_launched()
        if error_type is None:
            shutil.rmtree(self.folder)
        else:
            print(f"logs and data are in {self.folder}", flush=True)

    def launched(self) -> dict[str, int]:
        """The process id of each allocation whose working directory is in this folder."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                folder = (process / "cwd").readlink()
                if folder.name == "work" and folder.is_relative_to(self.folder):
                    parent = (process / "stat").read_text().rpartition(") ")[2].split()[1]
                    if Path(f"/proc/{parent}/cwd").readlink() != folder:
                        found[folder.parent.name] = int(process.name)
        return found

    def end_launched(self) -> None:
        """A supervisor kills its work when its socket is gone, and locks the work directory until then."""
        for folder in [Path(parent) for parent, names, _ in os.walk(self.folder) if "supervisors" in names]:
            shutil.rmtree(folder / "supervisors", ignore_errors=True)
            with contextlib.suppress(FileNotFoundError):
                lock = os.open(folder, os.O_RDONLY)
                wait_for("the work to end", lambda lock=lock: fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB) is None)
                os.close(lock)

    def start(self, name, command, **options):
        with open(self.folder / f"{name}.log", "ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.processes[name] = subprocess.Popen([str(word) for word in command], **{**streams, **options})
        return self.processes[name]

    def stop(self, name):
        process = self.processes[name]
        if process.poll() is not None:
            return
        # A test may have left a process or launched work paused.
        for pid in [process.pid, *self.launched().values()]:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGCONT)
        process.terminate()
        try:
            process.wait(40)
        except subprocess.TimeoutExpired:
            self.kill(name)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()


class Slotkeeper:
    """A client of running servers."""

    def __init__(self, servers, program=PROGRAM):
        self.program = program
        self.servers, self.scheme, self.opener, self.options = servers, "http", _opener, []

    def use_credentials(self, ca, token_file):
        self.scheme, self.options = "https", ["--tls-ca", ca, "--token-file", token_file]
        self.opener = make_opener(urllib.request.HTTPSHandler(context=ssl.create_default_context(cafile=ca)))
        self.opener.addheaders = [("Authorization", f"Bearer {token_file.read_text().strip()}")]

    def command(self, *arguments):
        return [
            self.program,
            "--servers",
            ",".join(self.servers),
            "--timeout",
            "30s",
            "--yes",
            *map(str, [*self.options, *arguments]),
        ]

    def run(self, *arguments):
        return subprocess.run(self.command(*arguments), capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)

    def cli(self, *arguments):
        """Runs a command that must succeed, and returns its JSON."""
        done = self.run("--output", "json", *arguments)
        if done.returncode != 0:
            raise AssertionError(f"slotkeeper {arguments} exited with {done.returncode}: {done.stderr}")
        return json.loads(done.stdout)

    def api(self, path, method="GET", body=None):
        """Calls the first server that answers, and waits out an election."""

        def attempt():
            for server in self.servers:
                try:
                    return [http(f"{self.scheme}://{server}{path}", method, body, opener=self.opener)]
                except OSError as error:
                    if 400 <= getattr(error, "code", 0) < 500:
                        raise AssertionError(f"{method} {path}: {error.read()}") from error
            return None

        return wait_for(f"an answer to {path}", attempt, 60)[0]

    def allocations(self, job):
        """The job's allocations by id."""
        return {held["allocation_id"]: held for held in self.api("/v1/allocations")["items"] if held["job_id"] == job}


class Fleet(Slotkeeper):
    """Servers, and agents that offer one Flink installation. Each starts with the current `program`."""

    def __init__(
        self, sandbox, flink_home=None, agents=0, server_options=(), is_secure=False, host="127.0.0.1", servers=3, program=PROGRAM
    ):
        self.host = host
        ports = [f"{host}:{port}" for port in free_ports(2 * servers)]
        super().__init__(ports[:servers], program)
        self.sandbox, self.peers, self.server_options = sandbox, ports[servers:], list(server_options)
        if is_secure:
            self.secure()
        for index in range(servers):
            self.start_server(index)
        self.api("/v1/overview")
        self.flink_home = flink_home
        for index in range(agents):
            self.start_agent(f"agent-{index}")

    def secure(self):
        """Makes the servers demand TLS and tokens, and this client an administrator."""
        folder = self.secrets = self.sandbox.folder / "secrets"
        self.create_certificates()
        self.ca, admin = folder / "ca.pem", folder / "admin.token"
        admin.write_text(secrets.token_hex(32))
        self.server_options += ["--tls-cert", folder / "server.pem", "--tls-key", folder / "server-key.pem", "--tls-ca", self.ca]
        self.server_options += ["--auth", "required", "--admin-token-file", admin]
        self.use_credentials(self.ca, admin)

    def create_certificates(self) -> None:
        for words in (["ca"], ["cert", "server", "--host", self.host]):
            subprocess.run([self.program, "tls", *words, "--dir", self.secrets], check=True, stdout=subprocess.DEVNULL)

    def renew_ca(self) -> None:
        """Restarts all servers with a certificate of another CA, which replaces the old one in its file."""
        for index in range(3):
            self.sandbox.kill(f"server-{index}")
        for file in self.secrets.glob("*.pem"):
            file.unlink()
        self.create_certificates()
        self.use_credentials(self.ca, self.secrets / "admin.token")
        for index in range(3):
            self.start_server(index)

    def create_token(self, name, *options):
        """Returns the file of a new token."""
        done, file = self.run("tokens", "create", name, *options), self.secrets / f"{name}.token"
        assert done.returncode == 0, done.stderr
        file.write_text(done.stdout)
        return file

    def start_server(self, index):
        name = f"server-{index}"
        addresses = ["--api-addr", self.servers[index], "--peer-addr", self.peers[index]]
        cluster = ["--data-dir", self.sandbox.folder / name, "--initial-cluster", ",".join(self.peers)]
        self.sandbox.start(name, [self.program, "server", *addresses, *cluster, *self.server_options])

    def start_agent(self, name, options=("--slots", 8, "--total-profile", "cpu=16,heap=16GiB")):
        identity = ["--id", name, "--address", "127.0.0.1", "--work-dir", self.sandbox.folder / name]
        offer = ["--flink-home", self.flink_home, *options]
        if self.scheme == "https":
            identity += ["--tls-ca", self.ca, "--token-file", self.create_token(name, "--role", "worker", "--task-manager", name)]
        self.sandbox.start(name, [self.program, "agent", "--servers", ",".join(self.servers), *identity, *offer])
        wait_for(name, lambda: name in self.epochs())

    def epochs(self) -> dict[str, int]:
        """Of each registered agent. An agent that stops its work also deregisters."""
        return {agent["task_manager_id"]: agent["epoch"] for agent in self.api("/v1/task-managers")["items"]}

    def restart_server(self, index: int) -> None:
        self.sandbox.stop(f"server-{index}")
        self.start_server(index)
        wait_for("the server", lambda: http(f"{self.scheme}://{self.servers[index]}/v1/overview", opener=self.opener))

    def restart_agent(self, name: str, command: Sequence = ()) -> None:
        """Stops an agent if it runs, and waits until the next one has registered."""
        epoch = self.epochs().get(name)
        self.sandbox.stop(name)
        self.sandbox.start(name, command or self.sandbox.processes[name].args)
        wait_for(name, lambda: self.epochs().get(name, epoch) != epoch)

    def leader(self):
        """The index of the leading server."""
        cluster = self.api("/v1/cluster")
        member = next(member for member in cluster["members"] if member["node_id"] == cluster["leader_id"])
        return self.servers.index(member["api_addr"])

    def pid_of(self, allocation):
        """The process that one of this fleet's agents runs for an allocation."""
        key = allocation["allocation_id"]
        return wait_for(f"the process of {key}", lambda: self.sandbox.launched().get(key))

    def log_file(self, allocation):
        return self.sandbox.folder / allocation["task_manager_id"] / allocation["allocation_id"] / "work/flink.log"

    def log_of(self, allocation):
        """Flink's log of an allocation so far."""
        file = self.log_file(allocation)
        return file.read_text() if file.exists() else ""
