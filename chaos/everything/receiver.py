"""The operator's receiver of notifications. `notifications.py` checks what it has received."""

import hmac
import json
import secrets
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from harness import HUB, free_ports

# The receiver takes every tenth message without answering, so that the leader has to repeat it.
REQUESTS_PER_LOST_ANSWER = 10


class Receiver:
    """A webhook on the hub. `server_keys` belong into the servers' file."""

    def __init__(self, folder: Path) -> None:
        self.port, self.secret = free_ports(1)[0], secrets.token_hex(16)
        secret_file = folder / "notify.secret"
        secret_file.write_text(self.secret)
        self.server_keys = {"notify_url": f"http://{HUB}:{self.port}/", "notify_secret_file": secret_file}

        self.messages: list[dict] = []
        self.answered_ids: set[str] = set()
        self.wrong_signatures = 0
        self.start()

    def start(self) -> None:
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            # A leader can be paused or killed in the middle of its request.
            timeout = 2

            def do_POST(self) -> None:
                receiver.receive(self)

        self.server = HTTPServer((HUB, self.port), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()

    def stop(self) -> None:
        self.server.shutdown()
        self.server.server_close()

    def receive(self, request: BaseHTTPRequestHandler) -> None:
        length = int(request.headers["Content-Length"])
        if len(body := request.rfile.read(length)) < length:
            return

        signed = f"{request.headers['Slotkeeper-Timestamp']}.".encode() + body
        signature = hmac.digest(self.secret.encode(), signed, "sha256").hex()
        self.wrong_signatures += request.headers["Slotkeeper-Signature"] != f"sha256={signature}"

        self.messages.append(message := json.loads(body))
        if len(self.messages) % REQUESTS_PER_LOST_ANSWER:
            self.answered_ids.add(message["id"])
            request.send_response_only(204)
            request.end_headers()
