"""Callers of a running cluster, through the command line and through the HTTP API."""

from __future__ import annotations

import json
import ssl
import subprocess
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import HTTPSHandler

from .network import PLAIN_OPENER, http, make_opener
from .program import PROGRAM, clean_environment
from .waiting import PATIENCE_SECONDS, wait_for


class Slotkeeper:
    """A caller that names the servers and its credentials in each command."""

    def __init__(self, servers: list[str], program: str = PROGRAM) -> None:
        self.servers = servers
        self.program = program
        self.scheme = "http"
        self.opener = PLAIN_OPENER
        self.options: list[str] = []

    def use_credentials(self, ca: Path, token_file: Path) -> None:
        self.ca = ca
        self.scheme = "https"
        self.use_token(token_file)

    def use_token(self, token_file: Path) -> None:
        self.token_file = token_file
        self.token = token_file.read_text().strip()
        self.options = ["--token-file", str(token_file)]

        handlers = []
        if self.scheme == "https":
            self.options += ["--tls-ca", str(self.ca)]
            handlers.append(HTTPSHandler(context=ssl.create_default_context(cafile=self.ca)))
        self.opener = make_opener(*handlers)
        self.opener.addheaders = [("Authorization", f"Bearer {self.token}")]

    def command(self, *arguments: object) -> list[str]:
        common = ["--servers", ",".join(self.servers), "--timeout", "30s", "--yes", *self.options]
        return [self.program, *common, *map(str, arguments)]

    def run(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        command = self.command(*arguments)
        return subprocess.run(command, env=clean_environment(), capture_output=True, text=True, timeout=PATIENCE_SECONDS)

    def output(self, *arguments: object) -> str:
        """Runs a command that must succeed, and returns its standard output."""
        done = self.run(*arguments)
        assert done.returncode == 0, f"slotkeeper {arguments} exited with {done.returncode}: {done.stderr}"
        return done.stdout

    def cli(self, *arguments: object) -> Any:
        """Runs a command that must succeed, and returns its JSON."""
        return json.loads(self.output("--output", "json", *arguments))

    def api(self, path: str, method: str = "GET", body: object = None) -> Any:
        """Calls the first server that answers, and waits out an election."""

        # The list makes an empty answer true.
        def attempt() -> list[Any]:
            failure = OSError("no server is known")
            for server in self.servers:
                try:
                    return [http(f"{self.scheme}://{server}{path}", method, body, opener=self.opener)]
                except OSError as error:
                    if isinstance(error, HTTPError) and 400 <= error.code < 500:
                        raise AssertionError(f"{method} {path}: {error.read()!r}") from error
                    failure = error
            raise failure

        return wait_for(f"an answer to {path}", attempt, 60)[0]

    def allocations(self, job: str) -> dict[str, Any]:
        """The job's allocations by id."""
        return {held["allocation_id"]: held for held in self.api("/v1/allocations")["items"] if held["job_id"] == job}


class Person(Slotkeeper):
    """A caller whose commands find the cluster by the context in `home`. Only `api` uses `servers`."""

    def __init__(self, home: Path, servers: list[str], program: str = PROGRAM) -> None:
        super().__init__(servers, program)
        self.home = home
        self.env = ["env", f"XDG_CONFIG_HOME={home}", f"XDG_CACHE_HOME={home}"]

    def login(self, invitation: Path, *options: object) -> None:
        self.output(*options, "login", "--invite-file", invitation)
        self.use_credentials(self.context_file("ca.pem"), self.context_file("token"))

    def command(self, *arguments: object) -> list[str]:
        return [*self.env, "SLOTKEEPER_TIMEOUT=30s", self.program, "--yes", *map(str, arguments)]

    def context_file(self, name: str) -> Path:
        root = self.home / "slotkeeper"
        return root / "contexts" / (root / "current").read_text().strip() / name
