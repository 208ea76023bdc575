"""What each role is offered, and what its first page shows."""

import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness import wait_for
from playwright.sync_api import Page, expect
from python.dev_cluster import DevCluster, SecureCluster, invited_cluster, secure_cluster
from slotkeeper import Client

from .test_batches import card
from .test_dashboard import visit
from .test_owner import fact, sign_in
from .test_sign_in import start_dashboard

MENU = ["Cluster", "Fleet", "Queues", "Jobs", "Pools", "Events", "Flink", "Usage", "Schedules"]
ACTIONS = "main button[aria-haspopup]"
JOB_ACTIONS = ["Hold", "Cancel", "Cancel", "Release"]


def token_of(admin: SecureCluster, role: str, **members: object) -> str:
    return admin.request("POST", "/v1/tokens", {"name": members.get("user", role), "role": role, **members})["token"]


def expect_menu(page: Page, titles: list[str]) -> None:
    expect(page.locator("nav a")).to_have_text([re.compile(f"^{title}") for title in titles])


def expect_actions(page: Page, admin: SecureCluster, view: str, verbs: list[str]) -> None:
    page.goto(f"https://{admin.server}/ui/#/{view}")
    expect(page.locator("h1")).to_contain_text(view.split("/")[1])
    expect(page.locator(ACTIONS)).to_have_text(verbs)


@pytest.fixture
def admin(tmp_path: Path) -> Iterator[SecureCluster]:
    """A cluster in which Bob has the jobs `open`, with a slot on `tm-1`, and `ended`."""
    with secure_cluster(tmp_path) as admin:
        admin.request("PATCH", "/v1/settings", {"heartbeat_timeout": "1h"})
        admin.request("PUT", "/v1/queues/lab", {})
        DevCluster.register(admin, "tm-1", launchers=["sh"])

        bob = Client(admin.server, token=token_of(admin, "tenant", user="bob", queues=["lab"]), tls_ca=admin.ca)
        bob.submit("open", "sh", queue="lab")
        bob.submit("ended", "absent", queue="lab")
        bob.cancel("ended")
        wait_for("the slot", lambda: bob.allocations("open"))
        yield admin


@pytest.mark.parametrize("role", ["viewer", "operator"])
def test_an_operator_gets_the_buttons_that_a_viewer_lacks(page: Page, admin: SecureCluster, role: str) -> None:
    sign_in(page, admin, token_of(admin, role), "cluster")
    expect_menu(page, MENU)
    for view, verbs in [("fleet/tm-1", ["Cordon", "Drain", "Release"]), ("jobs/open", JOB_ACTIONS)]:
        expect_actions(page, admin, view, verbs if role == "operator" else [])


@pytest.mark.parametrize("user", ["alice", "bob"])
def test_a_tenant_gets_buttons_only_on_its_own_jobs_and_no_way_to_the_fleet(page: Page, admin: SecureCluster, user: str) -> None:
    sign_in(page, admin, token_of(admin, "tenant", name="laptop", user=user, queues=["lab"]), "cluster")
    expect_menu(page, [title for title in MENU if title not in ("Fleet", "Pools")])
    for view, verbs in [("jobs/ended", ["Retry", "Delete", "Retry"]), ("jobs/open", JOB_ACTIONS)]:
        expect_actions(page, admin, view, verbs if user == "bob" else [])

    page.keyboard.type("25/open")
    expect(page.get_by_role("option")).to_have_text(["openJob", "openFilter jobs"])
    expect(card(page, "Allocations")).to_contain_text("tm-1")
    expect(page.locator("a[href^='#/fleet']")).to_have_count(0)


def test_a_tenant_is_not_told_the_id_of_the_job_in_its_way(page: Page, admin: SecureCluster) -> None:
    admin.request("PUT", "/v1/queues/red", {})
    admin.put_job("mine", queue="red")
    admin.declare("mine", 1, [{"name": "work", "min": 4, "desired": 4}])
    main = sign_in(page, admin, token_of(admin, "tenant", queues=["red"]), "jobs/mine")
    expect(main.locator(".cause").first).to_contain_text("In the way: a job of another queue")
    expect(main).not_to_contain_text("open")


def test_a_worker_gets_only_the_first_page(page: Page, admin: SecureCluster) -> None:
    main = sign_in(page, admin, token_of(admin, "worker", task_manager_id="tm-1"), "cluster")
    expect(main.locator("h1")).to_contain_text("1 of 1 up")
    expect(main).to_contain_text("Missing slots")
    expect_menu(page, ["Cluster"])
    expect(main.get_by_role("link")).to_have_count(0)


def test_the_first_page_counts_resources_and_opens_with_full_plots(page: Page, cluster: DevCluster) -> None:
    size = {"cpu_cores": 8, "task_heap_memory": "16GiB"}
    cluster.register("tm-1", 13, total_profile=size, devices=[{"kind": "gpu", "id": name} for name in "01"])
    cluster.put_job("training")
    cluster.allocate("training", profile={"cpu_cores": 6, "task_heap_memory": "8GiB"}, devices={"gpu": 0.5})
    cluster.register("tm-2", 13, total_profile={**size, "extended_resources": {"gpu": 2}})
    cluster.request("POST", "/v1/task-managers/tm-2/cordon", {})

    # With its clock stopped, the page takes no second sample.
    page.clock.install(time=0)
    page.clock.pause_at(3600)
    visit(page, cluster.servers[0])
    expect(page.locator("#resources strong")).to_have_text(["2 free", "8 GiB free", "1.5 free"])
    notes = ["6 of 16 held · 8 unavailable", "8 GiB of 32 GiB held · 16 GiB unavailable", "0.5 of 4 held · 2 unavailable"]
    expect(page.locator("#resources small")).to_have_text(notes)

    plot = page.locator(".chart").filter(has_text="Utilisation")
    expect(plot.get_by_role("listitem")).to_have_text(["Cores37.5", "Memory25", "GPUs12.5"])
    expect(plot.locator(".line.c0")).to_have_attribute("d", "M0,62.5L0,62.5L100,62.5")


def test_a_tenants_first_page_counts_the_cores_that_other_queues_hold(page: Page, tmp_path: Path) -> None:
    with invited_cluster(tmp_path) as cluster:
        (tmp_path / "agent.toml").write_text(
            "slots = 4\ntotal_profile = { cpu_cores = 16, task_heap_memory = '32GiB', extended_resources = { gpu = 2 } }"
        )
        cluster.start_agent("worker", ["--config", tmp_path / "agent.toml", "--allow-commands"])
        alice, bob = cluster.add_user("alice", "lab"), cluster.add_user("bob", "shop")
        wait_for("the worker", lambda: alice.request("GET", "/v1/machines")["items"])

        alice.put_job("hers")
        alice.allocate("hers", profile={"cpu_cores": 2, "task_heap_memory": "8GiB"})
        bob.put_job("his")
        bob.allocate("his", profile={"cpu_cores": 4, "extended_resources": {"gpu": 1}})

        page.goto(start_dashboard(cluster, "alice"))
        tiles = ["Cores10 free6 of 16 held", re.compile("Memory.*8 GiB.* held"), "GPUs1 free1 of 2 held"]
        expect(page.locator("#resources .tile")).to_have_text(tiles)
        expect(page.locator(".chart").filter(has_text="Utilisation")).to_contain_text("Cores37.5")


def test_a_command_keeps_its_words(page: Page, cluster: DevCluster) -> None:
    words = ["-c", 'echo "$HOME"  two', "", "it's", "*", "a\nb", "--rate=0.1"]
    cluster.register("tm-1", launchers=["sh"])
    cluster.submit("job", "sh", words)

    visit(page, cluster.servers[0], "jobs/job")
    for place in [fact(page, "Command"), card(page, "Allocations").locator("code")]:
        expect(place).to_contain_text("sh -c 'echo")
        assert shlex.split(place.inner_text()) == ["sh", *words]
