"""The dashboard on secured servers, with enforced limits, a store in S3, a proxy and a broken network."""

import os
import re
import shlex
import shutil
import signal

import pytest
from counterparts.seaweed import Seaweed
from harness import HUB, PROGRAM, Fleet, add_machine, free_ports, tools, wait_for
from harness.machines import ip
from harness.suites import tool
from playwright.sync_api import expect
from ui.browser import checked_page, launched_browser
from ui.test_batches import card
from ui.test_dashboard import act, row, visit
from ui.test_owner import saved
from ui.test_sign_in import start_dashboard

from .test_invited import start_haproxy
from .test_s3 import start_servers

# Chromium competes with the servers for the processor.
PATIENT = ["--profile", "slow"]


@tool
def chromium():
    tools.debian("chromium")


@pytest.fixture
def page(chromium):
    with launched_browser() as browser, checked_page(browser) as page:
        yield page


def enter_token(page, token):
    page.get_by_label("Token").fill(token)
    page.get_by_role("button", name="Sign in").click()
    expect(page.locator("#identity b")).not_to_be_empty()


def open_at(page, server, caller, view):
    page.goto(f"https://{server}/ui/#/{view}")
    enter_token(page, caller.token)
    expect(page.locator("#contact")).to_contain_text("live")
    return page.locator("main")


def serving(page, fleet):
    """The index of the server that answers the page."""
    node = int(re.search(r"server (\d+)", page.locator("#contact", has_text="live").inner_text())[1])
    [address] = [member["api_addr"] for member in fleet.api("/v1/cluster")["members"] if member["node_id"] == node]
    return fleet.servers.index(address)


def expect_to_cancel(page, caller, job):
    """Shows that the page gets new data, and can write."""
    caller.output("submit", job, "--launcher", "sh", "--", "true")
    row(page, job).get_by_role("link", name=job).click()
    act(page, "Cancel")
    expect(page.locator("h1")).to_have_text(f"{job}cancelled")
    assert caller.api(f"/v1/jobs/{job}")["status"] == "cancelled"


def test_the_advice_after_a_kill_for_memory_mends_the_batch(lab, page):
    lab.agent(isolation="required")
    script = "dd if=/dev/zero of=/dev/null bs=90M count=1"
    lab.user.output("submit", "job", "--launcher", "box", "--mem", "64M", "--", "sh", "-c", script)
    main = open_at(page, lab.fleet.servers[0], lab.user, "jobs/job")
    notice = card(page, "Failures").locator(".notice")
    expect(notice).to_contain_text("1 task reached the memory limit of 64 MiB.")
    expect(main.locator(".failure .badge")).to_have_text("out of memory")

    main.locator(".heading").get_by_role("link", name="Logs").click()
    expect(main.locator(".notice")).to_contain_text("it reached the memory limit of 64 MiB")
    page.go_back()
    lab.user.output(*shlex.split(notice.locator("code").inner_text())[1:])
    expect(main.locator("h1")).to_have_text("jobsucceeded")
    expect(row(page, "Peak memory").first).to_contain_text("64 MiB128 MiB")


def test_a_server_that_is_cut_off_leads_to_the_others(hub, sandbox, page):
    machines = {f"server-{index}": add_machine(sandbox, f"m{os.urandom(4).hex()}", f"10.78.0.{11 + index}") for index in range(3)}
    fleet = Fleet(sandbox, host=HUB, machines=machines, server_options=PATIENT)
    own = fleet.leader()
    cut_off = machines.pop(f"server-{own}")
    main = open_at(page, fleet.servers[own], fleet, "jobs")

    ip(*(f"route add blackhole {other.address}" for other in machines.values()), prefix=cut_off.prefix)
    others = sorted(set(fleet.servers) - {fleet.servers[own]})
    expect(page.locator("#outage a")).to_have_text(others)
    expect(page.locator("#outage")).to_contain_text("This server may only be cut off")
    expect(main.locator("h1")).to_have_text("Jobs")

    page.locator("#outage a").first.click()
    enter_token(page, fleet.token)
    expect(page.locator("#notices")).to_contain_text("member unreachable")
    expect_to_cancel(page, fleet, "meanwhile")
    ip(*(f"route delete blackhole {other.address}" for other in machines.values()), prefix=cut_off.prefix)
    expect(page.locator("#notices")).not_to_contain_text("member unreachable")


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "hung"])
def test_a_page_under_tls_moves_with_its_view_and_theme_but_without_its_token(sandbox, page, fault):
    fleet = Fleet(sandbox, server_options=PATIENT)
    alice, own = fleet.add_person("alice", "lab"), fleet.leader()
    with page.expect_response(lambda answer: "/v1/cluster?" in answer.url and answer.ok) as members:
        open_at(page, fleet.servers[own], alice, "jobs?q=after")
    members.value.finished()
    page.get_by_role("button", name="Theme").click()

    sandbox.processes[f"server-{own}"].send_signal(fault)
    others = "|".join(re.escape(server) for server in fleet.servers if server != fleet.servers[own])
    expect(page).to_have_url(re.compile(rf"^https://({others})/ui/#/jobs\?q=after$"))
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    enter_token(page, alice.token)
    expect(page.locator("html")).to_have_css("color-scheme", "dark")
    expect_to_cancel(page, alice, "afterwards")


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["dead", "hung"])
def test_a_tenant_stays_signed_in_through_the_command(sandbox, page, fault):
    fleet = Fleet(sandbox, server_options=PATIENT)
    alice = fleet.add_person("alice", "lab")
    fleet.output("submit", "of-another-queue", "--launcher", "sh", "--", "true")
    page.goto(start_dashboard(fleet, "alice"))
    page.get_by_role("link", name="Jobs", exact=True).click()
    address = page.url

    sandbox.processes[f"server-{serving(page, fleet)}"].send_signal(fault)
    expect(page.locator("#notices")).to_contain_text("member unreachable")
    assert page.url == address
    expect(row(page, "of-another-queue")).to_have_count(0)
    expect_to_cancel(page, alice, "afterwards")
    expect(page.locator("#identity b")).to_have_text("alice")


def test_a_page_behind_haproxy_stays_there_when_its_server_dies(sandbox, haproxy, page):
    fleet, front = Fleet(sandbox, server_options=PATIENT), f"127.0.0.1:{free_ports(1)[0]}"
    alice = fleet.add_person("alice", "lab")
    start_haproxy(fleet, front)
    wait_for("the proxy", lambda: fleet.opener.open(f"https://{front}/readyz", timeout=10))
    open_at(page, front, alice, "jobs")

    sandbox.kill(f"server-{serving(page, fleet)}")
    expect(page.locator("#notices")).to_contain_text("member unreachable")
    expect_to_cancel(page, alice, "afterwards")

    sandbox.stop("haproxy")
    expect(page.locator("#notices")).to_contain_text("This server does not answer")
    expect(page.locator("#notices a")).to_have_count(0)
    sandbox.start_again("haproxy")
    expect(page.locator("#contact")).to_contain_text("live")
    assert page.url == f"https://{front}/ui/#/jobs/afterwards"


def test_logs_and_files_come_from_s3_and_its_outage_is_named(seaweedfs, sandbox, page):
    s3 = Seaweed(sandbox)
    dev = start_servers(sandbox, s3, "--store", "s3://bucket/prefix")
    agent = ["agent", "--id", "w", "--work-dir", sandbox.folder / "work", "--isolation", "off", "--allow-commands"]
    sandbox.start("agent", [PROGRAM, *agent, "--servers", ",".join(dev.servers)])
    dev.output("wait", "task-manager", "w")
    for job in ["read", "unread"]:
        dev.output("submit", job, "--require-result", "out", "--", "sh", "-c", f"echo log of {job}; seq 100000 >out")
        dev.output("wait", "job", job)
        wait_for("the store", lambda job=job: dev.api(f"/v1/jobs/{job}/processes")["items"][0].get("stored"))
    sandbox.stop("agent")
    shutil.rmtree(sandbox.folder / "work")

    main = visit(page, dev.servers[0], "files/read")
    expect(main).to_contain_text("These files come from the store")
    assert saved(page, row(page, "out")) == ("out", "".join(f"{line + 1}\n" for line in range(100_000)).encode())
    page.get_by_role("link", name="Logs").click()
    expect(page.get_by_role("log")).to_have_text("log of read")

    sandbox.processes["seaweed"].send_signal(signal.SIGSTOP)
    visit(page, dev.servers[0], "logs/unread")
    expect(page.locator("#notices")).to_contain_text("store unavailable")
    expect(page.get_by_role("alert")).to_contain_text(re.compile("store.*not answer"))
    sandbox.processes["seaweed"].send_signal(signal.SIGCONT)
    expect(page.get_by_role("log")).to_have_text("log of unread")
