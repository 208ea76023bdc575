"""Measures what thousands of idle agents cost the leader, and scales that to 10,000.

Three servers have TLS, tokens and default settings. One process plays all agents. As a real agent does, each has its own token,
one connection for its heartbeats and one for its long poll, and its first heartbeat asks for no list. The cost is the leader's
use with the agents, minus its use without them.

Needs: two open files for each agent.
Exit status: 1 if 10,000 agents would cost the leader more than 0.6 cores. 2 if the run is void.
"""

from __future__ import annotations

import asyncio
import json
import random
import resource
import ssl
import sys
import time
from typing import Any

from common import Cluster, between, parser
from harness import Sandbox, Security
from real_agents import STEADY_SECONDS, processor_seconds, server_pids

SCALED_AGENTS = 10_000
TARGET_CORES = 0.6
JOINING_MAX = 8


class RefusedError(Exception):
    pass


class Connection:
    def __init__(self, host: str, token: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.headers = f"host: {host}\r\nauthorization: Bearer {token}\r\ncontent-type: application/json\r\n"
        self.reader, self.writer = reader, writer

    async def call(self, line: str, body: object = None) -> Any:
        text = "" if body is None else json.dumps(body)
        self.writer.write(f"{line} HTTP/1.1\r\n{self.headers}content-length: {len(text)}\r\n\r\n{text}".encode())

        head = await self.reader.readuntil(b"\r\n\r\n")
        answer = await self.reader.readexactly(int(head.partition(b"content-length: ")[2].split()[0]))
        if not head.startswith(b"HTTP/1.1 2"):
            raise RefusedError(f"{line}: {answer.decode()}")
        return json.loads(answer)


async def send_heartbeats(connection: Connection, name: str, registration: Any) -> None:
    heartbeat = {"epoch": registration["epoch"], "generation": registration["generation"], "held": []}
    query = "?omit_allocations=true"
    while True:
        answer = await connection.call(f"POST /v1/task-managers/{name}/heartbeat{query}", heartbeat)
        heartbeat["generation"], query = answer["generation"], ""
        await asyncio.sleep(answer["interval_ms"] / 1000 * random.uniform(0.9, 1))


async def poll(connection: Connection, name: str, generation: int) -> None:
    while True:
        line = f"GET /v1/task-managers/{name}/assignments?generation={generation}&questions_after=0&wait=30s"
        generation = (await connection.call(line))["generation"]


async def cores(pid: int, seconds: int) -> float:
    await asyncio.sleep(STEADY_SECONDS)
    began, before = time.monotonic(), processor_seconds(pid)
    await asyncio.sleep(seconds)
    return (processor_seconds(pid) - before) / (time.monotonic() - began)


async def cores_with_agents(fleet: Cluster, pid: int, count: int, seconds: int) -> float:
    tls = ssl.create_default_context(cafile=fleet.ca)
    host, _, port = fleet.leader_address.rpartition(":")
    admin_token = (fleet.secrets / "admin.token").read_text()
    running: list[asyncio.Task[None]] = []

    async def connect(token: str) -> Connection:
        return Connection(fleet.leader_address, token, *await asyncio.open_connection(host, port, ssl=tls))

    async def join(names: list[str]) -> None:
        admin = await connect(admin_token)
        for name in names:
            token = (await admin.call("POST /v1/tokens", {"name": name, "role": "worker", "task_manager_id": name}))["token"]
            beats, polls = await connect(token), await connect(token)
            worker = {"task_manager_id": name, "session_id": "s", "address": host, "slots": 4}
            registration = await polls.call("POST /v1/task-managers", worker)
            running.append(tasks.create_task(send_heartbeats(beats, name, registration)))
            running.append(tasks.create_task(poll(polls, name, registration["generation"])))
        admin.writer.close()

    async with asyncio.TaskGroup() as tasks:
        names = [f"agent-{number}" for number in range(count)]
        await asyncio.gather(*(join(names[first::JOINING_MAX]) for first in range(JOINING_MAX)))
        used = await cores(pid, seconds)
        for task in running:
            task.cancel()
    return used


def main() -> int:
    line = parser(__doc__)
    line.prog = "benches/heartbeats fleet"
    line.add_argument("--agents", type=between(1, SCALED_AGENTS), default=2000, help="simulated agents (2000)")
    line.add_argument("--seconds", type=between(1, 600), default=60, help="length of each measurement (60)")
    options = line.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))

    with Sandbox() as sandbox:
        fleet = Cluster(sandbox, Security.FILES)
        leader = fleet.leader()
        pid = server_pids(fleet)[leader]
        alone = asyncio.run(cores(pid, options.seconds))
        used = asyncio.run(cores_with_agents(fleet, pid, options.agents, options.seconds))
        if fleet.leader() != leader:
            print("VOID: the leader changed during a measurement")
            return 2

    each = (used - alone) / options.agents
    scaled = alone + each * SCALED_AGENTS
    print(f"{options.agents} idle agents: {used:.1%} of a core ({alone:.1%} without)")
    print(f"each agent: {each * 1000:.3f} ms a second")
    print(f"scaled to {SCALED_AGENTS:,} agents: {scaled:.2f} cores (target: {TARGET_CORES})")
    return 0 if scaled <= TARGET_CORES else 1


if __name__ == "__main__":
    sys.exit(main())
