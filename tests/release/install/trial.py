"""What a user first does with an installed program: `dev`, a batch, and perhaps a Python script or a Flink application."""

import contextlib
import json
import os
import shutil
import sys
from pathlib import Path

from commands import eventually, output
from harness import TOP, Sandbox

TASK = "echo task $SLOTKEEPER_TASK_INDEX"
PYTHON_SCRIPT = f"""
import sys
from slotkeeper import Client

client = Client(sys.argv[1])
client.submit("from-python", "sh", [{TASK!r}], array="0-19")
assert client.wait("from-python")["status"] == "succeeded"
assert b"".join(client.logs("from-python", task=7)) == b"task 7\\n"
"""


class Trial:
    """Runs a copy of the program in a folder of its own."""

    def __init__(self, sandbox, program):
        self.sandbox, self.folder = sandbox, sandbox.folder
        (self.folder / "bin").mkdir()
        shutil.copy(program, self.folder / "bin/slotkeeper")

        # The settings of a real cluster, the checkout's Python client, and a cached plug-in must not reach the program.
        foreign = ("SLOTKEEPER_", "XDG_", "PYTHONPATH")
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith(foreign)}
        self.variables |= {
            "HOME": str(self.folder),
            "PATH": f"{self.folder}/bin:{os.environ['PATH']}",
            "SLOTKEEPER_TIMEOUT": "3m",
        }

    def slotkeeper(self, line, *arguments):
        return output(f"slotkeeper {line}", *arguments, cwd=self.folder, env=self.variables)

    @contextlib.contextmanager
    def dev(self, *options):
        self.slotkeeper("--version")
        announcement = self.folder / "dev.json"
        command = ["slotkeeper", "--output", "json", "dev", "--port", 0, "--launcher", "sh=sh -c", *options]

        with announcement.open("w") as file:
            process = self.sandbox.start("dev", command, stdout=file, cwd=self.folder, env=self.variables)
        self.sandbox.wait_until_ready("dev", lambda: "\n}\n" in announcement.read_text())
        ready, _ = json.JSONDecoder().raw_decode(announcement.read_text())
        self.servers = ready["servers"]
        self.variables["SLOTKEEPER_SERVERS"] = ",".join(self.servers)
        # Builds and JVMs may keep all processors busy.
        self.slotkeeper("settings set heartbeat_timeout=30s")

        yield
        self.sandbox.terminate("dev")
        assert process.returncode == 0, f"dev has ended with status {process.returncode}"

    def check_dashboard_and_batch(self, user=None):
        # With a launcher, `dev` serves only its own user.
        page = output(f"curl --silent --show-error --fail --noproxy * --max-time 60 {self.servers[0]}/ui/", user=user)
        assert "app.js" in page, "the dashboard is missing"

        self.slotkeeper("submit hello --launcher sh --tasks 20 --parallel 4 --", TASK)
        self.slotkeeper("wait job hello --for completed")
        log = self.slotkeeper("logs hello --task 7")
        assert log == "task 7\n", log


def try_batch(program, user=None):
    with Sandbox() as sandbox:
        trial = Trial(sandbox, program)
        with trial.dev():
            trial.check_dashboard_and_batch(user)


def try_batch_and_python(program, packages):
    with Sandbox() as sandbox:
        trial = Trial(sandbox, program)
        with trial.dev():
            trial.check_dashboard_and_batch()
            # Without site packages, because the client must need only the standard library.
            variables = trial.variables | {"PYTHONPATH": str(packages)}
            output(Path(sys.executable), "-S", "-c", PYTHON_SCRIPT, ",".join(trial.servers), cwd=trial.folder, env=variables)


def try_batch_and_flink(program):
    with Sandbox() as sandbox:
        flink = output(TOP / "flink/fetch").strip()
        output("cp -R", flink, sandbox.folder / "flink")
        output(TOP / "flink/build", flink, sandbox.folder / "alerts.jar", TOP / "examples/flink")
        (sandbox.folder / "alerts.yaml").write_text("name: alerts\njar: alerts.jar\nclass: FraudAlerts\nparallelism: 1\n")

        trial = Trial(sandbox, program)
        with trial.dev("--flink-home", "flink"):
            trial.check_dashboard_and_batch()
            trial.slotkeeper("flink apply alerts.yaml --storage-dir storage --wait 10m")
            eventually("an alert", lambda: "cents" in trial.slotkeeper("flink logs alerts --taskmanagers"))
            trial.slotkeeper("flink down alerts --yes")
