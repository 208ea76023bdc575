"""Images and streams on three servers with TLS, as a tenant. Run it through `benches/containers`."""

import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness import Sandbox
from lab import Lab, Terminal
from registry import PASSWORD, USER
from streams import pytorch_image

TASKS = 100
RUNS = 20
KEYS = 500
GIB = 1 << 30


def seconds(work: Callable[[], object]) -> float:
    began = time.monotonic()
    work()
    return time.monotonic() - began


def quietly(*words: object) -> None:
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL)


def start(lab: Lab) -> None:
    """Tasks run one after the other, so the time of a batch is the sum of theirs."""
    lab.agent(slots=1)
    lab.prints("true")

    def task_ms(*options: str) -> float:
        job = lab.user.cli("submit", "--tasks", TASKS, "--hold", *options, "--", "true")["job_id"]
        return seconds(lambda: (lab.user.cli("jobs", "resume", job), lab.user.cli("wait", "job", job))) * 1000 / TASKS

    pairs = [(task_ms(), task_ms("--image", lab.image)) for _ in range(3)]
    plain, boxed = (statistics.median(column) for column in zip(*pairs, strict=True))
    (lab.folder / "containers.conf").write_text('[containers]\ndefault_ulimits = []\n[engine]\nevents_logger = "none"\n')
    os.environ["CONTAINERS_CONF"] = str(lab.folder / "containers.conf")
    # crun refuses a machine with controllers in both versions of cgroups. This run has its own mounts.
    subprocess.run(["umount", "--quiet", "/sys/fs/cgroup/unified"], check=False)
    podman = ["podman", "--cgroup-manager=cgroupfs", "--runtime=crun", "--storage-driver=overlay"]
    podman += [f"--{option}={lab.folder}/podman/{option}" for option in ("root", "runroot", "tmpdir")]
    quietly(*podman, "pull", "-q", "--tls-verify=false", "--authfile", lab.registry.auth_file, lab.image)
    theirs = statistics.median(
        seconds(lambda: quietly(*podman, "run", "--rm", "--network=host", lab.image, "true")) for _ in range(RUNS)
    )
    subprocess.run(["umount", "--quiet", "--recursive", f"{lab.folder}/podman/root/overlay"], check=False)
    print(f"a task: {plain:.1f} ms, with a cached image {boxed:.1f} ms; podman run {theirs * 1000:.0f} ms")
    print(f"  the image costs {(boxed - plain) / (theirs * 1000):.3f} of podman's time")


def memory_mib(pid: int, field: str) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) >> 10


def pull(lab: Lab) -> None:
    lab.agent()
    image = pytorch_image(lab)
    packed = sum(blob["size"] for blob in lab.registry.manifest["layers"]) >> 20
    agent = lab.sandbox.processes["agent"].pid
    before = memory_mib(agent, "VmRSS")
    os.sync()
    ours = seconds(lambda: lab.prints("true", image=image))
    more = memory_mib(agent, "VmHWM") - before
    unpacked = subprocess.check_output(["du", "-sm", lab.folder / "agent/images"], text=True).split()[0]
    os.sync()
    layout = f"{lab.folder}/oci:1"
    login = ["--src-tls-verify=false", f"--src-creds={USER}:{PASSWORD}"]
    copied = seconds(lambda: quietly("skopeo", "copy", "-q", *login, f"docker://{image}", f"oci:{layout}"))
    theirs = copied + seconds(lambda: quietly("umoci", "raw", "unpack", "--image", layout, lab.folder / "umoci"))
    print(f"a pull of {packed} MiB, unpacked {unpacked} MiB: {ours:.1f} s, and {more} MiB more in the agent")
    print(f"  skopeo and umoci: {theirs:.1f} s; {ours / theirs:.2f} times")


def streams(lab: Lab) -> None:
    lab.agent()
    lab.submit("job", "sleep 600")
    lab.wait_for_task("job")
    follower = lab.through_follower()
    terminal = Terminal(lab.sandbox, follower.command("exec", "job", "-t", "--", "sh", "-c", "echo ready; exec cat"))
    terminal.expect("ready")
    echoes = sorted(seconds(lambda: (terminal.type("x"), terminal.expect("x"))) * 1000 for _ in range(KEYS))
    print(f"a key's echo through a follower: median {echoes[KEYS // 2]:.2f} ms, p99 {echoes[KEYS * 99 // 100]:.2f} ms")

    def send(connection: socket.socket) -> None:
        with connection:
            for _ in range(GIB >> 20):
                connection.sendall(bytes(1 << 20))

    term = lab.fleet.api("/v1/cluster")["term"]
    with socket.create_server(("127.0.0.1", 0)) as remote, lab.forwarded("job", remote.getsockname()[1], follower) as port:
        local = socket.create_connection(("127.0.0.1", port))
        began = time.monotonic()
        with ThreadPoolExecutor() as pool:
            pool.submit(send, remote.accept()[0])
            assert sum(map(len, iter(lambda: local.recv(1 << 20), b""))) == GIB
        took = time.monotonic() - began
    elections = lab.fleet.api("/v1/cluster")["term"] - term
    print(f"1 GiB through port-forward and a follower: {took:.1f} s, {elections} elections")


for name in sys.argv[1:] or ["start", "pull", "streams"]:
    with Sandbox() as sandbox:
        {"start": start, "pull": pull, "streams": streams}[name](Lab(sandbox))
