"""Delays IPv4 packets, also on a kernel without netem.

  delay.py MILLISECONDS DEVICE=ADDRESS...

Makes a TUN device for each address. A packet that is routed into any of them comes out of the device of its destination,
MILLISECONDS later. The caller moves the devices into its namespaces and adds the routes. Both vanish with this process.
"""

import contextlib
import fcntl
import os
import select
import socket
import struct
import sys
import time
from collections import deque

TUNSETIFF = 0x400454CA
# IFF_TUN and IFF_NO_PI
BARE_PACKETS = 0x1001
DESTINATION = slice(16, 20)


def open_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), BARE_PACKETS))
    return device


def relay(seconds: float, devices: dict[bytes, int]) -> None:
    waiting: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(0, waiting[0][0] - time.monotonic()) if waiting else None
        for device in select.select(list(devices.values()), [], [], timeout)[0]:
            waiting.append((time.monotonic() + seconds, os.read(device, 65536)))

        while waiting and waiting[0][0] <= time.monotonic():
            packet = waiting.popleft()[1]
            # The kernel also sends IPv6, and a device may be down.
            with contextlib.suppress(KeyError, OSError):
                os.write(devices[packet[DESTINATION]], packet)


if __name__ == "__main__":
    pairs = [word.split("=") for word in sys.argv[2:]]
    relay(float(sys.argv[1]) / 1000, {socket.inet_aton(address): open_device(name) for name, address in pairs})
