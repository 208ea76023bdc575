"""A tenant trains examples/training, with TLS, on two agents in network namespaces of their own.

The agents only declare their GPUs. All training uses gloo on the CPU.
"""

import argparse
import contextlib
import functools
import os
import re
import shutil
import signal
import subprocess
import sys
import traceback
from pathlib import Path

import torch
from flink.clusters import step
from harness import HUB, PATIENCE_SECONDS, TOP, Fleet, Sandbox, Security, add_hub, add_machine, wait_for

AGENTS = {"agent-1": "10.78.0.1", "agent-2": "10.78.0.2"}
# The untrained network has more than 3.
LOSS_MAX = 1.0


def replace_in(file: Path, old: str, new: object) -> None:
    text = file.read_text()
    assert old in text, f"{file} lacks {old}"
    file.write_text(text.replace(old, str(new)))


def has_pending_signal(pid: int) -> bool:
    """Also true if something has ended the pause, because the signal is then delivered."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError:
        return True
    pending = int(re.search(r"ShdPnd:\s+(\w+)", status)[1], 16)
    return not is_paused(pid) or any(pending >> (number - 1) & 1 for number in (signal.SIGTERM, signal.SIGUSR1))


def children_of(pid: int) -> list[int]:
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if f"PPid:\t{pid}\n" in (process / "status").read_text():
                found.append(int(process.name))
    return found


def is_paused(pid: int) -> bool:
    return "T (stopped)" in Path(f"/proc/{pid}/status").read_text()


def weights_of_ranks(output: str, world_size: int) -> str:
    """The digest that all ranks share. Each has other data, so only an exchange of gradients keeps their weights equal."""
    ends = re.findall(r"rank (\d+) of (\d+) ends with loss (\d+\.\d{4}) and weights (\w{16})", output)
    ranks = sorted((int(rank), int(size)) for rank, size, _, _ in ends)
    assert ranks == [(rank, world_size) for rank in range(world_size)], f"not {world_size} ranks: {output}"
    assert all(float(loss) < LOSS_MAX for _, _, loss, _ in ends), f"the ranks have not learnt: {ends}"
    digests = {digest for *_, digest in ends}
    assert len(digests) == 1, f"the ranks' weights differ: {ends}"
    return digests.pop()


class Scenario:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox, self.folder = sandbox, sandbox.folder
        self.example = shutil.copytree(TOP / "examples/training", self.folder / "example")
        replace_in(self.example / "agent.toml", "/opt/pytorch", sys.prefix)
        with (self.example / "agent.toml").open("a") as config:
            config.write(f'[launchers.without-stop-first]\ncommand = ["{sys.executable}", "-u"]\n')
            config.write('env = { GLOO_SOCKET_IFNAME = "eth0" }\n')
        replace_in(self.example / "job.yaml", "/mnt/shared", self.folder)
        add_hub()
        self.fleet = Fleet(sandbox, security=Security.FILES, work_user=None, host=HUB)
        for name, address in AGENTS.items():
            self.start_agent(name, address)
        self.fleet.api("/v1/queues/team", "PUT", {})
        self.tenant = self.fleet.caller_with(self.fleet.create_token("team", "--role", "tenant", "--queue", "team"))

    def start_agent(self, name: str, address: str) -> None:
        """The agent has room for one rank of job.yaml. It is not told its address, and its id is no host name."""
        self.fleet.machines[name] = add_machine(self.sandbox, name, address)
        offer = ["--config", self.example / "agent.toml", "--total-profile", "cpu=1,heap=4GiB", "--device", "gpu=0,1"]
        self.fleet.start_agent(name, offer)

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

    def options(self, launcher: str, gpus: int) -> list[object]:
        """Two tasks with one GPU share a machine. With two GPUs, each has its own."""
        files = [word for file in [*self.example.glob("*.py"), *self.example.glob("*.sh")] for word in ("--file", file)]
        return ["--launcher", launcher, "--profile", "cpu=0.5,heap=2GiB", "--device", f"gpu={gpus}", *files]

    def submit_gang(self, job: str, launcher: str, gpus: int, *words: object) -> None:
        self.tenant.cli("submit", job, "--gang", "--tasks", 2, *self.options(launcher, gpus), *words)

    def output(self, job: str, *options: object) -> str:
        """Of both tasks."""
        return "".join(self.tenant.run("logs", job, "--task", task, *options).stdout for task in range(2))

    def unended_jobs(self) -> set[str]:
        return {job["job_id"] for job in self.tenant.api("/v1/jobs?ended=false")["items"]}

    def finish(self, job: str, world_size: int) -> str:
        wait_for(f"the end of {job}", lambda: job not in self.unended_jobs(), interval=1)
        done = self.tenant.run("wait", "job", job)
        assert done.returncode == 0, f"{done.stdout} {done.stderr} {self.output(job, '--stderr')}"
        return weights_of_ranks(self.output(job), world_size)

    def gang(self, job: str, launcher: str, gpus: int, words: str) -> str:
        self.submit_gang(job, launcher, gpus, *words.split())
        return f"{2 * gpus} ranks have the weights {self.finish(job, 2 * gpus)}"

    def lightning_under_run(self, job: str) -> str:
        done = self.tenant.run(
            "run", job, "--follow", *self.options("python", 2), "--env", "PL_TRAINER_DEVICES=2", "--", "train_lightning.py"
        )
        assert done.returncode == 0, f"`run` exited with {done.returncode}: {done.stderr}"
        return f"2 ranks have the weights {weights_of_ranks(done.stdout, 2)}"

    def submit_until_stopped(self, job: str, launcher: str, *options: str) -> None:
        script = ["train_until_stopped.py", "--checkpoint", self.folder / f"{job}.pt"]
        self.submit_gang(job, launcher, 1, *options, "--", *(["torchrun.sh"] if launcher == "script" else []), *script)

    @functools.cached_property
    def weights_without_preemption(self) -> str:
        self.submit_until_stopped("not-preempted", "python")
        return self.finish("not-preempted", 2)

    def preempt(self, job: str, is_under_torchrun: bool) -> None:
        self.sandbox.start(job, self.tenant.command("logs", job, "--task", 1, "--follow"))
        wait_for("the first step", lambda: "has trained" in (self.folder / f"{job}.log").read_text(), interval=0.02)
        ranks = {held["task"]["index"]: held for held in self.fleet.allocations(job).values()}
        if len(ranks) < 2:
            raise RuntimeError("the training ended before the preemption")
        # The pause holds both ranks, so that the training lasts until the signal on any machine.
        rank = self.fleet.pid_of(ranks[1])
        if is_under_torchrun:
            (rank,) = children_of(rank)
        os.kill(rank, signal.SIGSTOP)
        wait_for("the pause", lambda: is_paused(rank))
        self.submit_gang(f"{job}-urgent", "python", 2, "--priority", 1, "--", "-c", "pass")
        wait_for("the signal", lambda: has_pending_signal(rank))
        os.kill(rank, signal.SIGCONT)

    def preemption(self, job: str, launcher: str, grace: str, at: str, options: str) -> str:
        """The gang has no retries, and saves only at the signal."""
        expected = self.weights_without_preemption
        self.fleet.cli("settings", "set", "preemption=on", f"preemption_grace={grace}")
        self.submit_until_stopped(job, launcher, "--stop-grace", "60s", *options.split())
        self.preempt(job, is_under_torchrun=launcher == "script")
        found = self.finish(job, 2)
        errors = self.output(job, "--attempt", 1, "--stderr")
        assert "DataLoader worker" not in errors, f"the signal has ended a loader worker: {errors}"
        saved = re.search(rf"saved step (\d+) at {at}", self.output(job, "--attempt", 1))
        assert saved, f"no checkpoint at {at}: {errors}"
        resumed = re.findall(r"has trained step (\d+)", self.output(job, "--attempt", 2))
        assert resumed == [str(int(saved[1]) + 1)] * 2, f"it {saved[0]}, and the ranks went on with {resumed}"
        assert found == expected, f"the weights are {found}, and {expected} without a preemption"
        return f"{saved[0]}, resumed, and has the weights of an undisturbed run"

    def deaths(self, _: str) -> str:
        """One rank is killed, and later the servers' leader. The gang must restart exactly once, resume from its checkpoint,
        and end with the weights of an undisturbed run. One `logs --follow` must show all of that.
        """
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


def gang(launcher: str, gpus: int, words: str) -> functools.partial:
    return functools.partial(Scenario.gang, launcher=launcher, gpus=gpus, words=words)


def preemption(launcher: str, grace: str, at: str, options: str = "") -> functools.partial:
    return functools.partial(Scenario.preemption, launcher=launcher, grace=grace, at=at, options=options)


DDP = "train.py --checkpoint unused.pt --steps 99"
CASES = {
    "ddp-1-gpu": gang("python", 1, f"-- {DDP}"),
    "ddp-2-gpus": gang("script", 2, f"-- torchrun.sh {DDP}"),
    "lightning-1-gpu": gang("python", 1, "-- train_lightning.py"),
    "lightning-2-gpus": gang("python", 2, "--env PL_TRAINER_DEVICES=2 -- train_lightning.py"),
    "lightning-run": Scenario.lightning_under_run,
    "accelerate-1-gpu": gang("python", 1, "--env ACCELERATE_USE_CPU=true -- train_accelerate.py"),
    "accelerate-2-gpus": gang("script", 2, "--env ACCELERATE_USE_CPU=true -- accelerate.sh train_accelerate.py"),
    "stop-first": preemption("python", "1s", "SIGTERM"),
    "signal": preemption("without-stop-first", "60s", "SIGUSR1", "--signal USR1@60s"),
    "signal-torchrun": preemption("script", "60s", "SIGUSR1", "--signal USR1@60s"),
    # The last, because its server stays dead.
    "deaths": Scenario.deaths,
}


def main() -> int:
    parser = argparse.ArgumentParser("chaos/training", description=__doc__)
    parser.add_argument("cases", nargs="*", choices=CASES, metavar="CASE", help=f"default: all of {', '.join(CASES)}")
    chosen = parser.parse_args().cases or CASES
    names = [name for name in CASES if name in chosen]
    scenario = None
    try:
        if os.getppid() != 1 or len(list(Path("/proc").glob("[0-9]*"))) != 2:
            raise RuntimeError("run chaos/training, which makes the namespaces")
        with Sandbox() as sandbox:
            scenario = Scenario(sandbox)
            for name in names:
                step(f"{name}: {CASES[name](scenario, name)}")
    except (Exception, KeyboardInterrupt) as error:
        traceback.print_exc()
        is_violation = scenario is not None and isinstance(error, (AssertionError, TimeoutError, subprocess.TimeoutExpired))
        print("VIOLATION" if is_violation else "INVALID", *str(error).split())
        return 1 if is_violation else 2
    print(f"PASS {', '.join(names)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
