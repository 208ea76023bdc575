"""A real YARN on loopback: one or two ResourceManagers, and two NodeManagers. Run it as root in network and PID namespaces.

The daemons, and so all containers, run as the Unix user `nobody`.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
import urllib.request
from pathlib import Path

from harness import PATIENCE_SECONDS, free_ports, make_opener, wait_for

from .downloads import fetch
from .hadoop import JVM_OPTIONS, SUPERUSER, Hdfs, is_listening, write_site

NOBODY = {"user": 65534, "group": 65534, "extra_groups": []}
NODES = ("nodemanager-0", "nodemanager-1")
# By default a NodeManager refuses a disk that is 90 % full, however much room is left.
DISK_CHECKS = {
    "yarn.nodemanager.disk-health-checker.max-disk-utilization-per-disk-percentage": 100,
    "yarn.nodemanager.disk-health-checker.min-free-space-per-disk-mb": 1024,
}
# As in the capacity-scheduler.xml of Hadoop's distribution.
DEFAULT_QUEUES = {"root.queues": "default", "root.default.capacity": 100}
# Maven has Hadoop's jars, but not its scripts.
HADOOP_SCRIPT = """#!/bin/sh
jars="$HADOOP_CONF_DIR:$HADOOP_HOME/share/hadoop/common/*"
case $1 in
  classpath) echo "$jars" ;;
  fs) shift && exec java -XX:TieredStopAtLevel=1 -cp "$jars" org.apache.hadoop.fs.FsShell "$@" ;;
  *) echo "this hadoop has only classpath and fs" >&2 && exit 2 ;;
esac
"""


def give_to_nobody(path: Path) -> Path:
    os.chown(path, NOBODY["user"], NOBODY["group"])
    return path


class Yarn:
    """Only addresses and folders differ from Hadoop's defaults, besides `settings` and `queues`.

    YARN decommissions hosts, so a test of one node needs different `hosts`, such as 127.0.0.2 and 127.0.0.3.
    """

    def __init__(
        self,
        hdfs: Hdfs,
        managers: int = 1,
        settings: dict | None = None,
        queues=DEFAULT_QUEUES,
        jars="hadoop",
        hosts=("localhost", "localhost"),
    ):
        self.hdfs, self.sandbox, self.folder = hdfs, hdfs.sandbox, hdfs.sandbox.folder / "yarn"
        self._install(jars)

        self.webs: dict[str, str] = {}
        (self.zookeeper_port,) = free_ports(1)
        self.excluded = self.folder / "excluded"
        self.excluded.touch()
        site = self._addresses(managers) | self._principals() | DISK_CHECKS
        site |= {"yarn.resourcemanager.nodes.exclude-path": self.excluded} | (settings or {})
        write_site(hdfs.conf_dir / "yarn-site.xml", site)
        write_site(hdfs.conf_dir / "capacity-scheduler.xml", {f"yarn.scheduler.capacity.{key}": queues[key] for key in queues})

        if managers > 1:
            self.start_zookeeper()
        for name in self.webs:
            self.start_manager(name)
        self.hosts = dict(zip(NODES, hosts, strict=True))
        self.node_ids = {name: f"{self.hosts[name]}:{port}" for name, port in zip(NODES, free_ports(2), strict=True)}
        for name in NODES:
            self.start_node(name)
        for name in [*self.webs, *NODES]:
            self.sandbox.wait_until_ready(name, lambda: self.metrics()["activeNodes"] == len(NODES))

    def _install(self, jars: str) -> None:
        """Lays out a HADOOP_HOME that YARN's default class path finds."""
        self.sandbox.folder.chmod(0o755)
        home = self.folder / "home"
        self.jars = shutil.copytree(fetch(jars), home / "share/hadoop/common")
        (home / "bin").mkdir()
        (home / "bin/hadoop").write_text(HADOOP_SCRIPT)
        (home / "bin/hadoop").chmod(0o755)
        give_to_nobody(self.folder)

        java_home = Path(shutil.which("java")).resolve().parents[1]
        self.env = {"PATH": f"{home}/bin:{java_home}/bin:/usr/bin:/bin", "JAVA_HOME": str(java_home)}
        self.env |= {f"HADOOP_{name}": str(home) for name in ("HOME", "COMMON_HOME", "HDFS_HOME", "YARN_HOME")}
        self.env["HADOOP_CONF_DIR"] = str(self.hdfs.conf_dir)
        if self.hdfs.kdc:
            self.env["KRB5_CONFIG"] = str(self.hdfs.kdc.conf)

    def _addresses(self, managers: int) -> dict:
        site = {}
        for index in range(managers):
            name = f"resourcemanager-{index}"
            suffix = f".{name}" if managers > 1 else ""
            for service, port in zip(("", "scheduler.", "resource-tracker.", "admin.", "webapp."), free_ports(5), strict=True):
                site[f"{service}address{suffix}"] = f"localhost:{port}"
            self.webs[name] = "http://" + site[f"webapp.address{suffix}"]

        if managers > 1:
            site |= {"ha.enabled": "true", "ha.rm-ids": ",".join(self.webs), "cluster-id": "test", "recovery.enabled": "true"}
            site["store.class"] = "org.apache.hadoop.yarn.server.resourcemanager.recovery.ZKRMStateStore"
        zookeeper = dict.fromkeys(("hadoop.zk.address", "hadoop.registry.zk.quorum"), f"localhost:{self.zookeeper_port}")
        return {f"yarn.resourcemanager.{key}": value for key, value in site.items()} | zookeeper

    def _principals(self) -> dict:
        kdc = self.hdfs.kdc
        if not kdc:
            return {}

        # A real node has /etc/krb5.conf.
        site = {"yarn.nodemanager.admin-env.KRB5_CONFIG": kdc.conf}
        site["hadoop.http.filter.initializers"] = "org.apache.hadoop.security.AuthenticationFilterInitializer"
        for daemon in ("resourcemanager", "nodemanager"):
            site[f"yarn.{daemon}.principal"] = f"{SUPERUSER}/localhost@{kdc.realm}"
            site[f"yarn.{daemon}.keytab"] = give_to_nobody(kdc.keytab(f"{SUPERUSER}/localhost"))
        return site

    def _start(self, name: str, *words) -> None:
        own = [
            f"-Dhadoop.tmp.dir={self.folder / name}",
            f"-Dyarn.log.dir={self.folder / name}",
            f"-Djava.io.tmpdir={self.folder}",
        ]
        command = ["java", *JVM_OPTIONS, self.hdfs.identity, *own, "-cp", f"{self.hdfs.conf_dir}:{self.jars}/*", *words]
        self.sandbox.start(name, command, env=self.env, cwd=self.folder, **NOBODY)

    def start_zookeeper(self) -> None:
        main = ["-Dzookeeper.admin.enableServer=false", "org.apache.zookeeper.server.ZooKeeperServerMain"]
        self._start("zookeeper", *main, self.zookeeper_port, self.folder / "zookeeper")
        self.sandbox.wait_until_ready("zookeeper", lambda: is_listening(self.zookeeper_port))

    def start_manager(self, name: str) -> None:
        main = "org.apache.hadoop.yarn.server.resourcemanager.ResourceManager"
        # `rest` needs no certificate, even if the nodes' pages do.
        own = [f"-Dyarn.resourcemanager.ha.id={name}", "-Dyarn.http.policy=HTTP_ONLY"]
        self._start(name, f"-Dservice.libdir={self.jars}", main, *own)

    def start_node(self, name: str) -> None:
        host, services = self.hosts[name], ("localizer", "webapp", "webapp.https")
        own = {"address": self.node_ids[name], "hostname": host}
        own |= {f"{service}.address": f"{host}:{port}" for service, port in zip(services, free_ports(3), strict=True)}
        main = "org.apache.hadoop.yarn.server.nodemanager.NodeManager"
        # A node's pages fail if they cannot choose between two ResourceManagers on their own machine.
        manager = "-Dyarn.resourcemanager.ha.id=resourcemanager-0"
        self._start(name, main, manager, *(f"-Dyarn.nodemanager.{key}={value}" for key, value in own.items()))

    def decommission(self, nodes: list[str], seconds: int) -> None:
        """Starts a graceful decommission of these nodes, and recommissions all others. -1 sets no timeout."""
        self.excluded.write_text("".join(f"{self.hosts[node]}\n" for node in nodes))
        env = dict(self.env)
        if self.hdfs.kdc:
            principal = f"{SUPERUSER}/localhost"
            env |= {"KRB5PRINCIPAL": principal, "KRB5KEYTAB": str(self.hdfs.kdc.keytab(principal))}

        java = ["java", *JVM_OPTIONS, self.hdfs.identity, "-cp", f"{self.hdfs.conf_dir}:{self.jars}/*"]
        refresh = ["org.apache.hadoop.yarn.client.cli.RMAdminCLI", "-refreshNodes", "-g", str(seconds), "-server"]
        done = subprocess.run([*java, *refresh], env=env, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
        assert done.returncode == 0, done.stderr
        wait_for("the nodes' new states", lambda: self.metrics()["decommissioningNodes"] == len(nodes))

    def active(self) -> str:
        """The name of the active ResourceManager."""
        for name, web in self.webs.items():
            with contextlib.suppress(OSError, ValueError):
                if call(f"{web}/ws/v1/cluster/info")["clusterInfo"]["haState"] == "ACTIVE":
                    return name
        raise ConnectionError("no ResourceManager is active")

    def rest(self, path: str, method: str = "GET", body: dict | None = None):
        return call(f"{self.webs[self.active()]}/ws/v1/cluster{path}", method, body)

    def metrics(self) -> dict:
        return self.rest("/metrics")["clusterMetrics"]

    def application(self, application_id: str) -> dict:
        return self.rest(f"/apps/{application_id}")["app"]

    def submit(self, command: str, memory_mib: int = 1024, queue: str = "default") -> str:
        """Starts an application whose only container runs a command, and returns its id."""
        application_id = self.rest("/apps/new-application", "POST")["application-id"]
        container = {"am-container-spec": {"commands": {"command": command}}, "resource": {"memory": memory_mib, "vCores": 1}}
        self.rest("/apps", "POST", {"application-id": application_id, "queue": queue, "max-app-attempts": 1, **container})
        return application_id

    def kill(self, application_id: str) -> None:
        self.rest(f"/apps/{application_id}/state", "PUT", {"state": "KILLED"})
        wait_for("the application's end", lambda: self.application(application_id)["finishedTime"])

    def processes(self, node: str = "") -> dict[int, list[str]]:
        """The command line of each process in a container of a node, or of any node."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                folder = (process / "cwd").readlink()
                if folder.is_relative_to(self.folder / node) and "appcache" in folder.parts:
                    found[int(process.name)] = (process / "cmdline").read_text().split("\0")[:-1]
        return found


def call(url: str, method: str = "GET", body: dict | None = None, user: str = SUPERUSER):
    """Returns the JSON of YARN's answer, which may be empty."""
    data = None if body is None else json.dumps(body).encode()
    headers = dict.fromkeys(("Accept", "Content-Type"), "application/json")
    request = urllib.request.Request(f"{url}{'&' if '?' in url else '?'}user.name={user}", data, headers, method=method)
    with make_opener().open(request, timeout=120) as answer:
        return json.loads(answer.read() or "null")
