"""Sends one request to a cluster, and repeats it on the next server until it has an answer."""

from __future__ import annotations

import http.client
import ipaddress
import json
import os
import random
import re
import ssl
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from .context import Context, current_context, is_address
from .credentials import Credentials
from .keys import KeySequence
from .servers import Server, Servers
from .values import decode_text, json_value, seconds

DEFAULT_PORT = 7400
# Below the default `idempotency_retention`, so that the cluster still knows the key at the last try.
TIMEOUT_MAX = 600.0
WAIT_MAX = 60.0
# A server that is silent for longer than this, beyond the request's `wait`, is left for the next one.
TRY_TIMEOUT = 5.0
PAUSE_MIN, PAUSE_MAX = 0.02, 1.0
TOKEN_MAX = 4096
PIECE_BYTES = 64 << 10
# Seconds between a context's questions for the members, and for which a server may be silent at one.
LEARN_PAUSE, LEARN_TIMEOUT = 3.0, 1.0
# What OpenSSL's versions report for an answer in plain text.
NOT_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


class SlotkeeperError(Exception):
    """A request failed."""


class Refused(SlotkeeperError):
    """The cluster refused a request, and the same request would be refused again."""

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(f"{problem['code']}: {problem.get('detail', '')}")
        self.code: str = problem["code"]
        self.problem = problem


class Unavailable(SlotkeeperError):
    """No server gave a final answer in time. A write may have taken effect: repeat it with `idempotency_key` to find out."""

    # Set by `submit`. Repeat the call with it, or a numbered job may run twice. It then only stands for the unknown number.
    job_id: str | None = None

    def __init__(self, cause: str, idempotency_key: str | None) -> None:
        super().__init__(f"no final answer in time; the last try: {cause}")
        self.idempotency_key = idempotency_key


class Request(NamedTuple):
    method: str
    path: str
    headers: dict[str, str]
    body: bytes | None = None
    wait: float = 0.0


class Retry(NamedTuple):
    """A try without a final answer."""

    cause: str
    after: float = 0.0
    # Whether the user must correct an option. Such a cause says more than that of any later try.
    is_misconfigured: bool = False


def retry_after(error: Exception) -> Retry:
    cause = str(error) or type(error).__name__
    if isinstance(error, ssl.SSLCertVerificationError):
        advice = "the server's certificate is not trusted; name the cluster's CA with `tls_ca` or SLOTKEEPER_TLS_CA"
    elif isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in NOT_TLS:
        advice = "the server does not speak TLS; to call it in plain text, with any token, write `http://` before its address"
    else:
        return Retry(cause)
    return Retry(f"{advice} ({cause})", is_misconfigured=True)


def is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def parse_server(server: str, *, has_ca: bool = True, has_token: bool = True) -> Server:
    """An address without a scheme means https with a CA, and also if a token would otherwise leave the machine in plain text."""
    has_scheme = "://" in server
    address = urlsplit(server if has_scheme else f"https://{server}")
    if address.scheme not in ("http", "https") or not address.hostname or address.path.strip("/"):
        raise ValueError(f"a server is HOST, HOST:PORT, http://HOST:PORT or https://HOST:PORT, not {server!r}")

    needs_tls = has_ca or (has_token and not is_loopback(address.hostname))
    return address.scheme if has_scheme or needs_tls else "http", address.hostname, address.port or DEFAULT_PORT


def trust(ca_file: str | Path | None) -> ssl.SSLContext | None:
    """A context that trusts only the CAs of the file, or else of SLOTKEEPER_TLS_CA_PEM. None if there are neither."""
    text = None if ca_file else os.environ.get("SLOTKEEPER_TLS_CA_PEM")
    if not ca_file and not text:
        return None
    # `create_default_context` would refuse, from Python 3.13 on, certificates that the other clients accept.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        context.load_verify_locations(cafile=ca_file, cadata=text)
    except OSError as error:
        raise ValueError(f"cannot read a PEM certificate from {ca_file or 'SLOTKEEPER_TLS_CA_PEM'}: {error}") from error
    return context


class Authorities:
    """The CAs to trust. They follow their file, and the last usable ones stay while it is missing or damaged."""

    def __init__(self, file: str | Path | None) -> None:
        self._file = Path(file).absolute() if file else None
        self._loaded = (self._read(), trust(self._file))

    def _read(self) -> bytes | None:
        try:
            # A pipe can be read only once.
            return self._file.read_bytes() if self._file and self._file.is_file() else None
        except OSError:
            return None

    def context(self) -> ssl.SSLContext | None:
        content = self._read()
        if content and content != self._loaded[0]:
            with suppress(ValueError):
                self._loaded = (content, trust(self._file))
        return self._loaded[1]

    def connection(self, server: Server, timeout: float) -> http.client.HTTPConnection:
        scheme, host, port = server
        if scheme == "https":
            return http.client.HTTPSConnection(host, port, timeout=timeout, context=self.context())
        return http.client.HTTPConnection(host, port, timeout=timeout)


def read_token(file: str | Path, *, must_be_private: bool = False) -> str:
    try:
        with open(file, "rb") as opened:
            if must_be_private and os.name == "posix" and os.fstat(opened.fileno()).st_mode & 0o077:
                raise ValueError(f"the token file {file} is open to other users; close it with `chmod 600`")
            return checked_token(decode_text(opened.read(2 * TOKEN_MAX), file), str(file))
    except OSError as error:
        raise ValueError(f"cannot read the token file: {error}") from error


def checked_token(text: str, source: str) -> str:
    """The error names the source and never the text, which may be most of a secret."""
    token = text.strip()
    if not re.fullmatch("[!-~]+", token) or len(token) > TOKEN_MAX:
        raise ValueError(f"{source} must hold one token of 1 to {TOKEN_MAX} visible ASCII characters")
    return token


def find_token(token: str | None, token_file: str | Path | None) -> tuple[str | None, str | Path | None]:
    """The token or its file, from the arguments or else from the variables."""
    if token is not None and token_file is not None:
        raise ValueError("give token or token_file, not both")
    source = "`token`"
    if token is None and token_file is None:
        source = "SLOTKEEPER_TOKEN"
        token_file = os.environ.get("SLOTKEEPER_TOKEN_FILE") or None
        token = None if token_file else os.environ.get(source) or None
    return None if token is None else checked_token(token, source), token_file


def find_servers(named: str | Sequence[str] | None) -> tuple[Sequence[str], Context | None]:
    """A context applies only if no servers are named, so that its token goes to no other cluster."""
    if named is None:
        named = os.environ.get("SLOTKEEPER_SERVERS", "").strip() or None
    if named is not None:
        return named.split(",") if isinstance(named, str) else named, None
    if context := current_context():
        return context.servers(), context
    raise ValueError("there are no servers: name them, set SLOTKEEPER_SERVERS, or run `slotkeeper login`")


class Transport:
    """The servers of one cluster. Threads may share it, because each try has a connection to itself."""

    def __init__(
        self,
        servers: str | Sequence[str] | None = None,
        timeout: float | timedelta = 30.0,
        *,
        token: str | None = None,
        token_file: str | Path | None = None,
        tls_ca: str | Path | None = None,
    ) -> None:
        """`servers` is a list, or one text with commas. A call gives up after `timeout` seconds, plus its `wait`.

        Both files are read for each call. With `tls_ca`, the path of a PEM file, a server without a scheme means https.
        With a token it does so too, unless it is on loopback.
        The defaults are SLOTKEEPER_TOKEN_FILE or else SLOTKEEPER_TOKEN, and SLOTKEEPER_TLS_CA or else SLOTKEEPER_TLS_CA_PEM.

        Without `servers` and SLOTKEEPER_SERVERS, the context of `slotkeeper login` applies. Only its CA is then trusted,
        and its token is sent unless another is given.
        """
        names, self._context = find_servers(servers)
        authorities = Authorities(self._context.ca_file if self._context else tls_ca or os.environ.get("SLOTKEEPER_TLS_CA"))
        self._token, self._token_file = find_token(token, token_file)
        has_ca, has_token = authorities.context() is not None, self._token is not None or self._token_file is not None
        if not (listed := [parse_server(name.strip(), has_ca=has_ca, has_token=has_token) for name in names]):
            raise ValueError("there are no servers")
        self._servers = Servers(listed, authorities.connection, authorities.context)
        if self._context and (preferred := self._context.preferred()) in names:
            self._servers.current = listed[names.index(preferred)]
        timeout = seconds(timeout)
        if not 0 < timeout <= TIMEOUT_MAX:
            raise ValueError(f"the timeout is above 0 and at most {TIMEOUT_MAX:g} seconds, not {timeout}")
        self._timeout = timeout
        self._failed_tries = 0
        self._learn_at = time.monotonic()
        if self._context and not has_token:
            # Fails now if the file is unusable.
            self._authorization()

    def _current_token(self) -> str | None:
        token = self._token if self._token_file is None else read_token(self._token_file)
        if token is None and self._context:
            token = read_token(self._context.token_file, must_be_private=True)
        return token

    def _authorization(self) -> dict[str, str]:
        token = self._current_token()
        return {"authorization": f"Bearer {token}"} if token else {}

    def _credentials(self) -> Credentials:
        return Credentials(self._current_token(), self._token_file)

    def request(self, method: str, path: str, body: object = None, *, idempotency_key: str | None = None, wait: float = 0) -> Any:
        """Calls any JSON endpoint. `wait` is how many seconds the request asks the server to wait."""
        if not 0 <= wait <= WAIT_MAX:
            raise ValueError(f"the wait is 0 to {WAIT_MAX:g} seconds, not {wait}")
        if method == "GET" or idempotency_key:
            return self._retry(method, path, body, None if method == "GET" else idempotency_key, wait)
        # Without a final answer the sequence ends, so that the caller can still retry under its last key.
        sequence = KeySequence.take()
        try:
            answer = self._retry(method, path, body, sequence.next_key(), wait)
        except Refused as refusal:
            if refusal.code not in ("idempotency_key_reused", "idempotency_key_superseded"):
                sequence.give_back()
            raise
        sequence.give_back()
        return answer

    def _retry(
        self,
        method: str,
        path: str,
        body: object,
        key: str | None,
        wait: float,
        *,
        transfer: int | None = None,
        try_once: Callable[..., Any] | None = None,
    ) -> Any:
        """With the number of a `transfer`, the server gives up only on silence.

        `try_once` takes the place of `_try_once`, for an answer that is a stream.
        """
        headers = {"idempotency-key": key} if key else {}
        if transfer is not None:
            headers["slotkeeper-transfer"] = str(transfer)
        if method != "GET":
            headers["content-type"] = "application/octet-stream" if isinstance(body, bytes) else "application/json"
        authorization = self._authorization()
        payload = body if body is None or isinstance(body, bytes) else json.dumps(body, default=json_value).encode()
        deadline, pause = time.monotonic() + self._timeout + wait, PAUSE_MIN
        tried: list[Server] = []
        reported: tuple[Server, Retry] | None = None
        while True:
            server = self._servers.current
            timeout = min(TRY_TIMEOUT + wait, max(PAUSE_MIN, deadline - time.monotonic()))
            request = Request(method, path, {**headers, **authorization}, payload, wait)
            # A server that was left twice may only be slow, so it then gets the full time.
            answer = (try_once or self._try_once)(server, request, timeout, is_patient=tried.count(server) >= 2)
            if not isinstance(answer, Retry):
                self._failed_tries = 0
                if self._context and time.monotonic() >= self._learn_at:
                    self._learn_servers(self._context, server, authorization)
                return answer
            tried.append(server)
            if reported is None or not reported[1].is_misconfigured:
                reported = server, answer
            self._servers.leave(server)
            self._failed_tries += 1
            if self._context and self._failed_tries >= len(self._servers.listed):
                with suppress(ValueError):
                    # A new login may have replaced the context, and the old token must not go to the new servers.
                    authorization = self._authorization()
                    self._add_servers(self._context.servers())
            delay = answer.after + random.uniform(pause / 2, pause)
            if time.monotonic() + delay >= deadline:
                (_, host, port), failure = reported
                raise Unavailable(f"{host}:{port}: {failure.cause}", key)
            time.sleep(delay)
            pause = min(PAUSE_MAX, 2 * pause)

    def _learn_servers(self, context: Context, server: Server, authorization: dict[str, str]) -> None:
        """Asks the server that has just answered for the members. A failure changes nothing."""
        self._learn_at = time.monotonic() + LEARN_PAUSE
        if context.is_fixed():
            return

        try:
            request = Request("GET", "/v1/cluster/servers?consistency=stale", authorization)
            answer = self._try_once(server, request, LEARN_TIMEOUT, is_patient=True)
            names = answer.get("servers") if isinstance(answer, dict) else None
            if not (isinstance(names, list) and names and all(map(is_address, names))):
                return
            servers = [parse_server(name) for name in names]
        except (Refused, ValueError):
            return
        self._servers.replace(servers)
        context.save_servers(names)

    def _add_servers(self, names: Sequence[str]) -> None:
        """The known servers stay, because the file in a read-only folder is older than they are."""
        self._failed_tries, known = 0, self._servers.listed
        if new := [server for name in names if (server := parse_server(name)) not in known]:
            self._servers.listed, self._servers.current = new + known, new[0]

    def _try_once(self, server: Server, request: Request, timeout: float, *, is_patient: bool) -> Any:
        """Returns the answer or a `Retry`, or raises `Refused`."""
        try:
            with self._servers.connect(server, timeout, request.wait, is_patient=is_patient) as connection:
                send(connection, request)
                response = connection.getresponse()
                text = response.read()
        except http.client.InvalidURL as error:
            raise ValueError(str(error)) from error
        except (OSError, http.client.HTTPException) as error:
            return retry_after(error)
        if response.status < 500:
            self._servers.note_answer(server, response.headers)
        return parse_answer(response, text)


def send(connection: http.client.HTTPConnection, request: Request) -> None:
    """Sends a large body in pieces, because the socket's timeout applies to each piece."""
    body = request.body
    if body is None or len(body) <= PIECE_BYTES:
        connection.request(request.method, request.path, body, request.headers)
        return
    pieces = (body[start : start + PIECE_BYTES] for start in range(0, len(body), PIECE_BYTES))
    connection.request(request.method, request.path, pieces, {**request.headers, "content-length": str(len(body))})


def parse_answer(response: http.client.HTTPResponse, text: bytes) -> Any:
    if response.status == 200 and response.getheader("content-type") == "application/octet-stream":
        return text
    try:
        answer = json.loads(text)
    except ValueError:
        answer = None
    if answer is not None and response.status < 300:
        return answer
    is_problem = isinstance(answer, dict) and "code" in answer
    problem: dict[str, Any] = answer if is_problem else {"code": "unexpected_answer", "detail": f"status {response.status}"}
    # A proxy throttles with a plain 429, which says nothing about retries.
    if response.status >= 500 or problem.get("retryable", response.status == 429):
        header = response.getheader("retry-after", "").strip()
        after_ms = problem.get("retry_after_ms", 1000 * float(header) if header.isdecimal() else 0)
        return Retry(f"{problem['code']}: {problem.get('detail', '')}", after_ms / 1000)
    raise Refused(problem)
