"""One session of a command line and an agent with a cluster. It has every verb that talks to servers."""

import json
import re
import shlex
import subprocess
import sys

from harness import Fleet, Security, Slotkeeper, clean_environment, http, wait_for

WAIT_SECONDS = 60
SERVER_OPTIONS = ["--free-space-floor", "1MiB", "--profile", "wan"]
# The hook writes its standard input and its variables to a file that is named for the event and the fencing token.
HOOK = """\
import json, os, pathlib, sys

variables = {name: value for name, value in os.environ.items() if name.startswith("SLOTKEEPER_")}
file = pathlib.Path(__file__).with_name(f"{sys.argv[1]}-{variables['SLOTKEEPER_FENCING_TOKEN']}")
draft = file.with_suffix(".partial")
draft.write_text(json.dumps({"input": json.load(sys.stdin), "variables": variables}))
draft.rename(file)
"""


class Session:
    """Each step checks its exit status, and adds its JSON to `transcript`."""

    def __init__(self, sandbox, client, server):
        self.sandbox, self.transcript = sandbox, {}
        self.fleet = Fleet(sandbox, security=Security.NONE, work_user=None, server_options=SERVER_OPTIONS, program=server)
        self.client = Slotkeeper(list(self.fleet.servers), client)
        for index in range(3):
            wait_for(f"server {index}", lambda index=index: self.fleet.ask_server(index, "/readyz"), WAIT_SECONDS)

    def run(self):
        self.repeat_until_success("transfer-leadership --to 1")
        self.settings_queues_and_jobs()
        self.start_agent()
        self.allocations()
        self.requirements()
        self.membership()
        self.tables()
        self.task_managers()
        self.transcript["bench"] = self.client.cli(*shlex.split("bench --clients 2 --task-managers 2 --warm-up 0s --duration 1s"))
        self.metrics()
        self.without_servers()

        # Each session has other ports.
        text = json.dumps(self.transcript)
        for number, address in enumerate(self.fleet.servers + self.fleet.peers):
            text = text.replace(address, f"address-{number}")
        return json.loads(text)

    def step(self, line, status=0, client=None):
        """Returns the JSON. A refusal is recorded with its problem code."""
        done = (client or self.client).run("--output", "json", *line.split())
        assert done.returncode == status, f"`{line}` has ended with {done.returncode} in place of {status}: {done.stderr}"

        answer = json.loads(done.stdout) if done.stdout.strip() else None
        codes = re.findall(r"^error: .*\(([a-z_]+)\)$", done.stderr, re.MULTILINE)
        self.transcript[f"step {len(self.transcript)}, {line.split()[0]}"] = codes if answer is None else [answer, *codes]
        return answer

    def repeat_until_success(self, line, condition=lambda answer: True):
        def succeeds():
            done = self.client.run("--output", "json", *line.split())
            return done.returncode == 0 and condition(json.loads(done.stdout))

        wait_for(f"`{line}`", succeeds, WAIT_SECONDS)

    def start_agent(self):
        hook = self.sandbox.folder / "hook.py"
        hook.write_text(HOOK)
        command = [self.client.program, "agent", "--servers", ",".join(self.client.servers), "--id", "tm-1", "--slots", 4]
        command += ["--total-profile", "cpu=4,heap=4GiB", "--label", "zone=a"]
        for event in ("start", "stop"):
            command += [f"--on-{event}", shlex.join([sys.executable, str(hook), event])]

        self.agent = self.sandbox.start("agent", command)
        self.repeat_until_success("task-managers get tm-1")

    def record_hook(self, event, token):
        file = self.sandbox.folder / f"{event}-{token}"
        self.transcript[f"{event} hook {token}"] = json.loads(wait_for(f"the hook {file.name}", file.read_text, WAIT_SECONDS))

    def wait_for_work(self, token):
        def is_active(job):
            return any(held["fencing_token"] == token and held["state"] == "active" for held in job["allocations"])

        self.record_hook("start", token)
        self.repeat_until_success("jobs get count", is_active)

    def settings_queues_and_jobs(self):
        self.step("settings set heartbeat_timeout=1m")
        self.step("settings get")
        self.step("settings set strategy=no_such_strategy", status=1)

        self.step("queues put batch --maximum slots=3,cpu=8")
        self.step("queues put spare --state stopped")
        self.step("queues list")
        self.step("queues delete spare")
        self.step("queues get spare", status=1)

        self.step("jobs put count --queue batch --priority 2 --job-master-id jm-1 --lease 1h")
        self.step("jobs heartbeat count --job-master-id jm-1")
        self.step("jobs heartbeat count --job-master-id jm-2", status=1)
        self.step("queues delete batch", status=1)
        self.step("jobs get missing", status=1)
        self.step("jobs get", status=2)

    def allocations(self):
        request = "alloc count --profile cpu=1.5,heap=1GiB --constraint zone=a --idempotency-key first"
        self.step("alloc count --plan --profile cpu=1")
        allocation = self.step(request)["allocations"][0]
        self.wait_for_work(token=1)

        self.step(request)
        self.step("alloc count --slots 9", status=1)
        self.step("alloc count --constraint zone=b --mode best-effort")
        self.step("jobs get count")
        self.step("queues get batch")
        self.step("task-managers get tm-1")

        self.step(f"release count {allocation['allocation_id']}")
        self.record_hook("stop", token=1)

    def requirements(self):
        self.step("requirements put count --name unmet --desired 1 --constraint zone=b")
        self.step("requirements get count")
        self.step("requirements clear count")

        self.client.output("requirements", "put", "count", "--name", "work", "--desired", 1)
        self.wait_for_work(token=2)
        self.step("requirements get count")
        self.step("jobs list")

    def membership(self):
        fleet = self.fleet
        self.step("transfer-leadership --to 2")
        self.step("members list")
        # On a busy machine, a server may raise an alarm for a moment.
        leader = Slotkeeper([fleet.servers[1]], self.client.program)
        wait_for("a status without alarms", lambda: not leader.api("/v1/overview").get("alarms"), WAIT_SECONDS)
        self.step("status", client=leader)

        # A server that joins must not name the initial cluster.
        fleet.server_options = SERVER_OPTIONS
        fleet.start_server(fleet.reserve_addresses(), "--join", fleet.servers[1])
        self.repeat_until_success("members list", lambda cluster: [member.get("lag") for member in cluster["members"][3:]] == [0])
        node_id = self.step(f"members add --api-addr {fleet.servers[3]} --peer-addr {fleet.peers[3]}")["node_id"]

        self.repeat_until_success(f"members promote {node_id}")
        self.step(f"members promote {node_id}")
        self.step(f"members remove {node_id}")
        self.step("members promote 9", status=1)
        assert not (self.sandbox.folder / "stop-2").exists(), "the agent has stopped its work"

    def tables(self):
        for line in ("status", "task-managers list", "jobs list", "queues list", "settings get", "members list"):
            assert self.client.output(*line.split()).strip(), f"`{line}` prints no table"

    def task_managers(self):
        # The new leader must first hear the agent.
        self.repeat_until_success("task-managers get tm-1", lambda agent: agent.get("last_heartbeat_ago_ms") is not None)
        self.step("task-managers cordon tm-1")
        self.step("task-managers list")
        self.step("task-managers uncordon tm-1")
        self.step("task-managers drain tm-1 --deadline 1h")
        self.step("task-managers get tm-1")
        self.step("task-managers uncordon tm-1")

        self.agent.terminate()
        self.record_hook("stop", token=2)
        assert self.agent.wait(WAIT_SECONDS) == 0, f"the agent has ended with status {self.agent.returncode}"
        self.step("jobs delete count")
        self.step("jobs get count")

        worker = {"task_manager_id": "tm-2", "session_id": "s", "address": "a:1", "slots": 1}
        http(f"http://{self.fleet.servers[0]}/v1/task-managers", "POST", worker)
        self.step("task-managers remove tm-2")

    def metrics(self):
        """Records the name and the type of each metric, and the names of its labels."""
        found = self.transcript["metrics"] = {}
        for server in self.client.servers:
            with self.fleet.opener.open(f"http://{server}/metrics", timeout=10) as answer:
                text = answer.read().decode()

            for name, kind in re.findall(r"^# TYPE (\S+) (.+)", text, re.MULTILINE):
                # A counter's series end in `_total`, with or without that suffix in its TYPE line.
                found[name.removesuffix("_total") + "_total" if kind == "counter" else name] = kind
            for name, labels in re.findall(r"^([a-z0-9_]+)\{(.*)", text, re.MULTILINE):
                found |= {f"{name} by {label}": True for label in re.findall('([a-z_]+)="', labels)}

    def without_servers(self):
        self.fleet.kill_servers()
        command = [self.client.program, "--servers", self.client.servers[0], "--timeout", "200ms", "jobs", "list"]
        done = subprocess.run(command, env=clean_environment(), capture_output=True, timeout=WAIT_SECONDS)
        assert done.returncode == 3, done
