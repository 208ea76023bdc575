"""The range of Java that the guide gives for each version of Hadoop."""

import shutil
from pathlib import Path

from counterparts import downloads
from counterparts.hadoop import Hdfs
from counterparts.yarn import Yarn
from harness import tools
from harness.suites import tool

from .deployment import Deployment, assert_refused

RANGES = "set JAVA_HOME to a JDK of version 17 or later for Hadoop 3.5, or 11 to 22 for an earlier Hadoop"


@tool
def jdks():
    """The versions on both sides of each end of a range."""
    downloads.fetch("earlier-hadoop")
    versions = (8, 11, 17, 22, 23, 25)
    return {version: tools.conda_folder(f"jdk-{version}", "--no-deps", f"openjdk={version}") for version in versions}


class JavaDeployment(Deployment):
    def __init__(self, sandbox, jars: str, jdks: dict[int, Path]):
        self.jdks, self.node_java = jdks, sandbox.folder / "node-java"
        super().__init__(Yarn(Hdfs(sandbox), jars=jars, settings={"yarn.nodemanager.admin-env.JAVA_HOME": self.node_java}))

    def copy_jdk(self, version: int) -> Path:
        """The user may be unable to read the target folder."""
        copy = self.sandbox.folder / f"jdk-{version}"
        if not copy.exists():
            shutil.copytree(self.jdks[version], copy, symlinks=True)
        return (copy / "bin/javac").resolve().parents[1]

    def use_java(self, client: int, nodes: int) -> None:
        self.env["JAVA_HOME"] = str(self.copy_jdk(client))
        self.node_java.unlink(missing_ok=True)
        self.node_java.symlink_to(self.copy_jdk(nodes))

    def check_client_is_refused(self, version: int, remedy: str) -> None:
        self.use_java(client=version, nodes=17)
        for done in (self.try_start(), self.run("slotkeeper", "yarn", "stop", "workers", "--yes")):
            assert_refused(done, 2, remedy)
            assert f"Java {version}" in done.stderr and "\tat " not in done.stderr, done.stderr

    def check_worker_starts(self, client: int, nodes: int) -> None:
        self.use_java(client, nodes)
        self.ensure_master()
        assert f"jdk-{nodes}" in Path(f"/proc/{self.masters()[0]}/exe").readlink().parts

        self.order("pool", "cpu=1,heap=1GiB")
        self.wait_for_workers("pool")
        self.clear()
        self.stop_master()


def test_hadoop_3_5_needs_java_17_or_later(sandbox, jdks):
    cluster = JavaDeployment(sandbox, "hadoop", jdks)
    cluster.check_client_is_refused(11, RANGES)
    cluster.check_worker_starts(client=17, nodes=25)
    cluster.check_worker_starts(client=25, nodes=17)


def test_hadoop_3_4_2_needs_java_up_to_22(sandbox, jdks):
    cluster = JavaDeployment(sandbox, "earlier-hadoop", jdks)
    cluster.check_client_is_refused(8, RANGES)
    cluster.check_client_is_refused(23, "set JAVA_HOME to a JDK of version 11 to 22")

    cluster.use_java(client=11, nodes=23)
    done = cluster.try_start()
    assert_refused(done, 1, "this node's JAVA_HOME must have Java 8 to 22")
    assert "does not run on Java 23" in done.stderr and "\tat " not in done.stderr, done.stderr
    cluster.stop_master()

    cluster.check_worker_starts(client=11, nodes=22)
    cluster.check_worker_starts(client=22, nodes=8)
