"""An application over time: metrics, scaling, many upgrades, and the guide."""

import json
import os
import re
import shutil
import urllib.parse
from pathlib import Path

from flink.clusters import step
from flink.test_autoscaling import QUICK
from flink.test_guide import follow
from harness import PROGRAM, TARGET, TOP, Sandbox, free_ports, http, wait_for

from .production import Counts, Site, Systems, prepared
from .test_exactly_once import storage_away

REPORTER = {"metrics.reporter.prom.factory.class": "org.apache.flink.metrics.prometheus.PrometheusReporterFactory"}


def start_prometheus(site: Site) -> str:
    token = site.create_token("prometheus", "--role", "viewer")
    discovery = {"url": f"https://{site.servers[0]}/v1/discovery/prometheus", "refresh_interval": "3s"}
    discovery |= {"authorization": {"type": "Bearer", "credentials_file": str(token)}, "tls_config": {"ca_file": str(site.ca)}}
    file, address = site.sandbox.folder / "prometheus.yml", f"127.0.0.1:{free_ports(1)[0]}"
    file.write_text(
        json.dumps({"scrape_configs": [{"job_name": "flink", "scrape_interval": "5s", "http_sd_configs": [discovery]}]})
    )
    options = ["--config.file", file, "--storage.tsdb.path", file.with_name("tsdb"), "--web.listen-address", address]
    site.sandbox.start("prometheus", ["prometheus", *options])
    return address


def wait_until_scraped(prometheus: str, app: Counts) -> None:
    query = urllib.parse.quote('{__name__=~"flink_.*_Status_JVM_Threads_Count", application="app"}')

    def scraped() -> dict:
        series = http(f"http://{prometheus}/api/v1/query?query={query}")["data"]["result"]
        return {each["metric"]["allocation"]: each["metric"]["role"] for each in series}

    expected = dict.fromkeys(app.jobmanagers(), "jobmanager") | dict.fromkeys(app.taskmanagers(), "taskmanager")
    wait_for(f"the metrics of {expected}", lambda: scraped() == expected, interval=2)


def test_prometheus_scrapes_every_process_across_an_upgrade(sandbox: Sandbox, systems: Systems) -> None:
    site, app = prepared(sandbox, systems, "2.4", "s3a", config=REPORTER)
    prometheus = start_prometheus(site)
    app.fail("takes a folder for a file", storage_dir="s3p://bucket/presto")
    for _ in range(2):
        assert app.apply(args=app.version())["application"]["warning"] is None
        wait_until_scraped(prometheus, app)


def test_the_autoscaler_follows_the_lag_behind_a_transactional_producer(sandbox: Sandbox, systems: Systems) -> None:
    scaling = {"mode": "on", "window": "24s", "scale_down_after": "36s", "catch_up": "30s"}
    _, app = prepared(sandbox, systems, "2.4", "s3a", slots=8, autoscale=scaling, config=QUICK)
    # A subtask reads 50 records a second. It fetches few, so that the rest is Kafka's lag.
    app.apply(args=app.version("delay=20", "max.poll.records=10"), config={"taskmanager.memory.managed.size": "128m"})

    def sizes() -> list[int]:
        decisions = (app.verb("get")["application"]["scaling"] or {}).get("decisions", [])
        return [vertex["to"] for each in decisions for vertex in each["vertices"] if "Source" in vertex["name"]]

    step("the input needs more subtasks than there are partitions")
    app.traffic.set_rate(220, transaction_seconds=2)
    wait_for("the limit", lambda: "4 partitions" in json.dumps(app.verb("get")["application"]["scaling"]), interval=3)
    wait_for("four subtasks", lambda: 4 in sizes(), interval=3)

    step("little input, in bursts")
    app.traffic.set_rate(25, transaction_seconds=5)
    wait_for("fewer subtasks", lambda: sizes()[-1] < 4, seconds=480, interval=3)
    assert max(sizes()) == 4
    app.traffic.check_exact()


def memory_mib(pid: int) -> int:
    return int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) >> 10


def test_many_upgrades_leave_the_controller_small_and_the_storage_clean(sandbox: Sandbox, systems: Systems) -> None:
    site, app = prepared(sandbox, systems, "2.4", "s3a", stable_after="0s", savepoints={"keep": 1})
    entropy = {"s3.entropy.key": "_entropy_", "execution.checkpointing.dir": f"{app.keys['storage_dir']}/_entropy_/checkpoints"}
    assert app.apply(config=entropy)["application"]["warning"] is None
    controller, sizes = site.pid_of(app.controller()), []

    for index in range(int(os.environ.get("SLOTKEEPER_FLINK_UPGRADES", "50"))):
        app.apply(args=app.version(), upgrade="savepoint" if index % 10 == 0 else "last_state")
        sizes.append(memory_mib(controller))
        step(f"upgrade {index + 1}: the controller has {sizes[-1]} MiB")
    assert sizes[-1] < 1.1 * sizes[len(sizes) // 2]

    step("a clean-up that waits for the storage holds up no request")
    with storage_away(systems, app):
        app.apply(keep_state_for="1s")
        children = Path(f"/proc/{controller}/task")
        wait_for("the clean-up", lambda: any(file.read_text() for file in children.glob("*/children")))
        app.apply("--wait", "1m", keep_state_for="2s")
    app.wait_for_clean_up()
    assert sum("/savepoints/" in name and "_metadata" in name for name in app.remote.files(app.keys["storage_dir"])) == 1
    app.traffic.check_exact()


def test_the_guide_to_fraud_detection_prints_what_it_shows(sandbox: Sandbox) -> None:
    # The guide edits its example, so it gets a copy of those parts of the repository.
    top = sandbox.folder / "repository"
    shutil.copytree(TOP / "examples/fraud", top / "examples/fraud")
    (top / "target").mkdir()
    for name, target in {"flink": TOP / "flink", "tests": TOP / "tests", "target/slotkeeper": Path(PROGRAM).resolve()}.items():
        (top / name).symlink_to(target)
    variables = os.environ | {"PATH": f"{top}/target:{os.environ['PATH']}", "SLOTKEEPER_BIN": f"{top}/target/slotkeeper"}
    variables["CARGO_TARGET_DIR"] = str(TARGET.resolve())

    sandbox.start("example", ["examples/fraud/run"], cwd=top, env=variables)
    for text in ("accepted", "ALERT"):
        sandbox.wait_until_ready("example", lambda text=text: text in (sandbox.folder / "example.log").read_text())
    follow("flink/production.md", top, variables)

    # Every hundredth payment is a fraud.
    payments = [int(number) for number in re.findall(r"payment (\d+)", (top / "target/fraud/alerts.log").read_text())]
    assert payments == list(range(100, 100 * len(payments) + 1, 100)), payments
