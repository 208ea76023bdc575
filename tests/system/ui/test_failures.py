"""The way from a failed task to its cause."""

import re
import shlex
from pathlib import Path

from harness import Slotkeeper, wait_for
from playwright.sync_api import Locator, Page, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, shell_agent

from .test_batches import card, echo
from .test_dashboard import MARKUP, row, visit

TRAIN = """import os, sys
task = int(os.environ["SLOTKEEPER_TASK_INDEX"])
print("started")
for step in range(100):
    print(f"task {task}, step {step}", file=sys.stderr)
if task > 0:
    raise ValueError("no data" if task == 1 else sys.argv[1])
"""


def shows_its_end(text: Locator) -> bool:
    return text.evaluate("""(text) => {
        const range = new Range();
        range.selectNodeContents(text);
        const { left, bottom } = range.getBoundingClientRect();
        return text.contains(document.elementFromPoint(left + 2, bottom - 4));
    }""")


def test_equal_failures_are_shown_once_and_lead_to_the_error(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    def stored() -> int:
        return sum(process.get("stored", False) for process in cluster.request("GET", "/v1/jobs/job/processes")["items"])

    with shell_agent(cluster, tmp_path):
        # Each traceback names another working directory.
        script = 'echo "$0" >train.py; python3 "$PWD/train.py" "$1"'
        cluster.submit("job", "sh", [script, TRAIN, MARKUP], tasks=7, results="*.json")
        cluster.wait("job", timeout=PATIENCE_SECONDS)
        wait_for("the store", lambda: stored() == 7)
        main = visit(page, cluster.servers[0], "jobs/job")
        expect(main.locator(".failure b")).to_have_text(["5 tasks", "1 task"])
        errors = main.locator("pre").filter(has_text="Traceback")
        expect(errors).to_have_count(2)
        expect(errors).to_contain_text([f"ValueError: {MARKUP}", "ValueError: no data"])
        main.get_by_text("2 more").click()
        expect(main.locator(".task:visible")).to_have_count(6)
        assert shows_its_end(errors.first)
        expect(card(page, "Missing output").locator(".notice")).to_have_text("The store lacks a result: task 0.")
        expect(main.locator("h2")).to_contain_text(["Failures", "Missing output"])
        expect(main.locator("img, script")).to_have_count(0)

        main.locator(".heading").get_by_role("link", name="Logs").click()
        log = page.get_by_role("log")
        expect(log).to_contain_text("ValueError: no data")
        expect(main.locator(".notice")).to_have_text("Attempt 1 of task 1 failed: exit status 1.")
        assert shows_its_end(log)
        page.get_by_role("button", name="stdout").click()
        expect(log).to_have_text("started")
        page.get_by_role("link", name="Files").click()
        expect(main.locator(".notice")).to_contain_text("This attempt did not succeed, and lacks a result")

        visit(page, cluster.servers[0], "events")
        expect(row(page, "status 1").first).to_contain_text("cause=exited")
        expect(main).not_to_contain_text("start_failed")


def test_a_log_stays_on_stdout_while_it_is_read_or_stderr_is_empty(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with shell_agent(cluster, tmp_path):
        cluster.submit("quiet", "sh", ["echo only here; exit 1"])
        cluster.submit("late", "sh", [f"echo out; echo error >&2; until [ -e {tmp_path}/go ]; do sleep 0.1; done; exit 2"])
        cluster.wait("quiet", timeout=PATIENCE_SECONDS)
        main, log = visit(page, cluster.servers[0], "logs/quiet"), page.get_by_role("log")
        expect(log).to_have_text("only here")
        visit(page, cluster.servers[0], "logs/late")
        expect(log).to_have_text("out")
        (tmp_path / "go").touch()
        expect(main.locator(".notice")).to_contain_text("exit status 2")
        expect(log).to_have_text("out")
        page.reload()
        expect(log).to_have_text("error")


def test_a_progress_bar_takes_one_line(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    pieces = [
        (b"first\r\n" + b"".join(b"\r\x1b[32m%d\x1b[0m%%" % step for step in range(51)), "50%"),
        (b"\r70%\r", "70%"),
        (b"90%\x1b[2K\x1b[1G100%\r", "100%"),
        # The nested bars of tqdm.
        (b"\n\router 0\n\rinner 0\x1b[A\n\rinner 1\x1b[A", "100%\nouter 0\ninner 1"),
        (b"\router 1\n\rinner 2\x1b[A\n\nend", "100%\nouter 1\ninner 2\nend"),
    ]
    with shell_agent(cluster, tmp_path):
        write = echo(cluster, tmp_path)
        visit(page, cluster.servers[0], "logs/job")
        for piece, text in pieces:
            write(piece)
            expect(page.get_by_role("log")).to_have_js_property("textContent", f"first\n{text}")


def test_a_count_of_failures_says_what_it_leaves_out(page: Page, cluster: DevCluster) -> None:
    epoch = cluster.register("tm-1", 60, launchers=["sh"])
    cluster.submit("job", "sh", tasks=60)
    wait_for("all slots", lambda: len(cluster.allocations("job")) == 60)
    exited = [
        {"allocation_id": slot["allocation_id"], "exit": {"code": 1, "stderr_tail": f"\r0%\r{index}%\nno data\n"}}
        for index, slot in enumerate(cluster.allocations("job"))
    ]
    cluster.request("POST", "/v1/task-managers/tm-1/confirm", {"epoch": epoch, "exited": exited})
    visit(page, cluster.servers[0], "jobs/job")
    expect(card(page, "Failures")).to_contain_text("Only the latest 50 are counted")
    expect(page.locator(".failure pre")).to_have_text(re.compile(r"^\d+%\sno data\s*$"))


def test_a_failed_task_comes_before_the_later_failures_that_were_mended(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    script = """[ $SLOTKEEPER_TASK_INDEX != 0 ] || { echo bad row >&2; exit 3; }
    [ $SLOTKEEPER_ATTEMPT = 2 ] || { echo try again >&2; exit 1; }"""
    with shell_agent(cluster, tmp_path):
        cluster.submit("job", "sh", [script], tasks=52, parallel=1)
        cluster.wait("job", timeout=PATIENCE_SECONDS)
        Slotkeeper(cluster.servers).cli("jobs", "retry", "job", "--task", "1-51")
        cluster.wait("job", timeout=PATIENCE_SECONDS)
        assert all(failure["task"] > 0 for failure in cluster.batch("job")["failures"])

        groups = visit(page, cluster.servers[0], "jobs/job").locator(".failure")
        failed, mended = re.compile(r"^1 task.*status 3bad row\sTask 0 "), re.compile("^50 tasks.*not failed now")
        expect(groups).to_have_text([failed, mended])


def test_a_setup_shows_its_command_its_status_and_the_output_of_its_failure(
    page: Page, cluster: DevCluster, tmp_path: Path
) -> None:
    command = f"echo {shlex.quote(MARKUP)}; until [ -e {tmp_path}/go ]; do sleep 0.1; done; exit 3"
    with shell_agent(cluster, tmp_path):
        cluster.submit("job", "sh", ["true"], setup=command)
        main = visit(page, cluster.servers[0], "jobs/job")
        expect(card(page, "Submission")).to_contain_text(f"Set-up{command}")
        expect(card(page, "Tasks").locator(".badge")).to_have_text("setting up")

        (tmp_path / "go").touch()
        expect(main.locator(".failure .badge")).to_have_text("setup failed")
        expect(main.locator("img, script")).to_have_count(0)

        main.locator(".heading").get_by_role("link", name="Logs").click()
        expect(page.get_by_role("log")).to_have_text(MARKUP)
        expect(page.get_by_role("button", name="setup")).to_have_attribute("aria-pressed", "true")
