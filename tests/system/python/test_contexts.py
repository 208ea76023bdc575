"""Contexts: their rules against stand-ins for servers, and their use in a cluster made by `server --init`."""

import http.server
import json
import os
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness import create_certificates, free_addresses, wait_for
from slotkeeper import Client, Refused, Unavailable, transport

from .dev_cluster import PATIENCE_SECONDS, invited_cluster

MEMBERS = "/v1/cluster/servers?consistency=stale"


class StandIn(http.server.ThreadingHTTPServer):
    """Records each path and token. `members` is its status and answer for the members; without a status it stays silent."""

    def __init__(self, keys: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(keys / "server.pem", keys / "server-key.pem")
        self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.address, self.ca = f"127.0.0.1:{self.server_port}", keys / "ca.pem"
        self.seen: list[tuple[str, str]] = []
        self.members: tuple[int | None, object] = (200, {"servers": [self.address]})
        self.on_call: Callable[[], int] = lambda: 200

    def tokens(self) -> set[str]:
        return {token for _, token in self.seen}


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.server.seen.append((self.path, self.headers.get("authorization", "").removeprefix("Bearer ")))
        status, answer = self.server.members if self.path == MEMBERS else (self.server.on_call(), {"from": self.server.address})
        if status is None:
            # Ends when the client gives up.
            self.rfile.read(1)
            return
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def serve(tmp_path: Path) -> Iterator[Callable[..., StandIn]]:
    """Starts a stand-in with a certificate of the CA of that name."""

    def start(ca: str = "ours") -> StandIn:
        keys = tmp_path / ca
        if not keys.exists():
            create_certificates(keys)
        server = stack.enter_context(StandIn(keys))
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        stack.callback(server.shutdown)
        return server

    with ExitStack() as stack:
        yield start


@pytest.fixture
def root(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    # So that a slow machine does not miss the members.
    monkeypatch.setattr(transport, "LEARN_TIMEOUT", PATIENCE_SECONDS)
    return tmp_path / "config/slotkeeper"


def login(root: Path, server: StandIn, name: str = "lab", token: str = "") -> Path:
    folder = root / "contexts" / name
    folder.mkdir(0o700, parents=True, exist_ok=True)
    for file, text in {"servers": f"{server.address}\n", "ca.pem": server.ca.read_text(), "token": token or name}.items():
        (folder / file).touch(0o600)
        (folder / file).write_text(text)
    (root / "current").write_text(f"{name}\n")
    return folder


def answerer(client: Client) -> str:
    return client.request("GET", "/call")["from"]


def test_the_variable_chooses_a_context_before_the_current_one(root, serve, monkeypatch):
    other, current = serve("theirs"), serve()
    login(root, other, "other")
    login(root, current)
    for name, server in [(" ", current), ("other", other)]:
        monkeypatch.setenv("SLOTKEEPER_CONTEXT", name)
        assert answerer(Client()) == server.address
    assert (current.tokens(), other.tokens()) == ({"lab"}, {"other"})


@pytest.mark.parametrize("base", ["", "config"])
def test_without_an_absolute_base_the_contexts_are_in_the_home_folder(tmp_path, serve, monkeypatch, base):
    server = serve()
    login(tmp_path / "home/.config/slotkeeper", server)
    login(tmp_path / "config/slotkeeper", server, "relative")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_CONFIG_HOME", base)
    answerer(Client())
    assert server.tokens() == {"lab"}


def test_named_servers_get_nothing_of_a_context(root, serve, monkeypatch):
    named = serve()
    folder = login(root, serve())
    before = (folder / "servers").read_text()
    monkeypatch.setenv("SLOTKEEPER_CONTEXT", "absent")
    answerer(Client(named.address, tls_ca=named.ca))
    monkeypatch.delenv("SLOTKEEPER_CONTEXT")
    monkeypatch.setenv("SLOTKEEPER_SERVERS", f"https://{named.address}")
    answerer(Client(tls_ca=named.ca))
    assert named.seen == [("/call", "")] * 2
    assert (folder / "servers").read_text() == before
    assert "CERTIFICATE_VERIFY_FAILED" in failed_handshake()


def failed_handshake(**options: object) -> str:
    def failure() -> str:
        with pytest.raises(Unavailable) as raised:
            answerer(Client(timeout=0.3, **options))
        return "" if "timed out" in str(raised.value) else str(raised.value)

    return wait_for("a handshake within the timeout", failure)


def test_only_the_ca_of_the_context_is_trusted(root, serve, monkeypatch):
    ours, stranger = serve(), serve("theirs")
    folder = login(root, ours)
    monkeypatch.setenv("SLOTKEEPER_TLS_CA", str(stranger.ca))
    assert answerer(Client(tls_ca=stranger.ca)) == ours.address
    (folder / "servers").write_text(stranger.address)
    assert "CERTIFICATE_VERIFY_FAILED" in failed_handshake(tls_ca=stranger.ca)
    assert stranger.seen == []


def test_a_given_token_replaces_that_of_the_context(root, serve, monkeypatch, tmp_path):
    server = serve()
    (login(root, server) / "token").chmod(0o644)
    (tmp_path / "file").write_text("file")
    answerer(Client(token="argument"))
    answerer(Client(token_file=tmp_path / "file"))
    monkeypatch.setenv("SLOTKEEPER_TOKEN", "variable")
    answerer(Client())
    assert server.tokens() == {"argument", "file", "variable"}


@pytest.mark.parametrize("mode", [0o640, 0o604], ids=oct)
def test_a_token_that_others_can_read_is_refused(root, serve, mode):
    server = serve()
    file = login(root, server, token="canary") / "token"
    earlier = Client()
    file.chmod(mode)
    for call in (Client, lambda: answerer(earlier)):
        with pytest.raises(ValueError, match="chmod 600") as failure:
            call()
        assert str(file) in str(failure.value) and "canary" not in str(failure.value)
    assert server.seen == []


@pytest.mark.parametrize(
    ("file", "text", "message"),
    [
        ("current", None, "slotkeeper login"),
        ("current", "\n", "slotkeeper login"),
        ("current", "absent", "current names the context `absent`, which does not exist"),
        *(("current", name, "must hold a context's name") for name in ["..", ".lab", "../contexts/lab", "a b", "x" * 65]),
        ("contexts/lab/servers", None, "cannot read the servers"),
        *(("contexts/lab/servers", line, "one HOST:PORT") for line in ["", "http://127.0.0.1:1", "127.0.0.1", "127.0.0.1:65536"]),
        ("contexts/lab/ca.pem", None, "ca.pem"),
        ("contexts/lab/ca.pem", "", "ca.pem"),
        ("contexts/lab/token", None, "cannot read the token"),
        ("contexts/lab/token", "", "one token"),
    ],
)
def test_a_damaged_context_says_what_is_wrong(root, serve, file, text, message):
    login(root, serve())
    if text is None:
        (root / file).unlink()
    else:
        (root / file).write_text(text)
    with pytest.raises(ValueError, match=message):
        Client()


def test_an_unknown_context_in_the_variable_does_not_fall_back(root, serve, monkeypatch):
    login(root, serve())
    monkeypatch.setenv("SLOTKEEPER_CONTEXT", "absent")
    with pytest.raises(ValueError, match="SLOTKEEPER_CONTEXT names the context `absent`"):
        Client()


def test_a_client_learns_the_members_after_a_success_and_saves_a_change(root, serve, monkeypatch):
    old, new = serve(), serve()
    file = login(root, old) / "servers"
    now = [0.0]
    monkeypatch.setattr(transport, "time", type("Clock", (), {"monotonic": lambda: now[0], "sleep": time.sleep}))
    client, inode = Client(), file.stat().st_ino
    old.on_call = lambda: 404
    with pytest.raises(Refused):
        answerer(client)
    old.on_call = lambda: 200
    answerer(client)
    assert file.stat().st_ino == inode
    old.members = (200, {"servers": [new.address]})
    for now[0] in (2.9, 3.0):
        assert answerer(client) == old.address
    assert [path for path, _ in old.seen] == ["/call", "/call", MEMBERS, "/call", "/call", MEMBERS]
    assert answerer(client) == new.address
    assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{new.address}\n", 0o600)
    assert sorted(os.listdir(file.parent)) == ["ca.pem", "servers", "token"]


def test_a_fixed_context_learns_no_members(root, serve):
    tunnel = serve()
    folder, tunnel.members = login(root, tunnel), (200, {"servers": [serve().address]})
    (folder / "fixed").touch()
    client = Client()
    assert [answerer(client), answerer(client)] == [tunnel.address] * 2
    assert (folder / "servers").read_text() == f"{tunnel.address}\n"


BAD_LISTS = [[], None, "127.0.0.1:1", [1], ["http://127.0.0.1:1"], ["127.0.0.1:1\n127.0.0.1:2"]]


@pytest.mark.parametrize(
    "members", [(404, {"code": "not_found"}), (503, {}), (None, {}), (200, []), *((200, {"servers": bad}) for bad in BAD_LISTS)]
)
def test_a_failure_to_learn_changes_nothing(root, serve, monkeypatch, members):
    server = serve()
    file, server.members = login(root, server) / "servers", members
    if members[0] is None:
        monkeypatch.undo()
        monkeypatch.setenv("XDG_CONFIG_HOME", str(root.parent))
    client = Client()
    assert [answerer(client), answerer(client)] == [server.address] * 2
    assert (MEMBERS, "lab") in server.seen
    assert file.read_text() == f"{server.address}\n"


def test_learned_servers_outlast_an_outage_in_a_folder_that_cannot_be_written(root, serve, monkeypatch):
    def refuse(*_: object) -> None:
        raise PermissionError

    old, new = serve(), serve()
    folder, old.members = login(root, old), (200, {"servers": [new.address]})
    # A mode would not stop root.
    monkeypatch.setattr(os, "replace", refuse)
    client = Client()
    answerer(client)
    assert (folder / "servers").read_text() == f"{old.address}\n"
    assert sorted(os.listdir(folder)) == ["ca.pem", "servers", "token"]
    old.on_call, new.on_call = lambda: 503, iter([503, 200]).__next__
    assert answerer(client) == new.address


def test_when_all_servers_fail_the_file_is_read_again(root, serve):
    server = serve()
    file = login(root, server) / "servers"
    file.write_text("\r\n".join(free_addresses(2)))
    client = Client()
    file.write_text(server.address)
    assert answerer(client) == server.address


def test_a_login_during_a_call_does_not_send_the_old_token_to_the_new_cluster(root, serve):
    def replace_the_context() -> int:
        login(root, new, token="new")
        return 503

    old, new = serve(), serve("theirs")
    login(root, old, token="old")
    old.on_call = replace_the_context
    assert answerer(Client()) == new.address
    assert (old.tokens(), new.tokens()) == ({"old"}, {"new"})


def test_a_context_outlives_the_only_server_that_it_began_with(tmp_path):
    with invited_cluster(tmp_path) as cluster:
        command_line = cluster.add_person("alice", "lab")
        alice = cluster.client("alice")
        assert alice.put_job("job")["owner"] == "alice"
        cluster.add_servers(2)
        [file] = tmp_path.glob("alice/slotkeeper/contexts/*/servers")
        wait_for("the members", lambda: alice.job("job") and set(file.read_text().split()) == set(cluster.servers))
        cluster.sandbox.kill("server-0")
        assert [client.job("job")["queue"] for client in (alice, cluster.client("alice"))] == ["lab", "lab"]
        assert "job" in command_line.output("--timeout", "2m", "jobs", "list")


def test_a_client_starts_at_the_preferred_server_only_if_it_is_listed(root: Path, serve: Callable[..., StandIn]) -> None:
    first, second, unlisted = serve(), serve(), serve()
    folder = login(root, first)
    (folder / "fixed").touch()
    (folder / "servers").write_text(f"{first.address}\n{second.address}\n")
    for text, expected in [(f"{second.address}\n", second), (unlisted.address, first), ("\xff\0", first), ("", first)]:
        (folder / "preferred").write_text(text, encoding="latin-1")
        assert answerer(Client()) == expected.address
    assert not unlisted.seen
