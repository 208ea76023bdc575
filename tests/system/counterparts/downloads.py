"""The pinned releases of real systems that several suites, scenarios and benchmarks use."""

import functools
import os
from pathlib import Path

from harness import tools

KAFKA = "4.4.0"
HADOOP = "3.5.0"
# The last release that does not run on Java 23.
EARLIER_HADOOP = "3.4.2"
# The archives of later versions could not be resolved.
KEYCLOAK = "26.7.3"
KEYCLOAK_SHA256 = "77657f30b7e90d70f727712ce1c967f430fd6a5e9f458d32d8c6df0635345f47"


def hadoop(*parts: str, version: str = HADOOP) -> list[str]:
    return [f"org.apache.hadoop:hadoop-{part}:{version}" for part in parts]


YARN_SERVERS = [f"yarn-server-{name}" for name in ("resourcemanager", "nodemanager", "timelineservice")]
HDFS_AND_YARN = ["common", "hdfs", "hdfs-client", "yarn-client", *YARN_SERVERS]

ARTIFACTS = {
    "kafka": [f"org.apache.kafka:kafka_2.13:{KAFKA}", "org.slf4j:slf4j-simple:1.7.36"],
    "hadoop": hadoop(*HDFS_AND_YARN),
    "earlier-hadoop": hadoop(*HDFS_AND_YARN, version=EARLIER_HADOOP),
    "hadoop-client": hadoop("client-api", "client-runtime"),
    # These modules of 3.5 could not be resolved.
    "yarn-services": hadoop(*HDFS_AND_YARN, "yarn-services-api", "yarn-services-core", version=EARLIER_HADOOP),
    "keycloak": [f"org.keycloak:keycloak-quarkus-dist:{KEYCLOAK}:tar.gz"],
    # Some modules of later versions could not be resolved.
    "nextflow": ["io.nextflow:nextflow:24.10.0"],
    "connector-1.20": ["org.apache.flink:flink-connector-kafka:3.4.0-1.20"],
    # Flink 2.4 has no connector of its own yet.
    "connector-2.4": ["org.apache.flink:flink-connector-kafka:5.1.0-2.3"],
}


@functools.cache
def fetch(name: str) -> Path:
    """The folder with the jars of a name in ARTIFACTS, or of `s3-RELEASE` or `sql-gateway-RELEASE` for a release of Flink."""
    # These two fit every patch release of their minor version.
    match name.rpartition("-"):
        case "s3", _, release:
            # The plug-ins of 2.4 could not be resolved.
            version = min(release, "2.3") + ".0"
            return tools.maven(name, *(f"org.apache.flink:flink-s3-fs-{kind}:{version}" for kind in ("presto", "hadoop")))
        case "sql-gateway", _, release:
            return tools.maven(name, f"org.apache.flink:flink-sql-gateway:{release}.0:jar")
        case _:
            return tools.maven(name, *ARTIFACTS[name])


def debians_jdk() -> Path:
    home = Path("/usr/lib/jvm/default-java")
    tools.debian(f"{home}/bin/javac:default-jdk-headless")
    return home


def use_jdk_for_hadoop() -> None:
    """Hadoop 3.5 supports its servers only on Java 17. The Hadoop in Flink's S3 plug-ins does not run on Java 23."""
    os.environ["JAVA_HOME"] = str(debians_jdk())
    tools.put_on_path(debians_jdk() / "bin")


def install_kerberos() -> None:
    tools.debian("krb5kdc:krb5-kdc", "kadmin.local:krb5-admin-server")


def install_seaweed() -> None:
    tools.debian("curl")
    tools.conda("seaweedfs", "seaweedfs")


def install_training() -> Path:
    """PyTorch, Lightning and Accelerate, which take 2 GB. Python compiles the few modules that it loads."""
    return tools.conda_folder("training", "--no-pyc", "pytorch-cpu=2.14", "lightning=2.6", "accelerate=1.13")


def install_kubernetes() -> None:
    """What tests/system/providers/kubernetes-node needs, except the image."""
    tools.debian("containerd", "runc", "ip:iproute2", "iptables", "unshare:util-linux", "openssl")
    tools.conda("kubernetes", "kubernetes-server=1.34", "kubernetes-client=1.34", "etcd")
    os.environ["CNI_PLUGINS"] = str(tools.debian_unpacked("containernetworking-plugins") / "usr/lib/cni")
