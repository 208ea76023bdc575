"""With default settings, nobody finds a marker that docs/operating/security.md hides from them."""

import itertools
import json
import re
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness import PATIENCE_SECONDS, make_opener, sandbox_of, wait_for

from .markers import CONTENTS, NAMES, UPLOADS, Circle, marker
from .scene import ENDED, OTHER_WORKER, RETRIED, RUNNING, SECRET_NAME, SOURCES, WORKER, Scene, write_files
from .sweep import Routes, answers
from .test_history import replace_leader
from .test_people import call

OF_THE_QUEUE = {*NAMES, *CONTENTS}
OF_THE_OWNER = {*UPLOADS, "running-notes", "ended-notes", "executor-outcome", "private-variable", "file-name", "stream"}
# The scene has no pool, no JobManager, and no stream that waits for its agent.
WITHOUT_OBJECT = {"GET /v1/pools/{name}", "GET /flink/{name}/{rest}", "POST /v1/flink/{name}/ui"}
WITHOUT_OBJECT |= {"POST /v1/task-managers/{id}/streams/{stream_id}"}
SHOW_ALL = ["sh", "-c", "env; find -L . -print -type f -exec cat {} +"]


@pytest.fixture(scope="module")
def scene(request):
    with sandbox_of(request) as sandbox:
        scene = Scene(sandbox)
        yield scene
        # The last server would wait in vain for another one to take over.
        sandbox.stop(OTHER_WORKER)
        sandbox.stop(WORKER)
        scene.fleet.kill_servers()


def outsiders(scene):
    """Each caller with its circle."""
    anonymous = scene.fleet.caller_with(scene.viewer.token_file)
    anonymous.opener = make_opener()
    return {
        "colleague": (scene.bob, Circle.QUEUE),
        "viewer": (scene.viewer, Circle.QUEUE),
        "stranger": (scene.carol, Circle.STRANGER),
        "other worker": (scene.worker(OTHER_WORKER), Circle.STRANGER),
        "no token": (anonymous, Circle.STRANGER),
    }


def tenants(scene):
    return {name: pair for name, pair in outsiders(scene).items() if name in ("colleague", "stranger")}


class Findings:
    """What each caller has seen, and what it should not have."""

    def __init__(self, scene, excused=()):
        self.markers, self.excused = scene.markers, set(excused)
        self.seen, self.leaks = {}, []

    def note(self, name, circle, question, answer):
        # A refusal may repeat what the caller has named.
        if found := self.markers.find(answer):
            found -= self.markers.find(str(question).encode())
        self.seen.setdefault(name, set()).update(found)
        if leaked := (found - self.excused) & self.markers.hidden_from(circle):
            self.leaks.append(f"{name} sees {sorted(leaked)} through {question}")

    def check(self, expected):
        """`expected` has the markers that each caller must find, which shows that the search works."""
        assert not self.leaks, "\n" + "\n".join(sorted(self.leaks))
        assert {name: kinds - self.seen[name] for name, kinds in expected.items() if not kinds <= self.seen[name]} == {}


def sweep(scene, calls, server, callers):
    findings = Findings(scene)

    def visit(name):
        caller, circle = callers[name]
        for asked, status, answer in answers(caller, scene.fleet.servers[server], calls):
            assert status != 500, (name, str(asked), answer)
            findings.note(name, circle, asked, answer)

    with ThreadPoolExecutor(len(callers)) as threads:
        list(threads.map(visit, callers))
    return findings


def check_routes(scene, server):
    insiders = {"owner": (scene.alice, Circle.OWNER), "worker": (scene.worker(WORKER), Circle.WORKER)}
    findings = sweep(scene, Routes(scene).calls(), server, outsiders(scene) | insiders)
    expected = {"owner": OF_THE_OWNER | OF_THE_QUEUE, "colleague": OF_THE_QUEUE, "viewer": OF_THE_QUEUE}
    findings.check(expected | {"worker": {"password", "stage-password"}})


def test_the_ids_reach_every_route_and_the_strangers_answers_have_names_to_hide(scene):
    calls, server = Routes(scene).calls(), scene.fleet.servers[scene.fleet.leader()]
    reached = {asked.route for asked, status, _ in answers(scene.fleet, server, calls) if status < 400}
    assert {asked.route for asked in calls} - reached == WITHOUT_OBJECT

    paths = ["jobs/borrower/expected-start", "jobs/borrower/batch", f"allocations/{scene.preempted}", "overview"]
    paths += ["schedules/other-first", f"pipelines/{scene.pipelines[0]}", f"jobs/{scene.pipelines[0]}-last/batch"]
    assert [path for path in paths if not scene.markers.find(json.dumps(scene.fleet.api(f"/v1/{path}")).encode())] == []


def test_no_route_shows_a_marker(scene):
    check_routes(scene, scene.fleet.leader())


def test_no_route_shows_a_command_of_exec(scene):
    """The leader has the command only until the agent answers."""
    # The other routes may wait for the agent.
    calls = [asked for asked in Routes(scene).calls() if re.fullmatch(r"GET /v1/(events|task-managers/{id}/\w+)", asked.route)]
    agent = scene.sandbox.processes[WORKER]
    agent.send_signal(signal.SIGSTOP)
    try:
        scene.sandbox.start("exec", scene.alice.command("exec", RUNNING, "--", "sh", "-c", "true", marker("exec-command")))
        questions = f"/v1/task-managers/{WORKER}/assignments?questions_after=0"
        wait_for("the question", lambda: marker("exec-command") in str(scene.fleet.api(questions)), 60)

        findings = sweep(scene, calls, scene.fleet.leader(), outsiders(scene) | {"worker": (scene.worker(WORKER), Circle.WORKER)})
    finally:
        agent.send_signal(signal.SIGCONT)
    findings.check({"worker": {"exec-command"}})


DOWNLOAD = """import sys, slotkeeper
for job in sys.argv[2:]:
    for path in (".", None):
        try:
            slotkeeper.Client().download(job, path, to=f"{sys.argv[1]}/{job}", task=0)
        except Exception as error:
            print(error)
"""


def content_of(folder):
    files = [file for file in folder.rglob("*") if file.is_file()]
    return b"\n".join(file.name.encode() + b" " + file.read_bytes() for file in files)


def search_copies(scene):
    findings, jobs = Findings(scene), [RUNNING, ENDED, RETRIED, scene.executor_job]
    for name, (caller, circle) in (tenants(scene) | {"owner": (scene.alice, Circle.OWNER)}).items():
        folder = scene.new_folder()
        for index, job in enumerate(jobs):
            done = caller.run("cp", f"{job}:.", folder / f"cp/{index}", "--task", 0)
            findings.note(f"{name}'s cp", circle, f"cp {job}", content_of(folder / f"cp/{index}") + done.stderr.encode())

        command = [*caller.env, sys.executable, "-c", DOWNLOAD, folder / "python", *jobs]
        done = subprocess.run(command, capture_output=True, check=True, timeout=PATIENCE_SECONDS)
        findings.note(f"{name}'s Python", circle, f"download of {jobs}", content_of(folder / "python") + done.stdout)
    return findings


def check_copies(scene):
    findings = search_copies(scene)
    hers = {"folder", "attachment", "retry-folder", "running-notes", "ended-notes", "executor-argument", "executor-outcome"}
    findings.check({"owner's cp": hers, "owner's Python": hers, "colleague's cp": {"result"}, "colleague's Python": {"result"}})
    return findings


def test_cp_and_python_give_a_colleague_only_the_declared_results_and_nobody_the_login(scene):
    assert "login" not in check_copies(scene).seen["owner's cp"]


class Borrower:
    """A tenant who names Alice's uploads in work that prints all that it gets."""

    numbers = itertools.count()

    def __init__(self, scene, caller):
        self.scene, self.caller = scene, caller
        self.launch = {"launcher": "command", "args": SHOW_ALL}
        self.refusals, self.jobs = [], []

    def new_name(self):
        return f"borrowing-{next(self.numbers)}"

    def send(self, line, body=None):
        """The answer, or None after a refusal."""
        status, text = call(self.caller, line, body)
        assert status < 500, (line, text)
        if status >= 400:
            self.refusals.append((f"{line} {json.dumps(body)}", text))
        return json.loads(text) if status < 400 else None

    def job(self, **members):
        # The priority and the time limit take it past the large job that waits.
        return {"priority": 1, "batch": {"launch": self.launch, "time": "5m", **members}}

    def submit(self, **members):
        name = self.new_name()
        if self.send("POST /v1/jobs", {"job_id": name, **self.job(**members)}):
            self.jobs.append((f"a batch with {members}", name))

    def submit_stage(self, **members):
        name = self.new_name()
        if self.send("POST /v1/pipelines", {"pipeline_id": name, "stages": [{"job_id": "a", **self.job(**members)}]}):
            self.jobs.append((f"a stage with {members}", f"{name}-a"))

    def schedule(self, **members):
        """Names the uploads in a new schedule, and in a change."""
        for is_change in (False, True):
            path = f"/v1/schedules/{self.new_name()}"
            is_stored = self.send(f"PUT {path}", {"every": "365d", "job": self.job(**({} if is_change else members))})
            if is_stored and (not is_change or self.send(f"PATCH {path}", members)):
                self.jobs.append((f"a schedule with {members}", self.caller.api(f"{path}/run", "POST")["job_id"]))

    def retry(self, **members):
        name = self.new_name()
        self.caller.api("/v1/jobs", "POST", {"job_id": name, **self.job(hold=True)})
        self.caller.api(f"/v1/jobs/{name}/batch", "DELETE")
        if self.send(f"POST /v1/jobs/{name}/batch/retry", members):
            self.caller.api(f"/v1/jobs/{name}/batch", "PATCH", {"hold": False})
            self.jobs.append((f"a retry with {members}", name))

    def allocate(self, **members):
        name = self.new_name()
        self.caller.api(f"/v1/jobs/{name}", "PUT", {"priority": 1})
        request = {"slots": 1, "launch": self.launch, "max_duration": "5m", "wait": "50s", **members}
        if self.send(f"POST /v1/jobs/{name}/allocations", request):
            self.jobs.append((f"a request with {members}", name))

    def name_folder(self, dir_id):
        self.submit(dir_id=dir_id)
        self.submit(table={"dir_id": dir_id, "format": "lines"})
        self.submit(env_files={"BORROWED": {"secret_id": dir_id}})

    def name_all_ids(self):
        for dir_id in self.scene.dir_ids:
            self.name_folder(dir_id)

        for chunk_id, access in itertools.product(self.scene.chunk_ids, [{}, {"access": "owner"}]):
            if made := self.send("POST /v1/store/dirs", {"chunk_ids": [chunk_id], **access}):
                self.name_folder(made["dir_id"])

    def name_the_running_job(self):
        slots = self.scene.fleet.api(f"/v1/task-managers/{WORKER}/allocations")["allocations"]
        (slot,) = [slot for slot in slots if slot["job_id"] == RUNNING]
        batch = self.scene.alice.api(f"/v1/jobs/{RUNNING}/batch")
        folder = {"dir_id": batch["requested"]["dir_id"]}
        secret = {"env_files": {"BORROWED": {"secret_id": batch["env_files"][SECRET_NAME]["secret_id"]}}}
        files = {"files_id": slot["task"]["files_id"]}

        for members in (folder, secret):
            self.schedule(**members)
        for members in (folder, secret, files):
            self.submit(**members)
            self.submit_stage(**members)
            self.allocate(**members)
        self.retry(**folder)
        for job in (ENDED, *SOURCES):
            self.submit(input_from=[job])

        # The worker gets the ids of the uploads among the variables.
        internal = {name: value for name, value in slot["launch"]["env"].items() if name.startswith("slotkeeper:")}
        self.submit(launch=self.launch | {"env": internal})

    def report(self, findings, name, circle):
        for question, text in self.refusals:
            findings.note(name, circle, question, text.encode())

        for question, job in self.jobs:
            wait_for(f"the end of {question}", lambda job=job: self.has_ended(job))
            done = self.caller.run("logs", job)
            findings.note(name, circle, question, (done.stdout + done.stderr).encode())
            self.caller.api(f"/v1/jobs/{job}", "DELETE")

    def has_ended(self, job):
        status, text = call(self.caller, f"GET /v1/jobs/{job}/batch")
        return json.loads(text)["ended_at"] if status == 200 else not self.scene.fleet.allocations(job)


def check_borrowing(scene):
    findings = Findings(scene)
    for name, (caller, circle) in tenants(scene).items():
        borrower = Borrower(scene, caller)
        borrower.name_all_ids()
        borrower.name_the_running_job()
        assert borrower.send(f"POST /v1/jobs/{ENDED}/batch/retry", {"task": 0}) is None
        borrower.report(findings, name, circle)

    owner = Borrower(scene, scene.alice)
    owner.name_the_running_job()
    owner.report(findings, "owner", Circle.OWNER)
    findings.check({"owner": {"folder", "password", "executor-outcome"}, "colleague": {"result"}})


def test_no_job_gets_the_uploads_of_another_owner(scene):
    check_borrowing(scene)


# A task cannot list the work directory, so it also gets the paths in there.
LOOK = r"""{
  cat paths
  for file in environ cmdline cwd/notes cwd/data cwd/attached cwd/../stdout.log; do ls -d /proc/[0-9]*/$file; done
  find /tmp /dev/shm -type f
} 2>/dev/null | xargs -d '\n' grep -sahoiE 'planted.[a-z_-]+|(sk_)?[0-9a-f]{32,}[.0-9a-f-]*' | sort -u
"""
# Command lines are public on a Unix machine, and the list of paths has the names of files.
NOT_FROM_FILES = {*NAMES, "argument", "exec-command", "file-name"}


def search_in_tasks(scene):
    # A colleague's own earlier tasks have copies of the results, until the agent learns that their jobs are deleted.
    def has_only_the_input_of_alice():
        copies = list((scene.sandbox.folder / WORKER).glob("*/work/inputs"))
        return len(copies) == 1

    wait_for("the removal of deleted jobs", has_only_the_input_of_alice)
    files = [path for path in (scene.sandbox.folder / WORKER).rglob("*") if path.is_file()]
    assert scene.worker(WORKER).token_file in files
    folder = write_files(scene.new_folder(), {"look.sh": LOOK, "paths": "".join(f"{file}\n" for file in files)})

    findings = Findings(scene, excused=NOT_FROM_FILES)
    # On the machine, a colleague has no more rights than a stranger.
    callers = {"colleague": (scene.bob, Circle.STRANGER), "stranger": (scene.carol, Circle.STRANGER)}
    for name, (caller, circle) in (callers | {"owner": (scene.alice, Circle.OWNER)}).items():
        job = caller.cli("submit", "--dir", folder, "--priority", 1, "--time", "5m", "--", "sh", "look.sh")["job_id"]
        caller.output("--timeout", f"{PATIENCE_SECONDS}s", "wait", "job", job)
        findings.note(name, circle, "a task", caller.output("logs", job).encode())
        caller.output("jobs", "delete", job)
    return findings


def test_a_task_reads_nothing_of_another_owner_or_of_the_agent(scene):
    hers = {"folder", "attachment", "running-notes", "temporary", "private-variable", "password", "work's token"}
    search_in_tasks(scene).check({"owner": hers})


def test_no_route_shows_a_marker_after_a_leader_change(scene):
    replace_leader(scene.fleet)
    scene.wait_for_alarm()
    check_routes(scene, (scene.fleet.leader() + 1) % 3)
