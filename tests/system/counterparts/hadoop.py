"""A real Kerberos KDC and a real HDFS on loopback. Run them in a network namespace: Hadoop opens further ports.

They need `use_jdk_for_hadoop` and `install_kerberos` of downloads.py.
"""

from __future__ import annotations

import socket
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path
from xml.sax.saxutils import escape

from harness import PATIENCE_SECONDS, Sandbox, free_ports, http, make_opener

from .downloads import fetch

JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx512m", "--add-opens=java.base/java.lang=ALL-UNNAMED"]
# The Hadoop user of every daemon, and so the superuser of HDFS.
SUPERUSER = "hadoop"
LOG_SETTINGS = """log4j.rootLogger=INFO,console
log4j.appender.console=org.apache.log4j.ConsoleAppender
log4j.appender.console.target=System.err
log4j.appender.console.layout=org.apache.log4j.PatternLayout
log4j.appender.console.layout.ConversionPattern=%d{ISO8601} %p %c{2}: %m%n
"""


def write_site(file: Path, settings: dict) -> None:
    """Writes one of Hadoop's configuration files."""
    lines = [f"<property><name>{key}</name><value>{escape(str(value))}</value></property>" for key, value in settings.items()]
    file.write_text("\n".join(["<configuration>", *lines, "</configuration>\n"]))


def is_listening(port: int, host: str = "127.0.0.1") -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


class Kdc:
    """MIT's KDC. Tickets cannot be renewed, so a client needs its keytab again after `ticket_seconds`."""

    realm = "SLOTKEEPER.TEST"

    def __init__(self, sandbox: Sandbox, ticket_seconds: int):
        self.folder = sandbox.folder / "kdc"
        self.folder.mkdir()
        self.conf = self.folder / "krb5.conf"
        (port,) = free_ports(1)

        # With the default `clockskew`, a ticket is accepted for five minutes after its end.
        self.conf.write_text(f"""[libdefaults]
default_realm = {self.realm}
dns_lookup_kdc = false
dns_canonicalize_hostname = false
udp_preference_limit = 1
clockskew = 20
[realms]
{self.realm} = {{
  kdc = 127.0.0.1:{port}
}}
""")
        (self.folder / "kdc.conf").write_text(f"""[realms]
{self.realm} = {{
  kdc_listen = 127.0.0.1:{port}
  kdc_tcp_listen = 127.0.0.1:{port}
  database_name = {self.folder}/principals
  key_stash_file = {self.folder}/stash
  max_life = {ticket_seconds}s
  max_renewable_life = 0s
}}
[logging]
kdc = STDERR
""")
        self.env = {"PATH": "/usr/sbin:/usr/bin", "KRB5_CONFIG": str(self.conf), "KRB5_KDC_PROFILE": f"{self.folder}/kdc.conf"}

        self._run("kdb5_util", "create", "-s", "-P", "only for tests")
        sandbox.start("kdc", ["krb5kdc", "-n"], env=self.env)
        sandbox.wait_until_ready("kdc", lambda: is_listening(port))

    def _run(self, *command) -> None:
        subprocess.run(command, env=self.env, check=True, stdout=subprocess.DEVNULL, timeout=PATIENCE_SECONDS)

    def keytab(self, name: str) -> Path:
        """The keytab of a principal such as `alice` or `HTTP/localhost`, which is created at the first call."""
        file = self.folder / f"{name.replace('/', '-')}.keytab"
        if not file.exists():
            self._run("kadmin.local", "addprinc", "-randkey", name)
            self._run("kadmin.local", "ktadd", "-k", file, name)
        return file


class Hdfs:
    """A NameNode and a DataNode. `settings` go into hdfs-site.xml.

    With a KDC, Hadoop's RPC demands Kerberos. The web port does not, so that tests can look without a JVM.
    """

    process_names = ("namenode", "datanode")

    def __init__(self, sandbox: Sandbox, kdc: Kdc | None = None, settings: dict | None = None):
        self.sandbox, self.kdc = sandbox, kdc
        self.identity = f"-Djava.security.krb5.conf={kdc.conf}" if kdc else f"-DHADOOP_USER_NAME={SUPERUSER}"
        rpc_port, web_port = free_ports(2)
        self.uri, self.web = f"hdfs://localhost:{rpc_port}", f"http://localhost:{web_port}"
        self.conf_dir = sandbox.folder / "hadoop-conf"
        self._configure(settings or {})

        namenode = "org.apache.hadoop.hdfs.server.namenode.NameNode"
        assert self._start("format", namenode, "-format").wait(PATIENCE_SECONDS) == 0, f"see {sandbox.folder}/format.log"

        self._start("namenode", namenode)
        self._start("datanode", "org.apache.hadoop.hdfs.server.datanode.DataNode")
        state = f"{self.web}/jmx?qry=Hadoop:service=NameNode,name=FSNamesystemState&user.name={SUPERUSER}"
        sandbox.wait_until_ready("namenode", lambda: is_listening(rpc_port))
        sandbox.wait_until_ready("datanode", lambda: any(bean["CapacityTotal"] for bean in http(state)["beans"]))

    def _configure(self, settings: dict) -> None:
        core = {"fs.defaultFS": self.uri, "hadoop.tmp.dir": self.sandbox.folder / "hadoop-data"}
        hdfs = {"dfs.replication": 1, "dfs.namenode.http-address": self.web.removeprefix("http://")}
        for key, port in zip(("address", "http.address", "ipc.address"), free_ports(3), strict=True):
            hdfs[f"dfs.datanode.{key}"] = f"localhost:{port}"
        hdfs["dfs.datanode.hostname"] = "localhost"

        if self.kdc:
            core["hadoop.security.authentication"] = "kerberos"
            hdfs |= {"dfs.block.access.token.enable": "true", "ignore.secure.ports.for.testing": "true"}
            for daemon in self.process_names:
                hdfs[f"dfs.{daemon}.kerberos.principal"] = f"{SUPERUSER}/localhost@{self.kdc.realm}"
                hdfs[f"dfs.{daemon}.keytab.file"] = self.kdc.keytab(f"{SUPERUSER}/localhost")

        self.conf_dir.mkdir()
        write_site(self.conf_dir / "core-site.xml", core)
        write_site(self.conf_dir / "hdfs-site.xml", hdfs | settings)
        (self.conf_dir / "log4j.properties").write_text(LOG_SETTINGS)

        # The daemons need the folders of their web pages, which Maven's jars leave out.
        for name in ("hdfs", "datanode", "static"):
            (self.conf_dir / "webapps" / name).mkdir(parents=True)

    def _start(self, name: str, *words) -> subprocess.Popen:
        options = [*JVM_OPTIONS, self.identity, f"-Djava.io.tmpdir={self.sandbox.folder}"]
        return self.sandbox.start(name, ["java", *options, "-cp", f"{self.conf_dir}:{fetch('hadoop')}/*", *words])

    def _url(self, path: str, operation: str) -> str:
        return f"{self.web}/webhdfs/v1{urllib.parse.quote(path)}?user.name={SUPERUSER}&op={operation}"

    def text_of(self, path: str) -> str:
        with make_opener().open(self._url(path.removeprefix(self.uri), "OPEN"), timeout=PATIENCE_SECONDS) as answer:
            return answer.read().decode(errors="replace")

    def make_home(self, user: str) -> None:
        """Creates /user/USER, which only that user may write to."""
        http(self._url(f"/user/{user}", "MKDIRS"), "PUT", timeout=PATIENCE_SECONDS)
        change = urllib.request.Request(self._url(f"/user/{user}", f"SETOWNER&owner={user}"), method="PUT")
        make_opener().open(change, timeout=PATIENCE_SECONDS).close()

    def make_public_folder(self, path: str) -> None:
        http(self._url(path, "MKDIRS&permission=1777"), "PUT", timeout=PATIENCE_SECONDS)

    def files(self, path: str) -> list[str]:
        """The absolute paths of all files at or below a path or URI. A path that does not exist has none."""
        path = path.removeprefix(self.uri)
        try:
            entries = http(self._url(path, "LISTSTATUS"), timeout=PATIENCE_SECONDS)["FileStatuses"]["FileStatus"]
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return []
            raise

        found = []
        for entry in entries:
            child = str(Path(path, entry["pathSuffix"]))
            found += self.files(child) if entry["type"] == "DIRECTORY" else [child]
        return found
