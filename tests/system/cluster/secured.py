"""Three secured servers with a shared folder as their store, and a tenant."""

import os
import shutil

from harness import Fleet, Security, wait_for, write_toml

AGENT_ID = 61000
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"


def as_packaged(program, work_dir, *own_files):
    """The words that run an agent with the user, capabilities and umask of the systemd units."""
    work_dir.mkdir(mode=0o751)
    for path in (work_dir, *own_files):
        os.chown(path, AGENT_ID, AGENT_ID)

    program = shutil.copy(program, f"{work_dir}.program")
    rights = [f"--{kind}-caps=+chown,+kill,+setgid,+setuid" for kind in ("inh", "ambient")]
    user = [f"--reuid={AGENT_ID}", f"--regid={AGENT_ID}", "--clear-groups", "--no-new-privs"]
    variables = ["env", "-i", "--default-signal", f"PATH={PATH}", "RESTRICT_WORK_NAMESPACES=1"]
    return ["setpriv", *user, *rights, *variables, "sh", "-c", 'umask 027; exec "$@"', "sh", program]


class SecuredCluster:
    def __init__(self, sandbox):
        self.sandbox, self.folder = sandbox, sandbox.folder
        options = ["--audit-log", self.folder / "audit.log", "--store", self.folder / "store", "--store-size", "32MiB"]
        self.fleet = Fleet(sandbox, security=Security.FILES, server_options=options)
        self.fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})
        self.fleet.api("/v1/queues/team", "PUT", {})
        self.user = self.tenant("team")

    def tenant(self, name, queue="team", user=None):
        return self.fleet.caller_with(self.fleet.create_token(name, "--role", "tenant", "--queue", queue, "--user", user or name))

    def launcher(self):
        return {"any_command": True}

    def agent(self, name="agent", launchers=None, program=(), **keys):
        keys = {"address": "127.0.0.1", "slots": 4, "total_profile": "cpu=4,heap=8GiB", "on_exit": "keep"} | keys
        keys["launchers"] = launchers or {"box": self.launcher()}
        self.fleet.start_agent(name, ["--config", write_toml(self.folder / f"{name}.toml", keys)], program)

    def wait(self, job):
        """Returns the job's output, once it has succeeded."""
        wait_for(f"the end of {job}", lambda: self.user.cli("jobs", "get", job)["batch"]["status"] not in ("waiting", "running"))
        self.user.cli("wait", "job", job)
        return self.user.run("logs", job).stdout

    def attempts(self, job):
        return self.user.cli("jobs", "tasks", job, "--attempts")
