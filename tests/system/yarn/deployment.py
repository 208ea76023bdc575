"""Slotkeeper's servers with TLS and tokens beside a YARN, and the folder of the Hadoop user alice."""

from __future__ import annotations

import datetime
import json
import re
import secrets
import shutil
import subprocess
from pathlib import Path

from counterparts.yarn import NOBODY, Yarn, give_to_nobody
from harness import PATIENCE_SECONDS, PROGRAM, Fleet, Security, wait_for

USER = "alice"
# The Unix user of YARN, and so of its containers.
CONTAINER_USER = "nobody"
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
        work = ["--allow-commands", "--env", f"SLOTKEEPER_WORK_USER={CONTAINER_USER}"]
        return self.run("slotkeeper", "-o", "json", "yarn", "start", "workers", *work, *files, *options)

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

    def workers(self, state: str | None = None, pool: str | None = None) -> set[str]:
        listed = self.fleet.api("/v1/workers")["items"]
        return {worker["worker_id"] for worker in listed if state in (None, worker["state"]) and pool in (None, worker["pool"])}

    def order(self, pool: str, profile: str, count: int = 1) -> None:
        self.put_pool(pool, "--min", count, "--max", count, profile=profile)

    def wait_for_workers(self, pool: str, count: int = 1) -> None:
        wait_for(f"{count} running workers of `{pool}`", lambda: len(self.workers("running", pool)) == count, interval=0.5)

    def submit_work(self, tasks: int, profile: str) -> None:
        """Submits tasks that take a worker each. A task leaves the file `saved` a second after SIGTERM."""
        self.put_pool("pool", "--max", 8, profile=profile)
        script = f"trap 'sleep 1; touch {self.home}/saved; exit 1' TERM; sleep 3000 & wait"
        self.fleet.cli("submit", "work", "--tasks", tasks, "--cpus", 1, "--", "sh", "-c", script)

    def start_work(self, tasks: int, profile: str = "cpu=1,heap=1GiB") -> set[int]:
        """As `submit_work`, and returns the tasks' processes."""
        self.submit_work(tasks, profile)
        wait_for("the tasks", lambda: len(self.work()) == tasks, interval=0.5)
        (self.home / "saved").unlink(missing_ok=True)
        return self.work()

    def work(self, node: str = "") -> set[int]:
        return {pid for pid, words in self.yarn.processes(node).items() if words == ["sleep", "3000"]}

    def workers_of(self, processes: set[int]) -> set[str]:
        """The workers in whose containers the processes run."""
        folders = [Path(f"/proc/{pid}/cwd").readlink() for pid in processes]
        found = {env["SLOTKEEPER_ID"] for env in self.agents().values() for cwd in folders if env["CONTAINER_ID"] in cwd.parts}
        assert len(found) == len(processes), (found, folders)
        return found

    def wait_for_deadline(self, worker: str) -> float:
        """Waits for the notice of a busy worker, and returns the Unix time at which its work gets SIGTERM."""
        date = wait_for("the notice", lambda: self.fleet.api(f"/v1/task-managers/{worker}").get("drain_deadline"), interval=0.5)
        return unix_time(date)

    def wait_for_log_address(self, pool: str, text: str) -> str:
        return re.search(r"\(log: (\S+)\)", self.wait_for_cause(pool, text))[1]

    def wait_for_cause(self, pool: str, text: str) -> str:
        def shown():
            return [line for line in self.fleet.run("pools", "get", pool).stdout.splitlines() if text in line]

        line = wait_for(f"`{text}` in `pools get`", shown, interval=1)[0]
        print(" ", line[:400], flush=True)
        return line

    def agents(self, node: str = "") -> dict[int, dict]:
        """The variables of each agent's process."""
        pids = [pid for pid, words in self.yarn.processes(node).items() if words[1:] == ["agent"]]
        lines = {pid: Path(f"/proc/{pid}/environ").read_text().split("\0")[:-1] for pid in pids}
        return {pid: dict(line.split("=", 1) for line in lines[pid]) for pid in pids}

    def masters(self, node: str = "") -> list[int]:
        return [pid for pid, words in self.yarn.processes(node).items() if "io.slotkeeper.yarn.Master" in words]

    def masters_log(self) -> str:
        return "".join(file.read_text() for file in self.yarn.folder.glob(f"*/userlogs/{self.application}/*_000001/stderr"))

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


def unix_time(date: str) -> float:
    return datetime.datetime.strptime(date, "%Y-%m-%dT%H:%M:%S.%f%z").timestamp()


def assert_refused(done: subprocess.CompletedProcess, status: int, cause: str) -> None:
    assert done.returncode == status and cause in done.stderr, (done.returncode, done.stderr)
