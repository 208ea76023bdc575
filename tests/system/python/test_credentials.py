"""A token leaves the client only through TLS, or at the user's request, and never in an upload."""

import functools
import socket
import subprocess
import threading

import pytest
from harness import PROGRAM, free_addresses, wait_for
from slotkeeper import Client, Executor, Unavailable

from .dev_cluster import PATIENCE_SECONDS, dev_cluster, outputs, secure_cluster, shell_agent
from .test_folders import make

TOKEN, OWN_TOKEN = "sk_" + "0a" * 32, "an-admins-token-can-have-any-form"
TLS_HANDSHAKE = b"\x16\x03"


@pytest.fixture
def all_hosts_on_loopback(monkeypatch):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _host, *more, **options: resolve("127.0.0.1", *more, **options))


def failure_of(client):
    with pytest.raises(Unavailable) as failure:
        client.job("job")
    return str(failure.value)


def first_bytes(address, **options):
    """What a client sends to a server that answers nothing."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client = Client(f"{address}:{listener.getsockname()[1]}", 0.1, **options)
        call = threading.Thread(target=failure_of, args=[client])
        call.start()
        listener.settimeout(PATIENCE_SECONDS)
        with listener.accept()[0] as connection:
            received = connection.recv(1 << 16)
    call.join()
    return received


@pytest.mark.parametrize("address", ["sk.example", "192.0.2.1", "[2001:db8::1]", "localhost.example", "127.0.0.1.example"])
def test_with_a_token_a_bare_address_beyond_loopback_means_https(all_hosts_on_loopback, monkeypatch, tmp_path, address):
    assert first_bytes(address).startswith(b"GET")
    assert first_bytes(address, token=TOKEN).startswith(TLS_HANDSHAKE)
    assert TOKEN.encode() in first_bytes(f"http://{address}", token=TOKEN)

    monkeypatch.setenv("SLOTKEEPER_TOKEN_FILE", str(make(tmp_path, {"token": TOKEN}) / "token"))
    assert first_bytes(address).startswith(TLS_HANDSHAKE)


@pytest.mark.parametrize("address", ["localhost", "127.0.0.1", "127.8.0.1", "[::1]"])
def test_a_bare_address_on_loopback_stays_plain(all_hosts_on_loopback, address):
    assert TOKEN.encode() in first_bytes(address, token=TOKEN)


def test_the_error_names_a_forgotten_ca_although_the_last_server_is_down(all_hosts_on_loopback, tmp_path):
    with secure_cluster(tmp_path) as admin:
        servers = [address.replace("127.0.0.1", "sk.example") for address in (admin.server, *free_addresses(20))]
        client = functools.partial(Client, servers, 1, token_file=admin.token_file)
        wait_for("a handshake within the timeout", lambda: "name the cluster's CA with `tls_ca`" in failure_of(client()), 60)


def test_the_error_names_a_server_without_tls(all_hosts_on_loopback):
    with dev_cluster() as cluster:
        client = Client(cluster.servers[0].replace("127.0.0.1", "sk.example"), 1, token=TOKEN)
        wait_for("an answer within the timeout", lambda: "does not speak TLS" in failure_of(client), 60)


CREDENTIALS = {
    "settings/slotkeeper/contexts/a/servers": "a:1",
    "backup/.config/slotkeeper/contexts/a/servers": "a:1",
    "ci.token": f"\ufeff {TOKEN}\r\n",
    "task.token": f"{TOKEN}.bc14c1f4-84ba-4b88-0000-00000000000e",
    "own.token": OWN_TOKEN,
    "copy-of-own.token": f"{OWN_TOKEN}\n",
    "other.token": "the-token-of-the-variable-has-any-form",
    "bob.invite": "sk-invite-1/user/a:1/f/s/c\n",
    "worker/credentials/key-1": "key",
    "server/tls/ca-key.pem": "key",
}
OTHERS = {
    ".slotkeeperignore": "!*\n!**/slotkeeper/**\n",
    "worker/agent.lock": "",
    "server/identity": "",
    "app/credentials/db": "the job needs this",
    "app/tls/ca-key.pem": "and this",
    "app/slotkeeper/main.py": "",
    "payments.key": "sk_test_0123456789abcdef0123456789abcdef",
    "notes": f"a token looks like {TOKEN}",
}
LIST = "find . -type f ! -name '.slotkeeper-*' ! -name .keep | cut -c3-"


@pytest.fixture
def home(tmp_path, monkeypatch):
    top = make(tmp_path / "home", CREDENTIALS | OTHERS)
    # The contexts are behind a link, as with a folder of dotfiles.
    (tmp_path / "config").symlink_to(top / "settings")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    return top


def client_in(home, cluster, monkeypatch):
    monkeypatch.setenv("SLOTKEEPER_TOKEN_FILE", str(home / "other.token"))
    return Client(cluster.servers, PATIENCE_SECONDS, token_file=home / "own.token")


def arrived(client, job):
    (listing,) = outputs(client, job)
    return set(listing.split())


def test_no_upload_of_a_folder_has_credentials(home, tmp_path, monkeypatch, caplog):
    with dev_cluster() as cluster, shell_agent(cluster, tmp_path):
        client = client_in(home, cluster, monkeypatch)
        client.submit("folder", "sh", [LIST], dir=home)
        assert "`dir` leaves out Slotkeeper's credentials: backup/.config/slotkeeper" in caplog.text
        client.submit("files", "sh", [LIST], files=[f"{home}/."])
        client.submit_pipeline("pipeline", {"stage": {}}, launcher="sh", args=[LIST], dir=home)

        client.submit("retried", "sh", [LIST], hold=True)
        client.cancel("retried")
        client.retry("retried", dir=home)
        client.request("PATCH", "/v1/jobs/retried/batch", {"hold": False})

        client.put_schedule("put", "sh", [LIST], every="365d", dir=home)
        client.put_schedule("set", "sh", [LIST], every="365d")
        client.set_schedule("set", dir=home)
        runs = [client.run_schedule(name) for name in ("put", "set")]

        command = [PROGRAM, *cluster.options, "--token-file", home / "own.token", "submit", "cli", "--dir", home]
        subprocess.run([*command, "--launcher", "sh", "--", LIST], check=True, timeout=PATIENCE_SECONDS)

        for job in ("folder", "files", "pipeline-stage", "retried", *runs, "cli"):
            assert arrived(client, job) == set(OTHERS), job


def test_the_executor_uploads_no_credentials(home, tmp_path, monkeypatch):
    with (
        dev_cluster() as cluster,
        shell_agent(cluster, tmp_path, "allow_commands = true"),
        Executor(client_in(home, cluster, monkeypatch), dir=home) as pool,
    ):
        # A large call joins the folder.
        calls = [pool.submit(subprocess.getoutput, LIST + " " * size) for size in (0, 70_000)]
        assert [set(call.result(PATIENCE_SECONDS).split()) for call in calls] == 2 * [set(OTHERS)]


def test_no_link_leads_to_credentials_where_links_are_followed(home, tmp_path):
    top = make(tmp_path / "top", {"data": ""})
    for number, target in enumerate(["server/tls/ca-key.pem", "ci.token", "settings/slotkeeper/contexts", "worker/credentials"]):
        (top / f"link-{number}").symlink_to(home / target)

    with dev_cluster(options=["--store", "off"]) as cluster, shell_agent(cluster, tmp_path):
        with pytest.warns(UserWarning, match="links that lead out"):
            cluster.submit("folder", "sh", [LIST], dir=top)
        cluster.submit("files", "sh", [LIST], files=[f"{top}/."])
        cluster.submit("named", "sh", [LIST], files=[home / "ci.token"])
        assert [arrived(cluster, job) for job in ("folder", "files", "named")] == [{"data"}, {"data"}, {"ci.token"}]


@pytest.mark.parametrize(
    "folder", ["settings/slotkeeper/contexts", "backup/.config/slotkeeper", "server/tls", "worker/credentials"]
)
def test_a_folder_of_credentials_is_refused(home, folder):
    with pytest.raises(ValueError, match="Slotkeeper's credentials"):
        Client("127.0.0.1:1").submit(command=["true"], dir=home / folder)
