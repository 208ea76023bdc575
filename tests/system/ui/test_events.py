"""The view of events says why it is empty, and shows only the events of its cluster."""

from harness import PROGRAM, Sandbox, free_addresses, wait_for
from playwright.sync_api import Page, expect
from python.dev_cluster import DevCluster
from slotkeeper import Client

from .test_dashboard import row, visit


def test_a_filter_without_a_match_says_so(page: Page, cluster: DevCluster) -> None:
    cluster.put_job("job")
    expect(visit(page, cluster.servers[0], "events?q=absent")).to_contain_text("None matches the filter.")


def test_a_lost_majority_is_named_in_place_of_the_events(page: Page, cluster: DevCluster) -> None:
    cluster.put_job("job")
    [leader], (own, other) = cluster.members("leader"), cluster.members("follower")
    main = visit(page, own["api_addr"], "events")
    expect(row(page, "job").first).to_be_visible()
    for member in [other, leader]:
        cluster.dev("kill", member["node_id"])
    expect(main.locator(".notice")).to_contain_text("No new events arrive")

    page.reload()
    expect(main).to_contain_text("The events could not be loaded")
    cluster.dev("restart")
    expect(main.get_by_role("link", name="job").first).to_be_visible()
    expect(main.locator(".notice")).to_have_count(0)


def test_a_new_cluster_at_the_same_address_replaces_the_events(page: Page, sandbox: Sandbox) -> None:
    def start(name: str) -> None:
        place = ["--data-dir", sandbox.folder / name, "--api-addr", api, "--peer-addr", peer, "--initial-cluster", peer]
        sandbox.start(name, [PROGRAM, "server", *place, "--auth", "off"])
        wait_for("the job", lambda: Client(api, timeout=60).put_job(f"job-of-{name}"))

    api, peer = free_addresses(2)
    start("old")
    visit(page, api, "events")
    expect(row(page, "job-of-old")).to_have_count(1)

    sandbox.stop("old")
    start("new")
    expect(row(page, "job-of-new")).to_have_count(1)
    expect(row(page, "job-of-old")).to_have_count(0)
