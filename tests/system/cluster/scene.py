"""The guide's cluster, on which Alice has planted a marker in each private place."""

import contextlib
import json
import os
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

from harness import PROGRAM, Fleet, Person, Sandbox, Slotkeeper, free_ports, wait_for
from harness.releases import released_client

from .markers import Circle, Markers, marker

QUEUE, OTHER_QUEUE = marker("queue"), "other"
RUNNING, ENDED, RETRIED, ASKER = (f"{marker('job')}-{name}" for name in ("running", "ended", "retried", "asker"))
# Sources for `--input-from`, with their results. The executor's own job is deleted when it ends, so the second stands for it.
SOURCES = {f"{marker('job')}-source": "out/result", f"{marker('job')}-calls": ".slotkeeper-outcomes"}
SERVICE = f"{marker('job')}-service"
SECRET_NAME = marker("variable-name").upper().replace("-", "_")
WORKER, OTHER_WORKER = "worker", "idle"

# The script composes its markers, because the upload of the script must not have them.
WORK = """p=planted
echo $p-log-x; echo $p-log-x >&2
echo $p-result-x >out/result
echo $p-$1-notes-x >notes; touch $p-file-name-x.new
echo $p-executor-outcome-x >.slotkeeper-outcomes
[ $1 = running ] || exit 0
for folder in /tmp /dev/shm "$TMPDIR" "$HOME"; do echo $p-temporary-x >"$folder/temporary"; done
echo ready; exec sleep 3600
"""
# The work users may be unable to run any other Python.
SYSTEM_PYTHON = "/usr/bin/python3"
# The second call keeps the task alive after the first has ended. Large arguments of an initializer go through the store.
EXECUTOR_OPTIONS = 'max_workers=1, initializer=len, initargs=[open("call").read() + 2**20 * " "]'
EXECUTOR = """import subprocess, slotkeeper
with slotkeeper.Executor(slotkeeper.Client(), {}) as pool:
    for outcome in pool.map(subprocess.getoutput, [open("call").read(), "sleep 3600"]):
        print("returned", flush=True)
"""
# The machine has a /tmp and a /dev/shm of its own, in which only this cluster's files are.
OWN_FOLDERS = 'cd "$0"; mount -t tmpfs none /dev/shm; mount -t tmpfs none /tmp; mkdir -p "$0"; mount -c --bind . "$0"; exec "$@"'
PATHS = ["notes", "./notes", "out/../notes", "out", "out/result", "out/uploaded", "data", "attached", "../open"]


@dataclass
class Process:
    """An attempt of a job, with the paths that are worth asking for."""

    job: str
    allocation: str
    paths: list[str]


def write_files(folder: Path, files: dict[str, str]) -> Path:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


class Scene:
    """Alice and Bob share a queue. Carol has another queue, and Dave has both."""

    def __init__(self, sandbox: Sandbox, program: str = PROGRAM) -> None:
        self.sandbox, self.markers = sandbox, Markers()
        self.processes: list[Process] = []
        # Release 0.7 has no services, and needs its own Python client.
        self.is_current = program == PROGRAM
        self.services = [SERVICE] if self.is_current else []
        # It stands for the users' own computers.
        self.computers = sandbox.folder / "computers"
        self.computers.mkdir(0o700)

        self.start_cluster(program)
        self.submit_work()
        self.create_schedules()
        self.configure_sign_on()
        self.create_elections()
        self.provoke_explanations()
        self.note_work()
        self.note_credentials()

    def start_cluster(self, program: str) -> None:
        # A busy machine must neither replace the leader nor lose a worker. Neither setting concerns access.
        fleet = self.fleet = Fleet(self.sandbox, program=program, server_options=["--profile", "wan"])
        fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "5m"})
        fleet.secrets.chmod(0o700)

        size = ["--allow-commands", "--slots", 32, "--total-profile", "cpu=16,heap=32GiB", "--on-exit", "keep"]
        fleet.start_agent(WORKER, size, ["unshare", "--mount", "sh", "-ec", OWN_FOLDERS, self.sandbox.folder, program])
        fleet.start_agent(OTHER_WORKER, ["--slots", 1])
        fleet.api(f"/v1/task-managers/{OTHER_WORKER}/cordon", "POST")

        self.alice, self.bob = self.add_person(marker("user"), QUEUE), self.add_person("bob", QUEUE)
        self.carol, self.dave = self.add_person("carol", OTHER_QUEUE), self.add_person("dave", OTHER_QUEUE)
        fleet.output("users", "set", "dave", "--queue", OTHER_QUEUE, "--queue", QUEUE)
        self.viewer = fleet.caller_with(fleet.create_token("viewer", "--role", "viewer"))

    def add_person(self, name: str, queue: str) -> Person:
        return self.fleet.login(f"computers/{name}/.config", self.fleet.invite("user", name, "--queue", queue))

    def new_folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self.computers))

    def worker(self, name: str) -> Slotkeeper:
        return self.fleet.caller_with(self.sandbox.folder / name / "credentials/token")

    def submit_work(self) -> None:
        """Alice uploads her whole home, which has her login."""
        alice, home = self.alice, self.alice.home.parent
        uploads = {"run.sh": WORK, "data": marker("folder"), "out/uploaded": marker("upload-among-results")}
        write_files(home, uploads | {marker("file-name"): ""})
        texts = {
            "attached": marker("attachment"),
            "table": marker("table"),
            "rows": marker("row"),
            "password": marker("password"),
        }
        texts |= {"fixed/data": marker("retry-folder"), "fixed/run.sh": "exec sleep 3600", "broken/run.sh": "exit 1"}
        texts["call"] = f"echo {marker('executor-argument')} | sed s/argument/outcome/"
        desk = write_files(self.computers / "desk", texts)

        common = ["--dir", home, "--file", desk / "attached", "--name", marker("label"), "--result", "out/*", "--time", "1h"]
        public = ["--env", f"KEY={marker('variable')}", "--each-line", desk / "rows"]
        private = ["--private-env", "--env", f"KEY={marker('private-variable')}", "--each-line", desk / "table"]
        private += ["--env-file", f"{SECRET_NAME}={desk}/password", "--env", "SLOTKEEPER_WANTS_TOKEN=1"]
        running = ["sh", "run.sh", "running", marker("argument")]
        alice.output("submit", ENDED, *common, *public, "--", "sh", "run.sh", "ended")
        alice.output("submit", RUNNING, *common, *private, "--input-from", ENDED, "--", *running)
        for job, result in SOURCES.items():
            alice.output("submit", job, "--dir", home, *private, "--require-result", result, "--", "sh", "run.sh", "ended")
        alice.output("submit", "reused", "--dir", home, "--", "sh", "run.sh", "deleted")
        alice.output("submit", RETRIED, "--dir", desk / "broken", "--time", "1h", "--", "sh", "run.sh")
        variables = ["--private-env", "--env", f"KEY={marker('private-variable')}"]
        for service in self.services:
            alice.output("submit", service, "--dir", home, *variables, "--replicas", "0", "--port", "auto", "--", *running)
        client = [] if self.is_current else [f"PYTHONPATH={released_client(self.sandbox.folder)}:{os.environ['PYTHONPATH']}"]
        script = EXECUTOR.format(EXECUTOR_OPTIONS if self.is_current else "")
        self.sandbox.start("executor", [*alice.env, *client, SYSTEM_PYTHON, "-c", script], cwd=desk)

        assert alice.run("wait", "job", RETRIED).returncode == 1
        alice.output("jobs", "retry", RETRIED, "--dir", desk / "fixed")

        # Bob takes the id of a deleted job, whose directory may still be on the worker.
        alice.output("wait", "job", "reused")
        self.note_processes("reused", ["notes", "data"])
        alice.output("jobs", "delete", "reused")
        self.bob.output("submit", "reused", "--", "sleep", "3600")

    def create_schedules(self) -> None:
        """One schedule skips its runs, which raises an alarm. The others have stages in both queues."""
        self.schedules = [marker("schedule"), "other-first", "other-second"]
        self.alice.output("submit", marker("schedule"), "--every", "5s", "--time", "1h", "--", "sleep", "3600")
        self.alice.run("schedules", "run", marker("schedule"))

        password = write_files(self.computers / "dave", {"password": marker("stage-password")}) / "password"
        hidden = {"name": marker("stage"), "queue": QUEUE, "command": ["sleep", "3600"], "time": "1h"}
        hidden |= {"env_files": {SECRET_NAME: str(password)}, "env": {"KEY": marker("variable")}}
        first = {"name": "first", "queue": OTHER_QUEUE, "command": ["true"]}
        last = first | {"name": "last", "after": [marker("stage")]}

        self.pipelines = []
        for name, stages in {"other-first": [first, hidden, last], "other-second": [hidden, last]}.items():
            file = password.with_name(f"{name}.yaml")
            file.write_text("\n---\n".join(map(json.dumps, stages)))
            self.dave.output("submit", name, "--spec", file, "--every", "@yearly")
            self.pipelines.append(self.dave.output("schedules", "run", name).strip())

    def create_elections(self) -> None:
        """The second has the record by which the API knows a Flink application."""
        self.elections = {marker("election"): "key", f"flink.{marker('application')}.controller": "state"}
        for (name, key), value in zip(self.elections.items(), [marker("record"), '{"version": 1}'], strict=True):
            term = self.alice.api(f"/v1/elections/{name}/campaign", "POST", {"candidate": "a", "lease": "1h"})["term"]
            self.alice.api(f"/v1/elections/{name}/records/{key}", "PUT", {"term": term, "value": value})

    def configure_sign_on(self) -> None:
        (port,) = free_ports(1)
        self.sandbox.start("provider", [sys.executable, Path(__file__).with_name("provider.py"), port])

        options = ["--issuer", f"http://127.0.0.1:{port}", "--client-id", "slotkeeper"]
        options += ["--client-secret", marker("client-secret"), "--group", f"staff={QUEUE}"]
        self.sandbox.wait_until_ready("provider", lambda: self.fleet.run("sso", "set", *options).returncode == 0)

    def provoke_explanations(self) -> None:
        """A job of Alice preempts one of Carol, and is then in its way."""
        fleet, large = self.fleet, ["--cpus", 8.5, "--time", "1h", "--", "sleep", "3600"]
        self.carol.output("submit", "borrower", *large)
        self.wait_until_running("borrower")
        (self.preempted,) = fleet.allocations("borrower")

        fleet.output("settings", "set", "preemption=on", "preemption_grace=1s")
        fleet.output("queues", "set", QUEUE, "--guaranteed", "cpu=16")
        self.alice.output("submit", ASKER, *large)
        self.wait_until_running(ASKER)

        # Carol's job could now preempt in turn, and its explanation lists the victims.
        fleet.output("settings", "set", "preemption=observe")
        fleet.output("queues", "set", QUEUE, "--guaranteed", "cpu=1")
        fleet.output("queues", "set", OTHER_QUEUE, "--guaranteed", "cpu=12")

    def wait_until_running(self, job: str) -> str:
        """Returns the allocation."""

        def active() -> list[str]:
            return [key for key, slot in self.fleet.allocations(job).items() if slot["state"] == "active"]

        return wait_for(f"the start of {job}", active)[0]

    def wait_for_alarm(self) -> None:
        wait_for("the alarm", lambda: marker("schedule") in str(self.fleet.api("/v1/overview")["alarms"]))

    def note_work(self) -> None:
        for job in (ENDED, *SOURCES):
            self.alice.output("wait", "job", job)
        self.sandbox.wait_until_ready("executor", lambda: "returned" in self.sandbox.log("executor"))
        wait_for("the running job's files", lambda: "ready" in self.alice.run("logs", RUNNING).stdout)
        wait_for("the stored results", lambda: self.fleet.api(f"/v1/jobs/{ENDED}/processes")["items"][0].get("stored"))
        self.wait_for_alarm()

        (self.executor_job,) = [
            job["job_id"] for job in self.fleet.api("/v1/jobs")["items"] if job["job_id"].startswith("python-")
        ]
        stages = [f"{self.pipelines[0]}-{marker('stage')}", *(f"{pipeline}-last" for pipeline in self.pipelines)]
        self.jobs = [RUNNING, ENDED, RETRIED, *self.services, self.executor_job, "borrower", "reused", *stages]
        self.login_path = str(self.alice.token_file.relative_to(self.alice.home.parent))
        self.active = [self.wait_until_running(job) for job in (RUNNING, RETRIED, stages[0])]

        self.note_processes(RUNNING, [*PATHS, self.login_path])
        self.note_processes(ENDED, PATHS)
        self.note_processes(RETRIED, ["data"])
        arguments = ".slotkeeper-parts" if self.is_current else ".slotkeeper-calls"
        self.note_processes(self.executor_job, [arguments, ".slotkeeper-outcomes"])
        # Bob and Carol name Alice's process under jobs of their own.
        self.processes += [Process(job, self.active[0], ["notes", "out/result"]) for job in ("reused", "borrower")]
        self.dir_ids, self.chunk_ids = self.stored_ids("dirs"), self.stored_ids("chunks")

    def note_processes(self, job: str, paths: list[str]) -> None:
        listed = self.fleet.api(f"/v1/jobs/{job}/processes")["items"]
        self.processes += [Process(job, process["allocation_id"], paths) for process in listed]

    def stored_ids(self, kind: str) -> list[str]:
        """The ids of all `dirs` or `chunks` of Alice's queue. A table and a secret are folders too."""
        store = self.sandbox.folder / f"server-{self.fleet.leader()}/store/queues/{QUEUE}"
        return sorted({file.name for file in store.glob(f"**/{kind}/*")})

    def note_credentials(self) -> None:
        add, fleet = self.markers.add_credential, self.fleet
        add("login", self.alice.token, Circle.OWNER)
        add("admin's login", fleet.token)
        add("viewer's token", self.viewer.token)
        add("agent's token", self.worker(WORKER).token)
        (key,) = (self.sandbox.folder / WORKER / "credentials").glob("key-*")
        add("agent's key", key.read_text())
        # The line's last fields are the secret and a checksum.
        add("worker's invitation", fleet.worker_invitation.read_text().split("/")[-2])
        add("user's invitation", fleet.invite("user", "erin", "--queue", QUEUE).read_text().split("/")[-2])
        work_token = self.alice.output("exec", RUNNING, "--", "sh", "-c", 'cat "$SLOTKEEPER_TOKEN_FILE"')
        add("work's token", work_token, Circle.OWNER)


def exits(work_dir):
    """The number of exits that the journals in a work directory record."""
    count = 0
    # In this order, so that no journal counts under both of its names.
    for journal in [*work_dir.glob("*/ended"), *work_dir.glob("*/open")]:
        with contextlib.suppress(FileNotFoundError):
            count += '{"exited":{"end"' in journal.read_text()
    return count
