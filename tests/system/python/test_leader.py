"""The client goes to the leader, and leaves one that is silent."""

import http.client
import os
import pickle
import socket
import threading
from collections.abc import Callable

import pytest
from harness import Slotkeeper, wait_for
from harness.leaders import MOCK_CHECKS, Connect, addresses, mock_servers, real_followers_stop_forwarding
from slotkeeper import Client, transport, watchdog

from .dev_cluster import PATIENCE_SECONDS, dev_cluster


@pytest.fixture(autouse=True)
def no_try_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """A call that stays at a silent server fails, so no test needs to measure time."""
    monkeypatch.setattr(transport, "TRY_TIMEOUT", PATIENCE_SECONDS)


def connect(servers: list[str]) -> Callable[[], object]:
    client = Client(servers, PATIENCE_SECONDS)
    return lambda: client.request("PUT", "/v1/jobs/job", {})


@pytest.mark.parametrize("check", MOCK_CHECKS)
def test_a_client(check: Callable[[Connect], None]) -> None:
    check(connect)


def test_real_followers_stop_forwarding() -> None:
    with dev_cluster() as cluster:
        real_followers_stop_forwarding(connect, Slotkeeper(cluster.servers))


def test_a_slow_leader_keeps_its_call() -> None:
    with mock_servers(leader=1) as (leader, follower, _):
        call = connect(addresses([leader, follower]))
        wait_for("the leader", lambda: call() == 1)
        leader.on_call = lambda: wait_for("several probes", lambda: follower.probes > 2) and 200
        assert call() == 1


def test_a_watch_takes_a_newer_list_from_a_follower_while_the_leader_is_out_of_reach() -> None:
    with mock_servers(leader=1) as servers:
        for server, revision in zip(servers, [5, 4, 6], strict=True):
            copy = {"items": [revision], "revision": revision}
            server.body_of = lambda path, copy=copy: None if "after=" in path else copy
        watch = Client(addresses(servers), PATIENCE_SECONDS).watch_endpoints("web")
        assert next(watch) == [5]

        servers[0].is_silent, lists = True, []
        threading.Thread(target=lambda: lists.append(next(watch)), daemon=True).start()
        assert wait_for("the next list", lambda: lists) == [[6]]


def test_calls_that_are_not_late_share_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    started: list[watchdog.Action] = []
    monkeypatch.setattr(watchdog, "_timers", watchdog.Timers())
    monkeypatch.setattr(watchdog, "start_thread", lambda action: started.append(action) is None)
    with mock_servers(leader=1) as servers:
        call = connect(addresses(servers))
        assert [call() for _ in range(20)] == [1] * 20
    assert len(started) == 1


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_a_child_process_leaves_a_silent_leader() -> None:
    with mock_servers(leader=1) as (old, new, _):
        call = connect(addresses([old, new]))
        assert call() == 1
        old.is_silent, new.leader = True, 2
        if not (child := os.fork()):
            try:
                os._exit(call() != 2)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0


def test_a_server_that_never_shakes_hands_is_left() -> None:
    with mock_servers(leader=1) as (leader, *_), socket.create_server(("127.0.0.1", 0)) as frozen:
        assert connect([f"https://127.0.0.1:{frozen.getsockname()[1]}", leader.address])() == 1


def test_a_link_may_need_seconds_to_connect(monkeypatch: pytest.MonkeyPatch) -> None:
    def slow_connect(connection: http.client.HTTPConnection) -> None:
        if connection.timeout < 4.5:
            raise TimeoutError
        fast_connect(connection)

    fast_connect = http.client.HTTPConnection.connect
    monkeypatch.setattr(http.client.HTTPConnection, "connect", slow_connect)
    with mock_servers(leader=1) as servers:
        assert connect(addresses(servers))() == 1


def test_a_pickled_client_works_where_no_thread_can_start(monkeypatch: pytest.MonkeyPatch) -> None:
    def start_only_for_mocks(thread: threading.Thread) -> None:
        if threading.current_thread() is threading.main_thread():
            raise RuntimeError("can't create new thread at interpreter shutdown")
        start(thread)

    start = threading.Thread.start
    with mock_servers(leader=3) as servers:
        monkeypatch.setattr(threading.Thread, "start", start_only_for_mocks)
        assert pickle.loads(pickle.dumps(Client(addresses(servers)))).request("PUT", "/v1/jobs/job", {}) == 1
