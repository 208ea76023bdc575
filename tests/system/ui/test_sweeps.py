"""A sweep's rows, what it asked for and used, and the limits that it reached."""

import re
import shlex
from pathlib import Path

from harness import Slotkeeper, wait_for
from playwright.sync_api import Page, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, secure_cluster, shell_agent

from .test_batches import NONE, card
from .test_dashboard import MARKUP, row, visit
from .test_owner import fact, sign_in

MACHINE = {"cpu_cores": 4, "task_heap_memory": "4GiB"}
SECONDS = re.compile(r"^[\d.]+ s$")


def test_tasks_and_failures_are_named_by_their_row(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    (tmp_path / "lines").write_text(f"good\n\n{MARKUP}\n")
    with shell_agent(cluster, tmp_path):
        script = '[ "$SLOTKEEPER_TASK_INPUT" = good ]'
        Slotkeeper(cluster.servers).cli("submit", "job", "--launcher", "sh", "--each-line", tmp_path / "lines", "--", script)
        cluster.wait("job", timeout=PATIENCE_SECONDS)
        main = visit(page, cluster.members("follower")[0]["api_addr"], "jobs/job")
        expect(card(page, "Tasks").locator("td:nth-child(2)")).to_have_text(["line 1: good", f"line 3: {MARKUP}"])
        expect(card(page, "Failures")).to_contain_text(f"Task 1 · line 3: {MARKUP}")
        expect(fact(page, "Table")).to_contain_text("each line")
        expect(row(page, "Processor time").get_by_role("cell")).to_have_text(["Processor time", NONE, NONE, SECONDS, SECONDS])
        expect(main.locator("img, script")).to_have_count(0)
        card(page, "Failures").get_by_role("link", name="Logs").click()
        expect(main.locator(".notice")).to_contain_text(f"task 1 (line 3: {MARKUP}) failed")


def test_the_command_on_the_page_raises_the_limits_that_were_reached(page: Page, cluster: DevCluster) -> None:
    def confirm(**report: object) -> None:
        cluster.request("POST", "/v1/task-managers/tm-1/confirm", {"epoch": epoch, **report})

    def start() -> list[str]:
        wait_for("both slots", lambda: len(cluster.allocations("job")) == 2)
        ids = [slot["allocation_id"] for slot in sorted(cluster.allocations("job"), key=lambda slot: slot["task"]["index"])]
        confirm(allocation_ids=ids)
        return ids

    epoch = cluster.register("tm-1", launchers=["sh"], total_profile=MACHINE)
    cluster.submit("job", "sh", tasks=2, cpus=1, mem="512M", time="10s")
    large, slow = start()
    confirm(exited=[{"allocation_id": large, "exit": {"signal": 9, "out_of_memory": True}}])
    wait_for("the time limit", lambda: cluster.allocations("job")[0].get("stopping"))
    confirm(exited=[{"allocation_id": slow, "exit": {"signal": 15}}])
    visit(page, cluster.servers[0], "jobs/job?task=0")
    notice, used = card(page, "Failures").locator(".notice"), card(page, "Requested and used")
    expect(notice).to_contain_text("1 task reached the memory limit of 512 MiB. 1 task reached the time limit of 10s.")
    expect(page.locator("main")).not_to_contain_text(re.compile("max.duration"))
    expect(notice.locator("code")).to_have_text("slotkeeper jobs retry job --mem 1G --time 20s")
    expect(used).to_contain_text("1 task ran out of memory and 1 task ran out of time, so the true need is higher")

    Slotkeeper(cluster.servers).cli(*shlex.split(notice.locator("code").inner_text())[1:])
    confirm(exited=[{"allocation_id": slot, "exit": {"code": 0}} for slot in start()])
    expect(card(page, "Failures")).to_contain_text("a retry has mended")
    expect(notice).to_have_count(0)
    memory, duration = (used.get_by_role("row", name=name).get_by_role("cell") for name in ["Peak memory", "Duration"])
    expect(memory).to_have_text(["Peak memory", "512 MiB", "1 GiB", NONE, NONE])
    expect(duration).to_have_text(["Duration", "10s", "20s", SECONDS, SECONDS])
    expect(card(page, "Attempts").get_by_role("cell")).to_contain_text(["1 core · 1 GiB · 20s", "1 core · 512 MiB · 10s"])


def test_a_job_shows_what_was_submitted_but_no_private_value(page: Page, tmp_path: Path) -> None:
    with secure_cluster(tmp_path) as admin:
        token = admin.tenant("team")["token"]
        admin.submit("private", "sh", queue="team", env={"KEY": "secret"}, private_env=True, results="*.json")
        options = {"cpus": 2, "mem": "1G", "gpus": 1, "time": "1h", "image": "a.example/b:1", "input_from": ["private"]}
        admin.submit("job", "command", ["python3", "a b.py"], queue="team", env={"NOTE": MARKUP}, **options)
        main = sign_in(page, admin, token, "jobs/job")
        expect(fact(page, "Command")).to_have_text("python3 'a b.py'")
        expect(fact(page, "Image")).to_have_text("a.example/b:1")
        expect(fact(page, "Each task")).to_have_text("2 cores · 1 GiB · 1 gpu")
        expect(fact(page, "Time limit")).to_have_text("1h")
        assert shlex.split(fact(page, "Variables").inner_text()) == [f"NOTE={MARKUP}"]
        expect(main.locator("img, script")).to_have_count(0)
        fact(page, "Input from").get_by_role("link").click()
        expect(fact(page, "Variables")).to_have_text("KEY='<hidden>'")
        expect(fact(page, "Each task")).to_have_text("default slot")


def test_a_stage_that_never_fits_is_named_by_those_that_wait_for_it(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["sh"], total_profile=MACHINE)
    cluster.submit("first", "sh")
    cluster.submit("large", "sh", mem="64G", after="first")
    cluster.submit("last", "sh", after="large")
    main = visit(page, cluster.members("follower")[0]["api_addr"], "jobs/last")
    notice = card(page, "Batch").locator(".notice")
    expect(notice).to_contain_text("It waits for job large, which cannot start on the present machines")
    notice.get_by_role("link").click()
    expect(notice).to_contain_text(re.compile("^It cannot start.*memory"))
    expect(main.locator("h1 .badge")).to_have_text("never fits")
    cluster.register("tm-2", launchers=["sh"], total_profile={**MACHINE, "task_heap_memory": "128GiB"})
    expect(notice).to_have_count(0)
