from harness import tools
from harness.suites import tool


@tool
def prometheus_programs():
    # Installing the package would start a server.
    folder = tools.debian_unpacked("prometheus")
    tools.put_on_path(folder / "usr/bin")
    # Debian 12 has promtool in that package, and later releases have it in one of its own.
    if not (folder / "usr/bin/promtool").exists():
        tools.put_on_path(tools.debian_unpacked("promtool") / "usr/bin")


@tool
def helm():
    tools.conda("kubernetes-deploy", "kubernetes-helm", "coredns")
