"""Signing in through `slotkeeper dashboard`."""

import re
import subprocess
from pathlib import Path
from urllib.parse import urljoin

from harness import Fleet, Person
from playwright.sync_api import Browser, Page, expect
from python.dev_cluster import DevCluster, invited_cluster, secure_cluster

from .browser import checked_page
from .test_dashboard import row
from .test_owner import sign_in


def start_dashboard(cluster: Fleet, person: str) -> str:
    """Returns the URL that signs in."""
    command = ["env", "BROWSER=true", *Person(cluster.folder / person, cluster.servers).command("dashboard")]
    url = cluster.sandbox.start(f"dashboard-of-{person}", command, stdout=subprocess.PIPE, text=True).stdout.readline().strip()
    assert url.startswith("http://127.0.0.1:")
    return url


def tab_history(page: Page) -> list[str]:
    return [entry["url"] for entry in page.context.new_cdp_session(page).send("Page.getNavigationHistory")["entries"]]


def test_the_url_signs_in_once_and_mine_means_the_user(browser: Browser, page: Page, tmp_path: Path) -> None:
    with invited_cluster(tmp_path) as cluster:
        cluster.add_user("alice", "lab").put_job("laptop")
        cluster.add_user("bob", "lab").put_job("colleague")
        # Her second token has another name.
        body = {"name": "nightly", "role": "tenant", "queues": ["lab"], "user": "alice"}
        token = cluster.client().request("POST", "/v1/tokens", body)["token"]
        [file] = tmp_path.glob("alice/slotkeeper/contexts/*/token")
        file.write_text(token)

        url, names = start_dashboard(cluster, "alice"), page.locator("td:first-child > a[href^='#/jobs']")
        page.goto(url)
        expect(page.locator("#identity b")).to_have_text("nightly")
        expect(page.locator("main")).to_contain_text("As alice sees it")
        assert tab_history(page) == ["about:blank", urljoin(url, "/ui/")]
        assert token not in url + page.content() + page.evaluate("JSON.stringify(localStorage) + document.cookie")
        page.keyboard.press("4")
        page.reload()
        expect(names).to_have_count(2)
        with page.expect_request(re.compile(r"/v1/jobs\?.*owner=alice")):
            page.get_by_role("button", name="Mine").click()
        expect(names).to_have_text(["laptop"])

        with checked_page(browser) as stranger:
            assert token not in stranger.request.get(url).text()
            stranger.goto(url)
            stranger.goto(urljoin(url, "/ui/"))
            expect(stranger.get_by_label("Token")).to_be_visible()
        page.get_by_role("button", name="Sign out").click()
        expect(page.get_by_label("Token")).to_be_visible()


def test_a_new_tab_is_signed_in_until_any_tab_signs_out(page: Page, tmp_path: Path) -> None:
    with invited_cluster(tmp_path) as cluster:
        cluster.add_user("alice", "lab").put_job("hers")
        page.goto(start_dashboard(cluster, "alice"))
        link = page.get_by_role("link", name="hers").first.get_attribute("href")
        tab = page.context.new_page()
        tab.goto(urljoin(page.url, link))
        expect(tab.locator("h1")).to_contain_text("hers")
        expect(tab.locator("#identity b")).to_have_text("alice")
        assert tab.evaluate("localStorage.length + document.cookie") == "0"

        tab.get_by_role("button", name="Sign out").click()
        for each in [page, tab]:
            expect(each.get_by_label("Token")).to_be_visible()
            assert each.evaluate("sessionStorage.token") is None


def test_a_typed_token_stays_in_its_tab_and_its_expiry_keeps_the_view(page: Page, tmp_path: Path) -> None:
    def new_token(**lifetime: str) -> str:
        return admin.request("POST", "/v1/tokens", {"name": "reader", "role": "viewer", **lifetime})["token"]

    with secure_cluster(tmp_path) as admin:
        admin.put_job("job")
        page.goto(f"https://{admin.server}/ui/")
        main = sign_in(page, admin, new_token(ttl="15s"), "jobs?q=job")
        tab = page.context.new_page()
        tab.goto(page.url)
        expect(tab.get_by_label("Token")).to_be_visible()

        expect(page.get_by_role("alert")).to_contain_text("expired or was revoked")
        expect(main.get_by_role("link")).to_have_count(0)
        assert tab.evaluate("sessionStorage.length") == 0

        page.get_by_label("Token").fill(new_token())
        page.keyboard.press("Enter")
        expect(main.get_by_role("searchbox")).to_have_value("job")
        expect(main.get_by_role("link", name="job", exact=True)).to_be_visible()


def test_the_page_stays_signed_in_when_its_server_dies(page: Page, tmp_path: Path) -> None:
    with invited_cluster(tmp_path) as cluster:
        cluster.add_servers(2)
        url, admin = start_dashboard(cluster, "admin"), cluster.client()
        page.goto(url)
        serving = cluster.servers.index(page.locator(".server", has_text="serves this page").locator("code").inner_text())
        cluster.sandbox.kill(f"server-{serving}")
        admin.put_job("afterwards")
        page.keyboard.press("4")
        expect(row(page, "afterwards")).to_have_count(1)
        assert page.url == urljoin(url, "/ui/#/jobs")


def test_a_forwarded_page_does_not_offer_or_move_to_other_members(page: Page, cluster: DevCluster) -> None:
    # At a member's own address, any other page would move.
    server = cluster.servers[0]
    page.add_init_script("sessionStorage.forwarded = true")
    page.goto(f"http://{server}/ui/")
    expect(page.locator(".server")).to_have_count(3)
    expect(page.locator("#contact")).to_contain_text("live")
    page.route("**/readyz", lambda route: route.abort())
    # A round has two tries, and the next begins only after the page has decided to stay.
    for _ in range(3):
        with page.expect_event("requestfailed", lambda request: request.url.endswith("/readyz")):
            pass
    expect(page.locator("#notices")).to_contain_text("slotkeeper dashboard still runs")
    expect(page.locator("#notices a")).to_have_count(0)
    assert page.url == f"http://{server}/ui/"
