"""A tenant trains examples/training twice, with TLS, on two agents in network namespaces of their own.

In the second run one rank is killed, and later the servers' leader. The gang must restart exactly once, resume from its
checkpoint, and end with the weights of the first run. One `logs --follow` must show all of that.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import traceback
from pathlib import Path

import torch
from clusters import step
from fleet import PATIENCE_SECONDS, PROGRAM, TOP, Fleet, Sandbox, Slotkeeper, wait_for
from network import HUB, add_host, add_hub

AGENTS = {"agent-1": "10.78.0.1", "agent-2": "10.78.0.2"}


def replace_in(file: Path, old: str, new: object) -> None:
    text = file.read_text()
    assert old in text, f"{file} lacks {old}"
    file.write_text(text.replace(old, str(new)))


class Scenario:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox, self.folder = sandbox, sandbox.folder
        self.example = shutil.copytree(TOP / "examples/training", self.folder / "example")
        replace_in(self.example / "agent.toml", "/opt/pytorch/bin/python", sys.executable)
        replace_in(self.example / "job.yaml", "/mnt/shared", self.folder)
        add_hub()
        self.fleet = Fleet(sandbox, is_secure=True, host=HUB)
        for name, address in AGENTS.items():
            self.start_agent(name, address)
        self.fleet.api("/v1/queues/team", "PUT", {})
        self.tenant = Slotkeeper(self.fleet.servers)
        self.tenant.use_credentials(self.fleet.ca, self.fleet.create_token("team", "--role", "tenant", "--queue", "team"))

    def start_agent(self, name: str, address: str) -> None:
        """The agent has room for one rank. It is not told its address, and its id is no host name."""
        inside = add_host(self.sandbox, name, address)
        token = self.fleet.create_token(name, "--role", "worker", "--task-manager", name)
        cluster = ["--servers", ",".join(self.fleet.servers), "--tls-ca", self.fleet.ca, "--token-file", token]
        offer = ["--config", self.example / "agent.toml", "--total-profile", "cpu=1,heap=1GiB"]
        self.sandbox.start(name, [*inside, PROGRAM, "agent", "--id", name, "--work-dir", self.folder / name, *cluster, *offer])

    def submit(self, job: str) -> None:
        (self.folder / "training.pt").unlink(missing_ok=True)
        self.tenant.cli("submit", job, "--spec", self.example / "job.yaml")
        self.sandbox.start(job, self.tenant.command("logs", job, "--task", 0, "--follow"))

    def progress(self, job: str) -> list[list[int]]:
        """For each attempt that the log has shown: the step after which it started, and the steps of its checkpoints."""
        attempts = (self.folder / f"{job}.log").read_text().split("starts after ")[1:]
        return [[int(number) for number in re.findall(r"step (\d+)", attempt)] for attempt in attempts]

    def rank_after_checkpoint(self, job: str, attempt: int) -> int:
        """The process id of rank 1, once this attempt has written a checkpoint."""
        wait_for("a checkpoint", lambda: any(len(steps) > 1 for steps in self.progress(job)[attempt - 1 :]), interval=0.02)
        ranks = {held["task"]["index"]: held for held in self.fleet.allocations(job).values()}
        if len(ranks) < len(AGENTS):
            raise RuntimeError("the training ended before the fault")
        assert ranks[1]["task"]["master_addr"] == AGENTS[ranks[0]["task_manager_id"]], f"a wrong master address: {ranks}"
        return self.fleet.pid_of(ranks[1])

    def weights(self, job: str, attempts: int) -> dict[str, torch.Tensor]:
        assert self.sandbox.processes[job].wait(PATIENCE_SECONDS) == 0, "`logs --follow` failed"
        failures = self.tenant.cli("wait", "job", job, "--for", "completed")["failures"]
        assert {ended["attempt"] for ended in failures} == set(range(1, attempts)), f"unexpected failures: {failures}"
        self.tenant.cli("cp", f"{job}:model.pt", self.folder / f"{job}.pt", "--task", 0)
        return torch.load(self.folder / f"{job}.pt")

    def kill_leader(self, rank: int) -> None:
        # The pause holds both ranks, so that the training outlasts the election on any machine.
        os.kill(rank, signal.SIGSTOP)
        before, leader = self.sandbox.launched(), self.fleet.leader()
        self.sandbox.kill(f"server-{leader}")
        # Only a new leader that both agents have found can answer this.
        wait_for("the agents", lambda: not self.tenant.api("/v1/jobs/disturbed/processes")["unreachable"])
        assert self.sandbox.launched() == before, "the leader's death changed the ranks' processes"
        os.kill(rank, signal.SIGCONT)

    def run(self) -> str:
        step("the undisturbed run")
        self.submit("undisturbed")
        expected = self.weights("undisturbed", attempts=1)
        step("the disturbed run")
        self.submit("disturbed")
        os.kill(self.rank_after_checkpoint("disturbed", attempt=1), signal.SIGKILL)
        step("killed rank 1")
        self.kill_leader(self.rank_after_checkpoint("disturbed", attempt=2))
        step("killed the leader")
        found = self.weights("disturbed", attempts=2)
        (whole,), (first, second) = self.progress("undisturbed"), self.progress("disturbed")
        assert first[0] == 0 and second[0] >= first[-1], f"it started after step {second[0]}, with the checkpoints {first}"
        assert second == whole[whole.index(second[0]) :], f"the log has a gap or a repetition: {second}"
        torch.testing.assert_close(found, expected, rtol=0, atol=0)
        count = sum(tensor.numel() for tensor in found.values())
        return f"resumed after step {second[0]} of {whole[-1]}; all {count} weights equal those of the undisturbed run"


def main() -> int:
    scenario = None
    try:
        if os.getppid() != 1 or len(list(Path("/proc").glob("[0-9]*"))) != 2:
            raise RuntimeError("run chaos/training, which makes the namespaces")
        with Sandbox() as sandbox:
            scenario = Scenario(sandbox)
            result = scenario.run()
    except (Exception, KeyboardInterrupt) as error:
        traceback.print_exc()
        is_violation = scenario is not None and isinstance(error, (AssertionError, TimeoutError, subprocess.TimeoutExpired))
        print("VIOLATION" if is_violation else "INVALID", *str(error).split())
        return 1 if is_violation else 2
    print(f"PASS {result}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
