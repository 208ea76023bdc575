"""Schedules, begin dates and the limits of queues."""

import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from harness import wait_for
from playwright.sync_api import Page, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, SecureCluster, secure_cluster
from slotkeeper import Client

from .test_batches import NONE, card
from .test_dashboard import MARKUP, row, visit
from .test_owner import fact, sign_in
from .test_roles import token_of

NAMES = "td:first-child > a"
MANY = [f"a-{number:04}" for number in range(10_000)]
# This time is on this day in nearly every time zone of the browser.
BEGIN, BEGIN_DAY = "2100-06-15T11:00:00Z", "15 Jun 2100"


@pytest.fixture(scope="module")
def crowded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    """A cluster with the schedules `MANY`, of which the first is paused, and the paused schedule `his` of the user bob."""
    body = {"every": "365d", "job": {"batch": {"launch": {"launcher": "sh"}}}}
    with secure_cluster(tmp_path_factory.mktemp("crowded")) as admin:
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(lambda name: admin.request("PUT", f"/v1/schedules/{name}", body), MANY))
        admin.pause_schedule(MANY[0])

        admin.request("PUT", "/v1/queues/team", {})
        token = token_of(admin, "tenant", user="bob", queues=["team"])
        bob = Client(admin.server, PATIENCE_SECONDS, token=token, tls_ca=admin.ca)
        bob.pause_schedule(bob.request("PUT", "/v1/schedules/his", body))
        yield admin


def test_a_schedule_shows_its_next_run_and_links_its_last_runs(page: Page, cluster: DevCluster) -> None:
    main = visit(page, cluster.members("follower")[0]["api_addr"], "schedules")
    expect(main).to_contain_text("No schedules")
    cluster.put_schedule("noon", "sh", [MARKUP], every="0 13 * * *", zone="Europe/Berlin", begin="2100-06-15T00:00:00Z")
    cells = row(page, "noon").get_by_role("cell")
    expect(cells).to_have_text(["noon", "0 13 * * * Europe/Berlin", re.compile(f"^{BEGIN_DAY}"), NONE, "default", "0", NONE])

    runs = [cluster.cancel(cluster.run_schedule("noon"))["job_id"] for _ in range(11)]
    expect(cells.nth(3)).to_have_text(f"{runs[-1]} cancelled")
    page.keyboard.type("/noon")
    page.get_by_role("option", name="noon Schedule").click()
    expect(fact(page, "Next run")).to_contain_text(BEGIN_DAY)
    expect(fact(page, "Command")).to_contain_text("<script>alert(1)</script>")
    expect(main.locator("img, script")).to_have_count(0)
    expect(card(page, "Last runs")).to_contain_text("the newest 10 of 11")
    expect(card(page, "Last runs").get_by_role("link")).to_have_text(runs[:0:-1])

    card(page, "Last runs").get_by_role("link").first.click()
    expect(main.locator("h1")).to_have_text(f"{runs[-1]}cancelled")
    cluster.delete_schedule("noon")
    expect(visit(page, cluster.servers[0], "schedules/noon")).to_contain_text("Not found")


def test_a_pipeline_shows_its_stages_and_links_the_jobs_of_its_runs(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    (tmp_path / "db").write_text("swordfish")
    report = {"args": [MARKUP], "after": "load", "env_files": {"DB": tmp_path / "db"}}
    load = {"tasks": 3, "cpus": 2, "mem": "1G", "time": "1h"}
    cluster.put_schedule("nightly", "sh", every="365d", stages={"load": load, "report": report})
    run = cluster.run_schedule("nightly")
    main = visit(page, cluster.servers[0], "schedules")
    expect(row(page, "nightly")).to_contain_text(f"{run} waiting")

    main.get_by_role("link", name="nightly", exact=True).click()
    first = ["load", NONE, "default", "sh", "3", "2 cores · 1 GiB", "1h", NONE, NONE]
    second = ["report", "load succeeds", "default", re.compile("<script>"), "1", "default slot", NONE, "DB", NONE]
    expect(card(page, "Stages").get_by_role("cell")).to_have_text(first + second)
    expect(fact(page, "Command")).to_have_count(0)
    expect(main.locator("img, script")).to_have_count(0)

    cluster.cancel_pipeline(run)
    runs = card(page, "Last runs")
    expect(runs.get_by_role("link")).to_have_text([run, "load", "report"])
    expect(runs.locator(".badge")).to_have_text(["cancelled"] * 3)
    runs.get_by_role("link").last.click()
    expect(main.locator("h1")).to_have_text(f"{run}-reportcancelled")


def test_skipped_runs_and_a_pause_show_their_reasons(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["sh"])
    cluster.put_schedule("often", "sh", every="5s")
    main = visit(page, cluster.servers[0], "schedules/often")
    wait_for("a skipped run", lambda: cluster.schedule("often")["skipped"], PATIENCE_SECONDS)
    paused = cluster.pause_schedule("often")
    expect(main.locator(".notice")).to_have_text("The schedule was paused by schedules pause.")
    expect(fact(page, "Next run")).to_have_count(0)
    reasons = card(page, "Skipped runs").locator("td:last-child")
    expect(reasons).to_have_text([skipped["reason"].replace("`", "") for skipped in paused["skipped"]])
    expect(reasons).to_contain_text([f"run {paused['runs'][0]['job_id']} was still active"])

    cluster.resume_schedule("often")
    expect(main.locator("h1 .badge")).to_have_text("active")
    expect(main.locator(".notice")).to_have_count(0)


def test_a_schedule_says_that_no_run_can_start(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["other"])
    cluster.put_schedule("odd", "sh", every="365d")
    notice = visit(page, cluster.members("follower")[0]["api_addr"], "schedules/odd").locator(".notice")
    expect(notice).to_contain_text(re.compile("^No run can start at present.*launcher"))
    page.get_by_role("link", name="Schedules").first.click()
    expect(row(page, "odd")).to_contain_text(re.compile("cannot start.*launcher"))

    cluster.register("tm-2", launchers=["sh"])
    expect(row(page, "odd")).not_to_contain_text("cannot start")
    page.go_back()
    expect(fact(page, "Next run")).to_be_visible()
    expect(notice).to_have_count(0)


def test_ten_thousand_schedules_come_in_pages_and_the_filter_covers_all(page: Page, crowded: SecureCluster) -> None:
    requests = set()
    page.on("request", lambda request: "/v1/schedules" in request.url and requests.add(request.url))
    main = sign_in(page, crowded, crowded.token_file.read_text(), "schedules")
    expect(main.locator(NAMES)).to_have_text(MANY[:100])
    expect(main.locator("header")).to_contain_text("100 schedules on this page")
    main.get_by_role("link", name="Next page").click()
    expect(main.locator(NAMES)).to_have_text(MANY[100:200])
    assert [re.search(r"limit=(\d+)", url)[1] for url in requests] == ["100", "100"]

    main.get_by_role("searchbox").fill("state=paused")
    expect(main.locator(NAMES)).to_have_text([MANY[0], "his"])
    expect(main.locator(".more")).to_have_count(0)
    main.get_by_role("searchbox").fill("absent")
    expect(main).to_contain_text("None matches the filter.")


def test_a_tenant_finds_its_schedules_behind_ten_thousand_others(page: Page, crowded: SecureCluster) -> None:
    # The server examines only so many for one page, so the tenant's first page is empty.
    main = sign_in(page, crowded, token_of(crowded, "tenant", queues=["team"]), "cluster")
    page.keyboard.press("9")
    expect(main.locator(NAMES)).to_have_text(["his"])
    expect(row(page, "by bob")).to_contain_text("paused by")
    expect(main.locator(".more")).to_have_count(0)


def test_a_job_says_that_it_waits_for_its_begin_date(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["sh"])
    cluster.submit("late", "sh", begin=BEGIN)
    cluster.submit("next", "sh", after="late")
    main = visit(page, cluster.servers[0], "jobs?show=waiting")
    expect(row(page, "next").locator(".badge")).to_have_text("waits for job")
    expect(row(page, "late").locator(".badge")).to_have_text("waits for begin date")

    page.get_by_role("link", name="late").click()
    expect(main.locator("h1 .badge")).to_have_text("waits for begin date")
    expect(fact(page, "Begin date")).to_contain_text(BEGIN_DAY)
    cluster.hold("late")
    expect(main.locator("h1 .badge")).to_have_text("held")


def test_a_queue_shows_its_own_and_its_inherited_limits(page: Page, cluster: DevCluster) -> None:
    main = visit(page, cluster.servers[0], "queues")
    expect(main.locator(".branch")).to_have_text(["default"])
    expect(card(page, "Limits")).to_have_count(0)

    cluster.request("PUT", "/v1/queues/team", {"time_max": "2d", "owner_maximum": {"slots": 4}})
    own = {"time_default": "1h", "memory_per_core_default": "2GiB", "owner_maximum": {"extended_resources": {"gpu": 0}}}
    cluster.request("PUT", "/v1/queues/short", {"parent": "team", **own})
    team, short = ["team", "2d", "2d", NONE, "4 slots"], ["short", "1h", "2d", "2 GiB", "4 slots · 0 gpu"]
    expect(card(page, "Limits").get_by_role("cell")).to_have_text(team + short)


def test_a_queue_shows_guarantees_in_any_resource_and_its_other_limits(page: Page, cluster: DevCluster) -> None:
    cluster.request("PUT", "/v1/queues/red", {"guaranteed": {"cpu_cores": 2}, "running_jobs_max": 7})
    cluster.request("PUT", "/v1/queues/blue", {"guaranteed": {"slots": 3}, "borrowing_limit": {"slots": 1}})
    visit(page, cluster.servers[0], "queues")
    for queue, guarantee in [("red", "2 cores"), ("blue", "3")]:
        expect(row(page, queue).locator("[data-title=Guarantee]")).to_have_text(guarantee)
    expect(card(page, "Limits").get_by_role("columnheader")).to_have_text(["Queue", "Borrows at most", "Running jobs at most"])
    expect(card(page, "Limits").get_by_role("cell")).to_have_text(["blue", "1 slot", NONE, "red", NONE, "7"])


def test_a_stage_of_another_queue_has_no_name_and_no_link(page: Page, tmp_path: Path) -> None:
    def stage(name: str, queue: str, *after: str) -> dict:
        return {"job_id": name, "queue": queue, "batch": {"launch": {"launcher": "sh"}, "after": after}}

    with secure_cluster(tmp_path) as admin:
        for queue in ["red", "blue"]:
            admin.request("PUT", f"/v1/queues/{queue}", {})
        stages = [stage("first", "red"), stage("blue-stage", "blue"), stage("last", "red", "blue-stage")]
        admin.request("PUT", "/v1/schedules/nightly", {"every": "365d", "stages": stages})
        run = admin.run_schedule("nightly")

        sign_in(page, admin, token_of(admin, "tenant", user="bob", queues=["red"]), "schedules/nightly")
        hidden = card(page, "Stages").locator("tbody tr").nth(1)
        expect(hidden.get_by_role("cell")).to_have_text(["a stage of another queue", *[NONE] * 8])
        expect(card(page, "Last runs")).to_contain_text("a stage of another queue")
        expect(card(page, "Last runs").get_by_role("link")).to_have_text([run, "first", "last"])
        expect(page.locator("main")).not_to_contain_text("blue")

        page.get_by_role("link", name=run).click()
        expect(page.locator(".stage h3")).to_contain_text(["first", "a stage of another queue", "last"])
        expect(page.locator("main")).not_to_contain_text("blue")
        expect(page.locator("main").get_by_role("button")).to_have_count(0)

        page.get_by_role("link", name="last", exact=True).click()
        expect(fact(page, "Starts once")).to_contain_text("a job of another queue")
        expect(page.locator("main")).not_to_contain_text("blue")
