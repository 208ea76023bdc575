"""The tests of logins and invitations, also behind HAProxy."""

import json
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

from harness import PROGRAM, TOP, Fleet, Person, Sandbox, free_ports, write_toml

from .test_history import replace_leader
from .test_people import AGENT, apply_application, call, holder, person, refused, soon, work_of


class Invited(Fleet):
    def __init__(self, sandbox, **options):
        super().__init__(sandbox, **options)
        self.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})

    def worker(self, name, *options, prefix=(), **keys):
        """Unlike `start_agent`, this gives the agent no credentials, and does not expect it to register."""
        own = {"id": name, "work_dir": self.folder / name}
        file = write_toml(self.folder / f"{name}.toml", own | AGENT | keys)
        return self.sandbox.start(name, [*prefix, PROGRAM, "agent", "--config", file, *options])

    def log(self, name):
        return self.sandbox.log(name)

    def open_streams(self, client, job):
        """An `exec` of `cat`, and `logs --follow` of a job that prints `first`."""
        command = client.command("exec", job, "-i", "--", "sh", "-c", "echo first; cat")
        shell = self.sandbox.start("exec", command, stdin=subprocess.PIPE, bufsize=0)
        follow = self.sandbox.start("follow", client.command("logs", job, "--follow"))
        soon("the streams", lambda: "first" in self.log("exec") and "first" in self.log("follow"))
        return shell, follow


def test_people_have_one_login_for_their_queues_and_a_unix_account(sandbox):
    fleet, name = Invited(sandbox, servers=1), "alice@example.org"
    alice = fleet.login("alice", fleet.invite("user", name, "--queue", "team"))
    script = holder(fleet, "script", f"tenant --queue team --user {name}")
    fleet.invite("user", name, "--queue", "extra")
    alice.cli("jobs", "put", "usual")
    alice.cli("jobs", "put", "named", "--queue", "extra")
    assert {job["job_id"]: job["queue"] for job in alice.cli("jobs", "list", "--mine")} == {"usual": "team", "named": "extra"}
    assert script.api("/v1/whoami")["queues"] == ["team"]

    fleet.cli("users", "set", name, "--queue", "extra")
    assert [job["job_id"] for job in alice.cli("jobs", "list")] == ["named"]
    assert call(script, "GET /v1/whoami")[0] == 401
    refused("missing", fleet.run("users", "set", name, "--queue", "missing"))
    refused("no person", fleet.run("users", "disable", "alice"))

    # Only this agent sees the account.
    accounts = sandbox.folder / "passwd"
    accounts.write_text(Path("/etc/passwd").read_text() + "asmith:x:42001:42001::/tmp:/bin/sh\n")
    prefix = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/passwd && exec "$@"', accounts]
    launchers = {"box": {"any_command": True, "as_owner": True}}
    fleet.worker("worker", "--invite-file", fleet.invite("worker"), prefix=prefix, launchers=launchers)
    soon("the worker", fleet.epochs)
    for _ in range(8):
        refused(name, alice.run("run", "--", "true"))

    fleet.cli("users", "set", name, "--unix-user", "asmith")
    start = time.monotonic()
    assert alice.output("run", "--", "id", "-un") == "asmith\n"
    assert time.monotonic() - start < 15, "eight faults of a worker block it for 30 s"

    fleet.restart_server(0)
    assert fleet.cli("users", "list") == [{"name": name, "queues": ["extra"], "unix_user": "asmith", "disabled": False}]


def test_people_who_are_disabled_lose_all_that_acts_for_them(sandbox):
    fleet = Invited(sandbox, server_options=["--audit-log", sandbox.folder / "audit.log"])
    fleet.worker("worker", "--invite-file", fleet.invite("worker"))
    used, unused = (fleet.invite("user", "alice", "--queue", "team") for _ in range(2))
    alice, bob = fleet.login("alice", used), person(fleet, "bob")
    soon("the worker", fleet.epochs)
    for client, job in ((alice, "hers"), (bob, "his")):
        client.cli("submit", job, "--", "sh", "-c", "echo first; sleep 600")
    apply_application(alice, sandbox.folder)
    work = work_of(fleet, "hers")
    work.cli("submit", "successor", "--hold", "--", "true")

    spare = holder(fleet, "spare", "viewer --user alice")
    warning = fleet.run("tokens", "revoke", spare.api("/v1/whoami")["token_id"]).stderr
    assert all(part in warning for part in ("users disable alice", "invitations", "successor", "applications: app")), warning
    actors = {
        line["actor"].split("-")[0] for line in map(json.loads, fleet.log("audit").splitlines()) if line.get("user") == "alice"
    }
    assert actors == {"anonymous", "alice", "allocation"}, actors

    streams = fleet.open_streams(alice, "hers")
    left = fleet.cli("users", "disable", "alice")
    assert {"hers", "successor"} <= set(left["jobs"]) and left["applications"] == ["app"], left
    assert all(stream.wait(20) != 0 for stream in streams)

    def check_shut_out():
        assert [call(work, "PUT /v1/jobs/more", {}, server)[0] for server in range(3)] == [401] * 3
        refused("token", alice.run("jobs", "list"))
        refused("revoked", alice.run("login", "--invite-file", unused))

    replace_leader(fleet)
    check_shut_out()
    refused("disabled", fleet.run("invite", "user", "alice", "--queue", "team"))
    refused("disabled", fleet.run("tokens", "create", "new", "--role", "viewer", "--user", "alice"))
    fleet.api("/v1/jobs/successor/batch", "PATCH", {"hold": False})
    soon("the refusal of its token", lambda: fleet.api("/v1/jobs/successor/batch")["status"] == "failed")
    assert "`alice` is disabled" in fleet.log("worker")

    fleet.cli("users", "enable", "alice")
    check_shut_out()
    fleet.add_person("alice", "team").output("exec", "hers", "--", "true")

    fleet.cli("users", "disable", "alice", "--cancel-jobs")
    soon("the end of her processes", lambda: set(sandbox.launched()) == set(fleet.allocations("his")))
    assert fleet.api("/v1/jobs/hers/batch")["status"] == "cancelled"
    assert call(work_of(fleet, "his"), "PUT /v1/jobs/more", {})[0] == 201


def start_haproxy(fleet, address):
    """With the manual's configuration. Returns its idle timeout in seconds."""
    text = re.search("```haproxy\n(.*?)```", (TOP / "docs/operating/security.md").read_text(), re.S)[1]
    text = text.replace("bind :7400", f"bind {address}").replace("/etc/haproxy/slotkeeper-ca.pem", str(fleet.ca))
    for number, server in enumerate(fleet.servers, 1):
        text = text.replace(f"10.0.0.{number}:7400", server)
    (fleet.folder / "haproxy.cfg").write_text(text)
    fleet.sandbox.start("haproxy", ["haproxy", "-db", "-n", 200, "-f", fleet.folder / "haproxy.cfg"])
    return int(re.search(r"timeout client (\d+)s", text)[1])


def test_people_and_agents_work_through_haproxy(sandbox, haproxy):
    fleet, port = Invited(sandbox, server_options=["--tls-name", "127.0.0.9"]), free_ports(1)[0]
    front, unnamed = f"127.0.0.9:{port}", f"127.0.0.8:{port}"
    idle_timeout = start_haproxy(fleet, f"{front},{unnamed}")
    invitation = fleet.invite("user", "alice", "--queue", "team")
    early = Person(sandbox.folder / "early", fleet.servers)
    refused("--tls-name", early.run("--servers", unnamed, "--timeout", "2s", "login", "--invite-file", invitation))
    alice = fleet.login("alice", invitation, "--servers", front)
    agent = fleet.worker("worker", "--invite-file", fleet.invite("worker"), servers=[front])
    epochs = soon("the worker", fleet.epochs)

    alice.cli("submit", "hers", "--", "sh", "-c", "mkfifo pipe; echo first; cat pipe; sleep 3")
    shell, follow = fleet.open_streams(alice, "hers")
    time.sleep(idle_timeout + 5)
    shell.stdin.write(b"awake\n")
    soon("the echo", lambda: "awake" in fleet.log("exec"))
    sockets = subprocess.check_output(["ss", "-Htnp"], text=True).splitlines()
    for process in (agent, shell, follow):
        assert {line.split()[4] for line in sockets if f"pid={process.pid}," in line} == {front}, process.args

    sandbox.kill(f"server-{fleet.leader()}")
    assert shell.wait(60) == 3
    alice.output("exec", "hers", "--", "sh", "-c", "echo second >pipe")
    assert follow.wait(60) == 0 and re.findall("^(first|second)$", fleet.log("follow"), re.M) == ["first", "second"]
    assert fleet.epochs() == epochs

    script = "import slotkeeper; slotkeeper.Client().request('GET', '/v1/jobs/hers')"
    subprocess.run([*alice.env, f"PYTHONPATH={TOP}/clients/python", sys.executable, "-Bc", script], check=True, timeout=60)
    for file in (alice.context_file("servers"), sandbox.folder / "worker/credentials/servers"):
        assert file.read_text().split() == [front], file

    sandbox.stop("haproxy")
    refused("contexts set-servers", alice.run("--timeout", "1s", "jobs", "list"))
    alice.cli("contexts", "set-servers", fleet.servers[fleet.leader()])
    alice.cli("jobs", "list")
    assert set(alice.context_file("servers").read_text().split()) == set(fleet.servers)


def test_people_are_told_of_foreign_invitations_and_clones(sandbox):
    with Sandbox() as second:
        fleet, mistake = Invited(sandbox, servers=1), Invited(second, servers=1)
        credentials = second.folder / "worker/credentials"
        mistake.worker("worker", "--invite-file", mistake.invite("worker"))
        soon("the worker", mistake.epochs)
        second.stop("worker")
        assert mistake.worker("worker", "--invite-file", fleet.invite("worker")).wait(60) == 2
        assert "another cluster" in mistake.log("worker") and f"remove {credentials}" in mistake.log("worker")

        # Neither a wrong address at one start nor a lost token takes it out of its cluster.
        mistake.worker("worker", "--servers", f"127.0.0.1:{free_ports(1)[0]}")
        soon("the failure", lambda: "not renewed yet" in mistake.log("worker"))
        second.kill("worker")
        (credentials / "token").write_text("")
        mistake.worker("worker")
        soon("the worker's return", lambda: call(mistake.caller_with(credentials / "token"), "GET /v1/whoami")[0] == 200)

        second.stop("worker")
        shutil.rmtree(credentials)
        mistake.worker("worker", "--invite-file", fleet.invite("worker"))
        soon("the worker's move", fleet.epochs)

        second.stop("server-0")
        assert mistake.start_server(0, "--invite-file", fleet.invite("server")).wait(60) == 2
        assert "another cluster" in mistake.log("server-0") and "empty data directory" in mistake.log("server-0")
        shutil.rmtree(second.folder / "server-0")
        mistake.start_server(0, "--invite-file", fleet.invite("server"))
        soon("the server's move", lambda: fleet.voters() == 2)

        fleet.cli("submit", "busy", "--keep-for", "10m", "--", "sleep", "600")
        fleet.output("exec", "busy", "--", "true")
        shutil.copytree(credentials, second.folder / "clone/credentials")
        mistake.worker("clone", id="worker")
        soon("the alarm", lambda: "ALARM duplicate_task_manager_id" in fleet.run("status").stdout)
