"""Finding and draining workers."""

import re

from playwright.sync_api import Locator, Page, expect
from python.dev_cluster import DevCluster

from .test_dashboard import row, visit
from .test_owner import fact


def open_drain(page: Page) -> Locator:
    page.locator("main").get_by_role("button", name="Drain").click()
    return page.locator("#confirm")


def drain(page: Page, deadline: str) -> None:
    dialog = open_drain(page)
    dialog.get_by_role("textbox").fill(deadline)
    dialog.get_by_role("button", name="Drain").click()
    expect(dialog).to_be_hidden()


def test_the_fleet_is_in_natural_order_and_a_label_matches_as_a_whole(page: Page, cluster: DevCluster) -> None:
    for name, labels in [("tm-10", {"rack": "r10"}), ("tm-2", {"rack": "r1"}), ("tm-3", {"subrack": "r1"})]:
        cluster.register(name, labels=labels)
    main = visit(page, cluster.servers[0], "fleet")
    names = main.locator(".machine b")
    expect(names).to_have_text(["tm-2", "tm-3", "tm-10"])

    for words, found in [("rack=r1", ["tm-2"]), ("r1", ["tm-2", "tm-3", "tm-10"]), ("subrack=", ["tm-3"])]:
        main.get_by_role("searchbox").fill(words)
        expect(names).to_have_text(found)


def test_a_drain_says_what_stays_and_keeps_its_deadline(page: Page, cluster: DevCluster) -> None:
    def deadline() -> str | None:
        return cluster.request("GET", "/v1/task-managers/tm-1").get("drain_deadline")

    cluster.register("tm-1")
    cluster.put_job("job")
    cluster.allocate("job")
    visit(page, cluster.servers[0], "fleet/tm-1")
    expect(open_drain(page)).to_contain_text("Other work stays until it ends or the deadline stops it")
    page.keyboard.press("Escape")

    drain(page, "1h")
    first = deadline()
    shown = fact(page, "Drain deadline").inner_text()
    expect(open_drain(page)).to_contain_text(f"Its deadline is {shown}")
    page.keyboard.press("Escape")

    drain(page, "")
    assert first and deadline() == first
    drain(page, "none")
    assert deadline() is None


def test_the_worker_of_a_pool_names_it_and_a_drain_announces_the_termination(page: Page, cluster: DevCluster) -> None:
    cluster.request("PUT", "/v1/pools/spot", {"provider": "local", "min": 1, "max": 1, "template": {"slots": 2}})
    main = visit(page, cluster.servers[0], "pools")
    age = row(page, "running").get_by_role("cell").last
    expect(age).not_to_have_text(age.inner_text())

    worker = row(page, "running").get_by_role("link")
    name = worker.inner_text()
    worker.click()
    expect(fact(page, "Pool")).to_have_text("spot")
    expect(open_drain(page)).to_contain_text("The pool spot terminates this machine")
    page.keyboard.press("Escape")

    drain(page, "")
    expect(main.locator("h1")).to_have_text("Pools")
    expect(main.get_by_role("link", name=re.compile(f"^{name}$"))).to_have_count(0)
