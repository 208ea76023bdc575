"""The fleet of the scenario: three servers and three agents on hosts of their own, which join by invitations.

The hub has a pool and a registry. The store is a shared folder.
"""

import contextlib
import json
import os
import ssl
import subprocess
from pathlib import Path

from clusters import Flink
from fleet import PROGRAM, Fleet, Sandbox, Slotkeeper, http, wait_for
from network import HUB, add_host, add_hub
from registry import Registry

SERVERS = {f"server-{index}": f"10.78.0.{index + 1}" for index in range(3)}
AGENTS = {f"agent-{index}": f"10.78.0.{index + 11}" for index in range(3)}
# In cores. The agents have 12 together, and the pool adds 4.
GUARANTEES = {"streams": 8, "research": 4}
GUARANTEE_SECONDS = 60
HEARTBEAT_TIMEOUT_SECONDS = 15
# Shorter than the longest fault, so that certificates and tokens also end during one.
CREDENTIAL_TTL_SECONDS = 40
DISK_BYTES = 4 << 30


def processes() -> list[Path]:
    """The run has a PID namespace of its own, so it has started all of these."""
    return list(Path("/proc").glob("[0-9]*"))


class Person(Slotkeeper):
    """Has logged in with an invitation. Commands find the cluster by the context."""

    def __init__(self, home: Path, invitation: Path) -> None:
        Slotkeeper.__init__(self, [f"{address}:7400" for address in SERVERS.values()])
        self.home = home
        self.cli("login", "--invite-file", invitation)
        (context,) = home.glob("slotkeeper/contexts/*/ca.pem")
        self.use_credentials(context, context.with_name("token"))

    def command(self, *arguments: object) -> list[str]:
        variables = [f"XDG_CONFIG_HOME={self.home}", f"XDG_CACHE_HOME={self.home}", "SLOTKEEPER_TIMEOUT=30s"]
        return ["env", *variables, self.program, "--yes", *map(str, arguments)]


class Hosts(Person, Fleet):
    """As a client, it is the administrator."""

    def __init__(self, sandbox: Sandbox, flink: Flink) -> None:
        self.sandbox, self.folder, self.flink_home = sandbox, sandbox.folder, flink.home
        self.shared, self.store = self.folder / "shared", self.folder / "store"
        self.certificates: set[str] = set()
        add_hub()
        self.inside = {name: add_host(sandbox, name, address) for name, address in (SERVERS | AGENTS).items()}
        self.registry = Registry(sandbox, is_private=True, address=HUB)
        for folder in (self.shared, self.store, self.folder / "store-files"):
            folder.mkdir()
        self.mount_store()
        self.write_configuration()
        self.add_servers()
        settings = {"heartbeat_timeout": f"{HEARTBEAT_TIMEOUT_SECONDS}s", "preemption": "on", "preemption_grace": "2s"}
        self.api("/v1/settings", "PATCH", settings | {"reclaim": "any"})
        invitation = self.invite("worker")
        for name in AGENTS:
            self.add_agent(name, invitation)
        self.wait_until_whole()
        size = ["--total-profile", "cpu=2,heap=4GiB", "--flink-version", flink.version]
        self.cli("pools", "put", "pool", "--provider", "local", "--max", 2, "--idle-timeout", "5s", *size)

    def write_configuration(self) -> None:
        launcher = {"any_command": True, "images": [f"{self.registry.host}/*"], "mounts": [self.shared]}
        launcher |= {"registry_auth_file": self.registry.auth_file, "registry_ca_file": self.registry.ca}
        keys = "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in launcher.items())
        (self.folder / "agent.toml").write_text(f"ended_kept = 10000\n[launchers.command]\n{keys}")
        worker = ["nsenter", "--net=/proc/1/ns/net", PROGRAM, "agent", "--config", f"{self.folder}/agent.toml"]
        worker += ["--address", HUB, "--flink-home", str(self.flink_home)]
        provider = f'kind = "process"\nwork_dir = "{self.folder}/pool"\ncommand = {json.dumps(worker)}\n'
        options = f'profile = "wan"\nstore = "{self.store}"\ncredential_ttl = "{CREDENTIAL_TTL_SECONDS}s"\n'
        (self.folder / "server.toml").write_text(f"{options}[providers.local]\n{provider}")

    def mount_store(self) -> None:
        subprocess.run(["mount", "--bind", self.folder / "store-files", self.store], check=True)

    def unmount(self, *folders: Path) -> None:
        subprocess.run(["umount", "--lazy", *folders], check=True)

    def invite(self, *words: str) -> Path:
        done, file = self.run("invite", *words), self.folder / f"{'-'.join(words[:2])}.invite"
        assert done.returncode == 0, done.stderr
        file.write_text(done.stdout)
        return file

    def add_servers(self) -> None:
        first, *others = SERVERS
        self.add_server(first, "--init")
        invitation = self.folder / first / "admin.invite"
        wait_for("the first invitation", invitation.exists)
        Person.__init__(self, self.folder / "admin", invitation)
        invitation = self.invite("server")
        for name in others:
            self.add_server(name, "--invite-file", invitation)
        wait_for("three voters", lambda: [member["role"] for member in self.cli("members", "list")["members"]] == ["voter"] * 3)

    def add_server(self, name: str, *options: object) -> None:
        own = ["--api-addr", f"{SERVERS[name]}:7400", "--peer-addr", f"{SERVERS[name]}:7401", "--data-dir", self.folder / name]
        self.sandbox.start(name, [*self.inside[name], PROGRAM, "server", *own, "--config", self.folder / "server.toml", *options])

    def add_agent(self, name: str, invitation: Path) -> None:
        """Each has a file system of its own, which a fault can fill."""
        disk = self.folder / f"{name}.disk"
        (self.folder / name).mkdir()
        subprocess.run(
            ["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", disk, f"{DISK_BYTES >> 20}M"],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        subprocess.run(["mount", "-o", "loop,noinit_itable", disk, self.folder / name], check=True)
        own = ["--id", name, "--address", AGENTS[name], "--work-dir", self.folder / name, "--invite-file", invitation]
        offer = ["--config", self.folder / "agent.toml", "--flink-home", self.flink_home, "--total-profile", "cpu=4,heap=8GiB"]
        self.sandbox.start(name, [*self.inside[name], PROGRAM, "agent", *own, *offer])

    def add_tenant(self, queue: str) -> Person:
        self.api(f"/v1/queues/{queue}", "PUT", {"guaranteed": {"cpu_cores": GUARANTEES[queue]}})
        return Person(self.folder / queue, self.invite("user", queue, "--queue", queue))

    def start_again(self, name: str) -> None:
        self.sandbox.start(name, self.sandbox.processes[name].args)

    def wait_until_whole(self) -> None:
        for name in SERVERS | AGENTS:
            assert self.sandbox.processes[name].poll() is None, f"{name} has ended by itself"
        for server in self.servers:
            wait_for(server, lambda server=server: http(f"https://{server}/v1/overview", opener=self.opener), 60)
            host, port = server.split(":")
            self.certificates.add(ssl.get_server_certificate((host, int(port))))

        def are_active() -> bool:
            known = self.api("/v1/task-managers?state=active")["items"]
            return set(AGENTS) <= {agent["task_manager_id"] for agent in known if agent["health"] != "suspect"}

        wait_for("all agents", are_active, 60, 1)

    def pids_on(self, name: str) -> list[int]:
        """All processes of a host, except the one that holds its namespace."""
        holder, found = self.sandbox.processes[f"network-of-{name}"].pid, []
        for process in processes():
            with contextlib.suppress(OSError):
                if int(process.name) != holder and os.path.samefile(process / "ns/net", f"/proc/{holder}/ns/net"):
                    found.append(int(process.name))
        return found

    def supervisor_of(self, name: str) -> int:
        def find() -> list[int]:
            return [
                pid for pid in self.pids_on(name) if Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1:2] == ["supervisor"]
            ]

        return wait_for(f"the supervisor of {name}", find, 60)[0]

    def workers(self) -> dict[str, int]:
        """The process id of the agent of each running worker."""
        running = {worker["worker_id"] for worker in self.api("/v1/workers")["items"] if worker["state"] == "running"}
        found = {}
        for process in processes():
            with contextlib.suppress(OSError):
                name = (process / "fd/2").readlink().parent.name
                if name in running and "\0agent\0" in (process / "cmdline").read_text():
                    found[name] = int(process.name)
        return found
