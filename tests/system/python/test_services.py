"""Services, with real replicas."""

import sys
import threading
from contextlib import closing
from datetime import timedelta
from http.client import HTTPConnection

import pytest
from harness import Fleet, Sandbox, Security, wait_for
from slotkeeper import Client, Refused, ServiceFailed, Unavailable

from .dev_cluster import PATIENCE_SECONDS

SERVE = 'test -f version || { echo no model >&2; exit 3; }; exec "$0" -m http.server --bind 127.0.0.1 "$PORT"'


@pytest.fixture
def fleet(tmp_path):
    with Sandbox(tmp_path) as sandbox:
        started = Fleet(sandbox, security=Security.NONE, work_user=None)
        started.start_agent("worker", ["--allow-commands", "--slots", 6, "--address", "127.0.0.1"])
        yield started


def submit(client, folder, version, **options):
    """Each replica serves the file `version`. Without that file, it exits."""
    source = folder / f"source-{version}"
    source.mkdir(exist_ok=True)
    (source / ("version" if version else "other")).write_text(str(version))

    options = {"replicas": 2, "health": {"http": "/version"}, "migrate": {"ready_after": timedelta(seconds=1)}, **options}
    return client.submit("web", command=["sh", "-c", SERVE, sys.executable], dir=source, port="auto", **options)


def answers(endpoints):
    def answer(endpoint):
        with closing(HTTPConnection(endpoint["host"], endpoint["port"], timeout=PATIENCE_SECONDS)) as connection:
            connection.request("GET", "/version")
            return connection.getresponse().read().decode()

    return [answer(endpoint) for endpoint in endpoints]


def test_a_service_is_updated_scaled_restarted_and_rolled_back(fleet, tmp_path):
    def settled(change):
        assert client.wait(change, timeout=PATIENCE_SECONDS)["status"] == "serving"
        return client.endpoints("web")

    client = Client(fleet.servers, PATIENCE_SECONDS)
    first = settled(submit(client, tmp_path, "one", visible_to="default"))
    assert answers(first) == ["one", "one"]
    assert client.allocations("web")[0]["on_disconnect"] == {"keep_for": "30d", "replace": True}
    assert settled(submit(client, tmp_path, "one", priority=3)) == first
    assert client.job("web")["priority"] == 3
    assert b"GET /version" in b"".join(client.logs(client.allocations("web")[0], stderr=True))

    assert answers(settled(client.scale("web", 1))) == ["one"]
    assert answers(settled(submit(client, tmp_path, "two"))) == ["two"]
    before = settled(client.rollback("web"))
    after = settled(client.restart("web"))
    assert answers(after) == ["one"]
    assert after[0]["allocation_id"] != before[0]["allocation_id"]

    with pytest.raises(ServiceFailed, match=r"(?s)was rolled back.*no model") as failed:
        settled(submit(client, tmp_path, None))
    assert failed.value.replicas["status"] == "rolled_back"
    assert client.endpoints("web") == after


def test_a_wait_says_why_a_service_does_not_serve(fleet, tmp_path):
    client = Client(fleet.servers, PATIENCE_SECONDS)
    with pytest.raises(TypeError, match="needs a `job_id`"):
        client.submit(command=["true"], replicas=1)

    service = submit(client, tmp_path, "one", health={"http": "/missing"})
    wait_for("a failed check", lambda: any(replica["problem"] for replica in client.replicas(service)["items"]))
    with pytest.raises(TimeoutError, match="0 of 2 replicas serve version 1; a check fails"):
        client.wait_service(service, timeout=0)

    client.delete_job(service)
    with pytest.raises(LookupError, match="no running service"):
        client.wait_service(service)
    with pytest.raises(ServiceFailed, match="no replica has become ready"):
        client.wait_service(submit(client, tmp_path, None), timeout=PATIENCE_SECONDS)


def test_a_watch_outlasts_an_outage_and_ends_with_the_service(fleet, tmp_path, monkeypatch):
    def noting_outages(*arguments, **options):
        try:
            return request(*arguments, **options)
        except Unavailable as error:
            outages.append(error)
            raise

    client, watcher = Client(fleet.servers, PATIENCE_SECONDS), Client(fleet.servers, PATIENCE_SECONDS)
    client.wait_service(submit(client, tmp_path, "one", replicas=1), timeout=PATIENCE_SECONDS)
    watch = watcher.watch_endpoints("web")
    first = next(watch)

    request, outages, lists = watcher._retry, [], []
    monkeypatch.setattr(watcher, "_retry", noting_outages)
    monkeypatch.setattr(watcher, "_timeout", 0.5)
    fleet.kill_servers()
    threading.Thread(target=lambda: lists.append(next(watch)), daemon=True).start()
    wait_for("a request that gives up", lambda: outages)

    fleet.start_servers()
    client.scale("web", 2)
    [second] = wait_for("the next list", lambda: lists, PATIENCE_SECONDS)
    assert second[:1] == first
    assert answers(second) == ["one", "one"]

    client.delete_job("web")
    assert next(watch) == []
    with pytest.raises(Refused, match="no running service"):
        next(watch)
