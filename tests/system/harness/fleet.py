"""A cluster of real servers and agents."""

from __future__ import annotations

import enum
import functools
import os
import pwd
import secrets
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from .clients import Person, Slotkeeper
from .machines import Machine
from .network import free_addresses, http
from .program import PROGRAM, create_certificates
from .sandbox import Sandbox
from .waiting import wait_for

# A user that all owners can share. Every Linux system has it.
WORK_USER = "nobody"


class WorkUsers(enum.Enum):
    DEFAULT = "no option, so an agent with a token gives each owner a Unix user"


class Security(enum.Enum):
    INVITATIONS = "TLS and tokens from `server --init`, invitations and logins, as in docs/start/first-cluster.md"
    FILES = "TLS and tokens from the operator's own files"
    TOKENS_ONLY = "tokens without TLS"
    NONE = "neither TLS nor tokens"


def own_user() -> str:
    return pwd.getpwuid(os.geteuid()).pw_name


class Fleet(Slotkeeper):
    """Starts the processes `server-0`, `server-1` and so on. As a caller, the fleet is the administrator.

    - Each server and agent has the folder of its name in the sandbox, and starts with the current `program`.
    - `machines` places servers and agents by name. The others run beside the caller, and the servers listen on `host`.
    - `work_user` is the one user of all work. With None, that is the agent's own. Any other value, and the default, needs root.
    """

    def __init__(
        self,
        sandbox: Sandbox,
        *,
        servers: int = 3,
        security: Security = Security.INVITATIONS,
        work_user: str | WorkUsers | None = WorkUsers.DEFAULT,
        server_options: Sequence[object] = (),
        host: str = "127.0.0.1",
        machines: Mapping[str, Machine] | None = None,
        program: str = PROGRAM,
    ) -> None:
        super().__init__([], program)
        self.sandbox = sandbox
        self.folder = sandbox.folder
        self.security = security
        self.work_user = work_user
        self.server_options = list(server_options)
        self.host = host
        self.machines = dict(machines or {})
        self.peers: list[str] = []

        self.secrets = self.folder / "secrets"
        self.secrets.mkdir(exist_ok=True)
        if work_user:
            if os.geteuid() != 0:
                raise PermissionError("only root can run work as other users")
            self.folder.chmod(0o755)

        if security is Security.INVITATIONS:
            self._found_by_invitations(servers)
        else:
            self._found_together(servers)

    # Servers

    def _found_by_invitations(self, servers: int) -> None:
        self.start_server(self.reserve_addresses(), "--init")
        invitation = self.folder / "server-0/admin.invite"
        self.sandbox.wait_until_ready("server-0", invitation.exists)

        self.admin = self.login("admin", invitation)
        self.use_credentials(self.admin.ca, self.admin.token_file)
        self.add_servers(servers - 1)

    def _found_together(self, servers: int) -> None:
        for _ in range(servers):
            self.reserve_addresses()
        self.server_options += ["--initial-cluster", ",".join(self.peers)]
        if self.security is Security.NONE:
            self.server_options += ["--auth", "off"]
        else:
            self._create_credentials()

        self.start_servers()
        self.sandbox.wait_until_ready("server-0", lambda: self.ask_server(0, "/v1/overview"))

    def _create_credentials(self) -> None:
        token_file = self.secrets / "admin.token"
        token_file.write_text(secrets.token_hex(32))
        self.server_options += ["--admin-token-file", token_file]
        if self.security is Security.TOKENS_ONLY:
            self.use_token(token_file)
            return

        self.create_certificates()
        self.use_credentials(self.secrets / "ca.pem", token_file)
        self.server_options += ["--tls-cert", self.secrets / "server.pem", "--tls-key", self.secrets / "server-key.pem"]
        self.server_options += ["--tls-ca", self.ca, "--auth", "required"]

    def create_certificates(self) -> None:
        create_certificates(self.secrets, self.host, self.program)

    def machine_of(self, name: str) -> Machine:
        return self.machines.get(name, Machine(self.host))

    def reserve_addresses(self) -> int:
        """Returns the index of the next server."""
        index = len(self.servers)
        api, peer = free_addresses(2, self.machine_of(f"server-{index}").address)
        self.servers.append(api)
        self.peers.append(peer)
        return index

    def start_server(self, index: int, *options: object) -> subprocess.Popen[Any]:
        name = f"server-{index}"
        program = [*self.machine_of(name).prefix, self.program]
        place = ["--data-dir", self.folder / name, "--api-addr", self.servers[index], "--peer-addr", self.peers[index]]
        return self.sandbox.start(name, [*program, "server", *place, *self.server_options, *options])

    def add_servers(self, count: int) -> None:
        """Lets servers join with one invitation, and waits until they vote."""
        if count > 0:
            invitation = self.invite("server")
            for _ in range(count):
                self.start_server(self.reserve_addresses(), "--invite-file", invitation)

        wait_for("all servers to vote", lambda: self.voters() == len(self.servers))
        wait_for("the administrator's context to learn all servers", self._admin_knows_all_servers)

    def _admin_knows_all_servers(self) -> bool:
        # A context learns the members only when a command uses it.
        self.admin.output("members", "list")
        return set(self.servers) <= set(self.admin.context_file("servers").read_text().split())

    def restart_server(self, index: int) -> None:
        self.sandbox.stop(f"server-{index}")
        self.start_server(index)
        wait_for("the server", lambda: self.ask_server(index, "/v1/overview"))

    def restart_all_servers(self, program: str) -> None:
        """Stops all servers, and then starts them with `program`."""
        for index in range(len(self.servers)):
            self.sandbox.stop(f"server-{index}")

        self.program = program
        self.start_servers()
        for index in range(len(self.servers)):
            wait_for("the server", functools.partial(self.ask_server, index, "/readyz"))

    def kill_servers(self) -> None:
        for index in range(len(self.servers)):
            self.sandbox.kill(f"server-{index}")

    def start_servers(self) -> None:
        for index in range(len(self.servers)):
            self.start_server(index)

    def renew_ca(self) -> None:
        """Restarts all servers with a certificate of another CA, which replaces the old one in its file."""
        self.kill_servers()
        for file in self.secrets.glob("*.pem"):
            file.unlink()

        self.create_certificates()
        self.use_credentials(self.ca, self.token_file)
        self.start_servers()

    def ask_server(self, index: int, path: str) -> Any:
        """Asks one server once."""
        return http(f"{self.scheme}://{self.servers[index]}{path}", opener=self.opener)

    def voters(self) -> int:
        return sum(member["role"] == "voter" for member in self.api("/v1/cluster")["members"])

    def leader(self) -> int:
        """The index of the leading server."""

        def leading() -> list[str]:
            cluster = self.api("/v1/cluster")
            return [member["api_addr"] for member in cluster["members"] if member["node_id"] == cluster.get("leader_id")]

        return self.servers.index(wait_for("a leader", leading, 60)[0])

    def metric(self, series: str) -> float:
        """The leader's value of a series, which is a name with its labels."""
        with self.opener.open(f"{self.scheme}://{self.servers[self.leader()]}/metrics", timeout=60) as answer:
            lines = answer.read().decode().splitlines()

        (value,) = [line.split()[-1] for line in lines if line.startswith(f"{series} ")]
        return float(value)

    # People and tokens

    def invite(self, *words: object) -> Path:
        """Returns the file of a new invitation."""
        file = self.secrets / f"{secrets.token_hex(4)}.invite"
        file.touch(0o600)
        file.write_text(self.output("invite", *words))
        return file

    def login(self, home: str, invitation: Path, *options: object) -> Person:
        person = Person(self.folder / home, self.servers, self.program)
        person.login(invitation, *options)
        return person

    def add_person(self, name: str, queue: str) -> Person:
        return self.login(name, self.invite("user", name, "--queue", queue))

    def create_token(self, name: str, *options: object) -> Path:
        """Returns the file of a new token."""
        file = self.secrets / f"{name}.token"
        file.write_text(self.output("tokens", "create", name, *options))
        return file

    def caller_with(self, token_file: Path) -> Slotkeeper:
        caller = Slotkeeper(self.servers, self.program)
        caller.use_credentials(self.ca, token_file)
        return caller

    # Agents

    @functools.cached_property
    def worker_invitation(self) -> Path:
        return self.invite("worker")

    def _access_of_agent(self, name: str, options: Sequence[object]) -> list[object]:
        if self.security is Security.INVITATIONS:
            return ["--invite-file", self.worker_invitation]

        access: list[object] = []
        if "--servers" not in options:
            access += ["--servers", ",".join(self.servers)]
        if self.security is not Security.NONE:
            access += ["--token-file", self.create_token(name, "--role", "worker", "--task-manager", name)]
        if self.security is Security.FILES:
            access += ["--tls-ca", self.ca]
        return access

    def _user_options(self) -> list[object]:
        if isinstance(self.work_user, str):
            return ["--work-user", self.work_user]
        if self.work_user is None and self.security is not Security.NONE:
            # An agent with a token runs work as its own user only if it names that user.
            return ["--work-user", own_user()]
        return []

    def start_agent(self, name: str, options: Sequence[object] = ("--allow-commands",), program: Sequence[object] = ()) -> None:
        """Waits until the cluster knows the agent. `program` has other words that run the program, as under `setpriv`."""
        command = [*self.machine_of(name).prefix, *(program or [self.program])]
        command += ["agent", "--id", name, "--work-dir", self.folder / name, *self._access_of_agent(name, options)]
        self.sandbox.start(name, [*command, *self._user_options(), *options])
        self.sandbox.wait_until_ready(name, lambda: name in self.epochs())

    def restart_agent(self, name: str, command: Sequence[object] = ()) -> None:
        """Stops an agent if it runs, and waits until the next one has registered."""
        epoch = self.epochs().get(name)
        self.sandbox.stop(name)
        self.sandbox.start(name, command or self.sandbox.commands[name])
        wait_for(name, lambda: self.epochs().get(name, epoch) != epoch)

    def epochs(self) -> dict[str, int]:
        """The epoch of each registered agent. An agent that stops its work also deregisters."""
        return {agent["task_manager_id"]: agent["epoch"] for agent in self.api("/v1/task-managers?limit=1000")["items"]}

    def pid_of(self, allocation: Mapping[str, Any]) -> int:
        """The process that one of this fleet's agents runs for an allocation."""
        key = allocation["allocation_id"]
        return wait_for(f"the process of {key}", lambda: self.sandbox.launched().get(key))
