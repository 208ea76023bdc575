"""Free ports, and HTTP without a proxy."""

import itertools
import json
import random
import socket
from typing import Any
from urllib.request import BaseHandler, OpenerDirector, ProxyHandler, Request, build_opener

# Linux gives outgoing connections the ports from 32768, so none takes a port of this range while its server is down.
PORTS = range(30_000, 32_768)
# Runs side by side try the ports in different orders.
_candidates = itertools.cycle(random.SystemRandom().sample(PORTS, len(PORTS)))


def free_port() -> int:
    for port in itertools.islice(_candidates, len(PORTS)):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return port

    raise RuntimeError(f"no port in {PORTS} is free")


def free_ports(count: int) -> list[int]:
    return [free_port() for _ in range(count)]


def free_addresses(count: int, host: str = "127.0.0.1") -> list[str]:
    return [f"{host}:{port}" for port in free_ports(count)]


def make_opener(*handlers: BaseHandler) -> OpenerDirector:
    return build_opener(ProxyHandler({}), *handlers)


PLAIN_OPENER = make_opener()


def http(url: str, method: str = "GET", body: object = None, timeout: float = 10, opener: OpenerDirector = PLAIN_OPENER) -> Any:
    """Sends JSON and returns the answer's JSON. Raises OSError if there is no answer or it is an error."""
    data = None if body is None else json.dumps(body).encode()
    request = Request(url, data, {"Content-Type": "application/json"}, method=method)
    with opener.open(request, timeout=timeout) as answer:
        return json.load(answer)
