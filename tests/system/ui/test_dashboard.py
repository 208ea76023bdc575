"""The dashboard in headless Chromium, against a development cluster."""

import re
import uuid
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

import pytest
from playwright.sync_api import Error, Page, expect
from python.dev_cluster import DevCluster, dev_cluster, secure_cluster

# Without blanks, so that it is also a valid address.
MARKUP = "\"'><img/src=x/onerror=alert(1)><script>alert(1)</script>&amp;"


def visit(page, server, view=""):
    page.goto(f"http://{server}/ui/#/{view}")
    return page.locator("main")


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def act(page, verb, confirm=True):
    page.locator("main").get_by_role("button", name=verb, exact=True).first.click()
    page.locator("#confirm").get_by_role("button", name=verb if confirm else "Go back").click()


def state(cluster, name):
    return cluster.request("GET", f"/v1/task-managers/{name}")["state"]


def publish_flink_address(cluster, address, terms_ago=0):
    term = cluster.request("POST", "/v1/elections/flink.demo/campaign", {"candidate": MARKUP, "lease": "1h"})["term"]
    session = uuid.UUID(int=(term - terms_ago) << 64 | 7)
    for key in ["leader.dispatcher", "leader.rest"]:
        cluster.request("PUT", f"/v1/elections/flink.demo/records/{key}", {"term": term, "value": f"{session} {address}"})


def test_an_empty_cluster_fills_without_a_reload(page, cluster):
    page.goto(f"http://{cluster.servers[0]}/")
    main = page.locator("main")
    expect(main.locator(".server")).to_have_count(3)
    expect(main.locator(".chart .line").first).to_have_attribute("d", re.compile(r"^M[\d.]+,100L"))
    expect(main.locator(".chart").filter(has_text="Rate")).to_contain_text(re.compile(r"Requests here\d"))
    for key, text in [("4", "No jobs"), ("5", "No pools"), ("2", "No TaskManagers")]:
        page.keyboard.press(key)
        expect(main).to_contain_text(text)

    cluster.register("tm-1")
    cluster.request("PUT", "/v1/queues/team", {"guaranteed": {"slots": 2}})
    cluster.request("PUT", "/v1/queues/batch", {"parent": "team", "guaranteed": {"slots": 1}, "maximum": {"slots": 3}})
    cluster.put_job("report", queue="batch")
    cluster.declare("report", 1, [{"name": "work", "desired": 5}])
    expect(main.locator(".slots i[title^=report]")).to_have_count(3)
    expect(main.locator(".slots i.free")).to_have_count(1)
    page.get_by_role("button", name="By queue").click()
    expect(main.locator(".slots i[title^=batch]")).to_have_count(3)

    page.keyboard.press("3")
    expect(main.locator(".branch")).to_have_text(["default", "team", "batch"])
    expect(row(page, "batch").get_by_role("cell")).to_have_text(["batch", "", "3", "1", "3", "1", "1", "2"])
    row(page, "batch").get_by_role("link").click()
    page.get_by_role("link", name="report").click()
    expect(main.locator(".cause")).to_contain_text(re.compile("2 slots for work.*queue limit"))
    page.keyboard.press("6")
    expect(row(page, "allocation granted")).to_have_count(3)
    expect(visit(page, cluster.servers[0], "jobs/absent")).to_contain_text("Not found")
    expect(visit(page, cluster.servers[0], "nothing/%")).to_contain_text("There is no such page")


def test_kept_work_and_missing_limits_are_shown(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", enforces_limits=False)
    cluster.put_job("training")
    cluster.allocate("training", on_disconnect={"keep_for": "1h"})
    expect(visit(page, cluster.servers[0], "fleet/tm-1")).to_contain_text("not enforced")
    cluster.request("POST", "/v1/task-managers/tm-1/drain", {"deadline": "1ms"})
    visit(page, cluster.servers[0], "jobs/training")
    expect(row(page, "tm-1").locator(".badge")).to_have_text("stopping")


def test_the_kept_work_of_a_lost_task_manager_is_unreachable(page: Page) -> None:
    with dev_cluster(heartbeat_timeout="5s") as cluster:
        cluster.put_job("training")
        cluster.declare("training", 1, [{"name": "work", "desired": 1, "on_disconnect": {"keep_for": "1h"}}])
        cluster.register("tm-1")
        visit(page, cluster.servers[0], "jobs/training")
        expect(row(page, "tm-1").locator(".badge")).to_have_text("unreachable")


def test_an_unhealthy_task_manager_shows_why(page: Page, cluster: DevCluster) -> None:
    cluster.register("tm-1", problem=f"no disk {MARKUP}", labels={"gpu.restricted": "false"})
    cluster.register("tm-2")
    main = visit(page, cluster.servers[0], "fleet?q=unhealthy")
    expect(page.locator("#notices")).to_contain_text("task manager unhealthy")
    expect(main.locator(".machine")).to_contain_text(f"tm-1unhealthyno disk {MARKUP}")
    main.locator(".machine").click()
    expect(main.locator("h1 .badge.bad")).to_have_text("unhealthy")
    expect(main.locator(".notice")).to_contain_text(f"no disk {MARKUP}; it gets no new work")
    expect(main).to_contain_text("GPU accessnot restricted")
    expect(page.locator("#page").locator("img, script")).to_have_count(0)


def test_a_fleet_card_shows_resources_and_no_internal_labels(page: Page, cluster: DevCluster) -> None:
    profile = {"cpu_cores": 8, "task_heap_memory": "16GiB", "extended_resources": {"gpu": 4}}
    cluster.register("tm-1", total_profile=profile, labels={"command.agent": "tm-1", "command.size": "8c4g", "zone": "a"})
    cluster.put_job("job")
    cluster.allocate("job")
    lines = visit(page, cluster.servers[0], "fleet").locator(".machine .about small")
    expect(lines).to_have_text(["Cores: 2 of 8", "Memory: 4 GiB of 16 GiB", "GPUs: 1 of 4", "zone=a"])


def test_only_slots_that_a_request_can_get_are_free(page: Page, cluster: DevCluster) -> None:
    cluster.register("open")
    cluster.put_job("job")
    cluster.allocate("job")
    cluster.register("sick", 2, problem="no disk")
    cluster.register("closed", 8)
    cluster.request("POST", "/v1/task-managers/closed/drain", {})
    main = visit(page, cluster.servers[0])
    expect(main.locator(".tile").first).to_have_text("Slots3 free1 of 14 held · 10 unavailable")
    page.keyboard.press("2")
    expect(main.locator(".slots .free")).to_have_count(3)
    expect(main.locator(".slots .unavailable")).to_have_count(10)


def test_a_job_shows_its_master_and_constraints_and_has_low_rows_on_a_phone(page: Page, cluster: DevCluster) -> None:
    memory = dict.fromkeys(["task_heap_memory", "task_off_heap_memory", "managed_memory", "network_memory"], "4GiB")
    cluster.register("tm-1", labels={"zone": "a"}, launchers=["sh"], total_profile={"cpu_cores": 8, **memory})
    cluster.request("PUT", "/v1/jobs/job", {"job_master_id": "master-1", "lease": "1h"})
    constraints = [
        "zone=a,zone in (a,b),zone notin (c),zone,!spot",
        {"spread_by": "zone", "max_per": 2},
        {"task_manager": "tm-1"},
    ]
    launch = {"launcher": "sh", "args": ["python3 train.py --rate 0.1 --epochs 20 --out results"]}
    requirement = {"name": "work", "desired": 1, "constraints": constraints, "launch": launch}
    cluster.request(
        "PUT", "/v1/jobs/job/requirements", {"job_master_id": "master-1", "version": 1, "requirements": [requirement]}
    )

    page.set_viewport_size({"width": 390, "height": 844})
    main = visit(page, cluster.servers[0], "jobs/job")
    expect(main.locator(".tile").last).to_have_text("Job mastermaster-1lease of 60 min")
    texts = ["zone=a", "zone in (a, b)", "zone not in (c)", "zone exists", "no spot", "at most 2 per zone", "only on tm-1"]
    expect(main.locator("td .chip")).to_have_text(texts)
    allocation = row(page, "train.py")
    expect(allocation.get_by_title("1 GiB managed memory")).to_have_text("2 cores · 4 GiB")
    assert allocation.bounding_box()["height"] < 60
    assert page.evaluate("document.documentElement.scrollWidth") == 390


def test_queues_open_on_the_resource_of_their_guarantees(page: Page, cluster: DevCluster) -> None:
    cluster.request("PUT", "/v1/queues/red", {"guaranteed": {"cpu_cores": 4}, "maximum": {"slots": 9}})
    main = visit(page, cluster.servers[0], "queues")
    expect(main.get_by_role("button", pressed=True)).to_have_text("CPU cores")
    expect(row(page, "red").get_by_role("cell").nth(3)).to_have_text("4")
    page.get_by_role("button", name="Slots").click()
    expect(row(page, "red").get_by_role("cell").nth(4)).to_have_text("9")


def test_writes_need_a_confirmation(page, cluster):
    cluster.register("host:1")
    cluster.put_job("job")
    cluster.allocate("job", 2)
    main = visit(page, cluster.members("follower")[0]["api_addr"], "fleet/host%3A1")
    act(page, "Drain", confirm=False)
    act(page, "Cordon")
    expect(main.locator("h1")).to_contain_text("cordoned")
    assert state(cluster, "host:1") == "cordoned"
    act(page, "Uncordon")
    expect(main.locator("h1")).to_contain_text("active")

    keys = []

    def lose_the_first_answer(route):
        keys.append(route.request.headers["idempotency-key"])
        answer = route.fetch()
        route.abort() if len(keys) == 1 else route.fulfill(response=answer)

    page.route("**/release", lose_the_first_answer)
    act(page, "Release")
    expect(page.locator("#toast")).to_contain_text("Release")
    expect(main).to_contain_text("1 of 4 slots held")
    assert len(keys) > 1 and len(set(keys)) == 1

    main.get_by_role("button", name="Drain").click()
    page.get_by_label("Release the remaining slots after").fill("soon")
    page.keyboard.press("Enter")
    expect(page.get_by_role("alert")).to_contain_text("deadline")
    assert state(cluster, "host:1") == "active"
    page.get_by_label("Release the remaining slots after").fill("1s")
    page.get_by_label("Release the remaining slots after").press("Enter")
    expect(main.locator("h1")).to_contain_text("drained")
    assert cluster.allocations("job") == []


def test_a_job_shows_its_name_as_text_and_is_found_by_it(page, cluster):
    cluster.put_job("named", name=MARKUP)
    cluster.put_job("other")
    main = visit(page, cluster.servers[0], "jobs?q=onerror")
    expect(row(page, "named")).to_contain_text(MARKUP)
    expect(row(page, "other")).to_have_count(0)
    visit(page, cluster.servers[0], "jobs/named")
    expect(main).to_contain_text(f"Jobs · {MARKUP} · created")


def test_markup_in_free_text_stays_text(page, cluster):
    server = cluster.servers[0]
    epoch = cluster.register("tm-1", address=MARKUP, labels={"note": MARKUP}, launchers=["run"])
    job = "flink.demo.jobmanagers"
    cluster.put_job(job)
    failed, exited, _ = (slot["allocation_id"] for slot in cluster.allocate(job, 3, launch={"launcher": "run", "args": [MARKUP]}))
    report = {
        "failed": [{"allocation_id": failed, "reason": MARKUP}],
        "exited": [{"allocation_id": exited, "exit": {"code": 1, "stderr_tail": MARKUP}}],
    }
    cluster.request("POST", "/v1/task-managers/tm-1/confirm", {"epoch": epoch, **report})
    stuck = {"allocation_id": failed, "slot_index": 0, "profile": {}, "detail": MARKUP}
    cluster.request("PUT", "/v1/task-managers/tm-1/stuck-slots", {"epoch": epoch, "slots": [stuck]})
    # A template's label may have no quote and no `=`.
    tags = "<img><script>alert(1)</script>"
    cluster.request("PUT", "/v1/pools/spot", {"provider": "local", "max": 1, "template": {"labels": {"note": tags}}})
    publish_flink_address(cluster, "javascript:alert(1)")

    expect(visit(page, server, "pools")).to_contain_text(tags)
    # A command has the markup's own quote escaped.
    pattern = re.escape(MARKUP.lstrip("\"'")).replace("/", r"\/")
    for view, times in [("fleet", 1), ("fleet/tm-1", 4), (f"jobs/{job}", 3), ("events?q=script", 2)]:
        main = visit(page, server, view)
        expect(main).to_contain_text(re.compile(".*".join([pattern] * times), re.S))
        expect(main.locator("img, script, a:not([href^='#'])")).to_have_count(0)
    expect(visit(page, server, f"fleet?q={quote(MARKUP)}").get_by_role("searchbox")).to_have_value(MARKUP)
    expect(visit(page, server, f"jobs/{quote(MARKUP, safe='')}")).to_contain_text("could not be loaded")
    page.keyboard.press("/")
    page.get_by_role("combobox").fill(MARKUP)
    expect(page.get_by_role("option").first).to_contain_text(MARKUP)
    expect(page.locator("img, script")).to_have_count(2)
    with pytest.raises(Error, match="TrustedHTML"):
        page.evaluate("document.body.innerHTML = '<b>'")


def test_a_flink_job_links_to_the_current_leaders_web_ui(page, cluster):
    cluster.put_job("flink.demo.taskmanagers")
    publish_flink_address(cluster, "http://127.0.0.1:8081")
    link = visit(page, cluster.servers[0], "jobs/flink.demo.taskmanagers").get_by_role("link", name="Open Flink")
    expect(link).to_have_attribute("href", "http://127.0.0.1:8081")
    publish_flink_address(cluster, "http://127.0.0.1:8081", terms_ago=1)
    expect(link).to_have_count(0)


def test_a_pool_shows_its_workers(page, cluster):
    main = visit(page, cluster.servers[0], "pools")
    cluster.request("PUT", "/v1/pools/spot", {"provider": "local", "min": 1, "max": 3, "template": {"slots": 2}})
    expect(main).to_contain_text("1 of 3 workers")
    row(page, "running").get_by_role("link").click()
    expect(main).to_contain_text("0 of 2 slots held")


def test_a_large_busy_fleet_by_keyboard(page, cluster):
    with ThreadPoolExecutor(16) as threads:
        list(threads.map(lambda number: cluster.register(f"tm-{number:03}", 16, labels={"rack": f"r{number % 30}"}), range(300)))
    cluster.put_job("wide")
    main = visit(page, cluster.servers[0], "fleet")
    expect(page.get_by_role("img", name="Map of 300 TaskManagers")).to_be_visible()
    page.keyboard.press("f")
    page.keyboard.type('"rack=r2"')
    expect(main.locator(".machine")).to_have_count(10)
    page.reload()
    expect(main.locator(".machine")).to_have_count(10)
    page.keyboard.press("t")
    expect(page.locator("html")).to_have_css("color-scheme", "dark")

    page.keyboard.press("6")
    expect(main).to_contain_text("task manager registered")
    slots = cluster.allocate("wide", 4000)
    expect(main).to_contain_text("Some events are left out")
    for text, title in [("tm-299", "tm-299"), (slots[0]["allocation_id"], "wide")]:
        page.keyboard.press("/")
        page.keyboard.type(text)
        expect(page.get_by_role("option")).to_have_count(3)
        page.keyboard.press("Enter")
        expect(main.locator("h1")).to_contain_text(title)
    page.keyboard.press("2")
    expect(main).to_contain_text("4,000 of 4,800 slots held")
    main.locator("canvas").click(position={"x": 30, "y": 2})
    expect(main.locator("h1")).to_contain_text("tm-001")


def test_a_page_on_a_follower_keeps_working_through_a_leader_kill(page, cluster):
    cluster.register("tm-1")
    own = cluster.members("follower")[0]
    main = visit(page, own["api_addr"], "events")
    expect(row(page, "task manager registered")).to_have_count(1)
    cluster.dev("kill", "leader")
    cluster.put_job("after-the-kill")
    expect(row(page, "after-the-kill")).to_have_count(1)
    expect(row(page, "task manager registered")).to_have_count(1)
    expect(page.locator("#notices")).to_contain_text("member unreachable")
    page.keyboard.press("1")
    expect(main.locator(".server.unreachable")).to_have_count(1)
    visit(page, own["api_addr"], "fleet/tm-1")
    act(page, "Cordon")
    expect(main.locator("h1")).to_contain_text("cordoned")

    members = cluster.request("GET", "/v1/cluster")["members"]
    [other] = (member for member in members if member["state"] != "unreachable" and member["node_id"] != own["node_id"])
    cluster.dev("kill", other["node_id"])
    expect(page.locator("#notices")).to_contain_text("The majority is lost")
    page.keyboard.press("4")
    expect(row(page, "after-the-kill")).to_have_count(1)
    cluster.dev("restart")
    expect(page.locator("#contact")).to_contain_text("live")
    assert own["api_addr"] in page.url


def test_a_page_whose_server_dies_moves_to_another_with_its_view(page, cluster):
    cluster.register("tm-1")
    [leader] = cluster.members("leader")
    with page.expect_response("**/v1/cluster?*") as members:
        main = visit(page, leader["api_addr"], "fleet?q=tm-")
    members.value.finished()
    expect(main.locator(".machine")).to_have_count(1)
    cluster.dev("kill", leader["node_id"])
    others = "|".join(re.escape(server) for server in cluster.servers if server != leader["api_addr"])
    expect(page).to_have_url(re.compile(rf"({others})/ui/#/fleet\?q=tm-$"))
    cluster.register("tm-2")
    page.get_by_role("link", name="tm-2").click()
    act(page, "Cordon")
    expect(main.locator("h1")).to_contain_text("cordoned")
    assert state(cluster, "tm-2") == "cordoned"


def test_a_tenant_signs_in_and_sees_only_its_own_until_its_token_is_revoked(page, tmp_path):
    def sign_in(token):
        page.get_by_label("Token").fill(token)
        page.get_by_role("button", name="Sign in").click()

    with secure_cluster(tmp_path) as admin:
        tenant, main = admin.tenant("team"), page.locator("main")
        admin.put_job("ours", queue="team")
        admin.put_job("theirs")
        page.goto(f"https://{admin.server}/ui/#/jobs")
        sign_in("x" * 40)
        expect(page.get_by_role("alert")).to_be_visible()
        sign_in(tenant["token"])
        expect(row(page, "ours")).to_have_count(1)
        expect(row(page, "theirs")).to_have_count(0)
        expect(page.locator("#identity span > *")).to_have_text(["team-token", "tenant"])
        expect(page.locator("#contact")).to_contain_text("live")
        assert tenant["token"] not in page.url + page.content() + page.evaluate("JSON.stringify(localStorage) + document.cookie")

        admin.request("PUT", "/v1/queues/org", {})
        admin.request("PATCH", "/v1/queues/team", {"parent": "org"})
        page.goto(f"https://{admin.server}/ui/#/queues")
        expect(main.locator(".branch")).to_have_text(["team"])

        page.goto(f"https://{admin.server}/ui/#/fleet")
        expect(main).to_contain_text("Your role may not read this view")
        page.keyboard.press("6")
        admin.put_job("later", queue="team")
        expect(row(page, "later")).to_have_count(1)
        page.keyboard.press("1")
        expect(main).to_contain_text("As team-token sees it")

        page.get_by_role("button", name="Sign out").click()
        expect(page.get_by_label("Token")).to_be_visible()
        assert page.evaluate("sessionStorage.length") == 0
        sign_in(tenant["token"])
        expect(main).to_contain_text("As team-token sees it")
        admin.request("DELETE", f"/v1/tokens/{tenant['token_id']}")
        expect(page.get_by_role("alert")).to_contain_text("expired or was revoked")
        expect(main).not_to_contain_text("As team-token sees it")
