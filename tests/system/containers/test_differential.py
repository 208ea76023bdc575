"""Runs the same work directly or under Podman, and as a job. docs/guides/batch.md and containers.md list what may differ."""

import os
import subprocess
from pathlib import Path

from cluster.secured import PATH

from .lab import WORK_USER
from .registry import entry, layer

PROJECT = r"""
mkdir data empty built
echo one >data/a.txt; echo two >data/b.txt; echo odd >'naïve name.txt'; echo packed | gzip >old.gz
printf 'sim: sim.in\n\tcp $< $@\nfresh: sim.in\n\tdate >$@\nbuilt: sim.in\n\tcp $< $@\n' >Makefile
echo 'echo old' >sim; echo 'echo new' >sim.in; touch fresh private locked; ln -s sim link
printf '#!/bin/sh\necho "$1"\n' >run.sh; chmod 750 run.sh; chmod 600 private; chmod 444 locked
echo 'def main(): print("tool")' >tool.py
echo 'int puts(const char *); int main(void) { puts("c"); }' >hello.c
echo 'class Hello { public static void main(String[] words) { System.out.println("java"); } }' >Hello.java
touch -d '2 hours ago' sim built data/a.txt; touch -d '1 hour ago' sim.in; tar -cf old.tar data
"""
UID, GID = map(int, WORK_USER.split(":"))
# At home, the user owns her terminal.
AS_USER = ["sh", "-c", f'chown {UID} /dev/stdout /dev/stderr; exec env --default-signal "$@"', "sh"]
AS_USER += ["setpriv", f"--reuid={UID}", f"--regid={GID}", "--clear-groups"]


def files_in(folder):
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): (path.read_bytes(), path.stat().st_mode & 0o100) for path in files}


def directly(command, **options):
    done = subprocess.run(command, capture_output=True, stdin=subprocess.DEVNULL, check=False, timeout=300, **options)
    return done.returncode, done.stdout, done.stderr


def as_job(lab, job):
    """The status and both streams of a submitted job."""
    waited = lab.user.run("wait", "job", job)
    attempt = lab.user.api(f"/v1/jobs/{job}/batch/attempts")["items"][-1]
    assert attempt["cause"] == "exited", waited.stderr
    streams = (directly(lab.user.command("logs", job, *option))[1] for option in ([], ["--stderr"]))
    return -attempt["signal"] if attempt["signal"] else attempt["exit_code"], *streams


def copied(lab, job, path="."):
    folder = lab.folder / f"{job}.copy"
    lab.user.cli("cp", f"{job}:{path}", folder)
    return files_in(folder)


def test_ordinary_work_behaves_as_at_home(lab):
    lab.agent(launchers={"box": lab.launcher(user=WORK_USER)}, is_packaged=True, on_exit="stop")
    project = lab.folder / "project"
    project.mkdir()
    os.chown(project, UID, GID)
    at_home = {"umask": 0o027, "env": {"PATH": PATH, "HOME": str(project)}}
    assert directly([*AS_USER, "sh", "-ec", PROJECT], cwd=project, **at_home)[0] == 0
    lines = Path(__file__).with_name("workloads.txt").read_text().splitlines()[1:]
    workloads = dict(line.split(maxsplit=1) for line in lines)

    differences = {}
    for name, script in workloads.items():
        # Without a new file, the store would take none.
        command = ["bash", "-c", f": >.ran; {script}"]
        lab.user.cli("submit", name, "--dir", project, "--require-result", ".", "--", *command)
        subprocess.run(["cp", "-a", project, lab.folder / name], check=True)
        if (expected := directly([*AS_USER, *command], cwd=lab.folder / name, **at_home)) != (got := as_job(lab, name)):
            differences[name] = (expected, got)

    lab.sandbox.stop("agent")
    for name in workloads:
        local, stored = files_in(lab.folder / name).items(), copied(lab, name).items()
        # An unchanged input is no result.
        if differing := (stored - local) | (local - stored - files_in(project).items()):
            differences[f"{name}, from the store"] = differing
    assert len(workloads) >= 40 and not differences, differences


def script(path, text):
    return entry(path, f"#!/bin/sh\n{text}\n".encode(), mode=0o755)


FILES = layer(
    script("bin/python", 'echo system "$@"'),
    script("opt/env/bin/python", 'echo environment "$@"'),
    script("activate", 'echo set up >/dev/stderr; PATH=/opt/env/bin:$PATH; exec "$@"'),
    script("drop-root", '[ "$(id -u)" != 0 ] || exec su nobody; exec "$@"'),
    script("dispatch", '[ "$1" != taskmanager ] || exec /drop-root echo started; exit 3'),
    script("app/train.sh", "pwd; cat weights; exit 7"),
    entry("app/weights", b"weights\n"),
)
# The image's settings, and the job's words.
SHAPES = {
    "python": ({"Cmd": ["python"]}, "python t.py"),
    "pytorch": ({"Env": ["PATH=/opt/env/bin:/bin"], "WorkingDir": "/app"}, "python t.py"),
    "ngc": ({"Entrypoint": ["/activate"], "WorkingDir": "/app"}, "python t.py"),
    "micromamba": ({"Entrypoint": ["/activate"], "Cmd": ["sh"], "User": "57439", "WorkingDir": "/tmp"}, "which python"),
    "jupyter": ({"Entrypoint": ["/drop-root", "/activate"], "Cmd": ["python", "lab"], "User": "1000"}, ""),
    "flink": ({"Entrypoint": ["/dispatch"], "Cmd": ["help"]}, "taskmanager"),
    "distroless": ({"Entrypoint": ["/bin/sh"], "WorkingDir": "/app"}, "train.sh"),
    "workdir": ({"WorkingDir": "/app"}, "sh train.sh"),
    "tool": ({"Entrypoint": ["python"]}, "test data"),
}
WRITER = """id -u; id -g; echo a >/dev/stdout; echo b | tee /dev/stderr; cd /tmp; mkdir -p out; cd out
tar -cf - -C /app . | tar -xf -; cp weights w; gzip w; gunzip w.gz; mv w moved; ln moved hard; head -c 9 /dev/zero >/dev/shm/x"""


def test_usual_images_behave_as_under_podman(lab):
    podman = ["podman", "--cgroup-manager=cgroupfs", "--runtime=runc", "--storage-driver=vfs", "--events-backend=none"]
    podman += [f"--{option}={lab.folder}/p/{option}" for option in ("root", "runroot", "tmpdir")]
    podman += ["run", "-q", "--rm", "--network=host", "--tls-verify=false", "--authfile", lab.registry.auth_file]
    podman += ["--user", WORK_USER, "--ulimit=host"]
    for runtime in ("crun", "runc"):
        lab.agent(runtime, {"box": lab.launcher(user=WORK_USER)}, is_packaged=True, container_runtime=runtime)

    for name, (settings, words) in SHAPES.items():
        image = lab.registry.push(f"team/{name}:1", [lab.base, FILES], **settings)
        expected = directly([*podman, image, *words.split()])
        option = ["--use-entrypoint"] if "Entrypoint" in settings else []
        for runtime in ("crun", "runc"):
            lab.user.cli("submit", name + runtime, "--on", runtime, "--image", image, *option, "--", *words.split())
            assert (got := as_job(lab, name + runtime)) == expected, (name, runtime, got, expected)

    lab.submit("skipped", "true", image=image)
    assert "--use-entrypoint" in lab.user.run("wait", "job", "skipped").stderr

    image = lab.registry.push("team/writer:1", [lab.base, FILES])
    (out := lab.folder / "out").mkdir()
    os.chown(out, UID, GID)
    expected = directly([*podman, "-v", f"{out}:/tmp/out", image, "sh", "-ec", WRITER])
    for runtime in ("crun", "runc"):
        lab.submit(runtime, WRITER, "--on", runtime, "--require-result", "/tmp/out", image=image)
        assert (got := as_job(lab, runtime)) == expected, (runtime, got, expected)
        assert copied(lab, runtime, "/tmp/out") == files_in(out)


def test_files_in_the_workdir_of_an_image_are_within_reach(lab):
    lab.agent(is_packaged=True)
    image = lab.registry.push("team/app:1", [lab.base, FILES], WorkingDir="/app", Cmd=["cp", "weights", "model"])
    for job, options in enumerate([[], ["--require-result", "model"], ["--chdir", "/app", "--require-result", "model"]]):
        lab.user.cli("submit", job, "--image", image, *options)
        lab.wait(job)
        assert copied(lab, job) == {"model": (b"weights\n", 0)}
