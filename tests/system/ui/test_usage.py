"""The view of past use."""

import csv
import io
import re
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from harness import wait_for
from playwright.sync_api import Page, Route, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, invited_cluster

from .test_dashboard import MARKUP, row, visit
from .test_sign_in import start_dashboard

NAMES = [MARKUP, "=1+1", "+1", "-1", "@SUM(A1)", "\t=1", 'a,"b"\n=1', "a;=1", ""]


def figures(key: str, hours: float) -> dict[str, object]:
    waits = {"waits": 12, "wait_mean_s": 3.2, "wait_max_s": 600.0, "cpu_used_share": 0.42 if key else None}
    return {"key": key, "slot_hours": hours / 2, "core_hours": hours, "gpu_hours": 0.0, **waits}


def make_up_use(page: Page) -> list[dict[str, str]]:
    """Real jobs would need days to leave these rows. Returns the list of the page's questions."""
    questions = []

    def answer(route: Route) -> None:
        query = dict(parse_qsl(urlsplit(route.request.url).query))
        questions.append(query)
        rows = {
            "day": [figures("2026-03-27", 8), figures("2026-03-30", 2)],
            "queue": [figures("lab", 3), figures("shop", 7)],
            "owner": [figures(name, 1) for name in NAMES],
        }[query["by"]]
        is_week = query["since"] == "7d"
        times = {"since": "2026-03-24T00:00:00Z" if is_week else "2025-03-31T00:00:00Z", "until": "2026-03-31T23:30:00Z"}
        route.fulfill(json={**times, "by": query["by"], "is_complete": is_week, "rows": rows})

    page.route("**/v1/usage?*", answer)
    return questions


def saved_rows(page: Page) -> list[list[str]]:
    with page.expect_download() as download:
        page.get_by_role("button", name="Download CSV").click()
    assert re.fullmatch(r"usage-by-\w+-[\d-]{10}\.csv", download.value.suggested_filename)
    return list(csv.reader(io.StringIO(download.value.path().read_bytes().decode(), newline="")))


def test_the_plot_has_every_day_of_the_range(page: Page, cluster: DevCluster) -> None:
    make_up_use(page)
    main = visit(page, cluster.servers[0], "usage?since=nonsense&by=nonsense&measure=nonsense")
    days = main.locator(".days span")
    expect(days).to_have_count(8)
    values = ["0.00", "0.00", "0.00", "8.00", "0.00", "0.00", "2.00", "0.00"]
    assert days.evaluate_all("days => days.map((day) => day.title)") == [f"2026-03-{24 + n}: {v}" for n, v in enumerate(values)]
    high, low = (bar.bounding_box()["height"] for bar in days.locator("i").all())
    assert round(high / low) == 4
    expect(main.locator("h2")).to_have_text("Core-hours by day10.00 in all")
    cells = ["shop", "", "7.00", "0.00", "3.50", "42 %", "12", "3 s", "10 min"]
    expect(main.locator("tbody tr").first.get_by_role("cell")).to_have_text(cells)
    expect(main.locator(".notice")).to_have_count(0)
    expect(main.locator("option:checked")).to_have_text(["All queues", "All owners"])

    page.get_by_role("button", name="Slot-hours").click()
    expect(days.nth(3)).to_have_attribute("title", "2026-03-27: 4.00")
    page.get_by_role("button", name="GPU-hours").click()
    expect(days.locator("i")).to_have_count(0)
    page.get_by_role("button", name="365 days").click()
    expect(days).to_have_count(366)
    expect(main.locator(".notice")).to_contain_text("dropped the oldest days")


def test_names_stay_text_in_the_page_and_in_the_csv(page: Page, cluster: DevCluster) -> None:
    questions = make_up_use(page)
    main = visit(page, cluster.servers[0], "usage?by=owner")
    expect(row(page, "No owner")).to_have_count(1)
    head, *rows = saved_rows(page)
    assert head == ["owner", *list(figures("", 0))[1:]]
    assert [cells[0] for cells in rows] == [MARKUP, "'=1+1", "'+1", "'-1", "'@SUM(A1)", "'\t=1", *NAMES[-3:]]
    assert rows[-1] == ["", "0.5", "1", "0", "12", "3.2", "600", ""]
    page.get_by_role("link", name=MARKUP).click()
    expect(page.get_by_label("Filter by owner")).to_have_value(MARKUP)
    with page.expect_response(re.compile("by=day.*queue=lab")):
        page.get_by_label("Filter by queue").select_option("lab")
    assert {"since": "7d", "by": "day", "owner": MARKUP, "queue": "lab", "consistency": "stale"} in questions
    expect(main.locator("img, script")).to_have_count(0)
    page.get_by_label("Filter by owner").select_option("All owners")
    expect(page).to_have_url(re.compile(r"#/usage\?by=owner&queue=lab$"))


def test_real_use_is_shown_and_a_tenant_gets_only_its_queue(page: Page, tmp_path: Path) -> None:
    with invited_cluster(tmp_path) as cluster:
        page.goto(start_dashboard(cluster, "admin"))
        page.get_by_role("link", name="Usage").click()
        expect(page.locator("main")).to_contain_text("No use")
        cluster.start_agent("worker")
        for name, queue in [("alice", "lab"), ("bob", "shop")]:
            person = cluster.add_user(name, queue)
            person.wait(person.submit(command=["sleep", "1"], cpus=1)["job_id"], timeout=PATIENCE_SECONDS)
        admin, names = cluster.client(), page.locator("td:first-child")
        wait_for("the use of both", lambda: sum(used["core_hours"] > 0 for used in admin.usage()["rows"]) == 2)
        page.get_by_role("button", name="Owner").click()
        expect(names).to_have_count(2)
        page.get_by_label("Filter by queue").select_option("shop")
        expect(names).to_have_text(["bob"])
        [_, bob] = saved_rows(page)
        assert bob[0] == "bob" and float(bob[2]) > 0

        page.goto(start_dashboard(cluster, "alice"))
        page.get_by_role("link", name="Usage").click()
        expect(names).to_have_text(["lab"])
        expect(page.locator(".days span")).to_have_count(8)
        expect(page.locator(".days i").first).to_be_visible()
