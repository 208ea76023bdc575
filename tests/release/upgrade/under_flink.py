"""An upgrade of servers, agents and the plug-in under a running Flink application, batch and service.

The cluster is that of docs/start/first-cluster.md, with a store. No step may restart a process, and after each step every login
must have its rights, and the history must be unchanged. Then new Flink processes must resume from the checkpoints of old ones.
Each task must run once, and all output must be exact.
"""

import contextlib
import os
import shutil
import signal
import subprocess
import zipfile
from collections.abc import Iterator
from pathlib import Path

from flink.clusters import Flink, FlinkFleet, step, version_for_earlier_releases
from flink.test_applications import Sums
from flink.test_recovery import INCREMENTAL
from harness import PROGRAM, WORK_USER, Sandbox, wait_for
from harness.releases import LAST_LEVEL, released_program

from .kept_work import Batch, History, Logins, Schedule, Service

# The first has the plug-in in its Flink's lib/. The others compile their own.
AGENTS = ("agent-0", "agent-1", "agent-2")


def classes_in(jar: Path) -> dict[str, int]:
    """Two builds of the same sources differ in their times, but not in these checksums."""
    with zipfile.ZipFile(jar) as archive:
        return {entry.filename: entry.CRC for entry in archive.infolist()}


def plug_in_of(pid: int) -> dict[str, int]:
    """Reads the jar that a process has open, which may have been replaced on disk. Empty before Java starts."""
    files = Path(f"/proc/{pid}/fd").iterdir()
    return next((classes_in(file) for file in files if file.readlink().match("slotkeeper-flink*.jar*")), {})


class UpgradeUnderFlink:
    def __init__(self, sandbox: Sandbox, earlier: str, unfinalized: bool, version: str) -> None:
        self.sandbox, self.earlier = sandbox, earlier
        # Of the servers and agents that were restarted.
        self.programs: dict[str, str] = {}
        flink = self.flink = Flink(version_for_earlier_releases(version), sandbox.folder)
        self.plug_ins = {PROGRAM: classes_in(flink.plug_in)}
        # The tests' Java compiles only against this tree's plug-in, so the earlier one replaces it afterwards.
        flink.plug_in.unlink()
        subprocess.run([earlier, "flink", "install", flink.home], check=True)
        self.plug_ins[earlier] = classes_in(flink.plug_in)

        # An empty cluster that the release before has founded keeps that level under the last release.
        self.level = LAST_LEVEL - 1 if unfinalized else LAST_LEVEL
        founder = released_program(self.level) if unfinalized else None
        fleet = self.fleet = self.found_cluster(founder)
        self.logins = Logins(fleet)
        self.tenant = self.logins.callers["alice"]
        self.history = History(fleet, self.tenant)
        self.settings = fleet.api("/v1/settings")

        config = sandbox.folder / "agent.toml"
        config.write_text('on_exit = "keep"\n[launchers.sh]\ncommand = ["sh", "-c"]\n')
        for name in AGENTS:
            fleet.flink_home = flink.home if name == AGENTS[0] else flink.download
            fleet.start_agent(name, ["--slots", 6, "--total-profile", "cpu=6,heap=8GiB", "--config", config])

        self.schedule = Schedule(self.tenant, sandbox.folder)
        app = self.app = Sums(self.tenant, sandbox, flink, jobmanagers=2, config=INCREMENTAL)
        app.storage.mkdir()
        for folder in (app.storage, app.job.folder):
            shutil.chown(folder, WORK_USER)
        app.apply()

        self.batch = Batch(self.tenant, sandbox.folder / "batch")
        self.service = Service(self.tenant)
        # From here on, a start without state would repeat lines of the result.
        wait_for("committed output", lambda: list(app.job.folder.glob("output/*/part-*")))
        self.first_processes = set(sandbox.launched())
        self.check_programs()
        self.check_level()
        if unfinalized:
            self.schedule.check_refusal()

    def found_cluster(self, founder: str | None) -> FlinkFleet:
        # The long timeouts keep a busy machine from causing restarts.
        options = ["--profile", "wan", "--store", self.sandbox.folder / "store"]
        program = founder or self.earlier
        fleet = FlinkFleet(self.sandbox, flink_home=None, work_user=WORK_USER, server_options=options, program=program)
        if founder:
            fleet.restart_all_servers(self.earlier)
            fleet.admin.program = self.earlier

        fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "30s"})
        return fleet

    # The steps of the test

    def upgrade_servers(self) -> None:
        self.replace_servers(PROGRAM, "upgrade")

    def roll_back_and_upgrade_again(self) -> None:
        self.replace_servers(self.earlier, "rollback")
        self.replace_servers(PROGRAM, "second upgrade")

    def finalize(self) -> None:
        with self.without_restart("a pipeline and the schedule, which run on the earlier agents"):
            self.schedule.check_runs()

        with self.without_restart("finalize-upgrade"):
            self.fleet.cli("finalize-upgrade")
            self.level = LAST_LEVEL + 1
            assert self.app.listed()["state"] == "running", "the earlier `flink list` does not show a running cluster"

        settings = self.fleet.api("/v1/settings")
        # These two members describe the release, and are no settings.
        changed = {key for key, value in self.settings.items() if settings[key] != value} - {"defaults", "ranges"}
        assert not changed, f"the upgrade has changed {changed}: {settings}"

    def finish_work(self) -> None:
        self.upgrade_agents()
        self.end_batch()
        self.service.finish()
        self.store_history()
        self.replace_processes()
        self.apply()

        self.app.finish()
        wait_for("every process to end", lambda: not self.sandbox.launched())
        self.check_logins_and_history()

    # Checks

    def check_level(self) -> None:
        level = self.fleet.api("/v1/cluster")["feature_level"]
        assert level == self.level, f"the feature level is {level} in place of {self.level}"
        step(f"the feature level is {level}")

    def program_of(self, name: str) -> str:
        return self.programs.get(name, self.earlier)

    def check_programs(self) -> None:
        """Each server, agent and Flink process must run the intended release."""
        for name, process in self.sandbox.processes.items():
            assert process.poll() is None, f"{name} has exited with {process.returncode}"
            if not Path(f"/proc/{process.pid}/exe").samefile(self.program_of(name)):
                raise RuntimeError(f"{name} does not run {self.program_of(name)}")
        wait_for("both JobManagers", lambda: len(self.app.jobmanagers()) == 2)
        for key, held in (self.app.jobmanagers() | self.app.taskmanagers() | self.app.controllers()).items():
            agent, pid = held["task_manager_id"], self.fleet.pid_of(held)
            loaded = wait_for(f"a plug-in in process {pid}", lambda pid=pid: plug_in_of(pid))
            program = self.earlier if key in self.first_processes else PROGRAM
            assert loaded == self.plug_ins[program], f"{held['job_id']} has the wrong plug-in on {agent}"

    def identity(self) -> dict:
        """What a restart would change. Waits for a new checkpoint first."""
        return {
            "restores": self.app.checkpoint()["counts"]["restored"],
            "task starts": [task["start-time"] for task in self.app.job.details()["vertices"]],
            "term": self.app.election()["term"],
            "processes": self.sandbox.launched(),
        }

    @contextlib.contextmanager
    def without_restart(self, what: str) -> Iterator[None]:
        step(what)
        before = self.identity()
        yield
        after = self.identity()
        assert after == before, f"{what} changed {before} to {after}"
        self.check_programs()
        self.check_level()
        self.check_logins_and_history()

    def check_logins_and_history(self) -> None:
        self.logins.check()
        self.history.check()

    @contextlib.contextmanager
    def keeping_state(self, what: str) -> Iterator[None]:
        step(what)
        newest, before = self.app.checkpoint()["latest"]["completed"]["id"], self.identity()
        yield
        if self.identity()["task starts"] != before["task starts"]:
            restored = self.app.checkpoint()["latest"]["restored"]
            assert restored and restored["id"] >= newest, f"{what} restored {restored}, after checkpoint {newest}"
            step(f"the job has resumed from checkpoint {restored['id']}")
        self.check_programs()

    # Parts of the steps

    def replace_servers(self, program: str, what: str) -> None:
        """Restarts the followers, and then the leader."""
        fleet, leader = self.fleet, self.fleet.leader()
        fleet.program = program
        for index in sorted(range(3), key=lambda index: index == leader):
            name = f"server-{index}"
            with self.without_restart(f"the {what} of {name}"):
                fleet.restart_server(index)
                wait_for("/readyz", lambda index=index: fleet.ask_server(index, "/readyz"))
                self.programs[name] = program
                if self.program_of(f"server-{fleet.leader()}") == PROGRAM:
                    self.level = LAST_LEVEL

    def upgrade_agents(self) -> None:
        fleet = self.fleet
        for name in AGENTS:
            with self.without_restart(f"the upgrade of {name}"):
                if name == AGENTS[0]:
                    fleet.cli("flink", "install", self.flink.home)
                fleet.restart_agent(name, [PROGRAM, *self.sandbox.commands[name][1:]])
                self.programs[name] = PROGRAM

        step("the people get the new program, and keep their contexts")
        self.logins.upgrade_programs()
        self.logins.accept_open_invitation()
        self.check_logins_and_history()

    def end_batch(self) -> None:
        step("a new job runs beside the adopted work, and the batch ends")
        after = ["--after", "batch", "--after", "history-archived-succeeded"]
        work = ["--setup", "echo new >$SLOTKEEPER_SETUP_DIR/out", "--", "cp $SLOTKEEPER_SETUP_DIR/out ."]
        self.tenant.cli("submit", "next", *after, "--launcher", "sh", "--result", "out", *work)
        self.batch.finish()
        self.tenant.cli("wait", "job", "next")
        self.tenant.cli("cp", "next:out", self.batch.folder)
        assert (self.batch.folder / "out").read_text() == "new\n"

    def store_history(self) -> None:
        step("the other ended batches move to the store, beside the earlier release's files")
        self.history.archive_all()
        self.check_logins_and_history()

    def replace_processes(self) -> None:
        """Old and new plug-ins work together, and a new JobManager reads what an old one has stored."""
        victims = {"a TaskManager": next(iter(self.app.taskmanagers().values()))}
        victims |= {f"the JobManager {key}": held for key, held in self.app.jobmanagers().items()}
        for what, held in victims.items():
            with self.keeping_state(f"the death of {what}"):
                os.kill(self.fleet.pid_of(held), signal.SIGKILL)
                wait_for("its end", lambda held=held: held["allocation_id"] not in self.app.processes())

    def apply(self) -> None:
        before = self.app.processes()
        with self.keeping_state("flink apply"):
            history = self.app.apply(args=self.app.named("second"))["application"]["history"]
            assert [version["outcome"] for version in history] == ["stable", "stable"], history
            assert not before & self.app.processes(), "processes of the first version are left"
            assert self.app.listed()["web_ui_needs_key"], "the new version's ports are open"

        assert not self.first_processes & set(self.app.controllers()), "the controller of the last release is left"
