"""The servers on the first page, through failures."""

import re
import time

import pytest
from playwright.sync_api import Page, expect
from python.dev_cluster import DevCluster

from .test_dashboard import visit

LAPTOP, PHONE = {"width": 1366, "height": 768}, {"width": 390, "height": 844}


def test_the_first_screen_shows_the_servers(page: Page, cluster: DevCluster) -> None:
    [leader] = cluster.members("leader")
    main = visit(page, leader["api_addr"])
    expect(main.locator("h1")).to_have_text(f"Server {leader['node_id']} leads3 of 3 up")
    expect(main.locator(".server.leader")).to_contain_text(re.compile(f"Lag 0.*{leader['api_addr']}.*serves this page"))
    expect(main.locator(".server.follower")).to_contain_text(["Lag 0", "Lag 0"])
    for screen in [LAPTOP, PHONE]:
        page.set_viewport_size(screen)
        expect(main.locator(".server").last).to_be_in_viewport(ratio=1)
        assert page.evaluate("document.documentElement.scrollWidth") == screen["width"]


@pytest.mark.parametrize("opened_at", ["follower", "leader"])
def test_a_new_leader_is_shown(page: Page, cluster: DevCluster, opened_at: str) -> None:
    """With `-s`, it prints the time, which includes the start of `dev kill`."""
    old = cluster.members("leader")[0]["node_id"]
    main = visit(page, cluster.members(opened_at)[0]["api_addr"])
    expect(main.locator("h1")).to_contain_text(f"Server {old} leads")

    began = time.monotonic()
    cluster.dev("kill", old)
    main.locator("h1", has_text=re.compile(rf"Server [^{old}] leads")).wait_for()
    print(f"\nA page on the {opened_at} shows the new leader after {time.monotonic() - began:.2f} s")

    new = cluster.members("leader")[0]["node_id"]
    expect(main.locator("h1 .warn")).to_have_text("2 of 3 up")
    expect(main.locator(".server.unreachable")).to_contain_text(f"Server {old}")
    expect(main.locator("#failover")).to_contain_text(re.compile(rf"server {old} to server {new} in [\d.]+ m?s, "))
    expect(page.locator("#notices .warn", has_text="member unreachable")).to_be_visible()


@pytest.mark.parametrize("survivor", ["follower", "leader"])
def test_a_lost_majority_says_what_runs_and_what_to_do(page: Page, cluster: DevCluster, survivor: str) -> None:
    own = cluster.members(survivor)[0]
    others = [member for member in cluster.request("GET", "/v1/cluster")["members"] if member["node_id"] != own["node_id"]]
    main, outage = visit(page, own["api_addr"]), page.locator("#outage")
    expect(main.locator("h1")).to_contain_text("3 of 3 up")
    for member in others:
        cluster.dev("kill", member["node_id"])

    expect(outage.locator("h2")).to_have_text("The majority is lost: 1 of 3 servers up, 2 needed")
    expect(outage).to_contain_text(re.compile("No writes.*frozen.*Start these again"))
    expect(outage).to_contain_text(", ".join(f"server {member['node_id']} ({member['api_addr']})" for member in others))
    expect(main.locator("h1")).to_have_text("No leader1 of 3 up")
    expect(page.locator("a[href^=http]")).to_have_count(0)

    visit(page, own["api_addr"], "jobs")
    page.reload()
    expect(outage).to_be_visible()
    cluster.dev("restart")
    expect(page.locator("#contact")).to_contain_text("live")
    expect(outage).to_have_count(0)


def test_a_server_that_is_cut_off_links_only_to_servers_that_answer(page: Page, cluster: DevCluster) -> None:
    [leader], (own, dead) = cluster.members("leader"), cluster.members("follower")
    cluster.dev("kill", dead["node_id"])
    seen = {**cluster.request("GET", "/v1/cluster"), "leader_id": None}
    seen["members"] = [
        member if member["node_id"] == own["node_id"] else {**member, "state": "unreachable"} for member in seen["members"]
    ]
    page.route("**/v1/cluster?*", lambda route: route.fulfill(json=seen))
    page.route(
        "**/readyz", lambda route: route.fulfill(status=503, json={"ready": False, "node_id": own["node_id"], "leader_id": None})
    )
    with page.expect_event("requestfailed", lambda request: dead["api_addr"] in request.url):
        visit(page, own["api_addr"])
    expect(page.locator("#outage a")).to_have_text([leader["api_addr"]])
    assert own["api_addr"] in page.url
