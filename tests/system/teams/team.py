"""The guide's cluster with the queue `research`, and its users alice and bob."""

import contextlib
import re
import shutil
from datetime import datetime

from harness import PROGRAM, TOP, Fleet, wait_for

# A busy machine must not cause leader changes, or lose the only worker, after which a job reports that it cannot start.
SERVER_KEYS = 'profile = "wan"\n'
SETTINGS = "heartbeat_timeout=5m"
SKIPPED = "schedule_runs_skipped"
AGENT_OPTIONS = ("--allow-commands", "--slots", 8, "--total-profile", "cpu=8,heap=8GiB")


class Team:
    def __init__(self, sandbox, server_keys="", has_worker=True):
        self.sandbox, self.folder = sandbox, sandbox.folder
        self.config = self.folder / "server.toml"
        self.config.write_text(SERVER_KEYS + server_keys)
        self.shared = self.folder / "shared"
        self.shared.mkdir()
        self.shared.chmod(0o1777)

        # Slurm's jobs run the program as the work user, who may be unable to read the build.
        program = str(shutil.copy(PROGRAM, self.folder / "slotkeeper"))
        self.fleet = Fleet(sandbox, server_options=["--config", self.config], program=program)
        self.fleet.output("settings", "set", SETTINGS)
        self.fleet.output("queues", "put", "research")
        self.alice, self.bob = (self.fleet.add_person(name, "research") for name in ("alice", "bob"))
        if has_worker:
            self.fleet.start_agent("worker", AGENT_OPTIONS)

    def alarm(self, code):
        return next((alarm["detail"] for alarm in self.fleet.api("/v1/overview")["alarms"] if alarm["code"] == code), "")

    def schedule(self, name):
        return self.fleet.api(f"/v1/schedules/{name}")

    def wait_for_runs(self, name, more):
        """Waits until a schedule has submitted so many further runs."""
        count = self.schedule(name)["run_count"] + more
        wait_for(f"the runs of {name}", lambda: self.schedule(name)["run_count"] >= count)

    def wait_until_delivered(self):
        wait_for("the delivery of all notifications", lambda: self.fleet.api("/v1/notifications")["pending"] == 0)

    def sbatch(self, person, *options, script="true"):
        """Returns the job's id, and the warnings."""
        done = person.run("slurm", "sbatch", "--parsable", "--chdir", self.shared, *options, "--wrap", script)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip(), done.stderr

    @contextlib.contextmanager
    def leader_killed(self):
        index = self.fleet.leader()
        self.sandbox.kill(f"server-{index}")
        try:
            yield
        finally:
            self.fleet.restart_server(index)

    def restore(self, backup):
        """Replaces all servers with one from the backup, at the first server's address and with the old CA."""
        fleet, old, new = self.fleet, self.folder / "server-0", self.folder / "restored"
        fleet.kill_servers()

        place = ["--data-dir", new, "--api-addr", fleet.servers[0], "--peer-addr", fleet.peers[0]]
        fleet.output("restore", backup, *place)
        (new / "tls").mkdir(0o700, exist_ok=True)
        for name in ("ca.pem", "ca-key.pem"):
            shutil.copy(old / "tls" / name, new / "tls")

        self.sandbox.start("restored", [fleet.program, "server", *place, "--config", self.config])
        self.sandbox.wait_until_ready("restored", lambda: fleet.ask_server(0, "/v1/overview"))


def from_manual(heading, language, replacements):
    """The block of a recipe in docs/guides/notifications.md, with the test's own paths and addresses."""
    section = (TOP / "docs/guides/notifications.md").read_text().split(f"\n## {heading}\n")[1]
    block = re.search(f"```{language}\n(.*?)```", section, re.DOTALL)[1]
    for old, new in replacements.items():
        assert old in block, f"the recipe lacks {old}"
        block = block.replace(old, str(new))
    return block


def seconds_of(date):
    return datetime.fromisoformat(date.replace("Z", "+00:00")).timestamp()
