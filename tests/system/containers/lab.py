"""Three secured servers, a private registry and a tenant, for the tests and benchmarks of containers and streams."""

import contextlib
import fcntl
import json
import os
import pty
import select
import struct
import subprocess
import termios
import time

from cluster.secured import SecuredCluster, as_packaged
from harness import PATIENCE_SECONDS, Slotkeeper, wait_for

from .registry import Registry, base_layer

# For a launcher whose user must be known in advance.
WORK_USER = "61001:61002"
DEFAULT_USERS = range(1879048192, 2147352576)


class Lab(SecuredCluster):
    def __init__(self, sandbox):
        super().__init__(sandbox)
        self.registry = Registry(sandbox, is_private=True)
        self.base = base_layer()
        self.image = self.registry.push("team/base:1", [self.base])

    def launcher(self, **keys):
        """One that may pull the private images."""
        own = {"any_command": True, "images": [f"{self.registry.host}/team/*"]}
        own |= {"registry_auth_file": self.registry.auth_file, "registry_ca_file": self.registry.ca}
        return {key: value for key, value in (own | keys).items() if value is not None}

    def agent(self, name="agent", launchers=None, is_packaged=False, **keys):
        program = ()
        if is_packaged:
            (token := self.fleet.secrets / f"{name}.token").touch(0o600)
            own_files = (token, self.fleet.secrets, self.fleet.ca, self.registry.ca)
            program = as_packaged(self.fleet.program, self.folder / name, *own_files)
        super().agent(name, launchers, program, **keys)

    def attempt(self, script, *options, image=None):
        return self.user.run("run", "--image", image or self.image, *options, "--", "sh", "-ec", script)

    def prints(self, script, *options, image=None):
        done = self.attempt(script, *options, image=image)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def refuses(self, cause, *options, image=None, script="true"):
        done = self.attempt(script, *options, image=image)
        assert done.returncode != 0 and cause in done.stderr, done.stderr

    def submit(self, job, script, *options, image=None):
        self.user.cli("submit", job, "--image", image or self.image, *options, "--", "sh", "-ec", script)

    def wait_for_task(self, job):
        wait_for(f"the process of {job}", lambda: self.user.run("exec", job, "--", "true").returncode == 0)

    def through_follower(self):
        client = Slotkeeper([self.fleet.servers[(self.fleet.leader() + 1) % 3]])
        client.options = self.user.options
        return client

    @contextlib.contextmanager
    def forwarded(self, job, port, client=None):
        """Yields the local port."""
        command = (client or self.user).command("--output", "json", "port-forward", job, f"0:{port}")
        process = self.sandbox.start("forward", command, stdout=subprocess.PIPE)
        yield int(json.loads(process.stdout.readline())["address"].split(":")[1])
        self.sandbox.stop("forward")


class Terminal:
    """A command on a terminal of its own."""

    def __init__(self, sandbox, command):
        self.master, self.peer = pty.openpty()
        self.resize(31, 101)
        self.settings = termios.tcgetattr(self.peer)
        streams = {"stdin": self.peer, "stdout": self.peer, "stderr": self.peer}
        self.process = sandbox.start(f"terminal-{self.master}", ["setsid", "--ctty", "--wait", *command], **streams)
        self.seen = b""

    def resize(self, rows, columns):
        fcntl.ioctl(self.master, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def type(self, keys):
        os.write(self.master, keys.encode())

    def expect(self, text):
        deadline = time.monotonic() + PATIENCE_SECONDS
        while text.encode() not in self.seen:
            may_print = self.process.poll() is None
            assert time.monotonic() < deadline, (text, self.seen)
            if select.select([self.master], [], [], 1)[0]:
                self.seen += os.read(self.master, 1 << 16)
            else:
                assert may_print, (text, self.seen)
        self.seen = self.seen.split(text.encode(), 1)[1]

    def status(self):
        status = self.process.wait(PATIENCE_SECONDS)
        assert termios.tcgetattr(self.peer) == self.settings, "the terminal has its earlier mode"
        return status
