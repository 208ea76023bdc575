"""The tests of `--image`."""

import json
import os
import subprocess
import tarfile
import time

import pytest
from harness import TOP, start_dev, wait_for

from .hub import Hub
from .lab import DEFAULT_USERS
from .registry import ARCHITECTURE, PASSWORD, Registry, debian_layer, entry, layer


def test_a_container_has_its_image_and_all_that_a_process_has(lab):
    for name in ("data", "out", "project"):
        (lab.folder / name).mkdir()
        (lab.folder / name).chmod(0o777)
    (lab.folder / "secret").write_text("canary")
    (lab.folder / "project/input").write_text("sent")
    mounts = [f"{lab.folder}/data:/data:ro", f"{lab.folder}/out:/out"]
    launcher = lab.launcher(mounts=mounts, token=True, env_files={"SECRET": str(lab.folder / "secret")})
    app = layer(entry("app/main", b"#!/bin/sh\necho $PWD $*", mode=0o755), entry("root/cached", b"model"))
    settings = {"Env": ["PATH=/app:/bin", "A=image", "B=image"], "Entrypoint": ["main"], "Cmd": ["default"], "WorkingDir": "/app"}
    lab.image = lab.registry.push("team/app:1", [lab.base, app, app], **settings)
    for runtime in ("crun", "runc"):
        lab.agent(runtime, {"box": launcher}, container_runtime=runtime)
        on = ["--on", runtime]
        done = lab.user.run("run", *on, "--image", lab.image)
        assert done.stdout == "/app default\n", done.stderr
        assert lab.prints("echo $A $B $SECRET; cat ~/cached", *on, "--env", "B=job") == "image job canary\nmodel"
        identity = lab.prints("id -u; id -g; whoami >/dev/null; test -s $SLOTKEEPER_TOKEN_FILE; touch /out/file /bin/new", *on)
        written = (lab.folder / "out/file").stat()
        assert identity == f"{written.st_uid}\n{written.st_gid}" and written.st_uid in DEFAULT_USERS
        closed = f"test ! -e /bin/new; test ! -e {lab.folder}/secret; if touch /data/x; then exit 1; fi"
        assert lab.prints(f"{closed}; grep CapEff /proc/self/status", *on).endswith("0" * 16)
        assert [lab.attempt(script, *on).returncode for script in ("exit 42", "kill -SEGV $$")] == [42, 139]
        limit = "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes"
        assert lab.prints(limit, *on, "--mem", "64M") == str(64 << 20)
        assert "65536" in lab.prints("df -k /dev/shm", *on, "--mem", "64M")
        lab.refuses("out of memory", *on, "--mem", "64M", script="dd if=/dev/zero of=/dev/null bs=200M count=1")
        lab.submit(
            runtime, "cat input >result; echo said", *on, "--file", lab.folder / "project/input", "--stdout", "/out/%j.log"
        )
        lab.wait(runtime)
        lab.user.cli("cp", f"{runtime}:result", lab.folder / "copy")
        assert ((lab.folder / "copy").read_text(), (lab.folder / f"out/{runtime}.log").read_text()) == ("sent", "said\n")
        wait_for("the containers' own files to go", lambda own=runtime: not list(lab.folder.glob(f"{own}/*/container")))
    lab.user.cli("submit", "lost", "--image", lab.image, "--stdout", "/log", "--", "true")
    assert "would be lost" in lab.user.run("wait", "job", "lost").stderr
    assert "the image lacks it" in lab.user.run("run", "--image", lab.image, "--", "python3").stderr


def test_the_containers_of_two_owners_share_an_image_but_no_user(lab):
    lab.agent(is_packaged=True)
    lab.submit("hers", "sleep 600", "--private-env", "--env", "KEY=canary")
    lab.wait_for_task("hers")
    look = ["run", "--image", lab.image, "--", "sh", "-c", "id -u; grep -sho 'KEY=canar[y]' /proc/[0-9]*/environ; true"]

    own, *seen = lab.user.output("exec", "hers", *look[3:]).split()
    (other,) = lab.tenant("colleague").output(*look).split()
    assert seen and own != other and int(other) in DEFAULT_USERS


def test_an_images_own_command_takes_options_and_loses_no_result(lab):
    lab.agent()
    settings = {"Entrypoint": ["sh", "-c", "echo $PWD $*", "sh"], "Cmd": ["default"], "WorkingDir": "/in/no/layer"}
    image = lab.registry.push("team/tool:1", [lab.base], **settings)
    assert lab.user.run("run", "--image", image, "--", "--epochs", 3).stdout == "/in/no/layer --epochs 3\n"
    lab.user.cli("submit", "job", "--image", image, "--file", lab.registry.ca)
    done = lab.user.run("wait", "job", "job")
    assert done.returncode == 1 and "runs in `/in/no/layer`" in done.stderr, done.stderr
    first, again = (lab.user.run("run", "named", "--image", image).stderr for _ in range(2))
    assert "keeps" not in first and f"keeps `{image}` at {lab.registry.pushed['digest']}" in again, (first, again)
    assert "output_removed" not in lab.attempt("true", image=image + "1").stderr


def test_a_wrong_name_or_login_fails_at_once_and_a_cached_image_stays_private(lab):
    (lab.folder / "wrong.json").write_text(json.dumps({"auths": {lab.registry.host: {"username": "team", "password": "no"}}}))
    launchers = {
        "box": lab.launcher(images_only=True),
        "anonymous": lab.launcher(registry_auth_file=None),
        "wrong": lab.launcher(registry_auth_file=lab.folder / "wrong.json"),
        "distrusting": lab.launcher(registry_ca_file=None),
    }
    lab.agent(launchers=launchers)
    pinned = f"{lab.registry.host}/team/base@{lab.registry.pushed['digest']}"
    lab.prints("true", "--launcher", "box")
    for image in (lab.image, pinned):
        lab.refuses("refuses the launcher's login", "--launcher", "anonymous", image=image)
        lab.refuses("refuses the launcher's login", "--launcher", "wrong", image=image)
    lab.refuses("registry_ca_file", "--launcher", "distrusting", image=lab.image)
    lab.refuses("is not among its `images`", "--launcher", "box", image=f"{lab.registry.host}/other/base")
    for verb in ("submit", "run"):
        assert "only work with an image" in lab.user.run(verb, "--launcher", "box", "--", "true").stderr
    lab.refuses("it is for linux/s390x", "--launcher", "box", image=lab.registry.push("team/other:1", [lab.base], "s390x"))
    lab.submit("typo", "true", "--launcher", "box", "--tasks", 1000, "--retries", 5, image=lab.image + "1")
    done = lab.user.run("wait", "job", "typo")
    assert done.returncode == 1 and "has no such image" in done.stderr and len(lab.attempts("typo")) <= 8, done.stderr
    assert PASSWORD not in (lab.folder / "agent.log").read_text()


def test_a_registry_with_a_token_service_and_redirects_serves_images_and_may_be_away(lab):
    lab.registry = hub = Hub(lab.sandbox)
    public, private = hub.push("team/public:1", [lab.base]), hub.push("team/private:1", [lab.base, layer(entry("own"))])
    (lab.folder / "wrong.json").write_text(json.dumps({"auths": {hub.host: {"username": "team", "password": "no"}}}))
    logins = {"box": hub.auth_file, "anonymous": None, "wrong": lab.folder / "wrong.json"}
    lab.agent(launchers={name: lab.launcher(registry_auth_file=file) for name, file in logins.items()})
    lab.prints("true", "--launcher", "anonymous", image=public)
    lab.prints("test -e /own", "--launcher", "box", image=private)
    for launcher in ("anonymous", "wrong"):
        lab.refuses("refuses the launcher's login", "--launcher", launcher, image=private)
    lab.refuses("has no such image", "--launcher", "anonymous", image=public + "1")
    for server, status in [("tokens", 503), ("tokens", 429), ("blobs", 503)]:
        job = f"{server}-{status}"
        image = hub.push(f"team/{job}:1", [lab.base, layer(entry(job))])
        hub.outage[server] = status
        lab.submit(job, f"test -e /{job}", "--launcher", "box", image=image)
        wait_for("the cause of the wait", lambda own=job: "the registry is away" in lab.user.run("jobs", "get", own).stdout)
        hub.outage[server] = None
        lab.wait(job)
        assert len(lab.attempts(job)) == 1


def test_a_pull_needs_no_head_resumes_and_takes_the_right_login(lab):
    lab.registry = hub = Hub(lab.sandbox)
    image = hub.push("team/private:1", [lab.base])
    keys = {"": PASSWORD, "access-token": "other", "refresh-token": "other"}
    logins = {f"https://{hub.host}/v1/{key}": {"username": "team", "password": secret} for key, secret in keys.items()}
    hub.auth_file.write_text(json.dumps({"auths": logins}))
    hub.is_unreliable = True

    lab.agent()
    assert lab.prints("echo whole", image=image) == "whole"


def test_all_retries_get_one_digest_although_the_tag_and_the_leader_change(lab):
    def push(version):
        lab.registry.push(f"team/app:{version}", [lab.base], Env=[f"VERSION={version}"])
        own = lab.registry.pushed | {"platform": {"os": "linux", "architecture": ARCHITECTURE}}
        lab.registry.push("team/app:other", [lab.base], "s390x")
        other = lab.registry.pushed | {"platform": {"os": "linux", "architecture": "s390x"}}
        index = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.index.v1+json", "manifests": [other, own]}
        lab.registry.push_manifest("team/app", "latest", index)
        return lab.registry.pushed["digest"]

    lab.agent("first")
    lab.image, digest = f"{lab.registry.host}/team/app", push("old")
    lab.submit("job", "echo $VERSION; test $SLOTKEEPER_ATTEMPT = 2")
    assert lab.user.run("wait", "job", "job").returncode == 1
    push("new")
    lab.agent("second")
    lab.fleet.cli("task-managers", "cordon", "first")
    lab.sandbox.kill(f"server-{lab.fleet.leader()}")
    assert digest in lab.user.run("jobs", "retry", "job").stderr
    assert lab.wait("job").split() == ["old"] and digest in lab.user.run("jobs", "get", "job").stdout
    assert lab.prints("echo $VERSION") == "new"


def test_a_pull_is_a_state_and_uses_up_neither_time_nor_a_retry_and_a_gang_starts_together(lab):
    lab.agent("warm", slots=1)
    lab.image = f"{lab.registry.host}/team/base@{lab.registry.pushed['digest']}"
    lab.prints("true")
    lab.agent("cold", slots=1)
    lab.registry.stop()
    lab.fleet.api("/v1/settings", "PATCH", {"confirm_timeout": "2s"})
    lab.submit("gang", "echo $RANK", "--gang", "--tasks", 2, "--time", "5s")
    began = time.monotonic()

    def is_waiting():
        shown = lab.user.run("jobs", "get", "gang").stdout
        return "the registry is away" in shown and "waiting for the other ranks" in shown and time.monotonic() > began + 7

    wait_for("both causes, beyond the time limit", is_waiting)
    lab.sandbox.kill(f"server-{lab.fleet.leader()}")
    wait_for("both causes from the new leader", is_waiting)
    assert lab.user.run("jobs", "tasks", "gang").stdout.count("pulling") == 2
    assert "still waits for its image" in lab.user.run("exec", "gang", "--task", 0, "--", "true").stderr
    lab.registry.start()
    lab.wait("gang")
    assert [attempt["attempt"] for attempt in lab.attempts("gang")] == [1, 1]


def test_a_layer_is_verified_pulled_once_and_kept_within_the_budget(lab):
    def push(name, mebibytes):
        return lab.registry.push(f"team/{name}:1", [lab.base, layer(entry(name, os.urandom(mebibytes << 20)))])

    lab.agent(launchers={"box": lab.launcher(), "other": lab.launcher(user="61003:61003")}, image_cache_size="64MiB")
    box, kept = ["--launcher", "box"], push("kept", 10)
    blobs = lab.registry.manifest["layers"]
    lab.submit("many", "true", *box, "--tasks", 8, image=kept)
    lab.submit("running", "until [ -e go ]; do sleep 0.1; done; wc -c </kept", "--launcher", "other", image=kept)
    lab.wait("many")
    lab.wait_for_task("running")
    assert [lab.registry.downloads(blob) for blob in blobs] == [1, 1]

    lab.fleet.restart_agent("agent")
    for number in range(3):
        lab.prints("true", *box, image=push(f"later{number}", 15))
        assert int(subprocess.check_output(["du", "-sm", lab.folder / "agent/images"]).split()[0]) <= 64
    lab.refuses("image_cache_size", *box, image=lab.registry.push("team/bomb:1", [layer(entry("zeros", bytes(99 << 20)))]))
    lab.user.run("exec", "running", "--", "touch", "go")
    assert lab.wait("running").split() == [str(10 << 20)]

    damaged = push("damaged", 1)
    file = lab.registry.file_of(lab.registry.manifest["layers"][1])
    whole = file.read_bytes()
    file.write_bytes(whole[:5000] + bytes([whole[5000] ^ 1]) + whole[5001:])
    lab.refuses("does not match its digest", *box, image=damaged)
    file.write_bytes(whole)
    lab.prints("test -s /damaged", *box, image=damaged)


def test_the_files_of_a_container_are_those_that_umoci_unpacks(lab):
    def folder(name):
        return entry(f"t/{name}", kind=tarfile.DIRTYPE)

    def file(name, content=b"", **keys):
        return entry(f"t/{name}", content, **keys)

    lower = layer(
        *map(folder, ["", "gone", "emptied", "emptied/deep", "to-file", "again"]),
        *(
            file(name, b"old")
            for name in ["gone/a", "emptied/a", "emptied/deep/a", "to-file/a", "to-folder", "again/a", "x", "y"]
        ),
        file("long" * 40 + "ü name", b"long", mode=0o755),
        file("hard", kind=tarfile.LNKTYPE, link="t/x"),
        file("soft", kind=tarfile.SYMTYPE, link="/t/y"),
        file("pipe", kind=tarfile.FIFOTYPE),
    )
    upper = layer(
        *(file(name) for name in [".wh.gone", ".wh.y", ".wh.again"]),
        *map(folder, ["", "emptied", "to-folder", "again"]),
        file("emptied/+first", b"new"),
        file("emptied/.wh..wh..opq"),
        *(file(name, b"new") for name in ["to-file", "to-folder/a", "again/b", "x"]),
    )
    many = [layer(folder(""), file(f"number{number}", b"n")) for number in range(120)]
    lab.agent(launchers={"box": lab.launcher(images=["*"])})
    image = Registry(lab.sandbox, name="public").push("tricky:1", [lab.base, lower, upper, *many])
    subprocess.run(["skopeo", "copy", "-q", "--src-tls-verify=false", f"docker://{image}", f"oci:{lab.folder}/oci:1"], check=True)
    subprocess.run(["umoci", "unpack", "--image", f"{lab.folder}/oci:1", lab.folder / "umoci"], check=True)
    listing = """cd /t; find . -exec stat -c '%N %F %a' {} + | sort
        find . -type f -exec md5sum {} + | sort; find . -type f -exec stat -c '%n %Y' {} + | sort"""
    inside = ["unshare", "--mount-proc", "--root", lab.folder / "umoci/rootfs", "/bin/sh", "-ec", listing]
    (lab.folder / "umoci/rootfs/proc").mkdir()
    expected = subprocess.check_output(inside, env={"PATH": "/bin:/usr/bin"}, text=True)
    assert lab.prints(listing, image=image) == expected.strip() and "+first" in expected


CDI = """---
cdiVersion: 0.5.0
kind: lab.test/gpu
containerEdits:
  env: [NVIDIA_VISIBLE_DEVICES=void]
  mounts:
  - {hostPath: FOLDER/driver, containerPath: /opt/libdriver.so, options: [ro, nosuid, nodev, bind]}
  hooks:
  - hookName: createContainer
    path: /bin/sh
    args: [sh, -c, 'ln -s /opt/libdriver.so "$(grep -o ''"bundle": *"[^"]*'' | cut -d\\" -f4)/root/hooked"']
    env: [PATH=/usr/bin:/bin]
devices:
- {name: "0", containerEdits: {deviceNodes: [{path: /dev/gpu0, hostPath: /dev/zero}]}}
- {name: "1", containerEdits: {deviceNodes: [{path: /dev/gpu1, hostPath: /dev/zero}]}}
"""


def gpus(lab):
    """The keys of an agent with two stand-in GPUs. Like NVIDIA's, the hook finds the container by its input."""
    (lab.folder / "cdi").mkdir()
    (lab.folder / "driver").write_text("driver")
    (lab.folder / "cdi/lab.yaml").write_text(CDI.replace("FOLDER", str(lab.folder)))
    return {"devices": {"gpu": [0, 1]}, "cdi_dirs": [str(lab.folder / "cdi")]}


def test_a_container_gets_only_its_own_gpu_and_never_none_in_silence(lab):
    lab.agent(**gpus(lab))
    lab.submit("holder", "sleep 600", "--gpus", 1)
    lab.wait_for_task("holder")
    shown = "head -c 1 /dev/gpu* >/dev/null; echo /dev/gpu* $CUDA_VISIBLE_DEVICES $NVIDIA_VISIBLE_DEVICES; cat /hooked"
    assert lab.prints(shown, "--gpus", 0.5) == "/dev/gpu1 0 void\ndriver"
    assert lab.prints("echo /dev/gpu* /opt/*") == "/dev/gpu* /opt/*"
    (lab.folder / "cdi/lab.yaml").unlink()
    lab.refuses("no CDI specification has the GPU `1`", "--gpus", 1)


def test_an_agent_without_a_runtime_says_so_and_gets_no_image_and_a_requirement_keeps_its_own(lab):
    lab.agent("bare", container_runtime="no-such-runtime")
    assert "gets no work with an image" in (lab.folder / "bare.log").read_text()
    lab.refuses("no runtime is installed")
    lab.agent("able")
    lab.submit("batch", "true", "--tasks", 12)
    lab.wait("batch")
    assert {attempt["task_manager_id"] for attempt in lab.attempts("batch")} == {"able"}
    lab.user.cli("jobs", "put", "service")
    line = ["--name", "web", "--desired", 1, "--launcher", "box", "--image", lab.image, "--", "sleep", 600]
    lab.user.cli("requirements", "put", "service", *line)
    lab.wait_for_task("service")
    held = lab.fleet.allocations("service").keys()
    (lab.folder / "read.json").write_text(json.dumps(lab.user.cli("requirements", "get", "service")))
    lab.user.cli("requirements", "put", "service", "--file", lab.folder / "read.json")
    assert lab.user.run("exec", "service", "--", "test", "-e", "/bin/busybox").returncode == 0
    assert lab.fleet.allocations("service").keys() == held


def test_a_pool_grows_from_zero_for_an_image_from_python_and_for_a_shell(lab):
    image = Registry(lab.sandbox, name="public").push("base:1", [lab.base], Cmd=["readlink", "/bin/sh"])
    dev = start_dev(lab.sandbox, "--task-managers", 0, "--allow-commands", "--data-dir", lab.folder / "dev")
    dev.cli(
        "pools", "put", "boxes", "--provider", "local", "--max", 1, "--idle-timeout", "1s", "--total-profile", "cpu=2,heap=1GiB"
    )
    script = f"import slotkeeper; slotkeeper.Client({dev.servers!r}).submit('job', image={image!r})"
    subprocess.run(["python3", "-Bc", script], env=os.environ | {"PYTHONPATH": TOP / "clients/python"}, check=True)
    dev.cli("wait", "job", "job")
    assert dev.run("logs", "job").stdout.split() == ["busybox"]
    wait_for("the worker to go", lambda: dev.cli("pools", "workers") == [])
    assert dev.run("shell", "--image", image, "--", "readlink", "/bin/sh").stdout == "busybox\n"


def test_the_tests_of_launched_work_pass_in_containers(lab, program_tests):
    image = Registry(lab.sandbox, name="public").push("debian:1", [debian_layer()])
    subjects = ["attempts", "endings", "launchers", "machines", "output", "saving", "store", "streams", "survival"]
    filters = [f"server::{subject}" for subject in subjects]
    # These expect the machine's numbers of GPUs, and have no CDI specification. The test of a slot's own GPU covers that.
    filters += ["--skip=a_launched_process_sees_only_its_own_devices", "--skip=work_gets_a_home_a_user_its_threads"]
    subprocess.run([program_tests, *filters], env=os.environ | {"TEST_IMAGE": image}, check=True)


@pytest.mark.parametrize("is_packaged", [False, True], ids=["root", "packaged"])
def test_a_set_up_runs_once_in_each_image_and_its_result_is_read_only(lab, is_packaged):
    lab.agent(is_packaged=is_packaged)
    install = 'cd "$SLOTKEEPER_SETUP_DIR"; mkdir bin; echo "echo $(cat /version /proc/sys/kernel/random/uuid | xargs)" >bin/tool'
    setup = ["--setup", f"{install}; chmod +x bin/tool; touch /left"]
    use = 'tool; test ! -e /left; if chmod u+w "$SLOTKEEPER_SETUP_DIR/bin/tool"; then exit 1; fi'

    # The tag stays the same.
    for version in ("old", "new"):
        image = lab.registry.push("team/app:1", [lab.base, layer(entry("version", f"{version}\n".encode()))])
        first, second = (lab.prints(use, *setup, image=image) for _ in range(2))
        assert first == second and first.startswith(f"{version} ")
