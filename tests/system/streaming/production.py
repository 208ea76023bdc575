"""A cluster as a site runs it: TLS, a store, a work user, and a person whose laptop has only a login."""

import collections
import functools
import json
import os
import re
import secrets
import shutil
import subprocess
from pathlib import Path
from unittest import mock

from counterparts.downloads import fetch
from counterparts.hadoop import Hdfs, Kdc
from counterparts.kafka import Kafka
from counterparts.seaweed import Seaweed
from flink.clusters import CHEAP_JVM, Flink, FlinkFleet
from flink.test_applications import Applied
from harness import Sandbox, Security, Slotkeeper, wait_for

TICKET_SECONDS = 90
# Flink's classes need no verification in a test, which saves a fifth of each start.
JVM = f"{CHEAP_JVM} -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote"
CONFIG = {
    "env.java.opts.jobmanager": JVM,
    "env.java.opts.taskmanager": JVM,
    "state.backend.type": "rocksdb",
    "taskmanager.memory.managed.size": "64m",
    "execution.checkpointing.incremental": "true",
    "execution.checkpointing.interval": "5s",
    "execution.checkpointing.data-inline-threshold": "0",
}


class Installation(Flink):
    """Flink with its S3 plug-ins. `jobs` has `java/`, which needs the jars of `connector`."""

    def __init__(self, release: str, folder: Path, has_s3: bool = True):
        folder.mkdir()
        self.connector = [jar for jar in sorted(fetch(f"connector-{release}").iterdir()) if re.search("kafka|jackson", jar.name)]
        self.s3_plugins = sorted(fetch(f"s3-{release}").iterdir()) if has_s3 else []
        with mock.patch.dict(os.environ, LIBRARIES=":".join(map(str, self.connector))):
            super().__init__(release, folder, jobs="tests/system/streaming/java")

        for jar in self.s3_plugins:
            (self.home / "plugins" / jar.stem).mkdir()
            (self.home / "plugins" / jar.stem / jar.name).symlink_to(jar)


class Systems:
    """The outside systems. Each starts at its first use."""

    def __init__(self, sandbox: Sandbox):
        self.sandbox = sandbox
        sandbox.folder.chmod(0o755)
        self.flink = functools.cache(lambda release: Installation(release, sandbox.folder / release))

    @functools.cached_property
    def kafka(self) -> Kafka:
        return Kafka(self.sandbox)

    @functools.cached_property
    def s3(self) -> Seaweed:
        return Seaweed(self.sandbox)

    @functools.cached_property
    def hdfs(self) -> Hdfs:
        hdfs = Hdfs(self.sandbox, Kdc(self.sandbox, TICKET_SECONDS))
        hdfs.make_home("team")
        return hdfs


class Site(FlinkFleet):
    def __init__(self, sandbox: Sandbox, flink: Installation = None, servers: int = 1):
        self.store = sandbox.folder / "store"
        options = ["--profile", "wan", "--store", self.store]
        super().__init__(sandbox, flink and flink.home, server_options=options, security=Security.FILES, servers=servers)
        self.api("/v1/settings", "PATCH", {"heartbeat_timeout": "2m"})

    def create_certificates(self) -> None:
        super().create_certificates()
        self.secrets.chmod(0o755)
        # An invitation needs the CA in the server's chain.
        with open(self.secrets / "server.pem", "a") as chain:
            chain.write((self.secrets / "ca.pem").read_text())

    def start_worker(self, has_hadoop: bool = False) -> None:
        with mock.patch.dict(os.environ, {"HADOOP_CLASSPATH": f"{fetch('hadoop-client')}/*"} if has_hadoop else {}):
            self.start_agent("worker")


class Laptop(Slotkeeper):
    """Its commands see only its own folder of the sandbox. `api` and the processes are for the test's own checks."""

    def __init__(self, site: Site, user: str, queue: str = "team"):
        super().__init__(site.servers)
        self.site, self.api, self.pid_of, self.log_of = site, site.api, site.pid_of, site.log_of
        self.folder = site.sandbox.folder / user
        self.folder.mkdir()
        (self.folder / "invitation").write_text(site.run("invite", "user", user, "--queue", queue).stdout)
        self.cli("login", "--invite-file", "invitation")

    def command(self, *arguments):
        hide = 'cd "$0" && mount -t tmpfs none "${0%/*}" && mkdir "$0" && mount --no-canonicalize --bind . "$0" && cd "$0"'
        program = ["env", "-i", f"HOME={self.folder}", self.program, "--timeout", "60s", "--yes", *arguments]
        return ["unshare", "--mount", "sh", "-c", hide + ' && exec "$@"', self.folder, *map(str, program)]

    def copy(self, source: Path) -> str:
        (shutil.copytree if source.is_dir() else shutil.copy)(source, self.folder / source.name)
        return source.name

    def secret(self, name: str, value: str) -> dict:
        (self.folder / name).write_text(value + "\n")
        return {name: name}


class Traffic:
    """The producer and the `read_committed` consumer of `java/Traffic.java`."""

    def __init__(self, sandbox: Sandbox, kafka: Kafka, flink: Installation):
        self.name = f"numbers-{secrets.token_hex(3)}"
        self.file = sandbox.folder / f"{self.name}.out"
        java = ["java", *JVM.split(), "-cp", f"{flink.jobs}:{fetch('kafka')}/*", "Traffic", kafka.plain, self.name]
        with open(self.file, "w") as output:
            self.process = sandbox.start(self.name, java, stdin=subprocess.PIPE, stdout=output, bufsize=0)

    def lines(self, kind: str) -> list[list[int]]:
        return [list(map(int, line.split())) for line in re.findall(f"{kind} (.*)\n", self.file.read_text())]

    def set_rate(self, rate: int, transaction_seconds: int = 0) -> int:
        """Returns the number of records that Kafka has taken."""
        answers = len(self.lines("sent"))
        self.process.stdin.write(f"{rate} {transaction_seconds}\n".encode())
        self.rate = (rate, transaction_seconds)
        return wait_for("the producer", lambda: self.lines("sent")[answers:])[0][0]

    def wait_for_output(self) -> None:
        """Waits for a record that is sent after this call."""
        sent = self.set_rate(*self.rate)
        wait_for("new output", lambda: any(number >= sent for _, number, _ in self.lines("got")), interval=1)

    def check_exact(self, keys: int = 16) -> None:
        sent = self.set_rate(0)
        wait_for(f"all {sent} records", lambda: len({number for _, number, _ in self.lines("got")}) >= sent, interval=1)
        got = self.lines("got")
        assert sent > 0 and len(got) == sent, f"{len(got) - sent} records are doubled"

        counts = collections.Counter((number % keys, count) for _, number, count in got)
        assert counts == collections.Counter((number % keys, number // keys + 1) for number in range(sent)), "the state is wrong"
        print(f"  {sent} records, each once", flush=True)


class Counts(Applied):
    """`java/Counts.java`, which reaches Kafka with SASL and TLS. `scheme` is hdfs or s3a."""

    def __init__(self, laptop: Laptop, systems: Systems, flink: Installation, scheme: str, name: str = "app", **keys):
        self.traffic = Traffic(laptop.site.sandbox, systems.kafka, flink)
        self.arguments = [f"name={self.traffic.name}", f"bootstrap.servers={systems.kafka.secure}"]
        own = {"jar": laptop.copy(flink.jobs), "jars": [laptop.copy(jar) for jar in flink.connector], "class": "Counts"}
        own |= {"args": self.arguments, "files": [laptop.copy(systems.kafka.certificate)], "stable_after": "2s"}
        own["env_files"] = laptop.secret("KAFKA_PASSWORD", systems.kafka.password)

        self.remote = systems.hdfs if scheme == "hdfs" else systems.s3
        config = self._on_hdfs(laptop, own) if scheme == "hdfs" else self._on_s3(laptop, own, scheme)
        config = CONFIG | config | keys.pop("config", {})
        super().__init__(laptop, laptop.folder, name, config=config, **(own | keys))
        self.traffic.set_rate(10)

    def _on_hdfs(self, laptop: Laptop, keys: dict) -> dict:
        hdfs = self.remote
        keys["storage_dir"] = f"{hdfs.uri}/user/team/{self.traffic.name}"
        keys["files"] += [laptop.copy(path) for path in (hdfs.conf_dir, hdfs.kdc.conf, hdfs.kdc.keytab("team"))]
        return {
            "env.hadoop.conf.dir": "hadoop-conf",
            "security.kerberos.krb5-conf.path": "krb5.conf",
            "security.kerberos.login.keytab": "team.keytab",
            "security.kerberos.login.principal": f"team@{hdfs.kdc.realm}",
        }

    def _on_s3(self, laptop: Laptop, keys: dict, scheme: str) -> dict:
        keys["storage_dir"] = f"{scheme}://bucket/{self.traffic.name}"
        keys["env_files"] |= laptop.secret("S3_KEY", self.remote.key)
        keys["env"] = S3_VARIABLES
        return s3_options(self.remote) | {"s3.secret-key": "${env:S3_KEY}"}

    def version(self, *words: str) -> list[str]:
        """The arguments of a new version."""
        return [*self.arguments, f"version={secrets.token_hex(3)}", *words]

    def stored_runs(self) -> set[str]:
        return set(re.findall(f"{self.name}-[0-9a-f]{{12}}", json.dumps(self.remote.files(self.keys["storage_dir"]))))

    def wait_for_clean_up(self) -> None:
        """Only the current run may stay, and those whose state its version has started from or builds on."""

        def is_clean() -> bool:
            state = self.state()
            needed = state["run"]["id"] + "".join(path + self.remote.text_of(f"{path}/_metadata") for path in self.kept_points())
            runs = self.stored_runs()
            return state["run"]["id"] in runs and all(run in needed for run in runs)

        wait_for("the clean-up", is_clean, interval=3)


S3_VARIABLES = {"AWS_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true"}


def s3_options(s3: Seaweed) -> dict:
    return {"s3.endpoint": s3.endpoint, "s3.path.style.access": "true", "s3.access-key": s3.key_id, "s3.secret-key": s3.key}


def prepared(sandbox: Sandbox, systems: Systems, release: str, scheme: str, servers: int = 1, **keys) -> tuple[Site, Counts]:
    site = Site(sandbox, systems.flink(release), servers)
    site.start_worker(has_hadoop=scheme == "hdfs")
    return site, Counts(Laptop(site, "owner"), systems, systems.flink(release), scheme, **keys)
