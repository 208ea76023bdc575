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
from .interfaces import CommandLine, Differs, Refusal, both_interfaces, check, examples, refused

MEMBERS = "/v1/cluster/servers?consistency=stale"
CALL = "/v1/launchers"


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
        self.server.seen.append((self.path, self.headers.get("authorization", "").removeprefix("Bearer ").rstrip("-")))
        # The command line must be able to read the answer, so it is a list of launchers. The only one names this server.
        offers = {
            "items": [{"name": str(self.server.server_port), "task_managers": 0, "pools": 0}],
            "pools": 0,
            "flink_versions": [],
        }
        status, answer = self.server.members if self.path == MEMBERS else (self.server.on_call(), offers)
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
def serve(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., StandIn]]:
    """Starts a stand-in with a certificate of the CA of that name."""

    def start(ca: str = "ours") -> StandIn:
        keys = tmp_path_factory.getbasetemp() / f"keys-{ca}"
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


def padded(token: str) -> str:
    """The command line refuses a shorter token. A stand-in records it without the padding."""
    return token.ljust(32, "-")


def login(root: Path, server: StandIn, name: str = "lab", token: str = "") -> Path:
    folder = root / "contexts" / name
    folder.mkdir(0o700, parents=True, exist_ok=True)
    for file, text in {"servers": f"{server.address}\n", "ca.pem": server.ca.read_text(), "token": padded(token or name)}.items():
        (folder / file).touch(0o600)
        (folder / file).write_text(text)
    (root / "current").write_text(f"{name}\n")
    return folder


def answerer(client: Client | CommandLine) -> str:
    [launcher] = client.run("launchers") if isinstance(client, CommandLine) else client.request("GET", CALL)["items"]
    return f"127.0.0.1:{launcher['name']}"


def read_context(interface: type[Client | CommandLine]) -> object:
    """The Python client reads its context when it is created, and the command line at each command."""
    return Client() if interface is Client else answerer(CommandLine())


def change(root: Path, files: dict[str, str | None]) -> None:
    for file, text in files.items():
        if text is None:
            (root / file).unlink()
        else:
            (root / file).write_text(text)


def no_context(python: str) -> Refusal:
    return Refusal(Differs(python, "there is no context"))


BAD_NAMES = ["..", ".lab", "../contexts/lab", "a b", "x" * 65]
# The input is SLOTKEEPER_CONTEXT and the changed files, where None removes one. The result is the context that is used.
CONTEXTS = {
    "a blank variable": ((" ", {}), "lab"),
    "the variable": (("other", {}), "other"),
    "an unknown variable": (("absent", {}), no_context("SLOTKEEPER_CONTEXT names the context `absent`")),
    "an edited name": (("", {"current": "\ufeffother\r\n"}), "other"),
    "an edited token": (("", {"contexts/lab/token": f"\ufeff{padded('lab')}\r\n"}), "lab"),
    "an unknown name": (("", {"current": "absent"}), no_context("current names the context `absent`, which does not exist")),
    **{f"the name {name}": (("", {"current": name}), no_context("must hold a context's name")) for name in BAD_NAMES},
    "no servers": (("", {"contexts/lab/servers": None}), Refusal(Differs("cannot read the servers", "servers.*No such file"))),
    "empty servers": (("", {"contexts/lab/servers": ""}), Refusal(Differs("one HOST:PORT", "names no server"))),
    "a scheme": (("", {"contexts/lab/servers": "http://127.0.0.1:1"}), Refusal(Differs("one HOST:PORT", "without a scheme"))),
    "a bad port": (("", {"contexts/lab/servers": "127.0.0.1:65536"}), Refusal(Differs("one HOST:PORT", "the port is not"))),
    "no CA": (("", {"contexts/lab/ca.pem": None}), Refusal("ca.pem")),
    "an empty CA": (("", {"contexts/lab/ca.pem": ""}), Refusal("ca.pem")),
    "no token": (("", {"contexts/lab/token": None}), no_context("cannot read the token")),
    "an empty token": (("", {"contexts/lab/token": ""}), Refusal(Differs("one token", "a token has 32 to 256"))),
}


@examples(CONTEXTS)
def test_a_context_is_chosen_or_says_what_is_wrong(interface, root, serve, monkeypatch, given, expected):
    servers = {"other": serve("theirs"), "lab": serve()}
    for name, server in servers.items():
        login(root, server, name)
    monkeypatch.setenv("SLOTKEEPER_CONTEXT", given[0])
    change(root, given[1])

    def used():
        address = answerer(interface())
        [name] = [name for name, server in servers.items() if server.seen]
        assert (address, servers[name].tokens()) == (servers[name].address, {name})
        return name

    check(interface, (lambda: read_context(interface)) if isinstance(expected, Refusal) else used, expected)


# In these cases the command line would call port 7400, which is not the test's own.
@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"current": None}, "slotkeeper login"),
        ({"current": "\n"}, "slotkeeper login"),
        ({"contexts/lab/servers": "127.0.0.1"}, "one HOST:PORT"),
    ],
)
def test_the_python_client_has_no_default_server_or_port(root, serve, files, message):
    login(root, serve())
    change(root, files)
    with pytest.raises(ValueError, match=message):
        Client()


@both_interfaces
@pytest.mark.parametrize("base", ["", "config"])
def test_without_an_absolute_base_the_contexts_are_in_the_home_folder(interface, tmp_path, serve, monkeypatch, base):
    server = serve()
    login(tmp_path / "home/.config/slotkeeper", server)
    login(tmp_path / "config/slotkeeper", server, "relative")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setenv("XDG_CONFIG_HOME", base)
    answerer(interface())
    assert server.tokens() == {"lab"}


@both_interfaces
def test_named_servers_get_nothing_of_a_context(interface, root, serve, monkeypatch):
    named = serve()
    folder = login(root, serve())
    before = (folder / "servers").read_text()
    monkeypatch.setenv("SLOTKEEPER_CONTEXT", "absent")
    answerer(interface(named.address, tls_ca=named.ca))
    monkeypatch.delenv("SLOTKEEPER_CONTEXT")
    monkeypatch.setenv("SLOTKEEPER_SERVERS", f"https://{named.address}")
    answerer(interface(tls_ca=named.ca))
    assert named.seen == [(CALL, "")] * 2
    assert (folder / "servers").read_text() == before
    if interface is Client:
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


@both_interfaces
def test_a_given_token_replaces_that_of_the_context(interface, root, serve, monkeypatch, tmp_path):
    server = serve()
    (login(root, server) / "token").chmod(0o644)
    (tmp_path / "file").write_text(padded("file"))
    answerer(interface(token=padded("argument")))
    answerer(interface(token_file=tmp_path / "file"))
    monkeypatch.setenv("SLOTKEEPER_TOKEN", padded("variable"))
    answerer(interface())
    assert server.tokens() == {"argument", "file", "variable"}


@both_interfaces
@pytest.mark.parametrize("mode", [0o640, 0o604], ids=oct)
def test_a_token_that_others_can_read_is_refused(interface, root, serve, mode):
    server = serve()
    file = login(root, server, token="canary") / "token"
    earlier = interface()
    file.chmod(mode)
    for call in (lambda: read_context(interface), lambda: answerer(earlier)):
        with refused(interface, "chmod 600") as failure:
            call()
        assert str(file) in str(failure.value) and "canary" not in str(failure.value)
    assert server.seen == []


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
    assert [path for path, _ in old.seen] == [CALL, CALL, MEMBERS, CALL, CALL, MEMBERS]
    assert answerer(client) == new.address
    assert (file.read_text(), file.stat().st_mode & 0o777) == (f"{new.address}\n", 0o600)
    assert sorted(os.listdir(file.parent)) == ["ca.pem", "servers", "token"]


@both_interfaces
def test_a_fixed_context_learns_no_members(interface, root, serve):
    tunnel = serve()
    folder, tunnel.members = login(root, tunnel), (200, {"servers": [serve().address]})
    (folder / "fixed").touch()
    client = interface()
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


@both_interfaces
def test_a_client_starts_at_the_preferred_server_only_if_it_is_listed(interface, root, serve):
    first, second, unlisted = serve(), serve(), serve()
    folder = login(root, first)
    (folder / "fixed").touch()
    (folder / "servers").write_text(f"{first.address}\n{second.address}\n")
    # Without a usable hint, the command line starts at a random server.
    default = [first] if interface is Client else [first, second]
    for text, expected in [(f"{second.address}\n", [second]), (unlisted.address, default), ("\xff\0", default), ("", default)]:
        (folder / "preferred").write_text(text, encoding="latin-1")
        assert answerer(interface()) in [server.address for server in expected]
    assert not unlisted.seen
