"""A real Keycloak on loopback. It needs a network namespace."""

from __future__ import annotations

import hashlib
import html
import json
import os
import re
import secrets
import signal
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.cookiejar import CookieJar, DefaultCookiePolicy
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode, urljoin
from urllib.request import HTTPCookieProcessor, HTTPSHandler, OpenerDirector, Request

from harness import PATIENCE_SECONDS, Sandbox, create_certificates, free_ports, make_opener, tools

from .downloads import KEYCLOAK_SHA256, fetch

PASSWORD = secrets.token_hex(12)
# Without the second compiler, the JVM leaves the processor to the processes under test.
CHEAP_JVM = {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}


def install_keycloak() -> Path:
    """Keycloak compiles its configuration before the first start, so the result is kept."""

    def build(home: Path) -> None:
        (archive,) = fetch("keycloak").glob("*.tar.gz")
        assert hashlib.sha256(archive.read_bytes()).hexdigest() == KEYCLOAK_SHA256, f"{archive} has another checksum"

        home.mkdir()
        tools.run_installer("tar", "--extract", "--file", archive, "--strip-components", 1, "--directory", home)
        tools.run_installer(home / "bin/kc.sh", "build", "--db", "dev-file", env=os.environ | CHEAP_JVM)

    return tools.install_once("keycloak", build, KEYCLOAK_SHA256)


def nft(script: str) -> str:
    return subprocess.run(["nft", "-f", "-"], input=script, stdout=subprocess.PIPE, text=True, check=True).stdout


class Keycloak:
    """Serves each realm at `url`, with a CA of its own, and as another issuer at `plain_url`."""

    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        folder = sandbox.folder / "keycloak"
        folder.mkdir()
        create_certificates(folder)
        self.ca = folder / "ca.pem"

        port, plain_port = free_ports(2)
        self.url, self.plain_url = f"https://127.0.0.1:{port}", f"http://127.0.0.1:{plain_port}"
        options = {
            "http-host": "127.0.0.1",
            "https-port": port,
            "https-certificate-file": folder / "server.pem",
            "https-certificate-key-file": folder / "server-key.pem",
            "http-enabled": "true",
            "http-port": plain_port,
            "hostname-strict": "false",
            "cache": "local",
            "db-url": f"jdbc:h2:file:{folder}/database;NON_KEYWORDS=VALUE",
            "bootstrap-admin-client-id": "tests",
            "bootstrap-admin-client-secret": PASSWORD,
        }
        command = [f"{install_keycloak()}/bin/kc.sh", "start", "--optimized"]
        command += [f"--{name}={value}" for name, value in options.items()]

        # The JVM is a child of the script, so signals go to their group.
        self.group = sandbox.start("keycloak", command, env=os.environ | CHEAP_JVM, preexec_fn=os.setpgrp).pid
        sandbox.wait_until_ready("keycloak", self._admin_token)

    @contextmanager
    def paused(self) -> Iterator[None]:
        os.killpg(self.group, signal.SIGSTOP)
        try:
            yield
        finally:
            os.killpg(self.group, signal.SIGCONT)

    @contextmanager
    def refusing(self) -> Iterator[Callable[[], int]]:
        """Resets all connections to `url`. Yields a function that counts the attempts to connect."""
        to_port = f"tcp dport {self.url.rpartition(':')[2]}"
        rule = f"{to_port} tcp flags syn counter; {to_port} reject with tcp reset"
        nft(f"table ip keycloak {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")
        try:
            yield lambda: int(re.search(r"packets (\d+)", nft("list table ip keycloak"))[1])
        finally:
            nft("delete table ip keycloak")

    def opener(self) -> OpenerDirector:
        # A browser sends secure cookies to loopback even without TLS.
        cookies = HTTPCookieProcessor(CookieJar(DefaultCookiePolicy(secure_protocols=("https", "http"))))
        return make_opener(HTTPSHandler(context=ssl.create_default_context(cafile=self.ca)), cookies)

    def post_form(self, url: str, **fields: str) -> Any:
        with self.opener().open(url, urlencode(fields).encode(), PATIENCE_SECONDS) as answer:
            return json.load(answer)

    def _admin_token(self) -> str:
        url = f"{self.url}/realms/master/protocol/openid-connect/token"
        return self.post_form(url, grant_type="client_credentials", client_id="tests", client_secret=PASSWORD)["access_token"]

    def admin(self, method: str, path: str, body: object = None) -> Any:
        """Calls the admin API below /admin/realms. Returns the id of what it has created, or else the answer's JSON."""
        headers = {"Authorization": f"Bearer {self._admin_token()}", "Content-Type": "application/json"}
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"{self.url}/admin/realms{path}", data, headers, method=method)
        try:
            with self.opener().open(request, timeout=PATIENCE_SECONDS) as answer:
                return answer.headers.get("Location", "").rpartition("/")[2] or json.loads(answer.read() or "null")
        except HTTPError as error:
            raise AssertionError(f"{method} {path}: {error.code} {error.read()!r}") from error


class Realm:
    """All its users have the password `PASSWORD`. A user's id is also the subject of the user's tokens."""

    def __init__(self, keycloak: Keycloak, name: str, groups: list[dict[str, Any]]) -> None:
        self.keycloak, self.name = keycloak, name
        self.issuer = f"{keycloak.url}/realms/{name}"

        settings = {"realm": name, "id": name, "enabled": True, "groups": groups, "editUsernameAllowed": True}
        # These only save time.
        settings |= {"oauth2DevicePollingInterval": 1, "passwordPolicy": "hashAlgorithm(pbkdf2-sha256) and hashIterations(1)"}
        keycloak.admin("POST", "", settings)

    def admin(self, method: str, path: str, body: object = None) -> Any:
        return self.keycloak.admin(method, f"/{self.name}{path}", body)

    def add_user(self, name: str, *groups: str, **members: object) -> str:
        """Returns the user's id."""
        profile = {"email": f"{secrets.token_hex(4)}@example.org", "firstName": "Test", "lastName": "User"}
        credentials = [{"type": "password", "value": PASSWORD}]
        user = {"username": name, "enabled": True, "groups": groups, "credentials": credentials, **profile, **members}
        return self.admin("POST", "/users", user)

    def change_user(self, user: str, **members: object) -> None:
        self.admin("PUT", f"/users/{user}", self.admin("GET", f"/users/{user}") | members)

    def set_groups(self, user: str, *groups: str) -> None:
        for group in self.admin("GET", f"/users/{user}/groups"):
            self.admin("DELETE", f"/users/{user}/groups/{group['id']}")
        for path in groups:
            self.admin("PUT", f"/users/{user}/groups/{self.admin('GET', f'/group-by-path/{path}')['id']}")

    def add_key(self, provider: str, **config: object) -> str:
        """Returns the id of the component. Keycloak signs with the key of the highest `priority`."""
        component = {"name": provider, "providerId": provider, "providerType": "org.keycloak.keys.KeyProvider"}
        return self.admin("POST", "/components", component | {"config": {key: [str(value)] for key, value in config.items()}})

    def confirm(self, url: str, user: str, answer: str = "accept") -> None:
        """Fills in the two forms of the device flow, as a browser would. `answer` is `accept` or `cancel`."""
        opener = self.keycloak.opener()

        def submit(page: str, **fields: str) -> str:
            action = re.search(r'<form [^>]*action="([^"]+)"', page)
            assert action, page
            fields |= dict(re.findall(r'type="hidden" name="(code)" value="([^"]+)"', page))
            with opener.open(urljoin(url, html.unescape(action[1])), urlencode(fields).encode(), PATIENCE_SECONDS) as following:
                return following.read().decode()

        with opener.open(url, timeout=PATIENCE_SECONDS) as first:
            consent = submit(first.read().decode(), username=user, password=PASSWORD)
        assert 'name="accept"' in consent, consent
        submit(consent, **{answer: "yes"})

    def tokens(self, user: str, client: str, issuer: str | None = None) -> dict[str, Any]:
        """Runs the device flow without Slotkeeper."""
        endpoints = f"{issuer or self.issuer}/protocol/openid-connect"
        codes = self.keycloak.post_form(f"{endpoints}/auth/device", client_id=client, scope="openid profile email")
        self.confirm(codes["verification_uri_complete"], user)

        grant = "urn:ietf:params:oauth:grant-type:device_code"
        return self.keycloak.post_form(f"{endpoints}/token", client_id=client, grant_type=grant, device_code=codes["device_code"])
