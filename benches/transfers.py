"""Measures uploads over a slow link, and the processor time of `cp`, for `replication`."""

from __future__ import annotations

import os
import statistics
import subprocess
import time
from pathlib import Path

from common import Cluster, run
from harness import HUB, Sandbox, Security, add_hub, add_machine, throttle, wait_for

MIB = 1 << 20
AGENT = ["--slots", 1, "--isolation", "off", "--allow-commands", "--log", "error"]
BUCKET_HOST = "10.78.0.2"


def start_bucket(sandbox: Sandbox) -> str:
    """Starts SeaweedFS on a machine of its own, and returns the hub's end of its link."""
    machine = add_machine(sandbox, "bucket", BUCKET_HOST)
    endpoint = f"http://{BUCKET_HOST}:8333"
    os.environ.update(AWS_ACCESS_KEY_ID="test", AWS_SECRET_ACCESS_KEY="test-secret", AWS_ENDPOINT=endpoint)
    options = f"-dir {sandbox.folder} -ip {BUCKET_HOST} -s3 -master.volumeSizeLimitMB 256"
    sandbox.start("weed", [*machine.prefix, "weed", "server", *options.split()], env=os.environ)

    signed = "--aws-sigv4 aws:amz:us-east-1:s3 --user test:test-secret -H x-amz-content-sha256:UNSIGNED-PAYLOAD"
    create = f"curl --silent --fail --noproxy * {signed} -X PUT {endpoint}/bucket"
    wait_for("the bucket", lambda: subprocess.run(create.split()).returncode == 0)
    return machine.port


def upload(workers: int, mebibytes: int, megabits: int, has_bucket: bool) -> None:
    """The slow link lies before the bucket, or else between the workers and the servers."""
    with Sandbox() as sandbox:
        names = [f"w{number}" for number in range(workers)]
        remote = add_machine(sandbox, f"workers{workers}-{megabits}", "10.78.0.1")
        bucket_port = start_bucket(sandbox) if has_bucket else None
        options = ["--store", "s3://bucket/store"] if has_bucket else []
        servers = Cluster(sandbox, Security.INVITATIONS, host=HUB, machines=dict.fromkeys(names, remote), server_options=options)
        for name in names:
            servers.start_agent(name, AGENT)
        link = throttle(bucket_port, megabits) if bucket_port else throttle("eth0", megabits, remote.prefix)
        term = servers.api("/v1/cluster")["term"]

        began = time.monotonic()
        script = f"head -c {mebibytes}M /dev/urandom >out"
        run(servers.command("submit", "job", "--tasks", workers, "--require-result", "out", "--", "sh", "-c", script))
        run(servers.admin.command("wait", "job", "job", "--timeout", "10m"))
        seconds, total = time.monotonic() - began, workers * mebibytes * MIB

        repeated = len(servers.cli("jobs", "tasks", "job", "--attempts")) - workers
        print(
            f"{workers} workers with {mebibytes} MiB, {megabits} Mbit/s{' to S3' * has_bucket}: {seconds:.1f} s, which is "
            f"{seconds / (total * 8 / megabits / 1e6):.2f} times what the link needs; {link.sent_bytes() / total:.2f} times the "
            f"bytes; {servers.api('/v1/cluster')['term'] - term} elections; {repeated} repeated tasks",
            flush=True,
        )


def links() -> None:
    """Must run in a network namespace of its own."""
    add_hub()
    upload(20, 16, 100, has_bucket=False)
    upload(100, 4, 100, has_bucket=False)
    upload(20, 16, 20, has_bucket=True)


def processor_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def copy_cost(runs: int) -> None:
    with Sandbox() as sandbox:
        servers = Cluster(sandbox, Security.INVITATIONS)
        servers.start_agent("w", AGENT)
        run(servers.command("submit", "job", "--require-result", "out", "--", "sh", "-c", "head -c 256M /dev/urandom >out"))
        run(servers.admin.command("wait", "job", "job", "--timeout", "10m"))
        sandbox.stop("w")
        wait_for("the copies", lambda: {copy["state"] for copy in servers.api("/v1/store")["copies"]} == {"complete"})

        leader = sandbox.processes[f"server-{servers.leader()}"].pid
        costs = []
        for _ in range(runs):
            before = processor_seconds(leader)
            servers.ask("cp job:out", str(sandbox.folder / "copy"))
            costs.append(processor_seconds(leader) - before)
        print(f"cp of 256 MiB: {statistics.median(costs):.2f} s of the leader's processor ({min(costs):.2f} to {max(costs):.2f})")
