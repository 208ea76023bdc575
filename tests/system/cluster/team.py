"""Two users and one worker on the guide's cluster."""

import os
import subprocess

from harness import PATIENCE_SECONDS, Fleet, clean_environment, wait_for

AGENT = ["--allow-commands", "--slots", 4, "--on-exit", "keep"]


class Team:
    """Alice and Bob share a queue on the guide's cluster, which has one worker."""

    def __init__(self, sandbox, server_options=()):
        self.sandbox, self.folder = sandbox, sandbox.folder
        # A busy machine must neither replace the leader nor lose a worker.
        self.fleet = Fleet(sandbox, server_options=["--profile", "wan", *server_options])
        self.fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "5m"})
        self.fleet.start_agent("worker", AGENT)
        self.alice, self.bob = (self.fleet.add_person(name, "team") for name in ("alice", "bob"))

    def start(self, *arguments, **streams):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE} | streams
        return subprocess.Popen(self.alice.command(*arguments), env=clean_environment(), **streams)

    def finish(self, *arguments, data=None, **streams):
        """Returns the status, the output and the messages."""
        if data is not None:
            streams["stdin"] = subprocess.PIPE
        return finished(self.start(*arguments, **streams), data)

    def submit(self, job, script, *options):
        return self.finish("submit", job, "--wait", *options, "--", "sh", "-c", script)

    def wait_until_stored(self, job):
        def processes():
            return self.fleet.api(f"/v1/jobs/{job}/processes")["items"]

        wait_for(f"the upload of {job}", lambda: not any(own["running"] or own.get("store_pending") for own in processes()))

    def fetched(self, source):
        """The names of the files, or the message of the failure."""
        folder = self.folder / f"copy-{os.urandom(4).hex()}"
        done = self.alice.run("--timeout", "1s", "cp", source, f"{folder}/")
        names = sorted(str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file())
        return names if done.returncode == 0 else done.stderr


def finished(process, data=None):
    output, messages = process.communicate(data, timeout=PATIENCE_SECONDS)
    return process.returncode, output, messages.decode()
