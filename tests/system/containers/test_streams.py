"""The tests of terminals, tokens and shares of streams, and the notebook of the manual."""

import json
import re
import shlex
import socket
import subprocess
from pathlib import Path
from urllib.error import HTTPError

import pytest
from harness import TOP, free_ports, http, tools, wait_for

from .lab import Terminal
from .registry import debian_layer, pack
from .test_images import gpus

PYTORCH = tools.TOOLS / "notebook"


def runs(word):
    """The test has a process namespace of its own."""
    return subprocess.run(["pgrep", "-fx", word], capture_output=True, check=False).returncode == 0


def test_a_terminal_has_its_size_signals_and_status_in_a_process_and_in_a_container(lab):
    lab.agent()
    uid = lab.prints("id -u")
    for options in ([], ["--image", lab.image]):
        shell = Terminal(lab.sandbox, lab.through_follower().command("shell", "--mem", "64M", *options))
        shell.expect("ends with this shell, or after 1h")
        shell.type("echo size=$(stty size) $(test -c $(tty) && id -u)\n")
        shell.expect(f"size=31 101 {uid}")
        shell.resize(40, 120)
        shell.type("until [ \"$(stty size)\" = '40 120' ]; do sleep 0.1; done; echo re''sized; sleep 701\n")
        shell.expect("resized")
        wait_for("the command", lambda: runs("sleep 701"))
        shell.type("\x03")
        wait_for("Ctrl-C to end it", lambda: not runs("sleep 701"))
        shell.type("sleep 702 & exit 5\n")
        assert shell.status() == 5 and not runs("sleep 702") and lab.user.cli("allocations", "list") == []

    lab.submit("job", "sleep 600", "--mem", "64M")
    lab.wait_for_task("job")
    done = lab.user.run("exec", "job", "--", "dd", "if=/dev/zero", "of=/dev/null", "bs=200M", "count=1")
    assert done.returncode == 137 and "out of memory" in done.stderr, done.stderr

    killed = Terminal(lab.sandbox, lab.user.command("shell", "--name", "killed", "--", "sleep", 703))
    wait_for("the shell", lambda: runs("sleep 703"))
    killed.process.kill()
    wait_for("its process and its slot to go", lambda: not runs("sleep 703") and not runs("sleep 2147483647"))


def test_a_stream_is_audited_outlasts_a_handover_and_ends_with_its_token_or_its_server(lab):
    lab.agent()
    lab.submit("job", "sleep 600")
    lab.wait_for_task("job")
    lab.fleet.api("/v1/queues/other", "PUT", {})
    assert "no job" in lab.tenant("stranger", "other").run("exec", "job", "--", "true").stderr
    assert "only its owner" in lab.tenant("colleague").run("exec", "job", "--", "true").stderr

    second_token = lab.tenant("guest", user="team")
    guest = Terminal(lab.sandbox, second_token.command("exec", "job", "-t", "--", "sh", "-c", "echo ready; exec cat -u"))
    guest.expect("ready")
    lab.fleet.cli("transfer-leadership")
    guest.type("still there\n")
    guest.expect("still there\r\nstill there")
    (token,) = (token for token in lab.fleet.api("/v1/tokens")["items"] if token["name"] == "guest")
    lab.fleet.api(f"/v1/tokens/{token['token_id']}", "DELETE")
    guest.expect("the token was revoked")
    assert guest.status() == 3
    wait_for("its process to go", lambda: not runs("cat -u"))
    lines = [json.loads(line) for line in (lab.folder / "audit.log").read_text().splitlines()]
    uses = {(line["actor"], line["outcome"]) for line in lines if line["path"] == "/v1/jobs/job/exec"}
    assert {("guest", "done"), ("stranger", "denied")} <= uses

    cut = Terminal(lab.sandbox, lab.through_follower().command("exec", "job", "-t", "--", "sleep", 704))
    wait_for("the command", lambda: runs("sleep 704"))
    lab.sandbox.kill(f"server-{lab.fleet.leader()}")
    cut.expect("has broken")
    assert cut.status() == 3
    wait_for("its process to go", lambda: not runs("sleep 704"))
    lab.wait_for_task("job")


def test_a_tenant_that_has_its_share_of_streams_leaves_room_for_another(lab):
    lab.agent()
    lab.fleet.api("/v1/queues/other", "PUT", {})
    other = lab.tenant("other", "other")
    other.cli("submit", "theirs", "--", "sleep", 600)
    lab.submit("job", "sleep 600")
    lab.wait_for_task("job")
    with socket.create_server(("127.0.0.1", 0), backlog=2048) as remote, lab.forwarded("job", remote.getsockname()[1]) as port:
        held = []

        def is_refused():
            for _ in range(64):
                if len(held) < 1024:
                    held.append(socket.create_connection(("127.0.0.1", port)))
            return "share" in lab.user.run("exec", "job", "--", "true").stderr

        wait_for("the share to be used up", is_refused)
        assert other.run("exec", "theirs", "--", "true").returncode == 0
        for connection in held:
            connection.close()


def pytorch_image(lab):
    """More than 1 GiB, with PyTorch and Jupyter."""
    layers = [debian_layer(), pack(PYTORCH, lab.folder / "layer.tar")]
    return lab.registry.push("team/pytorch:1", layers, Env=[f"PATH={PYTORCH}/bin:/usr/bin"])


def test_the_notebook_of_the_manual_runs_pytorch_with_loader_workers_on_a_share_of_a_gpu(lab, notebook):
    lab.agent(**gpus(lab))
    image = pytorch_image(lab)
    page = (TOP / "docs/guides/containers.md").read_text().split("## A notebook")[1].split("```")[1]
    page = re.sub(r"--image \S+", f"--image {image}", page.replace("\\\n", "")).replace("$HOME", str(lab.folder))
    subprocess.run(["sh", "-ec", page.split("slotkeeper submit")[0].removeprefix("sh")], check=True)
    token = (lab.folder / "jupyter.token").read_text().strip()
    submit, logs, forward = (shlex.split(line, comments=True)[1:] for line in page.splitlines() if line.startswith("slotkeeper"))
    lab.user.cli(*submit)
    colleague, logs = lab.tenant("colleague"), [word for word in logs if word != "--follow"]
    wait_for("the address", lambda: "is running at" in colleague.run(*logs).stdout, 900)
    assert int(subprocess.check_output(["du", "-sm", lab.folder / "agent/images"]).split()[0]) > 1024
    with lab.forwarded(forward[1], forward[2].split(":")[1], lab.through_follower()) as port:
        cell = (
            "import os, torch; from torch.utils.data import DataLoader\n"
            "batches = DataLoader(torch.ones(8, 5_000_000), batch_size=4, num_workers=2)\n"
            "print(int(sum(batch.double().sum() for batch in batches)), os.path.exists('/dev/gpu0'))"
        )
        client = [PYTORCH / "bin/python", Path(__file__).with_name("notebook.py"), str(port), token, cell]
        assert subprocess.check_output(client, text=True, timeout=600).split() == ["40000000", "True"]
        with pytest.raises(HTTPError, match="403"):
            http(f"http://127.0.0.1:{port}/api/kernels")
    assert token not in colleague.output(*logs) + colleague.output("logs", "notebook") + colleague.output(
        "jobs", "get", "notebook"
    )


def test_flink_ui_reaches_a_container_of_another_user_through_an_agent_without_root(lab):
    lab.agent(is_packaged=True)
    job = "flink.demo.jobmanagers"
    (port,) = free_ports(1)
    lab.submit(job, f"echo 7 >config; exec busybox httpd -f -p 127.0.0.1:{port}")
    lab.wait_for_task(job)

    (allocation,) = lab.fleet.allocations(job)
    election = "/v1/elections/flink.demo"
    won = lab.user.api(f"{election}/campaign", "POST", {"candidate": "a", "lease": "1h", "allocation_id": allocation})
    lab.user.api(f"{election}/records/leader.rest", "PUT", {"term": won["term"], "value": f"session http://127.0.0.1:{port}"})

    command = lab.through_follower().command("--output", "json", "flink", "ui", "demo")
    url = json.loads(lab.sandbox.start("ui", command, stdout=subprocess.PIPE).stdout.readline())["url"]
    assert http(f"{url}config", timeout=60) == 7
