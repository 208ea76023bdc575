"""Network namespaces on one bridge. The caller runs in a network namespace of its own, which holds the bridge."""

import os
import subprocess

from fleet import Sandbox, wait_for

HUB = "10.78.0.254"


def ip(*lines: str, prefix: tuple[str, ...] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


def add_hub() -> None:
    # Without an address of its own, a bridge changes it when a port joins.
    bridge = "link add hub address 02:00:00:00:00:01 type bridge"
    ip("link set lo up", bridge, f"address add {HUB}/24 dev hub", "link set hub up")


def add_host(sandbox: Sandbox, name: str, address: str) -> tuple[str, ...]:
    """Returns the prefix that runs a command on the new host."""
    holder = sandbox.start(f"network-of-{name}", ["unshare", "--net", "sleep", "infinity"])
    namespace = f"/proc/{holder.pid}/ns/net"
    wait_for("the namespace", lambda: not os.path.samefile(namespace, "/proc/self/ns/net"))
    inside = ("nsenter", f"--net={namespace}")
    ip(f"link add name {name} type veth peer name eth0 netns {holder.pid}", f"link set dev {name} master hub up")
    ip("link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up", prefix=inside)
    return inside
