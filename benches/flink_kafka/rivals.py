"""The rival of benches/flink-kafka: standalone Flink on ZooKeeper, started by Flink's own scripts."""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import re
import secrets
import shutil
import subprocess
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from counterparts.downloads import fetch
from flink.clusters import TUNED, start_zookeeper
from harness import PATIENCE_SECONDS, Sandbox, free_ports, http, wait_for
from streaming.production import S3_VARIABLES

from .job import PROCESS_MEMORY, QUICK_RESTART, WORKING_TASKMANAGERS, Job, System
from .load import wait_for_calm

# Faster polling would take processor time from the recovery.
POLL_SECONDS = 0.05
# As in the plug-in's JvmOptions.java.
LATER_COMPILATION = (
    "-XX:CompileThresholdScaling=3 -XX:Tier4InvocationThreshold=50000 "
    "-XX:Tier4MinInvocationThreshold=6000 -XX:Tier4CompileThreshold=150000 -XX:Tier4BackEdgeThreshold=400000"
)


class Cluster:
    """The processes of one cluster id. With a `program` it is an application cluster, and otherwise a session cluster."""

    def __init__(self, sandbox: Sandbox, job: Job, options: dict[str, Any], program: Sequence[str] = ()) -> None:
        self.sandbox = sandbox
        self.flink = job.flink
        self.program = program
        self.id = f"cluster-{secrets.token_hex(3)}"
        self.options = options | {"high-availability.cluster-id": self.id}
        self.numbers = itertools.count()
        # The REST ports by name. A standby starts only when there is a leader, so the first one leads.
        self.jobmanagers: dict[str, int] = {}
        self.taskmanagers: list[str] = []

        self.download = Path(self.flink.download)
        self.lib = sandbox.folder / f"{self.id}-lib"
        self.lib.mkdir()
        for jar in [*self.download.glob("lib/*.jar"), *self.flink.connector, *([self.flink.jobs] if program else [])]:
            (self.lib / jar.name).symlink_to(jar.resolve())
        self.fill()

    def fill(self, reserve: int = 0) -> None:
        """Starts the missing processes. `reserve` is the number of standbys, and of spares."""
        while len(self.jobmanagers) < 1 + reserve:
            name = f"{self.id}-jobmanager-{next(self.numbers)}"
            (self.jobmanagers[name],) = free_ports(1)
            options = {"rest.bind-port": self.jobmanagers[name]}
            if self.program:
                self._start(name, options, "standalone-job.sh", "--job-classname", *self.program)
            else:
                self._start(name, options, "jobmanager.sh")

        while len(self.taskmanagers) < WORKING_TASKMANAGERS + reserve:
            name = f"{self.id}-taskmanager-{next(self.numbers)}"
            self.taskmanagers.append(name)
            self._start(name, {"taskmanager.resource-id": name}, "taskmanager.sh")

    def _start(self, name: str, options: dict[str, Any], script: str, *arguments: str) -> None:
        folder = shutil.copytree(self.download / "conf", self.sandbox.folder / name)
        config = folder / "config.yaml"
        module_access = re.findall(r"--add-(?:opens|exports)=\S+", config.read_text())
        options = self.options | options | {"env.java.opts.all": " ".join([*module_access, f"-Djava.io.tmpdir={folder}"])}
        config.write_text("".join(f"{key}: {json.dumps(value)}\n" for key, value in options.items()))

        variables = os.environ | S3_VARIABLES | {f"FLINK_{kind}_DIR": str(folder) for kind in ("CONF", "LOG", "PID")}
        variables |= {"FLINK_LIB_DIR": str(self.lib), "FLINK_PLUGINS_DIR": str(self.flink.home / "plugins")}
        self.sandbox.start(name, [self.download / "bin" / script, "start-foreground", *arguments], env=variables)

    def url(self, path: str) -> str:
        name, port = next(iter(self.jobmanagers.items()))
        assert self.sandbox.processes[name].poll() is None, f"{name} has exited"
        return f"http://127.0.0.1:{port}{path}"

    def get(self, path: str) -> Any:
        # The script polls the overview through a failover, in which a standby may pass the request to the dead leader.
        return http(self.url(path), timeout=1 if path == "/jobs/overview" else 10)

    def send(self, path: str, body: object, method: str = "POST") -> Any:
        return http(self.url(path), method, body, timeout=PATIENCE_SECONDS)

    def registered(self) -> set[str]:
        return {taskmanager["id"] for taskmanager in self.get("/taskmanagers")["taskmanagers"]}

    def wait_until_started(self) -> None:
        wait_for("the TaskManagers", lambda: self.registered() == set(self.taskmanagers), interval=0.5)
        started = "Starting resource manager service"
        wait_for("the JobManagers", lambda: all(started in self.sandbox.log(name) for name in self.jobmanagers))

    def name_of(self, pid: int) -> str:
        return next(name for name in [*self.jobmanagers, *self.taskmanagers] if self.sandbox.processes[name].pid == pid)

    def remove(self, name: str) -> None:
        self.sandbox.kill(name)
        if name in self.jobmanagers:
            del self.jobmanagers[name]
        else:
            self.taskmanagers.remove(name)

    def stop(self) -> None:
        for name in [*self.jobmanagers, *self.taskmanagers]:
            self.remove(name)


class Rival(System):
    cluster: Cluster

    def __init__(self, sandbox: Sandbox, job: Job) -> None:
        super().__init__(sandbox, job)
        self.options = {
            **job.options,
            **start_zookeeper(sandbox, f"{fetch('hadoop')}/*"),
            **dict.fromkeys(["jobmanager.bind-host", "jobmanager.rpc.address", "rest.bind-address"], "127.0.0.1"),
            **dict.fromkeys(["rest.address", "taskmanager.bind-host", "taskmanager.host"], "127.0.0.1"),
            "jobmanager.memory.process.size": PROCESS_MEMORY,
            "taskmanager.memory.process.size": PROCESS_MEMORY,
            "taskmanager.numberOfTaskSlots": job.workload.slots,
            "parallelism.default": job.parallelism,
            # With the longer default path, a rescaling fails on the name of RocksDB's log file.
            "state.backend.rocksdb.localdir": str(sandbox.folder),
            "high-availability.storageDir": job.storage,
            "execution.checkpointing.dir": f"{job.storage}/checkpoints",
        }

    def rest(self, path: str) -> Any:
        return self.cluster.get(path)

    def leader_pid(self) -> int:
        return self.sandbox.processes[next(iter(self.cluster.jobmanagers))].pid

    def taskmanager_pid(self, resource_id: str) -> int:
        return self.sandbox.processes[resource_id].pid

    def rescale(self) -> None:
        path = wait_for("the job", self.running_job) + "/resource-requirements"
        vertices = wait_for("the requirements", lambda: self.rest(path))
        bounds = {"parallelism": {"lowerBound": 1, "upperBound": self.job.parallelism}}
        self.cluster.send(path, dict.fromkeys(vertices, bounds), "PUT")

    def stop(self) -> None:
        self.cluster.stop()

    def new_program(self) -> list[str]:
        """The class and the arguments of a new version."""
        return ["Counts", *self.job.new_arguments()]

    def result_of(self, operation: str) -> dict[str, Any]:
        return wait_for(operation, lambda: self.rest(operation).get("operation"), interval=POLL_SECONDS)

    def stop_with_savepoint(self, format_type: str) -> str:
        job = wait_for("the job", self.running_job)
        body = {"targetDirectory": f"{self.job.storage}/savepoints", "formatType": format_type}
        request = self.cluster.send(f"{job}/stop", body)["request-id"]
        result = self.result_of(f"{job}/savepoints/{request}")
        assert "location" in result, result
        return result["location"]


class DefaultRival(Rival):
    """An application cluster without a standby or a spare. A lost process starts again at once, as under systemd."""

    def __init__(self, sandbox: Sandbox, job: Job) -> None:
        super().__init__(sandbox, job)
        self.cluster = Cluster(sandbox, job, self.options, self.new_program())

    def wait_until_complete(self) -> None:
        self.cluster.wait_until_started()

    def recover(self, pid: int, is_frozen: bool, since: float) -> None:
        name = self.cluster.name_of(pid)
        if is_frozen:
            wait_for("the heartbeat timeout", lambda: name not in self.cluster.registered())
        self.cluster.remove(name)
        self.cluster.fill()

    def upgrade(self) -> None:
        options = self.options | {"execution.state-recovery.path": self.stop_with_savepoint("CANONICAL")}
        self.cluster.stop()
        self.cluster = Cluster(self.sandbox, self.job, options, self.new_program())


class TunedRival(Rival):
    """A session cluster with a standby and a running spare. No JVM starts during an outage, where it would slow the recovery."""

    def __init__(self, sandbox: Sandbox, job: Job) -> None:
        super().__init__(sandbox, job)
        self.options |= TUNED | QUICK_RESTART | {"execution.state-recovery.from-local": "true"}
        self.options |= dict.fromkeys(["env.java.opts.jobmanager", "env.java.opts.taskmanager"], LATER_COMPILATION)
        self.cluster, jar = self._start_cluster()
        self._submit(jar, {})

    def wait_until_complete(self) -> None:
        self.cluster.fill(reserve=1)
        self.cluster.wait_until_started()

    def recover(self, pid: int, is_frozen: bool, since: float) -> None:
        name = self.cluster.name_of(pid)
        if is_frozen:
            self._commit_backlog(since)
            self.cluster.remove(name)
        else:
            self.cluster.remove(name)
            self._commit_backlog(since)

    def upgrade(self) -> None:
        old = self.cluster
        waiting, jar = self._start_cluster()
        wait_for_calm()

        savepoint = self.stop_with_savepoint("NATIVE")
        self.cluster = waiting
        # After a claimed native savepoint, the first checkpoint is incremental.
        self._submit(jar, {"savepointPath": savepoint, "claimMode": "CLAIM"})
        old.stop()

    def rescale(self) -> None:
        since = time.time()
        job = wait_for("the job", self.running_job)
        super().rescale()

        # The scheduler rescales after the first checkpoint at which it has the slots.
        def has_stopped() -> bool:
            self._checkpoint(job)
            return not self.running_job() or bool(self.running_job(since))

        wait_for("the rescaling", has_stopped, interval=POLL_SECONDS)
        self._commit_backlog(since)

    def _start_cluster(self) -> tuple[Cluster, str]:
        """Returns a cluster that waits for the job, and the id of the jar in it."""
        cluster = Cluster(self.sandbox, self.job, self.options)
        cluster.wait_until_started()
        upload = ["curl", "--silent", "--fail", "--form", f"jarfile=@{self.job.flink.jobs}", cluster.url("/jars/upload")]
        return cluster, Path(json.loads(subprocess.check_output(upload, timeout=PATIENCE_SECONDS))["filename"]).name

    def _submit(self, jar: str, restore: dict[str, str]) -> None:
        main_class, *arguments = self.new_program()
        body = {"entryClass": main_class, "programArgsList": arguments, "parallelism": self.job.parallelism}
        self.cluster.send(f"/jars/{jar}/run", body | restore)
        self._commit_backlog(since=0)

    def _checkpoint(self, job: str) -> None:
        # Flink refuses the request while the job restarts.
        with contextlib.suppress(OSError):
            request = self.cluster.send(f"{job}/checkpoints", {})["request-id"]
            self.result_of(f"{job}/checkpoints/{request}")

    def _commit_backlog(self, since: float) -> None:
        """The operator's script. Once all tasks run, it requests one checkpoint after another until the backlog is visible."""
        job = wait_for("all tasks", lambda: self.running_job(since), interval=POLL_SECONDS)
        running_at = time.time()

        def is_committed() -> bool:
            self._checkpoint(job)
            return self.job.traffic.is_visible(running_at)

        wait_for("the backlog", is_committed, interval=0.01)
