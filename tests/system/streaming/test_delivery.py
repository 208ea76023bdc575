"""An application brings its own files, secrets and image."""

import contextlib
import json
import os
import shutil
import subprocess
import time
from pathlib import Path

from containers.lab import WORK_USER
from containers.registry import Registry, debian_layer, digest_of
from flink.clusters import step
from harness import Sandbox, wait_for, write_toml

from .production import S3_VARIABLES, TICKET_SECONDS, Counts, Installation, Laptop, Site, Systems, prepared
from .test_exactly_once import kill


def use_tls_for_rest(app: Counts, password: str) -> None:
    """One certificate for whichever machine the JobManager runs on."""
    create = ["keytool", "-genkeypair", "-keyalg", "RSA", "-dname", "CN=flink", "-keystore", "rest.p12", "-storepass", password]
    subprocess.run(create, cwd=app.slotkeeper.folder, check=True, capture_output=True)
    rest = {"enabled": "true", "authentication-enabled": "true", "keystore": "rest.p12", "truststore": "rest.p12"}
    rest |= {f"{store}-password": "${env:KAFKA_PASSWORD}" for store in ("keystore", "key", "truststore")}
    config = {f"security.ssl.rest.{key}": value for key, value in rest.items()}
    config |= {"security.ssl.verify-hostname": "false", "security.ssl.algorithms": "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"}
    app.keys = app.write(files=[*app.keys["files"], "rest.p12"], config=config)


def check_privacy(site: Site, app: Counts, secrets: list[bytes]) -> None:
    colleague = Laptop(site, "colleague")
    for role in ("controller", "jobmanagers", "taskmanagers"):
        for index, path in enumerate([".", "team.keytab", "hadoop-conf/../team.keytab", "../scratch"]):
            colleague.run("cp", f"flink.app.{role}:{path}", f"{role}-{index}")
        (colleague.folder / f"{role}.log").write_text(colleague.run("logs", f"flink.app.{role}", "--all-streams").stdout)
    assert (colleague.folder / "jobmanagers-0/flink.log").exists()

    records = [site.api(f"/v1/elections/flink.app{part}/records") for part in ("", ".inbox", ".controller")]
    places = {"answers": json.dumps([records, site.api("/v1/allocations"), colleague.cli("flink", "get", "app")]).encode()}
    for file in [*colleague.folder.rglob("*"), *site.sandbox.folder.glob("server-*/**/*"), *Path("/proc").glob("[0-9]*/cmdline")]:
        with contextlib.suppress(OSError):
            places[file] = file.read_bytes()
    assert [place for place, content in places.items() if any(secret in content for secret in secrets)] == []
    assert b"principal" not in places[Path(f"/proc/{site.pid_of(app.leader())}/cmdline")]


def test_a_laptop_brings_its_jars_keytab_and_passwords_and_they_stay_private(sandbox: Sandbox, systems: Systems) -> None:
    site, app = prepared(sandbox, systems, "2.4", "hdfs", servers=3)
    use_tls_for_rest(app, systems.kafka.password)

    step("the first apply checks the access to the storage")
    app.fail("Permission denied", storage_dir=f"{systems.hdfs.uri}/user/other")
    app.apply()
    app.traffic.wait_for_output()
    check_privacy(site, app, [systems.kafka.password.encode(), systems.hdfs.kdc.keytab("team").read_bytes()[-20:-4]])

    step("a wrong login, and the same file under another leader, stop nothing")
    before = app.processes()
    app.fail("it cannot use hdfs://", config={"security.kerberos.login.principal": "other"})
    sandbox.kill(f"server-{site.leader()}")
    assert app.apply()["changes"] == [] and app.processes() == before

    step("all processes start again while the store is away")
    site.store.rename(sandbox.folder / "away")
    for allocation in [app.controller(), app.leader(), *app.taskmanagers().values()]:
        kill(app, allocation)
    app.traffic.wait_for_output()
    (sandbox.folder / "away").rename(site.store)

    step("the job and the controller outlast their tickets")
    tickets_expire = time.monotonic() + TICKET_SECONDS + 30
    while time.monotonic() < tickets_expire:
        app.traffic.wait_for_output()
    app.traffic.check_exact()
    assert "/savepoints/" in app.verb("suspend")["restore"]["path"]


def packed(root: Path) -> tuple[Path, str]:
    """A layer with the content of `root`, and of its links."""
    archive = root.with_name(root.name + ".tar")
    subprocess.run(["tar", "--dereference", "-cf", archive, "-C", root, "."], check=True)
    digest = digest_of(archive)
    subprocess.run(["pigz", "-0", archive], check=True)
    return archive.with_name(archive.name + ".gz"), digest


def runtime_layer(root: Path) -> tuple[Path, str]:
    """A Java without a compiler, and the libraries that it and RocksDB need."""
    modules = "java.se,jdk.unsupported,jdk.management,jdk.crypto.ec,jdk.security.auth,jdk.httpserver,jdk.zipfs,jdk.net"
    subprocess.run(["jlink", "--add-modules", modules, "--output", root / "opt/java/openjdk"], check=True)
    for name in ("libstdc++.so.6", "libgcc_s.so.1", "libz.so.1"):
        library = Path(f"usr/lib/{os.uname().machine}-linux-gnu", name)
        (root / library).parent.mkdir(parents=True, exist_ok=True)
        (root / library).symlink_to("/" / library)
    return packed(root)


def flink_layer(root: Path, flink: Installation) -> tuple[Path, str]:
    home = root / "opt/flink"
    shutil.copytree(flink.download, home, copy_function=os.symlink, ignore=shutil.ignore_patterns("*python*", "*planner*"))
    (home / "opt" / flink.s3_plugins[0].name).symlink_to(flink.s3_plugins[0])
    (home / "usrlib").mkdir()
    for jar in [flink.jobs, *flink.connector]:
        (home / "usrlib" / jar.name).symlink_to(jar)
    return packed(root)


def start_worker_without_flink(site: Site, registry: Registry) -> None:
    launcher = {"flink": True, "user": WORK_USER, "images": [f"{registry.host}/*"]}
    keys = {"slots": 12, "total_profile": "cpu=16,heap=16GiB", "launchers": {"flink": launcher}}
    site.start_agent("worker", ["--config", write_toml(site.folder / "worker.toml", keys)])


def test_two_teams_run_their_own_images_on_a_worker_without_flink(sandbox: Sandbox, systems: Systems) -> None:
    site, registry = Site(sandbox), Registry(sandbox)
    start_worker_without_flink(site, registry)
    base = [debian_layer(), runtime_layer(sandbox.folder / "runtime")]
    variables = ["PATH=/opt/flink/bin:/opt/java/openjdk/bin:/usr/bin", "JAVA_HOME=/opt/java/openjdk", "FLINK_HOME=/opt/flink"]
    defaults = {"Env": variables, "Entrypoint": ["/docker-entrypoint.sh"], "Cmd": ["help"], "WorkingDir": "/opt/flink"}

    apps = []
    for team, release in [("red", "1.20"), ("blue", "2.4")]:
        step(f"{team} starts Flink {release}")
        flink = systems.flink(release)
        image = registry.push(f"{team}:1", [*base, flink_layer(sandbox.folder / f"{team}-root", flink)], **defaults)
        keys = {"image": image, "jar": f"local:///opt/flink/usrlib/{flink.jobs.name}", "jars": []}
        keys["env"] = S3_VARIABLES | {"ENABLE_BUILT_IN_PLUGINS": flink.s3_plugins[0].name}
        app = Counts(Laptop(site, team, queue=team), systems, flink, "s3a", name=team, **keys)
        app.fail("unusable image", image=f"{image}-missing")
        assert app.apply()["flink_version"] == flink.version
        apps.append(app)

    step("an image without Flink stops nothing")
    registry.push_manifest("blue", "2", registry.manifest)
    before = app.processes()
    app.fail("is not a Flink installation", image=registry.push("plain:1", base[:1]))
    assert app.processes() >= before

    step("the controller follows an upgrade to another image")
    app.apply(image=f"{registry.host}/blue:2")
    wait_for("the controller's move", lambda: len(found := app.controllers()) == 1 and "blue:2" in json.dumps(found), interval=1)
    for app in apps:
        app.traffic.check_exact()
    assert "/savepoints/" in app.verb("suspend")["restore"]["path"]
