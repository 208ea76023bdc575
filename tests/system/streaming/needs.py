"""Installs what the tests and the benchmark of Flink with Kafka need."""

from containers.needs import install_runtimes
from counterparts import downloads
from harness import tools

from flink import clusters


def install_systems(flink_releases):
    install_runtimes()
    downloads.use_jdk_for_hadoop()
    downloads.install_kerberos()
    downloads.install_seaweed()
    tools.debian("jq")
    tools.put_on_path(tools.debian_unpacked("prometheus") / "usr/bin")

    for name in ("kafka", "hadoop", "hadoop-client"):
        downloads.fetch(name)
    for release in flink_releases:
        clusters.fetch(release)
        downloads.fetch(f"connector-{release}")
        downloads.fetch(f"s3-{release}")
