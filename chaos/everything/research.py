"""The work of the queue `research`. Each job is compared with the records of its tasks once it has ended."""

import collections
import hashlib
import math
import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

from audit import Audit
from containers.registry import base_layer, entry, layer
from harness import WORK_USER, wait_for
from hosts import GUARANTEE_SECONDS, GUARANTEES, Hosts
from notifications import Notifications
from records import Records

HERE = Path(__file__).parent
KEEP_SECONDS = 25
RETRIES = 2
RANKS, STEPS = 3, 200
TASK_WITH_MISTAKE = 3
KINDS_WITH_REQUIRED_RESULT = ("prepare", "report", "scheduled")


def flock_layer() -> bytes:
    """BusyBox lacks that program."""
    libraries = [word for word in subprocess.check_output(["ldd", "/bin/flock"], text=True).split() if word.startswith("/")]
    return layer(*(entry(path[1:], Path(path).read_bytes(), mode=0o755) for path in ["/bin/flock", *libraries]))


@dataclass
class Job:
    kind: str
    input_hash: str = ""
    after: str = ""


class Research:
    """Batches keep the fleet full. One job of each other kind goes before them."""

    def __init__(self, hosts: Hosts, audit: Audit) -> None:
        self.hosts, self.audit, self.shared = hosts, audit, hosts.shared
        self.tenant = hosts.add_tenant("research")
        self.records = Records(self.shared, audit, self.tenant)
        self.notifications = Notifications(hosts, audit, owner="research")
        self.base_layers = [base_layer(), flock_layer()]
        self.open: dict[str, Job] = {}
        self.done_at: dict[str, float] = {}
        self.submitted: collections.Counter[str] = collections.Counter()
        self.submit_more()

    def submit_more(self) -> None:
        self.collect()
        kinds = collections.Counter(job.kind for job in self.open.values())
        submitters = {"gang": self.submit_gang, "report": self.submit_pipeline, "image": self.submit_image}
        for kind, submit in (submitters | {"array": self.submit_array, "setup": self.submit_with_setup}).items():
            if not kinds[kind]:
                submit()
        for _ in range(kinds["batch"], 3):
            folder, input_hash = self.new_folder(1000)
            self.submit(Job("batch", input_hash), "--array", "0-29%16", "--file", f"{folder}/.", *self.task("input"))

    def new_folder(self, input_bytes: int) -> tuple[Path, str]:
        """Has task.sh and an input that no agent has. Returns the hash of that input too."""
        folder, content = self.shared / f"folder-{self.submitted.total()}", os.urandom(input_bytes)
        folder.mkdir()
        shutil.chown(folder, WORK_USER)
        shutil.copy(HERE / "task.sh", folder)
        (folder / "input").write_bytes(content)
        return folder, hashlib.sha256(content).hexdigest()

    def task(self, input_path: str, result_option: str = "--result") -> list:
        return ["--retries", RETRIES, result_option, "result.txt", "--", "sh", "task.sh", self.shared, input_path]

    def send(self, kind: str, *options: object) -> str:
        """Runs `submit` for a job or a schedule, and returns its name."""
        self.submitted[kind] += 1
        name, priority = f"{kind}-{self.submitted[kind]}", int(kind != "batch")
        common = ["--cpus", 1, "--mem", "128M", "--priority", priority, "--notify", "end,fail"]
        self.tenant.cli("submit", name, *common, *options)
        return name

    def submit(self, job: Job, *options: object) -> str:
        name = self.send(job.kind, "--keep-for", f"{KEEP_SECONDS}s", *options)
        self.open[name] = job
        return name

    def submit_gang(self) -> None:
        # A rank fails when it loses another one, which can use up a retry.
        program = ["--file", HERE / "rank.py", "--", "python3", "-S", "rank.py", self.shared, STEPS]
        self.submit(Job("gang"), "--gang", "--tasks", RANKS, "--retries", 50, *program)

    def submit_pipeline(self, *options: str) -> str:
        """One task of the first stage fails until its owner has seen that, and the report must wait."""
        folder, input_hash = self.new_folder(3 << 20)
        (self.shared / f"prepare-{self.submitted['prepare'] + 1}.{TASK_WITH_MISTAKE}.mistake").touch()
        task = self.task("input", "--require-result")
        first = self.submit(Job("prepare", input_hash), "--array", "1-6%3", "--dir", folder, *options, *task)
        self.submit(Job("report", input_hash, first), "--after", first, "--dir", folder, *task)
        return first

    def submit_image(self, *options: str) -> str:
        folder, input_hash = self.new_folder(1 << 20)
        layers = [*self.base_layers, layer(entry("input", (folder / "input").read_bytes()))]
        image = self.hosts.registry.push(f"team/work:{folder.name}", layers)
        options = ("--array", "0-5%2", "--image", image, "--file", folder / "task.sh", *options)
        return self.submit(Job("image", input_hash), *options, *self.task("/input"))

    def submit_with_setup(self) -> None:
        """The tasks hash the copy that the set-up has made, so the environment of another job shows."""
        folder, input_hash = self.new_folder(1 << 20)
        setup = ["--dir", folder, "--setup", 'sleep 3; cp input "$SLOTKEEPER_SETUP_DIR"']
        command = ["sh", "-c", f'exec sh task.sh {self.shared} "$SLOTKEEPER_SETUP_DIR/input"']
        options = ["--array", "0-7%3", "--retries", RETRIES, "--result", "result.txt", *setup]
        self.submit(Job("setup", input_hash), *options, "--", *command)

    def resume_without_input(self, job: str) -> None:
        """Returns once a task has a slot, so that it meets the outage of its store or registry."""
        self.tenant.cli("jobs", "resume", job)
        wait_for(f"a slot for {job}", lambda: self.tenant.api(f"/v1/jobs/{job}/allocations")["items"], 120, 1)

    def wait_for_start(self, job: str) -> None:
        """Returns once a task has its folder, and runs."""

        def has_started() -> bool:
            return any(self.records.of(attempt).lines for attempt in self.records.attempts(job))

        wait_for(f"a running task of {job}", has_started, 120, 1)

    def submit_array(self) -> None:
        folder, _ = self.new_folder(1000)
        directives = f"#SBATCH --array=10-20:2%2 --mem=128M --nice=-1\n#SBATCH --chdir={folder} --open-mode=append\n"
        directives += "#SBATCH --error=errors --mail-type=END,FAIL\n"
        (folder / "job.sh").write_text(f"#!/bin/sh\n{directives}srun sh task.sh {self.shared} input\n")
        self.submitted["array"] += 1
        self.open[self.slurm("sbatch", "--parsable", folder / "job.sh").strip()] = Job("array")

    def slurm(self, *words: object) -> str:
        done = self.tenant.run("slurm", *words)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout

    def collect(self) -> bool:
        """Checks the jobs that have ended, and retries or deletes them. Returns whether none is left."""
        for name, job in list(self.open.items()):
            batch = self.tenant.api(f"/v1/jobs/{name}/batch")
            if batch["status"] in ("waiting", "running"):
                continue

            self.notifications.note_end(name, batch)
            attempts = self.records.attempts(name)
            self.records.check_statuses(name, batch, attempts)
            if job.kind == "array":
                self.check_array(name, attempts)
            if batch["status"] == "succeeded":
                self.check_output(name, job, attempts)
                self.tenant.cli("jobs", "delete", name)
                del self.open[name]
            else:
                self.retry(name, job, attempts)
        return not self.open

    def retry(self, name: str, job: Job, attempts: list[dict]) -> None:
        last = {attempt["task"]: attempt for attempt in attempts}
        failed = [attempt for attempt in last.values() if attempt["outcome"] != "succeeded"]
        # An array has no retries. For the others, one machine's fault must not be enough.
        by_faults = [attempt for attempt in failed if self.records.of(attempt).end != "mistake" and job.kind != "array"]
        self.audit.expect(not by_faults, f"faults have used up the retries of {name}: {by_faults}")
        (self.shared / f"{name}.{TASK_WITH_MISTAKE}.mistake").unlink(missing_ok=True)
        self.tenant.cli("jobs", "retry", name)

    def check_output(self, name: str, job: Job, attempts: list[dict]) -> None:
        records = [record for record in map(self.records.of, attempts) if record.lines]
        self.done_at[name] = max(record.time_of(-1) for record in records)
        if job.after:
            is_in_order = min(record.time_of(0) for record in records) >= self.done_at.get(job.after, math.inf)
            self.audit.expect(is_in_order, f"{name} has started before the end of {job.after}")
        if job.kind == "gang":
            found = (self.shared / f"{name}.checkpoint").read_text()
            self.audit.expect(found == f"{STEPS} {sum(range(STEPS + 1)) * sum(range(RANKS))}", f"{name} has the sum {found}")
        if job.kind != "array":
            self.records.check_logs(name, attempts)
        if job.input_hash:
            self.records.check_results(name, attempts, job.input_hash, job.kind in KINDS_WITH_REQUIRED_RESULT)

    def check_array(self, name: str, attempts: list[dict]) -> None:
        """What a user of Slurm reads: `sacct`, and the output files."""
        rows = self.slurm("sacct", "-nXP", "-j", name, "-o", "JobID,State,ExitCode").split()
        for task, attempt in {attempt["task"]: attempt for attempt in attempts}.items():
            record = self.records.of(attempt)
            state = "COMPLETED" if record.end == "done" else "FAILED"
            status = f"{record.words_after('end')[1]}:0" if record.end else ""
            agrees = any(row.startswith(f"{name}_{task}|{state}|{status}") for row in rows)
            self.audit.expect(agrees, f"`sacct` has {rows}, and task {task} has recorded {record.lines}")
            output = [line for file in self.shared.glob(f"*/slurm-{name}_{task}.out") for line in file.read_text().splitlines()]
            is_whole = output[len(output) - len(record.lines) :] == record.lines
            self.audit.expect(is_whole, f"the output {output} of {name}_{task} does not end with its record {record.lines}")

    def check_guarantee(self) -> None:
        def is_met() -> bool:
            # All batches can end together, and a queue without demand gets nothing.
            self.submit_more()
            return len(self.tenant.api("/v1/allocations")["items"]) >= GUARANTEES["research"]

        wait_for("the guarantee of research", is_met, GUARANTEE_SECONDS, 1)

    def finish(self) -> None:
        (self.shared / "hurry").touch()
        wait_for("all tasks", self.collect, interval=1)
        self.records.check_all_are_known()
        self.notifications.finish()
