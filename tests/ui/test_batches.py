"""Batches and logs in the dashboard."""

import re
import signal

from dev_cluster import PATIENCE_SECONDS, secure_cluster, shell_agent, wait_for
from playwright.sync_api import expect
from test_dashboard import MARKUP, row, visit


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
    main = visit(page, cluster.servers[0], "jobs")
    expect(row(page, "sweep").locator(".badge")).to_have_text("waiting")
    with shell_agent(cluster, tmp_path):
        expect(row(page, "sweep")).to_contain_text("failed22 of 23 succeeded")
    page.get_by_role("link", name="sweep").click()
    expect(page.get_by_role("progressbar")).to_have_attribute("aria-valuenow", "23")
    expect(card(page, "Batch").get_by_role("listitem")).to_have_text(["22 succeeded", "1 failed"])
    failures = card(page, "Latest attempts")
    expect(failures.locator("td:nth-child(-n+2)")).to_have_text(["7", "2", "7", "1"])
    expect(failures.locator("pre")).to_have_text([MARKUP] * 2)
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
    cluster.report_usage(slot, epoch, cpu_cores=0.5, memory_bytes=3 << 20)
    visit(page, cluster.members("follower")[0]["api_addr"], "jobs/sweep?status=running")
    expect(card(page, "Real use")).to_contain_text("0.5 cores · 3 MiB")
    expect(card(page, "Tasks").get_by_role("cell")).to_have_text(["0", "running", "1", "tm-1", "\N{EN DASH}", "Logs"])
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
            expect(log).to_have_text("out 1.1")
            page.get_by_role("button", name="stderr").click()
            expect(log).to_have_text(MARKUP)
            expect(main.locator("img, script")).to_have_count(0)
            expect(main.locator("h1 .badge")).to_have_text("ended")

            page.get_by_role("link", name="ours").click()
            card(page, "Latest attempts").get_by_role("link", name="Logs").first.click()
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
        write(b"three\n")
        expect(log).to_have_text("one € two three")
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
