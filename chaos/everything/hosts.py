"""The fleet of the scenario: three servers and three agents on hosts of their own, which join by invitations.

The hub has a pool, a registry, Kafka and the receiver of notifications. The servers replicate the store.
All timeouts and the strategy are those of a new cluster.
"""

import contextlib
import os
import shutil
import ssl
import subprocess
from pathlib import Path

from containers.registry import Registry
from flink.clusters import Flink, FlinkFleet
from harness import HUB, PROGRAM, WORK_USER, Person, Sandbox, add_hub, add_machine, http, wait_for, write_toml
from receiver import Receiver

SERVERS = {f"server-{index}": f"10.78.0.{index + 1}" for index in range(3)}
AGENTS = {f"agent-{index}": f"10.78.0.{index + 11}" for index in range(3)}
# In cores. The agents have 13.5 together, and the pool adds 4.
GUARANTEES = {"streams": 8, "research": 4, "web": 1}
GUARANTEE_SECONDS = 60
# The default.
HEARTBEAT_TIMEOUT_SECONDS = 5
# Shorter than the longest fault, so that certificates and tokens also end during one.
CREDENTIAL_TTL_SECONDS = 40
DISK_BYTES = 4 << 30
UNFIT_ALARMS = {"server_unfit", "leader_unreachable"}


def processes() -> list[Path]:
    """The run has a PID namespace of its own, so it has started all of these."""
    return list(Path("/proc").glob("[0-9]*"))


class Hosts(FlinkFleet):
    def __init__(self, sandbox: Sandbox, flink: Flink) -> None:
        self.folder = sandbox.folder
        self.shared = self.folder / "shared"
        self.certificates: set[str] = set()
        add_hub()
        machines = {name: add_machine(sandbox, name, address) for name, address in (SERVERS | AGENTS).items()}
        self.registry = Registry(sandbox, is_private=True, address=HUB)
        self.receiver = Receiver(self.folder)
        self.shared.mkdir()
        shutil.chown(self.shared, WORK_USER)

        self.write_configuration(flink)
        options = ["--config", self.folder / "server.toml"]
        super().__init__(sandbox, flink.home, machines=machines, work_user=WORK_USER, server_options=options)
        self.api("/v1/settings", "PATCH", {"preemption": "on", "reclaim": "any"})

        for name in AGENTS:
            self.add_agent(name)
        self.wait_until_whole()
        size = ["--total-profile", "cpu=2,heap=4GiB", "--flink-version", flink.version]
        self.cli("pools", "put", "pool", "--provider", "local", "--max", 2, "--idle-timeout", "5s", *size)

    def command(self, *arguments: object) -> list[str]:
        """The administrator's context must also outlast the faults."""
        return self.admin.command(*arguments)

    def write_configuration(self, flink: Flink) -> None:
        launcher = {"any_command": True, "images": [f"{self.registry.host}/*"], "mounts": [self.shared]}
        launcher |= {"registry_auth_file": self.registry.auth_file, "registry_ca_file": self.registry.ca}
        write_toml(self.folder / "agent.toml", {"ended_kept": 10000, "launchers": {"command": launcher}})

        worker = ["nsenter", "--net=/proc/1/ns/net", PROGRAM, "agent", "--config", f"{self.folder}/agent.toml"]
        worker += ["--address", HUB, "--flink-home", str(flink.home), "--work-user", WORK_USER]
        provider = {"kind": "process", "work_dir": self.folder / "pool", "command": worker}
        keys = {"credential_ttl": f"{CREDENTIAL_TTL_SECONDS}s"}
        write_toml(self.folder / "server.toml", keys | self.receiver.server_keys | {"providers": {"local": provider}})

    def unmount(self, *folders: Path) -> None:
        subprocess.run(["umount", "--lazy", *folders], check=True)

    def add_agent(self, name: str) -> None:
        """Each has a file system of its own, which a fault can fill."""
        disk = self.folder / f"{name}.disk"
        (self.folder / name).mkdir()
        subprocess.run(
            ["mkfs.ext4", "-q", "-m", "0", "-E", "lazy_journal_init", disk, f"{DISK_BYTES >> 20}M"],
            check=True,
            stdout=subprocess.DEVNULL,
        )
        subprocess.run(["mount", "-o", "loop,noinit_itable", disk, self.folder / name], check=True)
        self.start_agent(name, ["--config", self.folder / "agent.toml", "--total-profile", "cpu=4.5,heap=8GiB"])

    def add_tenant(self, queue: str) -> Person:
        self.api(f"/v1/queues/{queue}", "PUT", {"guaranteed": {"cpu_cores": GUARANTEES[queue]}})
        return self.add_person(queue, queue)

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
        wait_for("all servers to be fit to lead", lambda: not UNFIT_ALARMS & self.alarm_codes(), 120, 1)

    def alarm_codes(self) -> set[str]:
        return {alarm["code"] for alarm in self.api("/v1/overview").get("alarms", [])}

    def wait_for_alarm(self, code: str) -> None:
        wait_for(f"the alarm {code}", lambda: code in self.alarm_codes(), 120, 1)

    def namespace_holder(self, name: str) -> int:
        return self.sandbox.processes[f"network-of-{name}"].pid

    def pids_on(self, name: str) -> list[int]:
        """All processes of a host, except the one that holds its namespace."""
        holder, found = self.namespace_holder(name), []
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

    def work_of_worker(self, name: str) -> list[int]:
        """The first process of each of its allocations."""
        held = {one["allocation_id"] for one in self.api("/v1/allocations")["items"] if one["task_manager_id"] == name}
        return [pid for key, pid in self.sandbox.launched().items() if key in held]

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
