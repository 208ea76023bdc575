"""Batches and logs in the dashboard."""

import re
import shutil
import signal
from pathlib import Path

import pytest
from harness import wait_for
from playwright.sync_api import Page, Route, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, batch_with_gaps, dev_cluster, secure_cluster, shell_agent

from .test_dashboard import MARKUP, row, visit

DATE, DURATION, SIZE = (re.compile(text) for text in (r"\d{4}, \d\d:\d\d:\d\d$", r"^\d+ (s|min)$", r"^[\d.]+ [KM]iB$"))
NONE = "\N{EN DASH}"


def card(page, title):
    return page.locator(".card").filter(has=page.get_by_role("heading", name=re.compile(f"^{title}")))


def echo(cluster, folder):
    """Launches a process without a task. Returns a function that makes it print bytes."""
    source = folder / "source"
    source.touch()
    cluster.put_job("job")
    launch = {"launcher": "sh", "args": [f"exec tail -c +1 -f {source}"]}
    cluster.allocate("job", wait=60, launch=launch, on_disconnect={"keep_for": "10m"})

    def write(data):
        with source.open("ab") as file:
            file.write(data)

    return write


def test_a_batch_shows_its_progress_tasks_and_failures(page, cluster, tmp_path):
    cluster.submit("sweep", "sh", ['[ $SLOTKEEPER_TASK_INDEX != 7 ] || { echo "$0" >&2; exit 3; }', MARKUP], tasks=23, retries=1)
    main = visit(page, cluster.servers[0], "jobs?show=all")
    expect(row(page, "sweep").locator(".badge")).to_have_text("never fits")
    with shell_agent(cluster, tmp_path):
        expect(row(page, "sweep")).to_contain_text("failed22 of 23 succeeded, 1 failed")
    page.get_by_role("link", name="sweep").click()
    expect(page.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "23")
    expect(card(page, "Batch").get_by_role("listitem")).to_have_text(["22 succeeded", "1 failed"])
    failures = card(page, "Failures")
    expect(failures.locator("b")).to_have_text("1 task, 2 attempts")
    expect(failures.locator(".task")).to_contain_text("Task 7 · Logs attempt 2 on worker")
    expect(failures.locator("pre")).to_have_text(MARKUP)
    expect(failures).to_contain_text("status 3")
    expect(main.locator("img, script")).to_have_count(0)

    indexes = card(page, "Tasks").locator("td:first-child")
    expect(indexes).to_have_count(20)
    page.get_by_role("link", name="Next page").click()
    expect(indexes).to_have_text(["20", "21", "22"])
    page.get_by_role("button", name="Failed").click()
    expect(indexes).to_have_text(["7"])
    expect(card(page, "Tasks")).to_contain_text("exit status 3")


def test_the_largest_batch_shows_its_real_use_and_filters_all_tasks(page, cluster):
    epoch = cluster.register("tm-1", 1, launchers=["sh"])
    cluster.submit("sweep", "sh", tasks=100_000)
    [slot] = wait_for("a slot", lambda: cluster.allocations("sweep"))
    visit(page, cluster.members("follower")[0]["api_addr"], "jobs/sweep?status=running")

    def shows_use():
        # A new leader knows no report, so agents repeat theirs.
        cluster.report_usage(slot, epoch, cpu_cores=0.5, memory_bytes=3 << 20)
        return card(page, "Real use").filter(has_text="0.5 cores · 3 MiB").is_visible()

    wait_for("the real use", shows_use)
    cells = ["0", "running", "1", "tm-1", DATE, DURATION, NONE, NONE, NONE, "Logs Files", "Cancel"]
    expect(card(page, "Tasks").get_by_role("cell")).to_have_text(cells)
    expect(page.get_by_role("link", name="Next page")).to_have_count(0)
    cluster.cancel("sweep")
    expect(card(page, "Batch").get_by_role("listitem")).to_have_text(["100,000 cancelled"])


def test_a_tenant_reads_the_logs_of_each_task_and_attempt(page, tmp_path):
    script = 'echo "out $SLOTKEEPER_TASK_INDEX.$SLOTKEEPER_ATTEMPT"; echo "$0" >&2; [ $SLOTKEEPER_ATTEMPT = 2 ]'
    with secure_cluster(tmp_path) as admin:
        token, main, log = admin.tenant("team")["token"], page.locator("main"), page.get_by_role("log")
        admin.submit("ours", "sh", [script, MARKUP], queue="team", tasks=2, retries=1)
        admin.submit("theirs", "sh", ["echo secret"])
        page.goto(f"https://{admin.server}/ui/#/logs/ours")
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()
        expect(main).to_contain_text("No process has started yet")
        with shell_agent(admin, tmp_path):
            expect(log).to_have_text("out 0.2")
            admin.wait("ours", timeout=PATIENCE_SECONDS)
            page.get_by_role("spinbutton").fill("1")
            page.keyboard.press("Enter")
            expect(log).to_have_text("out 1.2")
            page.get_by_label("Process").select_option(label="Task 1, attempt 1, on worker")
            expect(log).to_have_text(MARKUP)
            page.get_by_role("button", name="stdout").click()
            expect(log).to_have_text("out 1.1")
            page.get_by_role("button", name="stderr").click()
            expect(log).to_have_text(MARKUP)
            expect(main.locator("img, script")).to_have_count(0)
            expect(main.locator("h1 .badge")).to_have_text("ended")

            page.get_by_role("link", name="ours").click()
            card(page, "Failures").get_by_role("link", name="Logs").first.click()
            page.get_by_role("button", name="stdout").click()
            expect(log).to_have_text(re.compile(r"out [01]\.1"))
            page.goto(re.sub("process=.{8}", "process=00000000", page.url))
            expect(main.locator("h1 .badge")).to_have_text("unavailable")
            expect(page.get_by_role("alert")).to_be_visible()
            page.goto(f"https://{admin.server}/ui/#/logs/theirs")
            expect(main).to_contain_text(re.compile("Not found|may not read"))


def test_a_live_log_continues_after_a_leader_kill_and_a_silent_agent(page, cluster, tmp_path):
    with shell_agent(cluster, tmp_path) as agent:
        write, log = echo(cluster, tmp_path), page.get_by_role("log")
        visit(page, cluster.members("follower")[0]["api_addr"], "jobs/job")
        card(page, "Allocations").get_by_role("link", name="Logs").click()
        # The piece ends within a character.
        write(b"\x1b[31mone\x1b[0m \xe2\x82")
        expect(log).to_have_text("one")
        cluster.dev("kill", "leader")
        write(b"\xac two\n")
        expect(log).to_have_text("one € two")
        agent.send_signal(signal.SIGSTOP)
        try:
            expect(page.get_by_role("alert")).to_contain_text("worker")
        finally:
            agent.send_signal(signal.SIGCONT)
        # This piece ends within a colour code.
        write(b"\x1b]0;title\x07\x1b(Bthree\x08\x1b[3")
        expect(log).to_have_text("one € two three")
        write(b"1m four\n")
        expect(log).to_have_text("one € two three four")
        expect(page.get_by_role("alert")).to_have_count(0)


def test_a_long_log_keeps_its_end_and_the_readers_place(page, cluster, tmp_path):
    with shell_agent(cluster, tmp_path):
        write, log = echo(cluster, tmp_path), page.get_by_role("log")
        main = visit(page, cluster.servers[0], "logs/job")
        expect(main.locator("h1 .badge")).to_have_text("live")
        write((b"x" * 99 + b"\n") * 40_000 + b"last\n")
        expect(log).to_contain_text("last")
        expect(main).to_contain_text("Earlier output is left out")
        assert len(log.text_content()) <= 256 << 10
        assert log.evaluate("log => log.scrollHeight - log.scrollTop - log.clientHeight") < 20
        log.evaluate("log => log.scrollTo(0, 0)")
        write(b"later\n")
        expect(log).to_contain_text("later")
        assert log.evaluate("log => log.scrollTop") == 0


def test_a_batch_is_current_until_it_ends_and_failed_ones_are_counted(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with shell_agent(cluster, tmp_path):
        for job, script in [("good", "true"), ("bad", "false"), ("long", "exec sleep 600")]:
            cluster.submit(job, "sh", [script])
        main = visit(page, cluster.servers[0], "cluster")
        expect(main.locator(".tile").filter(has_text="Current jobs")).to_have_text("Current jobs12 ended")
        expect(page.locator("nav a").filter(has_text="Jobs")).to_have_text("Jobs1")
        failed, names = main.locator(".tile").filter(has_text="Failed batches"), main.locator("td:first-child")
        expect(failed.locator("strong")).to_have_text("1")
        failed.click()
        expect(names).to_have_text(["bad"])
        for label, jobs in [("Current", ["long"]), ("Ended", ["bad", "good"]), ("All", ["long", "bad", "good"])]:
            page.get_by_role("button", name=label).click()
            expect(names).to_have_text(jobs)
        page.keyboard.press("3")
        expect(row(page, "default").get_by_role("link")).to_have_text("1")
        cluster.cancel("long")
        visit(page, cluster.servers[0], "jobs?q=good")
        page.get_by_role("link", name="Show ended jobs too").click()
        expect(names).to_have_text(["good"])


def test_no_view_lists_all_history_and_the_search_finds_an_ended_job(page: Page, cluster: DevCluster) -> None:
    for job in ("old", "open"):
        cluster.submit(job, "sh", ["true"])
    cluster.cancel("old")
    lists = []
    page.on("request", lambda request: "/v1/jobs?" in request.url and lists.append(request.url))

    main = visit(page, cluster.servers[0], "jobs?show=all&since=2999-01-01")
    expect(main.locator("td:first-child")).to_have_text(["open"])
    page.get_by_role("button", name="Week").click()
    expect(row(page, "old")).to_contain_text("cancelled")

    expect(visit(page, cluster.servers[0], "fleet?colour=queue")).to_contain_text("No TaskManagers")
    page.keyboard.press("/")
    page.get_by_role("combobox").fill("old")
    expect(page.get_by_role("option").first).to_have_text("oldJob")
    assert lists and all("ended=false" in url or "since=" in url for url in lists), lists


def test_a_waiting_job_shows_its_expected_start_and_the_job_in_its_way(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", 1)
    for job in ["holder", "next"]:
        cluster.put_job(job)
        cluster.declare(job, 1, [{"name": "work", "desired": 1, "max_duration": "1h"}])
    expected = visit(page, cluster.servers[0], "jobs/next").locator(".cause").first
    expect(expected).to_contain_text("by time limits")
    expect(expected.get_by_role("link")).to_have_text("holder")


def test_a_job_that_never_fits_is_told_from_one_that_waits(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", 2)
    cluster.put_job("holder")
    cluster.allocate("holder", 2)
    for job, slots in [("small", 2), ("large", 30)]:
        cluster.put_job(job)
        cluster.declare(job, 1, [{"name": "work", "min": slots, "desired": slots}])
    main = visit(page, cluster.servers[0], "jobs")
    expect(main.locator("td .badge")).to_have_text(["never fits", "waiting", "running"])
    page.get_by_role("link", name="large").click()
    expect(main.locator("h1 .badge")).to_have_text("never fits")


def test_a_task_shows_each_attempt_with_its_log(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    script = f"""echo out $SLOTKEEPER_ATTEMPT
    case $SLOTKEEPER_ATTEMPT in
        1) printf '\\033[31mred\\033[0m' >&2; sleep 600 & exit 3;;
        2) until [ -e {tmp_path}/go ]; do sleep 0.1; done;;
    esac"""
    with shell_agent(cluster, tmp_path):
        cluster.submit("job", "sh", [script], retries=1)
        visit(page, cluster.servers[0], "jobs/job")
        card(page, "Tasks").get_by_role("link", name="0", exact=True).click()
        attempts, left = card(page, "Attempts of task 0"), "left processes behind, which were killed"
        first = ["1", "failed", "worker", DATE, DURATION, "3", SIZE, f"exited; {left}", "Logs Files"]
        second = ["2", "running", "worker", DATE, DURATION, NONE, NONE, NONE, "Logs Files"]
        expect(attempts.get_by_role("cell")).to_have_text(second + first)
        expect(card(page, "Batch").locator(".notice")).to_have_text(f"1 attempt {left}. Their output may be cut off.")
        expect(card(page, "Failures").locator("pre")).to_have_text("red")
        (tmp_path / "go").touch()
        ended = ["0", "succeeded", "2", "worker", DATE, DURATION, "0", SIZE, NONE, "Logs Files", ""]
        expect(card(page, "Tasks").get_by_role("cell")).to_have_text(ended)
        attempts.get_by_role("link", name="Logs").last.click()
        expect(page.get_by_role("log")).to_contain_text("red")


def test_a_batch_names_the_machine_that_it_avoids(page: Page, cluster: DevCluster) -> None:
    cluster.register("sound", 1, launchers=["sh"])
    epoch = cluster.register("faulty", 3, launchers=["sh"])
    cluster.submit("job", "sh", tasks=10, retries=2)
    wait_for("four slots", lambda: len(cluster.allocations("job")) == 4)
    slots = [slot for slot in cluster.allocations("job") if slot["task_manager_id"] == "faulty"]
    notices = visit(page, cluster.servers[0], "jobs/job").locator(".notice")
    exited = [{"allocation_id": slot["allocation_id"], "exit": {"code": 1}} for slot in slots]
    cluster.request("POST", "/v1/task-managers/faulty/confirm", {"epoch": epoch, "exited": exited})
    expect(notices.filter(has_text="Avoids")).to_have_text(re.compile(r"Avoids faulty until .*\d, because tasks have failed"))


def test_a_batch_names_the_lost_machine_that_it_waits_for_and_its_dropped_records(page: Page) -> None:
    def drop_records(route: Route) -> None:
        # A cluster drops records only after two million attempts.
        route.fulfill(json={**route.fetch().json(), "attempts_dropped": 1200})

    with dev_cluster(heartbeat_timeout="5s") as cluster:
        cluster.submit("job", "sh", tasks=2, gang=True)
        cluster.register("tm-1", launchers=["sh"])
        page.route("**/batch", drop_records)
        notices = visit(page, cluster.servers[0], "jobs/job").locator(".notice")
        expect(notices.filter(has_text="dropped")).to_contain_text("1,200 attempts")
        page.unroute_all(behavior="wait")
        wait = notices.filter(has_text="Waits for")
        expect(wait).to_have_text(re.compile(r"tm-1 until .*\d: .* 2 tasks.* slotkeeper workers remove tm-1 ends the wait"))
        cluster.request("DELETE", "/v1/task-managers/tm-1")
        expect(wait).to_have_count(0)


@pytest.mark.usefixtures("without_store")
def test_a_batch_and_its_logs_name_each_gap(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with batch_with_gaps(cluster, tmp_path):
        for task, gap in enumerate(["Rotation has removed", "10 B of stdout could not be written", "file of stdout is missing"]):
            main = visit(page, cluster.servers[0], f"logs/job?task={task}")
            expect(main.locator(".notice")).to_contain_text(gap)
            expect(main).not_to_contain_text("wrote nothing")
        visit(page, cluster.servers[0], "jobs/job")
        expect(main.locator(".notice")).to_have_text("Some output could not be written: task 1.")
    expect(main.locator(".notice").first).to_contain_text("No agent has the output of at least 3 tasks")


@pytest.mark.usefixtures("without_store")
def test_an_earlier_attempt_does_not_pass_for_one_whose_files_are_gone(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with shell_agent(cluster, tmp_path):
        cluster.submit("job", "sh", ["echo out; [ $SLOTKEEPER_ATTEMPT = 2 ]"], retries=1)
        cluster.wait("job", timeout=PATIENCE_SECONDS)
    _, newest = cluster.attempts("job")
    shutil.rmtree(tmp_path / "work" / newest["allocation_id"])
    with shell_agent(cluster, tmp_path):
        wait_for("the earlier attempt", lambda: cluster.request("GET", "/v1/jobs/job/processes")["items"])
        main = visit(page, cluster.servers[0], "logs/job")
        expect(main.locator("h1 .badge")).to_have_text("unavailable")
        expect(page.get_by_label("Process")).to_have_value(newest["allocation_id"])
