"""The Python client against a development cluster."""

import http.client
import http.server
import multiprocessing
import os
import socket
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
from harness import wait_for
from slotkeeper import Client, OnDisconnect, Refused, Unavailable

from .dev_cluster import PATIENCE_SECONDS, DevCluster, dev_cluster, secure_cluster

EXAMPLE = Path(__file__).parents[3] / "clients/python/example.py"


@pytest.fixture
def cluster():
    with dev_cluster() as started:
        started.register("tm-1")
        yield started


@contextmanager
def losing_answers(server):
    """A proxy that passes each POST on to `server`, and closes the connection in place of the answer."""
    statuses = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            with closing(http.client.HTTPConnection(server)) as connection:
                connection.request("POST", self.path, self.rfile.read(int(self.headers["content-length"])), dict(self.headers))
                statuses.append(connection.getresponse().status)

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{proxy.server_port}", statuses
        finally:
            proxy.shutdown()


def test_the_example_runs_through_a_leader_kill(cluster):
    [leader] = cluster.members("leader")
    servers = sorted(cluster.servers, key=lambda server: server != leader["api_addr"])
    command = [sys.executable, EXAMPLE, ",".join(servers)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as example:
        print("first", file=example.stdin, flush=True)
        assert example.stdout.readline() == "first runs on tm-1 with token 1\n"
        cluster.dev("kill", "leader")
        rest, _ = example.communicate("second\n", timeout=PATIENCE_SECONDS)
    assert (rest, example.returncode) == ("second runs on tm-1 with token 2\nreleased 2 slots\n", 0)
    assert cluster.job("python-example")["state"] == "finished"


def test_a_write_whose_answer_is_lost_takes_effect_once(cluster):
    cluster.put_job("job")
    with losing_answers(cluster.servers[0]) as (proxy, statuses):
        [slot] = Client([proxy, *cluster.servers], timeout=PATIENCE_SECONDS).allocate("job")
        wait_for("the first try to end", lambda: statuses)
    assert statuses[0] == 200
    assert cluster.allocations("job") == [slot]


def key_of_a_failed_write():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(Unavailable) as failure:
            Client(f"127.0.0.1:{unused.getsockname()[1]}", timeout=0.01).delete_job("job")
    return failure.value.idempotency_key.split(":")


def test_a_key_sequence_goes_on_until_a_write_has_no_answer_and_a_forked_process_has_its_own(cluster):
    cluster.put_job("job")
    with multiprocessing.get_context("fork").Pool(1) as child:
        assert child.apply(key_of_a_failed_write)[2] == "1"
    prefix, name, number = key_of_a_failed_write()
    assert int(number) > 1
    assert key_of_a_failed_write()[1] != name
    cluster.allocate("job", idempotency_key=f"{prefix}:{name}:{number}")
    with pytest.raises(Refused, match="idempotency_key_superseded"):
        cluster.allocate("job", idempotency_key=f"{prefix}:{name}:1")


def test_a_refusal_is_raised_with_its_code_and_lists_are_paged(cluster):
    cluster.put_job("job")
    with pytest.raises(Refused) as refusal:
        cluster.allocate("job", 5)
    assert refusal.value.code == "insufficient_resources"
    with pytest.raises(Refused, match="invalid_request"):
        cluster.job("job/allocations?")
    cluster.declare("job", 1, [{"name": "work", "desired": 3}])
    wait_for("the slots", lambda: cluster.job("job")["slots_allocated"] == 3)
    assert len(list(cluster.items("/v1/allocations", limit="1"))) == 3


def test_work_with_on_disconnect_stays_until_it_has_stopped(cluster: DevCluster) -> None:
    terms: OnDisconnect = {"keep_for": "1h", "replace": False}
    cluster.put_job("job")
    cluster.allocate("job", on_disconnect=terms)
    cluster.declare("job", 1, [{"name": "work", "desired": 1, "on_disconnect": terms}])
    wait_for("the slots", lambda: len(cluster.allocations("job")) == 2)
    cluster.request("POST", "/v1/task-managers/tm-1/drain", {"deadline": "1ms"})
    wait_for("the deadline", lambda: all(slot.get("stopping") for slot in cluster.allocations("job")))
    assert [slot["on_disconnect"] for slot in cluster.allocations("job")] == [terms, terms]


def test_without_a_server_the_error_has_the_key_for_a_later_try():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(Unavailable, match="refused") as failure:
            Client(f"127.0.0.1:{unused.getsockname()[1]}", timeout=0.2).allocate("job", idempotency_key="mine")
    assert failure.value.idempotency_key == "mine"


@pytest.mark.parametrize(
    ("servers", "timeout"), [([], 1), ("", 1), ("ftp://a", 1), ("a:port", 1), ("a/b", 1), ("a", 0), ("a", 601)]
)
def test_bad_options_are_refused(servers, timeout):
    with pytest.raises(ValueError, match=r"server|Port|timeout"):
        Client(servers, timeout)


def test_a_tenant_uses_tls_and_a_token_from_the_arguments_or_the_environment(tmp_path, monkeypatch):
    with secure_cluster(tmp_path) as admin:
        token, file = admin.tenant("team")["token"], tmp_path / "team.token"
        with pytest.raises(Refused, match="unauthenticated"):
            Client(admin.server, PATIENCE_SECONDS, tls_ca=admin.ca).put_job("job", queue="team")
        tenant = Client(admin.server, PATIENCE_SECONDS, token=token, tls_ca=admin.ca)
        assert tenant.put_job("job")["queue"] == "team"
        with pytest.raises(Refused, match="forbidden"):
            tenant.request("GET", "/v1/task-managers")

        def distrusts_the_server():
            with pytest.raises(Unavailable) as failure:
                Client(f"https://{admin.server}", 0.5, token=token).job("job")
            return "CERTIFICATE_VERIFY_FAILED" in str(failure.value)

        wait_for("a handshake within the timeout", distrusts_the_server)

        monkeypatch.setenv("SLOTKEEPER_TLS_CA_PEM", admin.ca.read_text())
        monkeypatch.setenv("SLOTKEEPER_TOKEN", token)
        assert Client(admin.server, PATIENCE_SECONDS).job("job")["queue"] == "team"
        monkeypatch.setenv("SLOTKEEPER_TOKEN_FILE", str(file))
        client = Client(admin.server, PATIENCE_SECONDS)
        file.write_text(admin.tenant("other")["token"])
        with pytest.raises(Refused, match="unknown_job"):
            client.job("job")
        file.write_text(f"\ufeff{token}\r\n", encoding="utf-8")
        assert client.job("job")["queue"] == "team"


def test_a_client_follows_its_ca_file_and_ignores_a_damaged_one(tmp_path: Path) -> None:
    subprocess.run([os.environ["SLOTKEEPER_BIN"], "tls", "ca", "--dir", tmp_path / "other"], check=True, timeout=PATIENCE_SECONDS)
    file = tmp_path / "other/ca.pem"
    other = file.read_text()
    with secure_cluster(tmp_path) as admin:
        client = Client(admin.server, 0.5, token_file=admin.token_file, tls_ca=file)

        def outcome() -> str:
            try:
                client.request("GET", "/v1/overview")
            except Unavailable as failure:
                return "distrusted" if "CERTIFICATE_VERIFY_FAILED" in str(failure) else ""
            return "trusted"

        for text, expected in [
            (other + admin.ca.read_text(), "trusted"),
            (other[:99], "trusted"),
            (None, "trusted"),
            (other, "distrusted"),
        ]:
            if text is None:
                file.unlink()
            else:
                file.write_text(text)
            assert wait_for("a handshake within the timeout", outcome) == expected


@pytest.mark.parametrize("text", ["", "canary canary", "canary\ncanary", "canary\u00e9", "canary" * 1000], ids=range(5))
def test_bad_credentials_are_refused_without_quoting_them(tmp_path, text):
    file = tmp_path / "file"
    file.write_text(text, encoding="utf-8")
    for options in ({"token": text}, {"token_file": file}, {"tls_ca": file}, {"token_file": tmp_path / "absent"}):
        with pytest.raises(ValueError, match=r"one token|token file|PEM") as failure:
            Client("127.0.0.1:1", 0.1, **options).job("job")
        assert "canary" not in str(failure.value)


def test_the_plain_429_of_a_proxy_is_retried_under_the_same_key():
    keys = []

    class Throttling(http.server.BaseHTTPRequestHandler):
        def do_DELETE(self):
            keys.append(self.headers["idempotency-key"])
            self.send_response(429 if len(keys) == 1 else 200)
            self.send_header("retry-after", "0")
            self.end_headers()
            self.wfile.write(b"slow down" if len(keys) == 1 else b"{}")

    with http.server.HTTPServer(("127.0.0.1", 0), Throttling) as proxy:
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        Client(f"127.0.0.1:{proxy.server_port}", PATIENCE_SECONDS).delete_job("job")
        proxy.shutdown()
    assert keys == [keys[0]] * 2
