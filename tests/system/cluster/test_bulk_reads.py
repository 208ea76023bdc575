"""`logs`, `cp` and Python read many tasks, and the pieces of a large log, in few requests."""

import contextlib
import json
import re
import shutil
import signal
import subprocess
import uuid

import pytest
from harness import PATIENCE_SECONDS, PROGRAM, Fleet, Security, clean_environment, sandbox_of, wait_for
from slotkeeper import Client, Incomplete, Unavailable

from .test_people import call

# More than one request holds.
TASKS = 300
RESULTS = """i=$SLOTKEEPER_TASK_INDEX; echo line $i; echo error $i >&2; echo private >notes
mkdir -p tree/deep tree/empty; echo $i >out; echo deep $i >tree/deep/a.json; : >tree/none"""
# Eleven pieces, with bytes that are no text.
LARGE = b"".join(b"%d\0\xff\n" % number for number in range(1, 300_001))
PRINT_LARGE = r"seq 300000 | sed 's/$/xy/' | tr xy '\000\377'"


class Site:
    """Alice and Bob share a queue on one server."""

    def __init__(self, sandbox, server_options=(), agent_options=(), program=PROGRAM):
        self.sandbox = sandbox
        options = {"security": Security.FILES, "work_user": None, "server_options": server_options, "program": program}
        self.fleet = Fleet(sandbox, servers=1, **options)
        self.fleet.api("/v1/settings", "PATCH", {"heartbeat_timeout": "5m"})
        self.fleet.api("/v1/queues/team", "PUT", {})
        self.alice, self.bob = (self.tenant(name) for name in ("alice", "bob"))
        self.python = Client(self.fleet.servers, PATIENCE_SECONDS, token=self.alice.token, tls_ca=self.alice.ca)
        self.agent_options = ["--allow-commands", "--slots", 8, "--isolation", "off", *agent_options]
        self.fleet.start_agent("worker", self.agent_options)

    def tenant(self, name):
        caller = self.fleet.caller_with(self.fleet.create_token(name, "--role", "tenant", "--queue", "team", "--user", name))
        caller.program = PROGRAM
        return caller

    def finish(self, job, script, *options):
        self.python.wait(self.alice.cli("submit", job, *options, "--", "sh", "-c", script)["job_id"], timeout=PATIENCE_SECONDS)
        wait_for("the upload", lambda: not any(own["running"] or own.get("store_pending") for own in self.python.processes(job)))

    def printed(self, *arguments, prefix=()):
        command = [*prefix, *self.alice.command(*arguments)]
        done = subprocess.run(command, env=clean_environment(), capture_output=True, timeout=PATIENCE_SECONDS)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def requests(self, route):
        with self.fleet.opener.open(f"https://{self.fleet.servers[0]}/metrics", timeout=PATIENCE_SECONDS) as answer:
            counts = re.findall(
                rf'^slotkeeper_http_requests_total{{.*route="{route}".* (\d+)$', answer.read().decode(), re.MULTILINE
            )
        return sum(map(int, counts))

    @contextlib.contextmanager
    def at_most(self, count, route="/v1/jobs/{job_id}/(?:reads|processes/.*)"):
        before = self.requests(route)
        yield
        # A route that has never had a request would be misspelled.
        assert 0 < self.requests(route) <= before + count


@pytest.fixture(scope="module")
def site(request):
    with sandbox_of(request) as sandbox:
        site = Site(sandbox)
        site.finish("many", RESULTS, "--tasks", TASKS, "--result", "out", "--result", "tree")
        yield site


def contents(top):
    return {str(path.relative_to(top)): path.read_text() if path.is_file() else None for path in top.rglob("*")}


def expected_results(tasks):
    own = {"": None, "/out": "{}\n", "/tree": None, "/tree/deep": None, "/tree/empty": None, "/tree/none": ""}
    own["/tree/deep/a.json"] = "deep {}\n"
    return {f"{task}{path}": text and text.format(task) for task in range(tasks) for path, text in own.items()}


def test_the_logs_of_many_tasks_keep_their_order(site):
    lines = [f"[{task}] line {task}" for task in range(TASKS)]
    for options in ([], ["--attempt", 1], ["--tail", 1]):
        with site.at_most(TASKS // 10):
            assert site.alice.output("logs", "many", *options).splitlines() == lines

    both = [f"[{task}] {word} {task}" for task in range(TASKS) for word in ("line", "error")]
    with site.at_most(TASKS // 10):
        assert site.alice.output("logs", "many", "--all-streams").splitlines() == both
    with site.at_most(TASKS // 10):
        assert sorted(site.alice.output("logs", "many", "--all-streams", "--follow").splitlines()) == sorted(both)


def test_many_results_arrive_with_their_empty_folders_and_need_few_open_files(site, tmp_path):
    with site.at_most(TASKS // 3):
        site.printed("cp", "many:", tmp_path / "cp", prefix=["prlimit", "--nofile=64"])
    with site.at_most(TASKS // 3):
        site.python.download("many", to=tmp_path / "python")
    assert contents(tmp_path / "cp") == contents(tmp_path / "python") == expected_results(TASKS)


def test_a_stored_file_that_is_named_as_a_result_needs_no_agent(site, tmp_path):
    site.finish("plain", "echo $SLOTKEEPER_TASK_INDEX >out", "--tasks", 40, "--result", "out")
    with site.at_most(10, "/v1/task-managers/{id}/answers/{number}"):
        site.printed("cp", "plain:", tmp_path)
    assert (tmp_path / "39/out").read_text() == "39\n"


def test_a_link_among_the_results_of_one_task_fails_the_copy_of_only_that_task(site, tmp_path):
    script = "mkdir out; touch out/a; [ $SLOTKEEPER_TASK_INDEX != 1 ] || ln -s /etc/passwd out/link"
    with pytest.warns(UserWarning, match="no regular file"):
        site.finish("linked", script, "--tasks", 3, "--result", "out")

    done = site.alice.run("cp", "linked:", tmp_path / "cp")
    assert done.returncode == 1 and "only 2 of 3 tasks" in done.stderr and "task 1: the copy is not complete" in done.stderr
    with pytest.raises(Incomplete) as caught:
        site.python.download("linked", to=tmp_path / "python")
    assert (list(caught.value.missing), len(caught.value.files)) == ([1], 3)


def test_files_around_the_size_of_a_piece_arrive_whole_although_they_fill_several_answers(site, tmp_path):
    sizes = [0, 1, 64 << 10, (64 << 10) + 1, (512 << 10) - 1, 512 << 10, *range(400_000, 400_030)]
    script = f"mkdir out; for size in {' '.join(map(str, sizes))}; do yes $size | head -c $size >out/$size; done"
    site.finish("sizes", script, "--result", "out")
    site.printed("cp", "sizes:", tmp_path / "cp")
    site.python.download("sizes", to=tmp_path / "python", task=0)

    expected = {"out": None} | {f"out/{size}": (f"{size}\n" * size)[:size] for size in sizes}
    assert contents(tmp_path / "cp") == contents(tmp_path / "python") == expected


def test_each_read_of_a_colleague_is_decided_by_itself(site):
    process = site.python.processes("many", task=7)[0]
    named = {"allocation_id": process["allocation_id"], "task_manager_id": "worker", "part": "content"}
    reads = [named | {"path": path} for path in ("notes", "out", "/etc/passwd")]
    reads += [named | {"allocation_id": str(uuid.UUID(int=0)), "path": "out"}, named | {"part": "logs"}]

    status, text = call(site.bob, "POST /v1/jobs/many/reads", {"reads": reads})
    assert status == 200 and "private" not in text and "}\n7\n" in text and text.endswith("}\nline 7\n")
    assert re.findall(r'"code":"(\w+)"', text) == ["forbidden", "invalid_request", "unknown_allocation"]
    assert "private" in call(site.alice, "POST /v1/jobs/many/reads", {"reads": reads})[1]

    # The process is not one of Bob's own job.
    site.bob.cli("submit", "his", "--hold", "--", "true")
    assert "private" not in call(site.bob, "POST /v1/jobs/his/reads", {"reads": reads})[1]
    status, text = call(site.alice, "POST /v1/jobs/many/reads", {"reads": reads[:1] * 257})
    assert (status, json.loads(text)["field"]) == (400, "reads")


def check_large_log(site, job):
    for options in ([], ["--follow"]):
        assert site.printed("logs", job, *options) == LARGE
    assert b"".join(site.python.logs(job)) == b"".join(site.python.logs(job, follow=True)) == LARGE

    tail = LARGE[LARGE.index(b"\n100001\0") + 1 :]
    assert site.printed("logs", job, "--tail", 200_000) == b"".join(site.python.logs(job, tail=200_000)) == tail


def test_a_large_log_arrives_whole_in_fewer_requests_than_pieces(site):
    site.finish("large", PRINT_LARGE)
    with site.at_most(6 * 5):
        check_large_log(site, "large")


def test_without_a_store_a_rotated_log_is_whole_and_a_missing_task_leaves_the_others(sandbox, tmp_path):
    site = Site(sandbox, ["--store", "off"], ["--output-file-size", "300KiB", "--output-files-kept", 20])
    site.finish("large", PRINT_LARGE)
    check_large_log(site, "large")

    site.finish("few", "echo line; touch out", "--tasks", 3)
    second = site.python.processes("few", task=1)[0]
    shutil.rmtree(sandbox.folder / "worker" / second["allocation_id"])
    done = site.alice.run("logs", "few")
    assert (done.returncode, done.stdout) == (1, "[0] line\n[2] line\n") and "task 1" in done.stderr

    # A silent agent is an outage, and no missing file.
    sandbox.processes["worker"].send_signal(signal.SIGSTOP)
    try:
        done = site.alice.run("logs", "few", "--attempt", 1)
        assert done.returncode == 3 and done.stderr.count("does not answer") == 3
        impatient = Client(site.fleet.servers, 0.1, token=site.alice.token, tls_ca=site.alice.ca)
        with pytest.raises(Unavailable):
            impatient.download("few", "out", to=tmp_path, task=0, attempt=1)
    finally:
        sandbox.processes["worker"].send_signal(signal.SIGCONT)


def test_a_server_of_the_last_release_gets_single_reads(sandbox, release_0_7, tmp_path):
    site = Site(sandbox, program=release_0_7)
    site.finish("large", PRINT_LARGE)
    check_large_log(site, "large")

    site.finish("many", RESULTS, "--tasks", 40, "--result", "out", "--result", "tree")
    assert site.alice.output("logs", "many").splitlines() == [f"[{task}] line {task}" for task in range(40)]
    site.printed("cp", "many:", tmp_path / "cp")
    site.python.download("many", to=tmp_path / "python")
    assert contents(tmp_path / "cp") == contents(tmp_path / "python") == expected_results(40)
