"""The views on a phone and with long names, and their words."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect
from python.dev_cluster import DevCluster

from .test_dashboard import visit
from .test_owner import fact
from .test_runs import stage
from .test_servers import PHONE

QUEUE = "the-queue-of-the-team-for-fraud-detection-in-northern-europe"
SCHEDULE = "nightly_export_of_all_customer_orders_to_the_data_warehouse"
WORKER = "worker-17.rack-4.hall-2.frankfurt.compute.internal.example.com"
# The elements that reach beyond the screen, or whose text is cut off.
CUT_OFF = """() => [...document.querySelectorAll("nav a, main *")]
    .filter((element) => element.getBoundingClientRect().right > innerWidth
        || (element.matches(".scroll, .machine *") && element.scrollWidth > element.clientWidth + 1))
    .map((element) => element.outerHTML.slice(0, 100))"""


def fill_with_long_names(cluster: DevCluster) -> str:
    """Returns the id of a run."""
    limits = {"guaranteed": {"cpu_cores": 2}, "maximum": {"slots": 9}, "running_jobs_max": 5, "time_max": "2d"}
    cluster.request("PUT", f"/v1/queues/{QUEUE}", limits)
    cluster.register(WORKER, launchers=["sh"], labels={"zone": "eu-central-1a", "instance-type": "m7i.4xlarge", "rack": "r4"})
    script = "python3 export.py --from orders --to warehouse --date $SLOTKEEPER_RUN_AT"
    stages = [stage("extract_all_orders", script, QUEUE), stage("publish", script, QUEUE, after=["extract_all_orders"])]
    cluster.request("PUT", f"/v1/schedules/{SCHEDULE}", {"every": "0 2 1 1 *", "zone": "Europe/Berlin", "stages": stages})
    return cluster.run_schedule(SCHEDULE)


@pytest.mark.parametrize("screen", [PHONE, {"width": 1280, "height": 720}], ids=["phone", "laptop"])
def test_no_list_lies_beyond_the_screen(page: Page, cluster: DevCluster, screen: dict) -> None:
    run = fill_with_long_names(cluster)
    page.set_viewport_size(screen)
    views = {"events": WORKER, "schedules": run, "queues": QUEUE, "jobs": run, "fleet": WORKER}
    for view, text in {**views, f"schedules/{SCHEDULE}": "publish", f"jobs/{run}": "publish"}.items():
        main = visit(page, cluster.servers[0], view)
        expect(main.locator("h1")).to_contain_text(view.split("/")[-1], ignore_case=True)
        expect(main).to_contain_text(text)
        assert page.evaluate(CUT_OFF) == [], view
        assert all(row.bounding_box()["height"] < 250 for row in main.locator("tbody tr").all()), view


def test_the_search_closes_without_a_keyboard(page: Page, cluster: DevCluster) -> None:
    page.set_viewport_size(PHONE)
    visit(page, cluster.servers[0])
    page.get_by_role("button", name="Search").click()
    page.get_by_role("button", name="Close").click()
    expect(page.locator("#search")).to_be_hidden()


def test_the_jobs_do_not_deny_those_that_have_ended(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    (tmp_path / "db").write_text("swordfish")
    cluster.register("tm-1", launchers=["sh"])
    cluster.cancel(cluster.submit("job", "sh", env_files={"DB": tmp_path / "db"}))
    main = visit(page, cluster.servers[0], "jobs")
    expect(main).to_contain_text("No jobs are running or waiting")

    main.get_by_role("link", name="Show ended jobs too").click()
    main.get_by_role("link", name="job", exact=True).click()
    expect(fact(page, "Secrets")).to_have_text("DB")
    expect(main).not_to_contain_text("swordfish")


def test_the_problems_of_the_server_are_sentences(page: Page, cluster: DevCluster) -> None:
    main = visit(page, cluster.servers[0], "jobs/two%20words")
    expect(main.locator(".empty p")).to_have_text(re.compile(r"^The job id is not valid: .*\.$"))
    visit(page, cluster.servers[0], "jobs/absent")
    expect(main.locator(".empty p")).to_have_text(re.compile(r"^There is no job absent.*\.$"))
