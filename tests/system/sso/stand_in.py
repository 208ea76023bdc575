"""An identity provider on loopback, for those that cannot run here. It confirms each code at the second poll."""

from __future__ import annotations

import json
import secrets
import threading
import time
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

from .id_tokens import build, encode, openssl, rs256

CLIENT_ID = "slotkeeper"


@dataclass(frozen=True)
class Behaviour:
    """What a provider has published about its device flow."""

    device_path: str
    issuer_path: str = ""
    lists_device_endpoint: bool = True
    page_member: str = "verification_uri"
    pending_status: int = 400
    client_secret: str | None = None
    # These claims need a scope of the same name.
    scoped_claims: list[str] = field(default_factory=list)
    only_at_userinfo: list[str] = field(default_factory=list)
    only_in_id_token: list[str] = field(default_factory=list)


class StandIn(ThreadingHTTPServer):
    """`claims` are those of the user who confirms the next code."""

    def __init__(self, behaviour: Behaviour, key: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.behaviour, self.key = behaviour, key
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.issuer = self.url + behaviour.issuer_path
        self.claims, self.scopes, self.polls, self.access_token = {}, [], 0, None
        self.is_userinfo_down = False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def answer(self, path: str, form: dict, authorization: str | None) -> tuple[int, dict]:
        routes = {
            f"{self.behaviour.issuer_path}/.well-known/openid-configuration": self.discovery,
            "/keys": self.keys,
            self.behaviour.device_path: lambda: self.device(form),
            "/token": lambda: self.tokens(form),
            "/userinfo": lambda: self.userinfo(authorization),
        }
        return routes[path]() if path in routes else (404, {})

    def discovery(self) -> tuple[int, dict]:
        paths = {"jwks_uri": "/keys", "token_endpoint": "/token", "userinfo_endpoint": "/userinfo"}
        if self.behaviour.lists_device_endpoint:
            paths["device_authorization_endpoint"] = self.behaviour.device_path
        return 200, {"issuer": self.issuer} | {name: self.url + path for name, path in paths.items()}

    def keys(self) -> tuple[int, dict]:
        modulus = bytes.fromhex(openssl("rsa", "-in", self.key, "-noout", "-modulus").decode().split("=")[1])
        # Entra ID names no algorithm.
        return 200, {"keys": [{"kty": "RSA", "use": "sig", "kid": "1", "e": "AQAB", "n": encode(modulus)}]}

    def device(self, form: dict) -> tuple[int, dict]:
        self.scopes, self.polls = form["scope"].split(), 0
        page = {self.behaviour.page_member: f"{self.url}/activate"}
        return 200, {"device_code": "device", "user_code": "ABCD-EFGH", "expires_in": 60, "interval": 1, **page}

    def tokens(self, form: dict) -> tuple[int, dict]:
        if (form["client_id"], form.get("client_secret")) != (CLIENT_ID, self.behaviour.client_secret):
            return 401, {"error": "invalid_client", "error_description": f"The client's secret is missing or wrong: {form}"}
        self.polls += 1
        if self.polls == 1:
            return self.behaviour.pending_status, {"error": "authorization_pending"}

        claims = self.claims_without(self.behaviour.only_at_userinfo)
        claims |= {"iss": self.issuer, "aud": CLIENT_ID, "exp": int(time.time()) + 600}
        self.access_token = secrets.token_hex(16)
        id_token = build({"alg": "RS256", "kid": "1"}, claims, rs256(self.key))
        return 200, {"token_type": "Bearer", "access_token": self.access_token, "id_token": id_token}

    def userinfo(self, authorization: str | None) -> tuple[int, dict]:
        if self.is_userinfo_down:
            return 503, {"error": "temporarily_unavailable"}
        if authorization != f"Bearer {self.access_token}":
            return 401, {"error": "invalid_token"}
        return 200, self.claims_without(self.behaviour.only_in_id_token)

    def claims_without(self, names: list[str]) -> dict:
        unasked = set(self.behaviour.scoped_claims) - set(self.scopes)
        return {name: value for name, value in self.claims.items() if name not in {*names, *unasked}}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        form = dict(parse_qsl(self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()))
        status, answer = self.server.answer(self.path, form, self.headers["Authorization"])
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(answer).encode())

    do_POST = do_GET

    def log_message(self, *_: object) -> None:
        pass
