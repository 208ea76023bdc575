"""The ApplicationMaster on a YARN with default settings, whose memory checks are in force."""

import json
import os
import re
import shutil
import statistics
import subprocess
import time
from pathlib import Path

from counterparts.hadoop import Hdfs
from counterparts.yarn import Yarn
from flink.clusters import fetch, step
from harness import PATIENCE_SECONDS, TOP, make_opener, wait_for

from .deployment import CONTAINER_USER, MEMORY_CHECKS, USER, Deployment, assert_refused, unix_time

GUIDE = (TOP / "docs/operating/yarn.md").read_text()


def start_cluster(sandbox) -> Deployment:
    return Deployment(Yarn(Hdfs(sandbox), settings=MEMORY_CHECKS))


def prepare_guide(cluster) -> None:
    flink = shutil.copytree(fetch("2.4"), cluster.home / "flink", dirs_exist_ok=True)
    cluster.env |= {"FLINK_HOME": str(flink), "YARN_USER": CONTAINER_USER}
    subprocess.run([TOP / "flink/build", flink, cluster.home / "examples.jar", TOP / "examples/flink"], check=True)
    cluster.write("alerts.yaml", re.search(r"(?s)```yaml\n(.*?)```", GUIDE)[1])


def follow(cluster, heading: str) -> None:
    """Runs the commands of a section of the guide, and looks for the output that it shows."""
    section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    for line in re.search(r"(?s)```console\n(.*?)```", section)[1].splitlines():
        if line.startswith("$ "):
            step(line)
            done = cluster.run("bash", "-c", line[2:])
            assert done.returncode == 0, done.stderr
        else:
            assert re.search(".*".join(map(re.escape, line.split("..."))), done.stdout + done.stderr), (line, done)


def test_the_guide_runs_a_batch_and_flink_and_returns_every_container(cluster):
    prepare_guide(cluster)
    follow(cluster, "Start the ApplicationMaster")
    cluster.wait_for_containers(1)

    for heading in ("Run a batch", "Run a Flink application"):
        follow(cluster, heading)
        wait_for("an empty pool", lambda: not cluster.workers())
        cluster.wait_for_containers(1)

    assert any("/savepoints/" in file and file.endswith("_metadata") for file in cluster.hdfs.files(f"/user/{USER}/flink"))
    assert not any("beyond the" in log.read_text() for log in cluster.sandbox.folder.glob("nodemanager-*.log"))
    follow(cluster, "Stop")
    cluster.stop_master()


def test_a_start_that_fails_names_the_cause_and_leaves_nothing(cluster):
    start = ["slotkeeper", "yarn", "start", "workers", "--secret-file", cluster.secret]
    assert_refused(cluster.run(*start), 2, "--master-token-file")
    assert_refused(cluster.try_start(secret=cluster.write("short", "short")), 2, "16 bytes")
    assert_refused(cluster.try_start(secret=cluster.write("long", "x" * 40_000)), 2, "32 KiB")
    assert_refused(cluster.try_start("--agent-config", "missing.toml"), 2, "missing.toml")
    assert_refused(cluster.run("slotkeeper", "yarn", "stop", "a/b"), 2, "lower-case")
    without_hadoop = ["env", "-u", "HADOOP_HOME", "PATH=/usr/bin:/bin", cluster.program]
    assert_refused(cluster.run(*without_hadoop, "yarn", "stop", "workers", "--yes"), 2, "Hadoop is missing")

    step("the program does not run on the nodes")
    broken = cluster.write("broken", "#!/bin/sh\necho the C library is too old >&2; exit 127\n")
    assert_refused(cluster.try_start("--program", broken), 1, "the C library is too old")

    step("the queue is unknown")
    assert_refused(cluster.try_start("--queue", "nowhere"), 1, "unknown queue: nowhere")
    cluster.put_pool("early", "--min", 1, "--max", 1)
    cluster.wait_for_cause("early", "unknown queue: nowhere")
    cluster.stop_master()

    step("the pool recovers with the next start")
    cluster.ensure_master()
    wait_for("a worker", lambda: cluster.workers("running"))
    assert_refused(cluster.try_start(), 1, f"runs already, as {cluster.application}")
    cluster.clear()


def test_a_refused_container_shows_the_reason_and_holds_up_no_other(cluster):
    cluster.ensure_master()
    cluster.put_pool("huge", "--min", 1, "--max", 1, profile="cpu=1,heap=9GiB")
    cluster.put_pool("gpu", "--min", 1, "--max", 1, "--device", "gpu=0")
    cluster.wait_for_cause("huge", "greater than maximum allowed allocation")
    cluster.wait_for_cause("gpu", "YARN has no resource `yarn.io/gpu`")

    step("sizes that YARN rounds to the same get one container each, and a label stays text")
    text = "$HOME `id` {{PWD}} <LOG_DIR> ü"
    cluster.put_pool("small", "--min", 2, "--max", 2, "--label", f"note={text}", profile="cpu=3,heap=300MiB")
    cluster.put_pool("medium", "--min", 2, "--max", 2, profile="cpu=0.5,heap=900MiB")
    wait_for("four workers", lambda: len(cluster.workers("running")) == 4)
    cluster.wait_for_containers(5)
    assert [agent["labels"].get("note") for agent in cluster.fleet.api("/v1/task-managers")["items"]].count(text) == 2
    cluster.clear()


def test_a_worker_beyond_its_memory_ends_with_its_work_and_shows_the_reason(cluster):
    cluster.ensure_master()
    cluster.put_pool("pool", "--max", 1)
    script = "import mmap, time; held = mmap.mmap(-1, 3 << 30); time.sleep(900)"
    cluster.fleet.cli("submit", "large", "--cpus", 1, "--", "python3", "-c", script)
    address = cluster.wait_for_log_address("pool", "beyond the 'VIRTUAL' memory limit")
    assert b"registered" in make_opener().open(address, timeout=PATIENCE_SECONDS).read()

    cluster.clear()
    wait_for("the work to end", lambda: not any(script in words for words in cluster.yarn.processes().values()))


def test_speed_and_size(cluster):
    """Checks that the ApplicationMaster fits its container, and prints its peak memory and the time that a start takes."""
    cluster.ensure_master()
    fleet, yarn, rounds = cluster.fleet, cluster.yarn, 15
    cluster.put_pool("many", "--min", 15, "--max", 15)
    wait_for("all workers", lambda: len(cluster.workers("running")) == 15)
    cluster.wait_for_containers(16)
    status = Path(f"/proc/{cluster.masters()[0]}/status").read_text()
    peak_mib = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) >> 10
    assert peak_mib < 512
    cluster.clear()

    ours, plain = [], []
    cluster.put_pool("pool", "--max", 1)
    for index in range(rounds):
        wait_for_phase(index / rounds)
        began = time.time()
        fleet.cli("submit", f"job-{index}", "--cpus", 1, "--", "true")
        (agent,) = wait_for("the worker", lambda: fleet.api("/v1/task-managers")["items"], interval=0.5)
        ours.append(unix_time(agent["registered_at"]) - began)
        wait_for("an empty pool", lambda: not cluster.workers() and not fleet.epochs())
    cluster.clear()

    # The default queue has room for only one ApplicationMaster.
    cluster.stop_master()
    for index in range(rounds):
        wait_for_phase(index / rounds)
        mark = cluster.home / f"started-{index}"
        application = yarn.submit(f"true >{mark}")
        wait_for("the container", mark.exists)
        plain.append(mark.stat().st_mtime - yarn.application(application)["startedTime"] / 1000)
        cluster.wait_for_containers(0)

    for name, times in (("from demand to a worker", ours), ("a container of `true`", plain)):
        step(f"{name}: median {statistics.median(times):.2f} s, {min(times):.2f} to {max(times):.2f} s")
    step(f"the ApplicationMaster with 15 workers: {peak_mib} MiB")


def wait_for_phase(fraction: float) -> None:
    """YARN places containers at a node's heartbeat, once a second. The samples must cover that second evenly."""
    time.sleep((fraction - time.time()) % 1)


def test_the_provider_contract(cluster, provider_tests):
    cluster.stop_master()
    worker = f'exec sh "{cluster.home}/${{SLOTKEEPER_ID%-*}}/worker.sh"'
    program = cluster.write("contract", f'#!/bin/sh\n[ "$1" != agent ] || {worker}\nexec {cluster.program} "$@"\n')
    cluster.ensure_master("--program", program)

    address = cluster.address()
    keys = {"url": address["url"], "ca_file": cluster.write("master.pem", address["ca"]), "secret_file": cluster.secret}
    cluster.write("keys.json", json.dumps(keys, default=str))
    env = {**os.environ, "TEST_YARN_FOLDER": str(cluster.home)}
    command = [provider_tests, "yarn_master::"]
    done = subprocess.run(command, env=env, capture_output=True, text=True, timeout=3 * PATIENCE_SECONDS, check=False)
    print(done.stdout, done.stderr, flush=True)
    assert re.search(r"test result: ok\. [1-9]", done.stdout)

    cluster.wait_for_containers(1)
    cluster.stop_master()
