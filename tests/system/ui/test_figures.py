"""The dashboard shows the server's figures of slots, waiting work and jobs."""

from harness import Sandbox, Slotkeeper
from playwright.sync_api import Locator, Page, expect
from python.dev_cluster import DevCluster

from .test_dashboard import row, visit


def tile(page: Page, label: str) -> Locator:
    return page.locator(".tile").filter(has=page.get_by_text(label, exact=True))


def test_the_slots_of_an_exclusive_worker_are_unavailable(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1")
    cluster.put_job("job")
    cluster.declare("job", 1, [{"name": "work", "desired": 1, "exclusive": True}])
    main = visit(page, cluster.servers[0])
    expect(tile(page, "Slots")).to_have_text("Slots0 free1 of 4 held · 3 unavailable")
    page.keyboard.press("2")
    expect(main.locator(".slots .unavailable")).to_have_count(3)


def test_a_waiting_request_counts_in_every_view(page: Page, cluster: DevCluster, sandbox: Sandbox) -> None:
    cluster.register("tm-1", 1, launchers=["sh"])
    cluster.put_job("holder")
    cluster.allocate("holder")
    cluster.cancel(cluster.submit("ended", "sh"))
    main = visit(page, cluster.members("follower")[0]["api_addr"], "queues")
    expect(row(page, "default").locator("[data-title=Jobs]")).to_have_text("1")

    with sandbox.running("waiter", Slotkeeper(cluster.servers).command("run", "waiter", "--launcher", "sh", "--", "true")):
        expect(row(page, "default").locator("[data-title='Missing slots']")).to_have_text("1")
        expect(row(page, "default").locator("[data-title=Jobs]")).to_have_text("2")

        page.keyboard.press("1")
        expect(tile(page, "Current jobs")).to_have_text("Current jobs21 ended")
        expect(tile(page, "Missing slots")).to_have_text("Missing slots1in 1 job")
        tile(page, "Missing slots").click()
        expect(main.locator("td .badge")).to_have_text("waiting")
