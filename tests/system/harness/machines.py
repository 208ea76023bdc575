"""Machines as network namespaces on one bridge. The caller runs in a network namespace of its own, which holds the bridge."""

import json
import os
import subprocess
from collections.abc import Sequence
from typing import NamedTuple

from .sandbox import Sandbox
from .waiting import wait_for

HUB = "10.78.0.254"


class Machine(NamedTuple):
    """The place of a server or an agent. A command runs there if it starts with `prefix`."""

    address: str = "127.0.0.1"
    prefix: Sequence[str] = ()
    # The hub's end of its link.
    port: str = ""


def ip(*lines: str, prefix: Sequence[str] = ()) -> None:
    subprocess.run([*prefix, "ip", "-batch", "-"], input="\n".join(lines), text=True, check=True)


def add_hub(address: str = HUB) -> None:
    # Without a hardware address of its own, a bridge changes it when a port joins.
    bridge = "link add hub address 02:00:00:00:00:01 type bridge"
    ip("link set lo up", bridge, f"address add {address}/24 dev hub", "link set hub up")


def add_machine(sandbox: Sandbox, name: str, address: str) -> Machine:
    """The machine keeps the caller's host name until a command there changes it."""
    holder = sandbox.start(f"network-of-{name}", ["unshare", "--net", "--uts", "sleep", "infinity"]).pid
    wait_for("the namespaces", lambda: not os.path.samefile(f"/proc/{holder}/ns/net", "/proc/self/ns/net"))

    prefix = ("nsenter", f"--target={holder}", "--net", "--uts")
    ip(f"link add name {name} type veth peer name eth0 netns {holder}", f"link set dev {name} master hub up")
    ip("link set lo up", f"address add {address}/24 dev eth0", "link set eth0 up", prefix=prefix)
    return Machine(address, prefix, name)


class Link(NamedTuple):
    """What one device sends."""

    device: str
    prefix: Sequence[str]

    def sent_bytes(self) -> int:
        """With the headers of TCP, IP and Ethernet."""
        shown = subprocess.check_output([*self.prefix, "tc", "-s", "-j", "qdisc", "show", "dev", self.device])
        return int(json.loads(shown)[0]["bytes"])


def throttle(device: str, megabits: int, prefix: Sequence[str] = ()) -> Link:
    """Limits what a device sends. Like a plain switch, it queues 100 ms of packets, and drops the rest."""
    limit = f"root tbf rate {megabits}mbit burst {max(16, 2 * megabits)}k latency 100ms"
    subprocess.run([*prefix, "tc", "qdisc", "replace", "dev", device, *limit.split()], check=True)
    return Link(device, prefix)
