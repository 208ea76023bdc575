"""Debian's `docker-registry`, set up as public registries are: with a token service, and with blobs on another server."""

import base64
import contextlib
import http.server
import json
import ssl
import subprocess
import threading
import time
import urllib.parse

from .registry import PASSWORD, USER, Registry

LOGIN = "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=")


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status, body = self.server.answer(urllib.parse.urlsplit(self.path), self.headers["Authorization"])
        if self.server.hub.is_unreliable and self.command == "HEAD":
            status = 401
        elif wanted := self.headers["Range"]:
            status, body = 206, body[int(wanted.removeprefix("bytes=").split("-")[0]) :]
        self.send_response(status)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        if self.command == "GET":
            with contextlib.suppress(OSError):
                self.wfile.write(body[:200_000] if self.server.hub.is_unreliable else body)

    def do_HEAD(self):
        self.do_GET()

    def log_message(self, *_):
        pass


class Hub(Registry):
    """Repositories with `public` in their name need no login. A status in `outage` is the answer of that server."""

    def __init__(self, sandbox):
        self.outage = {"tokens": None, "blobs": None}
        # Whether it refuses HEAD for blobs, and cuts each long download.
        self.is_unreliable = False
        super().__init__(sandbox, is_private=True, name="hub")

    def secure(self, config):
        super().secure(config)
        self.key, certificate = self.folder / "token-key.pem", self.folder / "token.pem"
        create = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=tokens"]
        subprocess.run([*create, "-keyout", self.key, "-out", certificate], check=True, capture_output=True)
        self.chain = [base64.b64encode(ssl.PEM_cert_to_DER_cert(certificate.read_text())).decode()]
        tokens = {"realm": self.serve(self.give_token), "service": "hub", "issuer": "tokens", "rootcertbundle": str(certificate)}
        config["auth"] = {"token": tokens}
        config["middleware"] = {"storage": [{"name": "redirect", "options": {"baseurl": self.serve(self.give_blob)}}]}

    def serve(self, answer):
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.folder / "server.pem", self.folder / "server-key.pem")
        server.socket, server.answer = tls.wrap_socket(server.socket, server_side=True), answer
        server.hub = self
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return f"https://127.0.0.1:{server.server_port}"

    def token(self, repositories, actions):
        access = [{"type": "repository", "name": name, "actions": actions} for name in repositories]
        claims = {"iss": "tokens", "aud": "hub", "exp": int(time.time()) + 300, "access": access}
        signed = b".".join(
            encoded(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "RS256", "x5c": self.chain}, claims)
        )
        signature = subprocess.check_output(["openssl", "dgst", "-sha256", "-sign", self.key], input=signed)
        return (signed + b"." + encoded(signature)).decode()

    def give_token(self, url, login):
        if self.outage["tokens"]:
            return self.outage["tokens"], b""
        if login not in (None, LOGIN):
            return 401, b'{"details":"incorrect username or password"}'
        asked = [scope.split(":")[1] for scope in urllib.parse.parse_qs(url.query).get("scope", [])]
        return 200, json.dumps({"token": self.token([name for name in asked if login or "public" in name], ["pull"])}).encode()

    def give_blob(self, url, login):
        # S3 refuses a signed address with a login beside it.
        status = 400 if login else self.outage["blobs"]
        return (status, b"") if status else (200, (self.storage / url.path.lstrip("/")).read_bytes())

    def push(self, name, layers):
        self.opener.addheaders = [("Authorization", f"Bearer {self.token([name.split(':')[0]], ['pull', 'push'])}")]
        return super().push(name, layers)
