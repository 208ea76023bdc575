"""Slotkeeper's servers with TLS and tokens beside a YARN, and the folder of the Hadoop user alice."""

from __future__ import annotations

import json
import secrets
import shutil
import subprocess
from pathlib import Path

from harness import PATIENCE_SECONDS, PROGRAM, Fleet, Security, wait_for

from yarn import NOBODY, Yarn, give_to_nobody

USER = "alice"
# With Hadoop 3.4's default, a NodeManager leaves its memory checks to cgroups even if it has none.
MEMORY_CHECKS = {"yarn.nodemanager.resource.memory.enforced": "false"}


class Deployment:
    """The provider `hadoop` is the ApplicationMaster `workers`. `providers` is further TOML."""

    def __init__(self, yarn: Yarn, servers: int = 1, providers: str = ""):
        self.yarn, self.hdfs, self.sandbox = yarn, yarn.hdfs, yarn.sandbox
        self.application = None
        self.hdfs.make_home(USER)
        self.home = self.sandbox.folder / USER
        self.home.mkdir()
        give_to_nobody(self.home)
        self.program = shutil.copy(PROGRAM, self.home / "slotkeeper")

        self.secret = self.write("yarn.secret", secrets.token_hex(32) + "\n")
        provider = f'[providers.hadoop]\nkind = "yarn-master"\nname = "workers"\nsecret_file = "{self.secret}"\n'
        options = ["--config", self.write("server.toml", provider + providers), "--profile", "wan"]
        self.fleet = Fleet(self.sandbox, server_options=options, security=Security.FILES, work_user=None, servers=servers)
        self.fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "20s"})

        self.env = yarn.env | {
            "HOME": str(self.home),
            "PATH": f"{self.home}:{yarn.env['PATH']}",
            "SLOTKEEPER_SERVERS": ",".join(self.fleet.servers),
            "SLOTKEEPER_TLS_CA": str(self.fleet.ca),
            "SLOTKEEPER_TOKEN_FILE": str(self.fleet.secrets / "admin.token"),
        }
        self.login = []
        if self.hdfs.kdc:
            self.login = ["--principal", USER, "--keytab", give_to_nobody(self.hdfs.kdc.keytab(USER))]
        else:
            self.env["HADOOP_USER_NAME"] = USER

    def write(self, name: str, text: str) -> Path:
        (self.home / name).write_text(text)
        return give_to_nobody(self.home / name)

    def run(self, *words) -> subprocess.CompletedProcess:
        """Runs a command as the user."""
        options = {"capture_output": True, "text": True, "timeout": 3 * PATIENCE_SECONDS, **NOBODY}
        return subprocess.run([str(word) for word in words], cwd=self.home, env=self.env, check=False, **options)

    def try_start(self, *options, secret: Path | None = None) -> subprocess.CompletedProcess:
        self.fleet.api("/v1/queues/yarn", "PUT", {})
        token = self.fleet.create_token("master", "--role", "tenant", "--queue", "yarn")
        files = ["--secret-file", secret or self.secret, "--master-token-file", token]
        return self.run("slotkeeper", "-o", "json", "yarn", "start", "workers", "--allow-commands", *files, *options)

    def ensure_master(self, *options) -> None:
        if self.application is None:
            done = self.try_start(*self.login, *options)
            assert done.returncode == 0, done.stderr
            self.application = json.loads(done.stdout)["application_id"]

    def stop_master(self) -> None:
        if self.application is not None:
            done = self.run("slotkeeper", "yarn", "stop", "workers", "--yes", *self.login)
            assert done.returncode == 0, done.stderr
            self.application = None
        self.wait_for_containers(0)
        assert self.hdfs.files(f"/user/{USER}/.slotkeeper") == []

    def address(self) -> dict:
        return json.loads(self.fleet.api("/v1/elections/yarn.workers/records/address")["value"].split(" ", 1)[1])

    def put_pool(self, name: str, *options, profile: str = "cpu=1,heap=1GiB", provider: str = "hadoop") -> None:
        self.fleet.cli("pools", "put", name, "--provider", provider, "--total-profile", profile, "--idle-timeout", "1s", *options)

    def workers(self, state: str | None = None) -> set[str]:
        return {worker["worker_id"] for worker in self.fleet.api("/v1/workers")["items"] if state in (None, worker["state"])}

    def wait_for_cause(self, pool: str, text: str) -> None:
        def shown():
            return [line for line in self.fleet.run("pools", "get", pool).stdout.splitlines() if text in line]

        print(" ", wait_for(f"`{text}` in `pools get`", shown, interval=1)[0][:400], flush=True)

    def agents(self, node: str = "") -> dict[int, dict]:
        """The variables of each agent's process."""
        pids = [pid for pid, words in self.yarn.processes(node).items() if words[1:] == ["agent"]]
        lines = {pid: Path(f"/proc/{pid}/environ").read_text().split("\0")[:-1] for pid in pids}
        return {pid: dict(line.split("=", 1) for line in lines[pid]) for pid in pids}

    def masters(self, node: str = "") -> list[int]:
        return [pid for pid, words in self.yarn.processes(node).items() if "io.slotkeeper.yarn.Master" in words]

    def wait_for_containers(self, count: int) -> None:
        """Waits until YARN has so many containers and no request, and as many of our processes run."""

        def is_reached():
            metrics = self.yarn.metrics()
            running = len(self.agents()) + len(self.masters())
            return (metrics["containersAllocated"], running, metrics["containersPending"]) == (count, count, 0)

        wait_for(f"{count} containers", is_reached, interval=0.5)

    def clear(self) -> None:
        """Deletes all jobs and pools, and checks that only the ApplicationMaster stays."""
        for job in self.fleet.api("/v1/jobs")["items"]:
            self.fleet.cli("jobs", "delete", job["job_id"])
        for pool in self.fleet.api("/v1/pools")["items"]:
            if not pool["deleting"]:
                self.fleet.cli("pools", "delete", pool["name"])

        wait_for("the pools to go", lambda: not self.fleet.api("/v1/pools")["items"])
        self.wait_for_containers(1 if self.application else 0)


def assert_refused(done: subprocess.CompletedProcess, status: int, cause: str) -> None:
    assert done.returncode == status and cause in done.stderr, (done.returncode, done.stderr)
