"""How the plug-in's client chooses its server. These tests start no Flink cluster."""

import json
import subprocess
import time
from collections.abc import Callable
from functools import partial

from clusters import Flink, step
from harness import Sandbox, start_dev, wait_for
from harness.leaders import MOCK_CHECKS, addresses, mock_servers, real_followers_stop_forwarding


def connect(sandbox: Sandbox, flink: Flink, servers: list[str]) -> Callable[[], object]:
    command = [*flink.java("io.slotkeeper.flink.client.Caller"), ",".join(servers)]
    caller = sandbox.start(f"caller-{len(sandbox.processes)}", command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def call() -> object:
        print(file=caller.stdin, flush=True)
        return json.loads(caller.stdout.readline())

    return call


def test_the_api_client_chooses_among_mock_servers(sandbox: Sandbox, flink: Flink) -> None:
    for check in MOCK_CHECKS:
        step(check.__name__.replace("_", " "))
        check(partial(connect, sandbox, flink))

    with mock_servers(leader=1) as (first, second, _):
        call = connect(sandbox, flink, addresses([first, second]))
        wait_for("the leader", lambda: call() == 1)

        step("a silent server misses a turn")
        first.is_silent, second.leader = True, 2
        statuses = iter([503])
        second.on_call = lambda: next(statuses, 200)
        assert call() == 2 and first.keys.count(second.keys[-1]) < second.keys.count(second.keys[-1])

        step("the only server that answers may be slow")
        second.on_call = lambda: time.sleep(1.5) or 200
        assert call() == 2


def test_the_api_client_goes_to_the_real_leader(sandbox: Sandbox, flink: Flink) -> None:
    real_followers_stop_forwarding(partial(connect, sandbox, flink), start_dev(sandbox, "--task-managers", 0))
