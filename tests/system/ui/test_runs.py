"""The run of a pipeline: its page, its actions, and the ways to it."""

import re
from pathlib import Path

import pytest
from harness import make_opener, wait_for
from playwright.sync_api import Locator, Page, expect
from python.dev_cluster import PATIENCE_SECONDS, DevCluster, secure_cluster, shell_agent
from slotkeeper import Client

from .test_batches import card
from .test_dashboard import act, row, visit
from .test_owner import confirm, fact, sign_in
from .test_roles import ACTIONS, token_of


def stage(name: str, script: str = "true", queue: str = "default", **conditions: list[str]) -> dict:
    return {"job_id": name, "queue": queue, "batch": {"launch": {"launcher": "sh", "args": [script]}, **conditions}}


def box(page: Page, name: str) -> Locator:
    return page.locator(".stage").filter(has=page.get_by_role("link", name=name, exact=True))


def statuses(cluster: Client, run: str) -> list[str]:
    return [stage["status"] for stage in cluster.pipeline(run)["stages"]]


def start_nightly(cluster: DevCluster) -> str:
    """Returns the run, once its first stage runs."""
    stages = [stage("extract", "exec sleep 600"), stage("publish", after_any=["extract"])]
    cluster.request("PUT", "/v1/schedules/nightly", {"every": "365d", "stages": stages})
    run = cluster.run_schedule("nightly")
    wait_for("the first stage", lambda: statuses(cluster, run) == ["running", "waiting"])
    return run


def test_a_run_shows_its_stages_in_steps_and_is_retried_as_a_whole(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    stages = [
        stage("left", f"echo no data >&2; [ -e {tmp_path}/go ]"),
        stage("right"),
        stage("merge", after=["left", "right"]),
        stage("alert", after_any_failure=["left", "right"]),
        stage("report", after=["merge"]),
    ]
    with shell_agent(cluster, tmp_path):
        cluster.request("POST", "/v1/pipelines", {"pipeline_id": "monday", "stages": stages})
        main = visit(page, cluster.members("follower")[0]["api_addr"], "jobs/monday")
        expect(main.locator("h1")).to_have_text("mondayfailed")
        for step, names in enumerate([["left", "right"], ["merge", "alert"], ["report"]]):
            expect(main.locator(".steps > li").nth(step).locator("h3 a")).to_have_text(names)
        expect(box(page, "merge").locator(".conditions p")).to_have_text(["left succeeds", "right succeeds"])
        expect(box(page, "alert").locator(".conditions p")).to_have_text("left fails or right fails")
        expect(box(page, "left")).to_contain_text("0 of 1 succeeded, 1 failed")
        expect(box(page, "left").locator(".cause")).to_contain_text(re.compile("Task 0.*no data", re.DOTALL))
        box(page, "merge").get_by_role("link", name="merge").click()
        expect(main.locator("h1")).to_have_text("monday-mergeskipped")
        expect(main).to_contain_text("It is skipped, because")

        visit(page, cluster.servers[0], "logs/monday")
        expect(page.get_by_role("log")).to_have_text("no data")
        expect(page).to_have_url(re.compile("#/logs/monday-left$"))

        visit(page, cluster.servers[0], "jobs/monday")
        (tmp_path / "go").touch()
        act(page, "Retry")
        expect(main.locator("h1")).to_have_text("mondaysucceeded")
        expect(box(page, "report").locator(".badge")).to_have_text("succeeded")
        expect(page.locator(ACTIONS)).to_have_count(0)


@pytest.mark.parametrize("place", ["", "-extract"], ids=["run", "stage"])
def test_cancel_stops_the_run_and_starts_no_later_stage(page: Page, cluster: DevCluster, tmp_path: Path, place: str) -> None:
    with shell_agent(cluster, tmp_path):
        run = start_nightly(cluster)
        main = visit(page, cluster.servers[0], f"jobs/{run}{place}")
        act(page, "Cancel")
        expect(page.locator("#toast")).to_have_text(f"Cancel run {run}: accepted")
        expect(main.locator("h1 .badge")).to_have_text("cancelled")

        wait_for("the end of the process", lambda: not cluster.allocations(f"{run}-extract"))
        assert statuses(cluster, run) == ["cancelled", "cancelled"]
        assert list(cluster.attempts(f"{run}-publish")) == []

        act(page, "Retry")
        wait_for("both stages to be open again", lambda: statuses(cluster, run) == ["running", "waiting"])


def test_one_stage_is_cancelled_only_after_a_word_about_the_next(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    with shell_agent(cluster, tmp_path):
        run = start_nightly(cluster)
        visit(page, cluster.servers[0], f"jobs/{run}-extract").locator(".heading").get_by_role("button", name="Cancel").click()
        dialog = page.locator("#confirm")
        dialog.get_by_role("button", name="Only this stage").click()
        expect(dialog).to_contain_text(re.compile(f"Cancel job {run}-extract.*after_any.* then starts"))
        dialog.get_by_role("button", name="Cancel").click()
        wait_for("the next stage", lambda: statuses(cluster, run) == ["cancelled", "succeeded"])


def test_the_search_finds_a_run_and_a_stage_leads_to_its_run_and_schedule(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["sh"])
    run = start_nightly(cluster)
    main = visit(page, cluster.servers[0], "queues")
    expect(main.locator("h1")).to_have_text("Queues")

    # Enter follows at once, as after pasting the id.
    page.keyboard.press("/")
    page.keyboard.insert_text(run)
    page.keyboard.press("Enter")
    expect(main.locator("h1")).to_have_text(f"{run}running")
    expect(main.locator(".heading p").get_by_role("link")).to_have_text(["Jobs", "nightly"])

    box(page, "publish").get_by_role("link", name="publish").click()
    expect(main.locator(".heading p")).to_contain_text(f"stage publish of run {run} · schedule nightly")
    main.locator(".heading p").get_by_role("link", name="nightly", exact=True).click()
    card(page, "Last runs").get_by_role("link", name=run).click()
    expect(main.locator(".stage h3 a")).to_have_text(["extract", "publish"])


def test_a_run_is_shown_in_place_of_a_deleted_job_with_its_id(page: Page, cluster: DevCluster) -> None:
    cluster.put_job("monday")
    cluster.request("DELETE", "/v1/jobs/monday")
    cluster.request("POST", "/v1/pipelines", {"pipeline_id": "monday", "stages": [stage("first")]})
    expect(visit(page, cluster.servers[0], "jobs/monday").locator(".stage h3 a")).to_have_text(["first"])


def test_runs_keep_their_status_in_the_store(page: Page, cluster: DevCluster, tmp_path: Path) -> None:
    def metrics() -> str:
        with make_opener().open(f"http://{cluster.members('leader')[0]['api_addr']}/metrics", timeout=60) as answer:
            return answer.read().decode()

    with shell_agent(cluster, tmp_path):
        cluster.put_schedule("single", "sh", ["false"], every="365d")
        cluster.put_schedule("staged", "sh", every="365d", stages={"good": {"args": ["true"]}, "bad": {"args": ["false"]}})
        single, run = cluster.run_schedule("single"), cluster.run_schedule("staged")
        wait_for("both runs", lambda: cluster.batch(single)["status"] == cluster.pipeline(run)["status"] == "failed")
    cluster.request("PATCH", "/v1/settings", {"history_memory": "0"})
    wait_for("the move to the store", lambda: 'slotkeeper_batches_ended{place="store"} 3' in metrics(), PATIENCE_SECONDS)

    main = visit(page, cluster.servers[0], "schedules?q=status%3Dfailed")
    expect(main.locator("td .badge.bad").filter(has_text="failed")).to_have_count(2)
    row(page, "staged").get_by_role("link", name=run).click()
    expect(main.locator("h1")).to_have_text(f"{run}failed")
    expect(main.locator(".stage h3 .badge")).to_have_text(["succeeded", "failed"])
    expect(page.locator(ACTIONS)).to_have_text(["Retry"])


@pytest.mark.parametrize("user", ["alice", "bob"])
def test_only_the_owner_gets_the_buttons_of_a_run_and_a_schedule(page: Page, tmp_path: Path, user: str) -> None:
    with secure_cluster(tmp_path) as admin:
        admin.request("PUT", "/v1/queues/lab", {})
        tokens = {name: token_of(admin, "tenant", user=name, queues=["lab"]) for name in ["alice", "bob"]}
        bob = Client(admin.server, PATIENCE_SECONDS, token=tokens["bob"], tls_ca=admin.ca)
        bob.request("PUT", "/v1/schedules/nightly", {"every": "365d", "stages": [stage("first", queue="lab")]})
        run = bob.run_schedule("nightly")

        main = sign_in(page, admin, tokens[user], "schedules/nightly")
        expect(main.locator("h1")).to_contain_text("nightly")
        expect(page.locator(ACTIONS)).to_have_text(["Run now", "Pause"] if user == "bob" else [])
        main.get_by_role("link", name=run).click()
        expect(main.locator("h1")).to_contain_text(run)
        expect(page.locator(ACTIONS)).to_have_text(["Cancel"] if user == "bob" else [])


def test_a_schedule_is_run_paused_and_resumed(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", launchers=["sh"], total_profile={"cpu_cores": 4, "task_heap_memory": "4GiB"})
    cluster.put_schedule("nightly", "sh", every="365d", cpus=2, mem="1G", time="1h")
    main = visit(page, cluster.members("follower")[0]["api_addr"], "schedules/nightly")
    expect(fact(page, "Each task")).to_have_text("2 cores · 1 GiB")
    expect(fact(page, "Time limit")).to_have_text("1h")

    confirm(page, main, "Pause")
    expect(main.locator("h1 .badge")).to_have_text("paused")
    confirm(page, main, "Run now")
    expect(card(page, "Last runs").locator(".badge")).to_have_text("running")
    confirm(page, main, "Resume")
    expect(main.locator("h1 .badge")).to_have_text("active")

    act(page, "Run now")
    expect(page.get_by_role("alert")).to_contain_text("active")
    page.get_by_role("button", name="Go back").click()
    [run] = cluster.schedule("nightly")["runs"]
    main.get_by_role("link", name=run["job_id"]).click()
    expect(main.locator(".heading p")).to_contain_text("Jobs · schedule nightly")
