"""Tasks that pass their folders on, or share an upload, give the same results as tasks with their own."""

import os
import re
import signal
from pathlib import Path

import pytest
from harness import PROGRAM, wait_for

from .scene import write_files
from .team import AGENT
from .test_history import replace_leader

IN_TURN = ["--parallel", 1]
# Large enough to be shared.
UPLOAD = {f"data/{number}": f"{number}\n" for number in range(400)} | {"out/old": "private\n", "run.sh": "true\n"}


@pytest.fixture
def notes(team, request):
    """A file that all tasks may write."""
    path = team.folder / f"notes-{request.node.originalname}"
    path.write_text("")
    path.chmod(0o666)
    return path


def directories(team, job):
    processes = team.fleet.api(f"/v1/jobs/{job}/processes")["items"]
    return [path for own in processes if (path := team.folder / "worker" / own["allocation_id"]).exists()]


def mounts(team):
    return [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if f"{team.folder}/" in line]


def test_empty_tasks_use_few_directories_and_keep_none(team, notes):
    script = f'[ "$PWD" = "$SLOTKEEPER_ALLOCATION_DIR/work" ] && stat -c "%w $TMPDIR" . >>{notes}'
    assert team.submit("empty", script, "--tasks", 40, *IN_TURN)[0] == 0

    births, temp_dirs = zip(*(line.rsplit(" ", 1) for line in notes.read_text().splitlines()), strict=True)
    assert len(births) == 40 and len(set(births)) <= 20 and len(set(temp_dirs)) <= 20
    wait_for("the removal", lambda: not directories(team, "empty") and not any(map(Path.exists, map(Path, temp_dirs))))


TRACES = [
    "open(f'{folder}/left', 'w')",
    "os.chmod(folder, 0o750)",
    "os.utime(folder, (5, 5))",
    "os.setxattr(folder, 'user.x', b'1')",
]


@pytest.mark.parametrize("trace", TRACES)
def test_a_task_never_sees_what_an_earlier_one_has_left(team, trace):
    script = f"""if True:
        import os
        folders = ['.', os.environ['SLOTKEEPER_SCRATCH_DIR'], os.environ['TMPDIR']]
        for folder in folders:
            found = os.stat(folder)
            assert not os.listdir(folder) and not os.listxattr(folder) and found.st_mode == 0o40700 and found.st_mtime > 5
        turn, step = divmod(int(os.environ['SLOTKEEPER_TASK_INDEX']), 4)
        if step == 0:
            folder = folders[turn]
            {trace}"""
    status, _, messages = team.finish("submit", "--wait", "--tasks", 12, *IN_TURN, "--", "/usr/bin/python3", "-c", script)
    assert status == 0, messages


def test_the_next_supervisor_removes_what_a_killed_one_had_kept(team, notes):
    script = f"echo $TMPDIR $(grep -m 1 -o 'slotkeeper-[0-9a-f]*$' /proc/self/cgroup) $PPID >>{notes}"
    assert team.submit("kept", script, "--tasks", 3)[0] == 0
    os.kill(int(notes.read_text().split()[-1]), signal.SIGKILL)
    assert team.submit("next", "true")[0] == 0

    def left():
        temp_dirs, cgroups, _ = zip(*map(str.split, notes.read_text().splitlines()), strict=True)
        return [*filter(os.path.exists, temp_dirs), *(path for name in cgroups for path in Path("/sys/fs/cgroup").rglob(name))]

    wait_for("the removal", lambda: not left())


def test_empty_tasks_are_not_lost_with_their_agent_their_leader_or_their_machine(team):
    script = "case $SLOTKEEPER_TASK_INDEX in 3) echo three;; 5) echo five >file;; esac"
    assert team.submit("mixed", script, "--tasks", 8, *IN_TURN)[0] == 0

    def check():
        logs = team.alice.run("logs", "mixed")
        assert (logs.returncode, logs.stderr) == (0, "") and re.fullmatch(r".*three\n", logs.stdout)
        assert team.alice.output("logs", "mixed", "--task", 2) == ""
        assert team.fetched("mixed:") == ["5/file"]

    check()
    team.wait_until_stored("mixed")
    team.fleet.restart_agent("worker")
    replace_leader(team.fleet)
    check()

    team.sandbox.stop("worker")
    try:
        assert team.alice.output("logs", "mixed", "--task", 2) == ""
    finally:
        team.fleet.restart_agent("worker")


def test_tasks_share_one_copy_of_a_large_folder_and_change_only_their_own_view(team):
    project = write_files(team.folder / "shared-upload", UPLOAD)
    script = """set -e
        [ $(stat -f -c %T .) = overlayfs ] && [ "$(cat data/1 data/2)" = "$(seq 2)" ] && [ $(ls data | wc -l) = 400 ]
        echo changed >data/1; rm data/2; chmod +x run.sh; ./run.sh; echo new >out/new"""
    assert team.submit("sharing", script, "--tasks", 8, "--dir", project, "--result", "out")[0] == 0

    kept = {str(path.relative_to(own)) for own in directories(team, "sharing") for path in own.glob("work/*/*")}
    assert kept == {"work/data/1", "work/out/new"} and not mounts(team)
    wait_for("the removal of the copy", lambda: not any((team.folder / "worker/unpacked").iterdir()))


@pytest.mark.parametrize("tasks", [1, 2], ids=["own", "shared"])
def test_moved_and_linked_uploads_are_results_and_unchanged_ones_are_not(team, tasks):
    project = write_files(team.folder / f"moving-{tasks}", UPLOAD | {"more/a": "a\n", "out/gone": ""})
    (project / "out/latest").symlink_to("../model")
    script = """set -e
        perl -e 'rename "more", "out/moved" or die'; ln -s ../data/7 out/link; echo model >model
        chmod 600 out/old; rm out/gone"""
    job = f"moving-{tasks}"
    assert team.submit(job, script, "--tasks", tasks, "--dir", project, "--require-result", "out")[0] == 0

    copy = team.folder / f"copy-of-{job}"
    team.bob.output("cp", f"{job}:out", copy, "--task", 0)
    found = {str(path.relative_to(copy)): path.read_text() for path in copy.rglob("*") if path.is_file()}
    assert found == {"moved/a": "a\n", "link": "7\n", "latest": "model\n"}


def test_cp_finds_what_a_task_has_moved_or_linked_in_a_shared_folder(team):
    project = write_files(team.folder / "undeclared", UPLOAD | {"sub/deep/file": ""})
    (project / "untouched").symlink_to("run.sh")
    script = "mv sub moved; ln -s data/7 near; ln -s $PWD/data/8 far"
    assert team.submit("undeclared", script, "--tasks", 2, "--dir", project)[0] == 0

    expected = ["data/7", "data/8", "far", "moved/deep/file", "near"]
    assert team.fetched("undeclared:") == [f"{task}/{path}" for task in range(2) for path in expected]

    status, _, messages = team.submit("unwritten", "true", "--tasks", 2, "--dir", project, "--require-result", "out/old")
    assert status == 1 and "came with the upload" in messages


def test_a_killed_supervisor_leaves_no_mount(team, notes):
    project = write_files(team.folder / "interrupted", UPLOAD)
    script = f"[ $SLOTKEEPER_ATTEMPT != 1 ] || {{ echo $PPID >>{notes}; exec sleep 600; }}"
    team.alice.output("submit", "interrupted", "--tasks", 2, "--dir", project, "--", "sh", "-c", script)
    wait_for("both tasks", lambda: len(notes.read_text().split()) == 2)
    assert len(mounts(team)) == 2

    os.kill(int(notes.read_text().split()[0]), signal.SIGKILL)
    team.alice.output("wait", "job", "interrupted")
    assert not mounts(team)


def test_a_new_agent_adopts_the_work_of_release_0_7(team, notes, release_0_7):
    team.sandbox.stop("worker")
    team.fleet.start_agent("old", AGENT, [release_0_7])
    script = f"i=$SLOTKEEPER_TASK_INDEX; echo $i | tee -a {notes}; until [ -e {notes}.$i ]; do sleep 0.1; done; echo $i >result"
    team.alice.output("submit", "adopted", "--tasks", 3, "--result", "result", "--", "sh", "-c", script)
    wait_for("all tasks", lambda: len(notes.read_text().split()) == 3)

    # The tasks end under the old agent, between the agents, and under the new one.
    Path(f"{notes}.0").touch()
    wait_for("the first end", lambda: any((team.folder / "old").glob("*/ended")))
    team.sandbox.stop("old")
    Path(f"{notes}.1").touch()
    wait_for("the second end", lambda: len(list((team.folder / "old").glob("*/exit"))) == 2)
    team.fleet.restart_agent("old", [PROGRAM if word == release_0_7 else word for word in team.sandbox.commands["old"]])
    Path(f"{notes}.2").touch()

    team.alice.output("wait", "job", "adopted")
    assert sorted(notes.read_text().split()) == ["0", "1", "2"]
    assert team.fetched("adopted:") == ["0/result", "1/result", "2/result"]
    assert [team.alice.output("logs", "adopted", "--task", task) for task in range(3)] == ["0\n", "1\n", "2\n"]
    team.sandbox.stop("old")
    team.fleet.restart_agent("worker")
