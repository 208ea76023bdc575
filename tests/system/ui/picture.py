"""No test: makes the pictures in docs/pictures, from a development cluster with a made-up fleet.

tests/run system/ui/picture.py

The pictures use the font Inter (Debian: fonts-inter) if it is installed.
"""

import math

from harness import TOP, wait_for
from python.dev_cluster import dev_cluster

QUEUES = {
    "production": {"guaranteed": {"slots": 140}, "weight": 3},
    "streaming": {"parent": "production", "guaranteed": {"slots": 100}, "maximum": {"slots": 200}},
    "reports": {"parent": "production", "guaranteed": {"slots": 40}, "maximum": {"slots": 80}},
    "research": {"guaranteed": {"slots": 40}, "maximum": {"slots": 64}},
}
JOBS = [
    ("fraud-alerts", "streaming", 58),
    ("clickstream", "streaming", 44),
    ("sessions", "streaming", 22),
    ("daily-revenue", "reports", 27),
    ("training", "research", 84),
]


def fill(cluster):
    epochs = {}
    for number in range(20):
        name, labels = f"worker-{number + 1:02}", {"zone": "abc"[number % 3], "disk": "nvme" if number % 4 else "hdd"}
        epochs[name] = cluster.register(name, 16, labels=labels, total_profile={"cpu_cores": 16, "task_heap_memory": "64GiB"})
    cluster.request("PATCH", "/v1/queues", {"put": QUEUES})
    for version in (1, 2):
        for index, (job, queue, slots) in enumerate(JOBS):
            cluster.put_job(job, queue=queue)
            constraints = [f"zone!={'abc'[index % 3]}"] if index < 4 else []
            cluster.declare(job, version, [{"name": "tasks", "desired": slots * version // 2, "constraints": constraints}])
    wait_for("the grants", lambda: cluster.job("training")["slots_allocated"] == 64)
    for machine in cluster.items("/v1/task-managers"):
        name, ids = machine["task_manager_id"], [held["allocation_id"] for held in machine["allocations"]]
        cluster.request("POST", f"/v1/task-managers/{name}/confirm", {"epoch": epochs[name], "allocation_ids": ids})
    cluster.request("POST", "/v1/task-managers/worker-07/cordon", {})
    cluster.request("POST", "/v1/task-managers/worker-14/drain", {})


def vary_the_load(cluster, page, seconds):
    """Gives the plots something to show."""
    cluster.put_job("ad-hoc")
    for step in range(2 * seconds):
        held = cluster.allocations("ad-hoc")
        cluster.allocate("ad-hoc", round(20 + 16 * math.sin(step / 7)), mode="best_effort")
        cluster.release("ad-hoc", held)
        page.wait_for_timeout(500)


def test_take_the_pictures(browser):
    folder = TOP / "docs/pictures"
    with dev_cluster() as cluster:
        fill(cluster)
        page = browser.new_page(viewport={"width": 1400, "height": 680}, color_scheme="light")
        page.goto(f"http://{cluster.members('follower')[0]['api_addr']}/ui/#/fleet")
        page.locator(".machine").first.wait_for()
        page.locator("#contact.good").wait_for()
        page.screenshot(path=folder / "fleet.png")
        page.emulate_media(color_scheme="dark")
        page.set_viewport_size({"width": 1400, "height": 740})
        page.keyboard.press("1")
        cluster.dev("kill", "leader")
        page.locator("#failover").wait_for()
        cluster.dev("restart")
        vary_the_load(cluster, page, seconds=30)
        page.screenshot(path=folder / "cluster.png")
