"""Work never outlives the worker of a pool. These tests have real agents on each provider."""

import contextlib
import json
import os
import secrets
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from harness import PROGRAM, TOP, Fleet, Sandbox, free_ports, wait_for, write_toml

from .images import ON_KUBERNETES, image_in_docker

# All processes of an attempt ignore SIGTERM, and inherit its lock. So the next attempt gets the lock only if all are gone.
TASK = """
PATH=/usr/bin:/bin
trap '' TERM
exec 9>>"$1/lock"
company=alone
if ! flock --nonblock 9; then
  ticks=$(wc -l <"$1/ticks")
  sleep 1
  if [ "$(wc -l <"$1/ticks")" = "$ticks" ]; then company=beside-frozen-work; else company=beside-running-work; fi
fi
if [ -e "$1/attempts" ]; then
  echo $company >>"$1/attempts"
  exit
fi

setsid sh -c 'for tick in $(seq 6000); do echo >>"$0/ticks"; sleep 0.1; done' "$1" &
(setsid sleep 600 &)
echo $company >>"$1/attempts"
exec sleep 600
"""
TASK_PROCESSES = 3

# With the file `linger`, the worker outlives its agent, as a machine does. The provider then has nothing to clean up.
WORKER = """
[ -e "$1/linger" ] || exec "$2" agent
"$2" agent
while [ -e "$1/linger" ]; do sleep 0.1; done
"""

# The image has only BusyBox, so a container gets the program and its libraries from this machine.
SYSTEM_PATHS = [path for path in ("/usr", "/lib", "/lib64", PROGRAM) if os.path.exists(path)]


def process(sandbox, command, env):
    return {"command": command, "env": env, "work_dir": sandbox.folder / "workers"}


def webhook(sandbox, command, env):
    secret, (port,) = sandbox.folder / "webhook.secret", free_ports(1)
    secret.write_text(secrets.token_hex(32))

    variables = ["env", f"TMPDIR={sandbox.folder}", *(f"{name}={value}" for name, value in env.items())]
    sandbox.start("receiver", [*variables, sys.executable, TOP / "examples/webhook.py", "--port", port, secret, *command])
    sandbox.wait_until_ready("receiver", lambda: "listening" in sandbox.log("receiver"))
    return {"url": f"http://127.0.0.1:{port}", "secret_file": secret}


def docker(sandbox, command, env):
    mounts = [f"{sandbox.folder}:{sandbox.folder}", *(f"{path}:{path}:ro" for path in SYSTEM_PATHS)]
    return {"command": command, "env": env, "image": os.environ["TEST_IMAGE"], "network": "host", "mounts": mounts}


def kubernetes(sandbox, command, env):
    paths = {f"path-{index}": path for index, path in enumerate([str(sandbox.folder), *SYSTEM_PATHS])}
    mounts = [{"name": name, "mountPath": path, "readOnly": path in SYSTEM_PATHS} for name, path in paths.items()]
    pod = {
        "hostNetwork": True,
        "terminationGracePeriodSeconds": 5,
        "volumes": [{"name": name, "hostPath": {"path": path}} for name, path in paths.items()],
        "containers": [{"name": "worker", "imagePullPolicy": "Never", "volumeMounts": mounts}],
    }
    template = sandbox.folder / "pod.json"
    template.write_text(json.dumps({"spec": pod}))

    subprocess.run(["kubectl", "wait", "--for=create", "serviceaccount/default", "--timeout=90s"], check=True)
    access = {"kubeconfig": os.environ["KUBECONFIG"], "namespace": "default"}
    return {"command": command, "env": env, "image": os.environ["TEST_IMAGE"], "pod_template": template, **access}


KUBERNETES = pytest.param(kubernetes, marks=ON_KUBERNETES)


@pytest.fixture(params=[process, webhook, docker, KUBERNETES])
def fleet(request, tmp_path):
    """A cluster whose pool has the provider under test."""
    image = image_in_docker() if request.param is docker else contextlib.nullcontext()
    with image, Sandbox(tmp_path) as sandbox:
        (tmp_path / "worker.sh").write_text(WORKER)
        command = ["sh", tmp_path / "worker.sh", tmp_path, PROGRAM]
        # `keep` asks the agent to leave its work running, which a pool's worker must not do.
        env = {"SLOTKEEPER_ALLOW_COMMANDS": "true", "SLOTKEEPER_ON_EXIT": "keep"}
        # Other users cannot reach the test's folder.
        env["SLOTKEEPER_WORK_USER"] = f"{os.geteuid()}:{os.getegid()}"
        provider = {"kind": request.param.__name__, **request.param(sandbox, command, env)}
        config = write_toml(tmp_path / "server.toml", {"providers": {"tested": provider}})

        fleet = Fleet(sandbox, servers=1, work_user=None, server_options=["--config", config])
        fleet.output("pools", "put", "pool", "--provider", "tested", "--max", 2, "--total-profile", "cpu=1,heap=1GiB")
        yield fleet

        (tmp_path / "linger").unlink(missing_ok=True)
        fleet.run("jobs", "delete", "job")
        fleet.output("pools", "delete", "pool")
        wait_for("the pool's workers to stop", lambda: not fleet.api("/v1/workers")["items"])


def processes_where(matches):
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if matches(folder):
                found.append(int(folder.name))
    return found


def parent_of(pid):
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()[1])


class FirstAttempt:
    """Submits the task, and waits until all its processes run."""

    def __init__(self, fleet, keep_for):
        self.fleet = fleet
        task = ["sh", "-c", TASK, "task", fleet.folder]
        fleet.output("submit", "job", "--retries", 1, "--keep-for", keep_for, "--stop-grace", "1s", "--", *task)
        wait_for("the first attempt", lambda: self.attempts() == ["alone"])
        wait_for("three sessions", lambda: len(set(map(os.getsid, self.processes()))) == TASK_PROCESSES)

        (allocation,) = fleet.allocations("job").values()
        self.worker = allocation["task_manager_id"]

        # As process 1 of a container, the program only reaps orphans, and its child is the agent.
        agents = set(processes_where(self.is_agent))
        (self.agent,) = agents - set(map(parent_of, agents))

    def is_agent(self, folder):
        is_any_agent = (folder / "cmdline").read_bytes() == f"{PROGRAM}\0agent\0".encode()
        return is_any_agent and f"SLOTKEEPER_ID={self.worker}\0".encode() in (folder / "environ").read_bytes()

    def is_supervisor(self, folder):
        return parent_of(folder.name) == self.agent and b"supervisor" in (folder / "cmdline").read_bytes().split(b"\0")

    def attempts(self):
        return (self.fleet.folder / "attempts").read_text().split()

    def processes(self):
        return processes_where(lambda folder: (folder / "fd/9").samefile(self.fleet.folder / "lock"))

    def assert_gone_before_the_next(self):
        self.assert_the_next_runs("alone")

    def assert_the_next_runs(self, company):
        wait_for("the task to succeed", lambda: self.fleet.api("/v1/jobs/job/batch")["status"] == "succeeded")
        assert self.attempts() == ["alone", company]

        # An attempt in between can end before its script runs.
        first, *_, last = self.fleet.api("/v1/jobs/job/batch/attempts")["items"]
        assert first["task_manager_id"] == self.worker != last["task_manager_id"]
        wait_for("the provider to end the agent", lambda: not processes_where(self.is_agent))


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGTERM], ids=lambda ending: ending.name)
def test_the_work_stops_with_its_agent(fleet, ending):
    attempt = FirstAttempt(fleet, keep_for="1h")

    os.kill(attempt.agent, ending)
    attempt.assert_gone_before_the_next()


@pytest.mark.parametrize("fleet", [process, docker, KUBERNETES], indirect=True)
def test_the_work_stops_when_the_supervisor_dies_with_its_agent(fleet):
    attempt = FirstAttempt(fleet, keep_for="1h")
    (supervisor,) = processes_where(attempt.is_supervisor)

    # The agent must not notice the supervisor's death.
    os.kill(attempt.agent, signal.SIGSTOP)
    os.kill(supervisor, signal.SIGKILL)
    os.kill(attempt.agent, signal.SIGKILL)
    attempt.assert_gone_before_the_next()


def test_the_work_stops_although_the_provider_cleans_nothing_up(fleet):
    linger = fleet.folder / "linger"
    linger.touch()
    attempt = FirstAttempt(fleet, keep_for="1h")

    os.kill(attempt.agent, signal.SIGKILL)
    wait_for("the task's processes to end", lambda: not attempt.processes(), 60)
    states = {worker["worker_id"]: worker["state"] for worker in fleet.api("/v1/workers")["items"]}
    assert states[attempt.worker] == "running"

    linger.unlink()
    attempt.assert_gone_before_the_next()


def test_the_work_stops_when_the_pool_terminates_a_drained_worker(fleet):
    attempt = FirstAttempt(fleet, keep_for="1h")

    fleet.output("task-managers", "drain", attempt.worker, "--deadline", "1s")
    attempt.assert_gone_before_the_next()


def test_the_work_stops_when_the_pool_terminates_a_worker_whose_agent_hangs(fleet):
    attempt = FirstAttempt(fleet, keep_for="0s")

    # The supervisor freezes the work when the lease expires, and frozen work keeps its locks.
    os.kill(attempt.agent, signal.SIGSTOP)
    attempt.assert_the_next_runs("beside-frozen-work")
    wait_for("the frozen processes to end", lambda: not attempt.processes(), 60)


@pytest.mark.parametrize("fleet", [process], indirect=True)
def test_the_work_inherits_no_setting_of_the_server(fleet):
    script = "grep THP_enabled /proc/self/status; ulimit -Sn"
    fleet.output("submit", "job", "--", "sh", "-c", script)
    fleet.output("wait", "job", "job")

    assert fleet.output("logs", "job").split() == subprocess.check_output(["sh", "-c", script], text=True).split()
