"""Flink clusters in the dashboard. The tests write the plug-in's records."""

import json
import re
import time
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest
from playwright.sync_api import Page, expect
from python.dev_cluster import DevCluster, secure_cluster
from slotkeeper import Client

from .test_batches import card
from .test_dashboard import MARKUP, publish_flink_address, row, visit


@pytest.fixture
def web_ui(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a web server in the place of a JobManager."""
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path_factory.mktemp("web"))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def record(client: Client, election: str, key: str, **members: object) -> None:
    target = f"/v1/elections/flink.{election}"
    term = client.request("POST", f"{target}/campaign", {"candidate": MARKUP, "lease": "1h"})["term"]
    client.request("PUT", f"{target}/records/{key}", {"term": term, "value": json.dumps({"term": term, **members})})


def run_application(client: Client, error: str) -> None:
    at = int(time.time() - 3 * 3600) * 1000
    publish_flink_address(client, "http://127.0.0.1:8081")
    record(client, "demo", "cluster", id="demo-1", mode="application", version="2.3.0")
    record(client, "demo", "restore", path="file:/mnt/flink/chk-41", claim=False)
    job = {"id": "1", "name": "Fraud alerts", "state": "running", "restarts": 7, "parallelism": 4}
    record(client, "demo", "status", jobs=[{**job, "checkpoint_at": at, "last_error": error, "last_error_at": at}])
    history = [
        {"number": 1, "at": at, "change": "created", "outcome": "stable", "rollback_from": "file:/mnt/flink/chk-7"},
        {"number": 2, "at": at, "change": "jar", "outcome": "rolled_back", "from": "file:/mnt/flink/chk-9", "error": error},
    ]
    controller = partial(record, client, "demo.controller")
    controller("state", phase="running", version=1, stable_version=1, error=error, history=history)
    controller("savepoint.b", kind="manual", version=1, at=at, path="file:/mnt/flink/savepoint-1")
    controller("savepoint.a", kind="periodic", version=1, at=at + 1, error=error)
    vertex = {"id": "1", "name": "Score", "from": 2, "to": 4, "reason": "each subtask handles 500 records a second"}
    decision = {"at": at, "applied": True, "reason": "The backlog grows.", "vertices": [vertex]}
    controller("scaling", status="The job keeps up.", decisions=[decision])


def test_an_application_shows_its_state_and_its_past_as_text(page: Page, cluster: DevCluster) -> None:
    main = visit(page, cluster.servers[0], "flink")
    expect(main).to_contain_text("No Flink clusters")
    run_application(cluster, MARKUP)
    cells = ["demo", "running", "running", "application", "2.3.0", "1", "3 h ago", "7"]
    expect(row(page, "demo").get_by_role("cell")).to_have_text(cells)
    page.get_by_role("link", name="demo").click()
    expect(main.locator(".tile strong")).to_have_text(["1", "running", "3 h ago", "7"])
    expect(card(page, "History").locator(".badge")).to_have_text(["rolled back", "stable"])
    expect(card(page, "History")).to_contain_text("chk-7")
    expect(card(page, "Savepoints").locator(".badge")).to_have_text(["failed", "succeeded"])
    expect(card(page, "Scaling")).to_contain_text(re.compile("keeps up.*applied.*backlog grows.*Score: 2 → 4"))
    for title in ["Problems", "Jobs", "History", "Savepoints"]:
        expect(card(page, title)).to_contain_text(MARKUP)
    expect(main.locator("img, script")).to_have_count(0)
    expect(page.get_by_role("link", name="Open Flink")).to_have_attribute("href", "http://127.0.0.1:8081")

    record(cluster, "demo.controller", "state", phase="suspended", version=1)
    expect(main.locator("h1")).to_contain_text("suspended")
    expect(card(page, "Problems")).to_have_count(0)
    cluster.put_job("flink.demo.controller")
    page.get_by_role("link", name="Controller logs").click()
    page.get_by_role("link", name="flink.demo.controller").click()
    page.get_by_role("link", name="Flink cluster").click()
    expect(main.locator("h1")).to_contain_text("suspended")


def test_the_stable_address_waits_for_a_jobmanager(page: Page, cluster: DevCluster, web_ui: str) -> None:
    cluster.put_job("flink.demo.jobmanagers")
    [leader] = cluster.members("leader")
    page.goto(f"http://{leader['api_addr']}/flink/demo")
    expect(page.locator("main")).to_contain_text("No JobManager leads")
    publish_flink_address(cluster, web_ui)
    expect(page).to_have_url(f"{web_ui}/")
    page.goto(f"http://{leader['api_addr']}/ui/#/flink/demo?open=@{leader['api_addr']}", wait_until="commit")
    expect(page).to_have_url(f"{web_ui}/@{leader['api_addr']}")


def test_the_stable_address_names_the_command_if_the_web_ui_needs_the_key(page: Page, cluster: DevCluster, web_ui: str) -> None:
    publish_flink_address(cluster, web_ui)
    record(cluster, "demo", "cluster", id="demo-1", mode="session", version="2.3.0", web_ui_needs_key=True)
    page.goto(f"http://{cluster.servers[0]}/flink/demo/")
    expect(page.locator("main")).to_contain_text("slotkeeper flink ui demo")
    expect(page.get_by_role("link", name="Open Flink")).to_have_count(0)


def test_the_stable_address_leads_only_the_owner_through_the_sign_in(page: Page, tmp_path: Path, web_ui: str) -> None:
    def sign_in(token: str) -> None:
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()

    with secure_cluster(tmp_path) as admin:
        owner, other = (admin.tenant(queue)["token"] for queue in ["owner", "other"])
        publish_flink_address(Client(admin.server, token=owner, tls_ca=admin.ca), web_ui)
        target = "/jobs/a%2Fb?get=a+b&agg=max"
        page.goto(f"https://{admin.server}/flink/demo{target}")
        sign_in(other)
        expect(page.locator("main")).to_contain_text("There is no Flink cluster demo")
        page.get_by_role("button", name="Sign out").click()
        with page.expect_request(web_ui + target) as request:
            sign_in(owner)
        assert owner not in str(request.value.all_headers())
