"""What the owner of a job does in the dashboard."""

import random
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path

from harness import wait_for
from playwright.sync_api import Locator, Page, Route, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, SecureCluster, batch_with_gaps, secure_cluster, shell_agent
from slotkeeper import Client

from .test_batches import card, echo
from .test_dashboard import MARKUP, row, visit


def sign_in(page: Page, admin: SecureCluster, token: str, view: str) -> Locator:
    page.goto(f"https://{admin.server}/ui/#/{view}")
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("#identity b")).not_to_be_empty()
    return page.locator("main")


def confirm(page: Page, place: Locator, verb: str) -> None:
    place.get_by_role("button", name=verb, exact=True).click()
    page.locator("#confirm").get_by_role("button", name=verb).click()
    expect(page.locator("#confirm")).to_be_hidden()


def saved(page: Page, place: Locator) -> tuple[str, bytes]:
    with page.expect_download() as download:
        place.get_by_role("button", name="Download").click()
    return download.value.suggested_filename, download.value.path().read_bytes()


def fact(page: Page, name: str) -> Locator:
    return page.locator(f"dt:text-is('{name}') + dd")


def test_a_tenant_finds_its_own_jobs(page: Page, tmp_path: Path) -> None:
    with secure_cluster(tmp_path) as admin:
        token = admin.tenant("team")["token"]
        Client(admin.server, token=token, tls_ca=admin.ca).submit("mine", "sh", queue="team", name=MARKUP)
        admin.submit("colleague", "sh", queue="team")
        admin.submit("stranger", "sh")
        main = sign_in(page, admin, token, "cluster")
        names = main.locator("td:first-child > a[href^='#/jobs']")
        expect(card(page, "My newest jobs").locator("td:first-child")).to_have_text(f"mine{MARKUP} · by team-token")
        expect(main.locator(".tile").filter(has_text="Current jobs").locator("strong")).to_have_text("2")
        expect(card(page, "Members")).to_have_count(0)
        expect(main.locator("img, script")).to_have_count(0)
        page.get_by_role("link", name="All my jobs").click()
        expect(page.get_by_role("button", name="Mine")).to_have_attribute("aria-pressed", "true")
        expect(names).to_have_text(["mine"])
        page.get_by_role("button", name="Everyone's").click()
        expect(names).to_have_count(2)
        page.get_by_role("button", name="Mine").click()
        expect(names).to_have_text(["mine"])


def test_a_tenant_holds_limits_cancels_retries_and_deletes(page: Page, tmp_path: Path) -> None:
    with secure_cluster(tmp_path) as admin, shell_agent(admin, tmp_path):
        token, script = admin.tenant("team")["token"], f"[ -e {tmp_path}/go ] || exec sleep 600"
        owner = Client(admin.server, token=token, tls_ca=admin.ca)
        owner.submit("job", "sh", [script], queue="team", array="5,7,9", parallel=1)
        main = sign_in(page, admin, token, "jobs/job")
        top, tasks = main.locator(".heading"), card(page, "Tasks").locator("tbody tr")
        states = tasks.locator(".badge")
        expect(states).to_have_text(["running", "waiting", "waiting"])

        confirm(page, top, "Hold")
        expect(top.locator(".badge")).to_have_text("held")
        confirm(page, tasks.first, "Cancel")
        expect(states).to_have_text(["cancelled", "waiting", "waiting"])
        top.get_by_role("button", name="Limit").click()
        page.get_by_label("Tasks at a time").fill("2")
        page.keyboard.press("Enter")
        expect(fact(page, "At a time")).to_have_text("at most 2")
        confirm(page, top, "Resume")
        expect(states).to_have_text(["cancelled", "running", "running"])

        top.get_by_role("button", name="Cancel").click()
        expect(page.locator("#confirm")).to_contain_text("This stops 2 running tasks")
        page.get_by_role("button", name="Go back").click()
        assert admin.batch("job")["status"] == "running"
        confirm(page, top, "Cancel")
        expect(states).to_have_text(["cancelled"] * 3)

        wait_for("the end of the processes", lambda: not admin.allocations("job"))
        (tmp_path / "go").touch()
        confirm(page, tasks.nth(1), "Retry")
        expect(states).to_have_text(["cancelled", "succeeded", "cancelled"])
        confirm(page, top, "Retry")
        expect(states).to_have_text(["succeeded"] * 3)
        expect(top.get_by_role("button")).to_have_text(["Delete"])
        confirm(page, top, "Delete")
        expect(main.locator("h1")).to_have_text("Jobs")
        assert admin.request("GET", "/v1/jobs/job")["state"] == "finished"


def test_a_refused_write_shows_its_reason(page: Page, cluster: DevCluster) -> None:
    cluster.submit("job", "sh")
    visit(page, cluster.servers[0], "jobs/job").locator(".heading").get_by_role("button", name="Hold").click()
    cluster.request("DELETE", "/v1/jobs/job")

    page.locator("#confirm").get_by_role("button", name="Hold").click()
    expect(page.get_by_role("alert")).to_contain_text("job")
    expect(page.get_by_role("alert")).not_to_contain_text("may or may not")


def test_a_job_names_the_jobs_that_it_waits_for(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["sh"])
    cluster.submit("first", "sh", hold=True)
    cluster.submit("second", "sh", after=["first"])
    cluster.submit("third", "sh", after=["second"], gang=True, tasks=2)
    main = visit(page, cluster.servers[0], "jobs")
    for job, state in [("first", "held"), ("second", "waits for job")]:
        expect(row(page, job).locator(".badge")).to_have_text(state)
    page.get_by_role("link", name="third").click()
    expect(fact(page, "Starts once")).to_have_text("job second succeeds pending")
    expect(main.locator(".cause")).not_to_contain_text("place")
    expect(card(page, "Tasks").locator("tbody").get_by_role("button")).to_have_count(0)
    cluster.cancel("first")
    expect(main.locator(".notice")).to_contain_text("It cannot start, because job first was cancelled. A retry")

    visit(page, cluster.servers[0], "jobs/first").get_by_role("button", name="Delete").click()
    expect(page.locator("#confirm")).to_contain_text("Any job that still waits for it is cancelled.")
    page.locator("#confirm").get_by_role("button", name="Delete").click()
    wait_for("the cancellation", lambda: cluster.batch("third")["status"] == "cancelled")


def test_a_tenant_downloads_files_and_logs_also_after_the_machine_is_gone(page: Page, tmp_path: Path) -> None:
    # It has several pieces, and is no text.
    model = random.Random(1).randbytes(1_300_000)
    (tmp_path / "model").write_bytes(model)
    odd = "a&b #<img src=x>.txt"
    script = f'mkdir out; cp {tmp_path}/model out/model.pt; : >"$0"; echo scratch >scratch; seq 100000'
    with secure_cluster(tmp_path) as admin:
        token, names = admin.tenant("team")["token"], page.locator("td:first-child")
        with shell_agent(admin, tmp_path):
            admin.submit("job", "sh", [script, odd], queue="team", array="3", results=["out/*", "absent"])
            admin.wait("job", timeout=PATIENCE_SECONDS)
            main = sign_in(page, admin, token, "files/job")
            expect(names).to_have_text([odd, "out/", "scratch"])
            assert saved(page, row(page, odd))[1] == b""
            assert saved(page, row(page, "scratch")) == ("scratch", b"scratch\n")
            page.get_by_role("link", name="out/").click()
            assert saved(page, row(page, "model.pt")) == ("model.pt", model)
            wait_for("the store", lambda: admin.request("GET", "/v1/jobs/job/processes")["items"][0].get("stored"))
        page.get_by_role("link", name="Working directory").click()
        expect(names).to_have_text(["out/"])
        expect(main).to_contain_text("These files come from the store")
        expect(main.locator(".notice")).to_contain_text(re.compile("The store lacks a result.*absent"))
        page.get_by_role("link", name="out/").click()
        assert saved(page, row(page, "model.pt")) == ("model.pt", model)
        page.get_by_role("link", name="Logs").click()
        expect(page.get_by_role("log")).to_contain_text("100000")
        assert saved(page, main) == ("job-3-1.stdout.log", "".join(f"{line + 1}\n" for line in range(100_000)).encode())


def test_a_download_says_why_it_is_not_saved(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    def change_the_file(route: Route) -> None:
        with next(tmp_path.glob("work/*/*/changing")).open("ab") as file:
            file.write(b"more")
        route.continue_()

    downloads = []
    page.on("download", lambda download: downloads.append(download))
    with shell_agent(cluster, tmp_path):
        # With a declared result, only the worker has the other files.
        cluster.submit("job", "sh", ["truncate -s 1M changing; truncate -s 1025M huge; touch done"], results=["done"])
        cluster.wait("job", timeout=PATIENCE_SECONDS)
        visit(page, cluster.servers[0], "files/job")
        row(page, "huge").get_by_role("button").click()
        expect(page.locator("#download")).to_contain_text("huge: Not saved. The page saves at most 1 GiB. Use slotkeeper cp")
        page.route(re.compile(r"/content\?.*offset=524288"), change_the_file)
        row(page, "changing").get_by_role("button").click()
        expect(page.locator("#download")).to_contain_text(re.compile("changing: Not saved.*has changed"))
    assert downloads == []


def test_a_log_with_a_gap_is_saved_as_incomplete(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with batch_with_gaps(cluster, tmp_path):
        name, log = saved(page, visit(page, cluster.servers[0], "logs/job"))
        assert name.endswith(".incomplete") and log.endswith(b"0100\n") and len(log) < 10_000
        expect(page.locator("#download")).to_contain_text(re.compile(r"Not whole. Rotation has removed [\d.]+ KiB"))


def test_a_log_has_colours_and_no_other_codes(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with shell_agent(cluster, tmp_path):
        write, log = echo(cluster, tmp_path), page.get_by_role("log")
        main = visit(page, cluster.servers[0], "logs/job")
        # The piece ends within a code, and the colour before it goes on.
        write(b"plain \x1b[31m" + MARKUP.encode() + b"\x1b[")
        expect(log).to_have_text(f"plain {MARKUP}")
        write(b"1m bold\x1b[m \x1b[2K\x1b]8;;http://a.example\x07link\r\x1b[0m\n")
        write(b"\x1b[38;5;196mindexed\x1b[38;2;255;0;0mexact\x1b[38:2::255:0:0mcolons\x1b[39;42mbehind\x1b[49m end")
        expect(log).to_contain_text("end")
        assert log.text_content() == f"plain {MARKUP} bold link\nindexedexactcolonsbehind end"
        spans = log.locator("span")
        expect(spans).to_have_text([MARKUP, "bold", "indexed", "exact", "colons", "behind"])
        expect(main.locator("img, script, #log a")).to_have_count(0)
        for index, weight in enumerate(["400", "700"]):
            expect(spans.nth(index)).to_have_css("color", "rgb(196, 43, 58)")
            expect(spans.nth(index)).to_have_css("font-weight", weight)
        *reds, behind = spans.evaluate_all("spans => spans.slice(2).map((span) => getComputedStyle(span).color)")
        assert len(set(reds)) == 1 and reds[0] != behind
        expect(spans.last).not_to_have_css("background-color", "rgba(0, 0, 0, 0)")

        write(b"\x1b[31mx\x1b[32my\n" * 100_000 + b"last")
        expect(spans.last).to_have_text("y last")
        assert spans.count() <= 4000


def test_the_timeline_has_a_bar_for_each_attempt(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    script = "case $SLOTKEEPER_TASK_INDEX.$SLOTKEEPER_ATTEMPT in 10.1) exit 1;; 20.1) exec sleep 600;; esac"
    with shell_agent(cluster, tmp_path):
        cluster.submit("job", "sh", [script], array="10,20", retries=1)
        visit(page, cluster.servers[0], "jobs/job")
        timeline = card(page, "Timeline")
        titles = ["10, attempt 1: failed", "10, attempt 2: succeeded", "20, attempt 1: running"]
        bars = [timeline.get_by_title(re.compile(rf"^Task {title}, \d+ (s|min) on worker$")) for title in titles]
        for bar in bars:
            expect(bar).to_be_visible()
        expect(timeline.locator(".y span")).to_have_text(["Task 10", "Task 20"])
        first, second, other = (bar.bounding_box() for bar in bars)
        assert first["y"] == second["y"] < other["y"] and first["x"] < second["x"]
        bars[2].click()
        expect(card(page, "Attempts of task 20")).to_be_visible()


def test_the_largest_batch_has_an_estimate_and_says_what_its_timeline_leaves_out(page: Page, cluster: DevCluster) -> None:
    def took_a_minute(route: Route) -> None:
        # Real tasks would need hours to leave these records.
        start = datetime.now(UTC) - timedelta(hours=1)
        times = {"started_at": start.isoformat(), "ended_at": (start + timedelta(minutes=1)).isoformat()}
        common = {"attempt": 1, "task_manager_id": "tm-1", "outcome": "succeeded", **times}
        items = [{"task": task, "allocation_id": str(task), **common} for task in range(100, 1100)]
        route.fulfill(json={"items": items, "next_cursor": "1000"})

    cluster.register("tm-1", 50, launchers=["sh"])
    cluster.submit("sweep", "sh", tasks=100_000)
    wait_for("all slots", lambda: cluster.batch("sweep")["running"] == 50)
    main = visit(page, cluster.servers[0], "jobs/sweep")
    expect(fact(page, "Estimated end")).to_have_text("Not known until a task has succeeded")
    page.route("**/batch/attempts?*", took_a_minute)
    # 100,000 minutes on 50 slots.
    expect(fact(page, "Estimated end")).to_contain_text(re.compile("in about 33 h, at .* mean of 60 s, and 50 at a time"))
    expect(card(page, "Timeline")).to_contain_text("Only the first 1,000 attempts that ended are drawn")
    expect(card(page, "Timeline").locator(".bars a")).to_have_count(1050)
    confirm(page, main.locator(".heading"), "Hold")
    expect(fact(page, "Estimated end")).to_have_text("Not known while the batch is held")
