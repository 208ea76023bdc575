"""Services and replicas in the dashboard. The test reports in place of an agent, so it chooses each check and exit."""

import re

from harness import wait_for
from playwright.sync_api import expect

from .test_batches import NONE, card
from .test_dashboard import MARKUP, act, row, visit


class Service:
    """The service `score` on the worker `tm-1`."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.epoch = cluster.register("tm-1", 8, launchers=["sh"], address="127.0.0.1:6122")

    def submit(self, command):
        batch = {"launch": {"launcher": "sh", "args": [command]}, "replicas": 1, "port": "auto"}
        self.cluster.request("POST", "/v1/jobs", {"job_id": "score", "batch": batch})

    def replica(self, health):
        def found():
            return [item for item in self.cluster.request("GET", "/v1/jobs/score/replicas")["items"] if item["health"] == health]

        return wait_for(f"a replica that is {health}", found)[0]

    def check(self, replica, **outcome):
        checks = [{"allocation_id": replica["allocation_id"], **outcome}]
        self.cluster.request("POST", "/v1/task-managers/tm-1/checks", {"epoch": self.epoch, "checks": checks})

    def crash(self, replica):
        exited = [{"allocation_id": replica["allocation_id"], "exit": {"code": 3, "stderr_tail": MARKUP}}]
        self.cluster.request("POST", "/v1/task-managers/tm-1/confirm", {"epoch": self.epoch, "exited": exited})


def test_a_service_shows_its_replicas_updates_and_failures(page, cluster):
    service, server = Service(cluster), cluster.servers[0]
    replicas, alarms = card(page, "Replicas"), page.locator("#notices .notice")
    status, cells = replicas.locator("h2 .badge"), replicas.get_by_role("cell")

    # The list marks only the service, and a plain requirement has replicas but no controls.
    service.submit("first")
    cluster.put_job("plain")
    cluster.declare("plain", 1, [{"name": "work", "desired": 1, "launch": {"launcher": "sh"}}])
    main = visit(page, server, "jobs")
    expect(row(page, "score").locator(".chip")).to_have_text("Service")
    expect(row(page, "plain").get_by_role("cell").first).to_have_text("plain")
    page.get_by_role("link", name="plain").click()
    expect(cells).to_have_text(["tm-1", "work", "1", "starting", "0", NONE, "Logs"])
    expect(main.locator(".heading button")).to_have_count(0)

    # A replica shows the problem of its check until the check passes.
    first = service.replica("starting")
    service.check(first, problem=MARKUP)
    visit(page, server, "jobs/score")
    expect(cells).to_have_text(["tm-1", first["endpoint"], "1", f"starting{MARKUP}", "0", NONE, "Logs"])
    service.check(first)
    expect(status).to_have_text("serving")
    expect(replicas).to_contain_text("1 of 1 replica serving version 1")

    # An update fails, and the button ends its alarm.
    service.submit("second")
    expect(status).to_have_text("updating")
    expect(replicas).to_contain_text("0 of 1 replica serving version 2 · 1 more serving until replaced")
    service.check(service.replica("starting"), problem=MARKUP, overdue=True)
    cause = f"version 2 was rolled back: its check has failed: {MARKUP}"
    expect(replicas.locator(".failure")).to_have_text(cause)
    expect(alarms).to_contain_text([f"update failedjob score: {cause}"])
    expect(card(page, "Recently ended")).to_contain_text(f"unhealthyits check has failed: {MARKUP}Logs")
    expect(page.locator("#page").locator("img, script")).to_have_count(0)
    act(page, "Roll back")
    expect(status).to_have_text("serving")
    expect(alarms).to_have_count(0)

    # Four exits in a row are a crash loop.
    service.crash(first)
    for _ in range(3):
        service.crash(service.replica("starting"))
    expect(status).to_have_text("crash loop")
    expect(alarms).to_contain_text(["crash loopjob score: its replicas keep failing"])
    expect(replicas.locator(".failure pre")).to_have_text(MARKUP)
    expect(replicas.get_by_role("row").last).to_contain_text("4the process exited with status 3")

    # The other controls.
    service.check(service.replica("starting"))
    act(page, "Restart")
    expect(replicas.locator("td .badge.warn").filter(has_text="outdated")).to_have_count(1)
    main.get_by_role("button", name="Scale").click()
    page.get_by_label("Replicas").fill("3")
    page.locator("#confirm").get_by_role("button", name="Scale").click()
    expect(replicas).to_contain_text("of 3 replicas")

    visit(page, server, "events?q=replicas_changed")
    expect(row(page, "score").first).to_have_text(re.compile(r"replicas changedscore$"))
